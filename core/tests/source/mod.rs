//! Tests the source connection against handcrafted bytes and real binlog files.

mod any_events;
mod assembler;
mod continuity;
mod corpus;
mod releases;
mod server;
mod session;
mod streaming;
mod switching;

// `server` is also compiled into the instruction counts, where `binlog` is its sibling.
use crate::support::binlog;
