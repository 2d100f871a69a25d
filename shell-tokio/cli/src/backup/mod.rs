//! Finds backups and runs their tools.

pub(crate) mod location;
pub(crate) mod tool;
