//! Runs real MySQL servers and kingbus nodes as processes, for the end-to-end tests in `tests/`, for
//! `ci/demo` and for `ci/bench`.
//!
//! A failure is a panic with a text that says what was waited for; every process is killed and every
//! folder removed when its value is dropped (`KEEP=1` keeps the folders). Programs are found by
//! [`programs`].

pub mod backlog;
pub mod binlog;
pub mod browser;
pub mod check;
mod compressed;
pub mod debezium;
pub mod disk;
pub mod dns;
pub mod dump;
pub mod eavesdrop;
mod encrypted;
pub mod failover;
pub mod http;
pub mod kingbus;
pub mod load;
pub mod mysqld;
pub mod ports;
pub mod process;
pub mod programs;
pub mod proxy;
pub mod s3;
pub mod scratch;
pub mod side_by_side;
pub mod stage;
pub mod standby;
pub mod told;
pub mod tree;
pub mod wait;
