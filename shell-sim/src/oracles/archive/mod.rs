//! The oracles for the archive.

pub(crate) mod archive_loses_nothing;
pub(crate) mod archived_binlog_is_served;
pub(crate) mod backups_stay_restorable;
pub(crate) mod extracts_are_exact;
