//! Implements the commands that read, verify, restore and purge the binlog.

pub(crate) mod dump;
pub(crate) mod find;
pub(crate) mod listings;
pub(crate) mod purge;
pub(crate) mod replicas;
pub(crate) mod restore;
pub(crate) mod retention;
pub(crate) mod verify;
