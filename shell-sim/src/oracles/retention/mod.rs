//! The oracles for purges.

pub(crate) mod only_eligible_binlog_is_purged;
pub(crate) mod pinned_binlog_stays;
pub(crate) mod purged_is_a_function_of_the_log;
pub(crate) mod recent_binlog_is_retained;
pub(crate) mod space_is_left_for_a_purge;
