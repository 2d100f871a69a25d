//! Implements the commands that read, verify, restore and purge the binlog.

pub(crate) mod archive;
pub(crate) mod archived_streams;
pub(crate) mod dump;
mod file_order;
pub(crate) mod find;
pub(crate) mod listings;
mod output_file;
pub(crate) mod purge;
pub(crate) mod remote_files;
pub(crate) mod replicas;
pub(crate) mod restore;
pub(crate) mod retention;
pub(crate) mod verify;
