//! Parses and builds MySQL binlog events and GTID sets.

#![forbid(unsafe_code)]

pub mod event;
pub mod gtid;
pub mod scn;
