//! Serves the stored binlog, its readers and its retention.

pub mod binlogs;
pub mod files;
pub mod replicas;
pub mod restore_point;
pub mod retention;
pub(crate) mod time_search;
