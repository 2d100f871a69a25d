//! Tests the source connection against handcrafted bytes and real binlog files.

mod assembler;
mod binlog;
mod corpus;
mod releases;
mod server;
mod session;
mod streaming;
mod switching;
