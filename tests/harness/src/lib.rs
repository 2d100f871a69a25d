//! Runs real MySQL servers and kingbus nodes as processes, for the end-to-end tests, `ci/demo` and
//! `ci/bench`.
//!
//! A failure is a panic whose message says what was being waited for. Every process is killed and
//! every directory removed when its value is dropped (`KEEP=1` keeps the directories). Binaries are
//! installed by [`tools`] and located by [`binaries`], [`matrix`] decides which MySQL versions a test
//! uses, and [`report`] tells the gate how a test ended.

pub mod alerts;
pub mod backlog;
pub mod binaries;
pub mod binlog;
pub mod browser;
pub mod cdc;
pub mod cdc_tools;
pub mod check;
mod compressed;
pub mod connect;
pub mod debezium;
pub mod disk;
pub mod dns;
pub mod dump;
pub mod eavesdrop;
mod encrypted;
pub mod failover;
pub mod group;
pub mod http;
#[cfg(feature = "kafka")]
pub mod kafka;
pub mod kingbus;
pub mod load;
pub mod matrix;
pub mod mysqld;
pub mod operator;
pub mod ports;
pub mod process;
pub mod proxy;
pub mod replica_set;
pub mod report;
pub mod s3;
pub mod scratch;
pub mod scripted_source;
pub mod side_by_side;
mod streams;
pub mod synthetic;
pub mod terminal;
pub mod tools;
pub mod topology;
pub mod tree;
pub mod wait;
