//! Parses and builds the binlog events and GTID sets of MySQL and MariaDB.

#![forbid(unsafe_code)]

pub mod event;
mod flavor;
pub mod gtid;
pub mod scn;

pub use flavor::Flavor;
