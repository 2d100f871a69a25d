//! Serves the stored binlog, its readers and its retention.

pub(crate) mod binlogs;
pub(crate) mod clone_login;
pub(crate) mod files;
pub(crate) mod replicas;
pub(crate) mod restore_point;
pub(crate) mod retention;
pub(crate) mod time_search;
