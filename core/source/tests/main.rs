//! Tests the source connection against handcrafted bytes and real binlog files.

// Tests read files; the state machines under test do not.
#![allow(clippy::disallowed_methods, clippy::disallowed_types)]

mod any_events;
mod assembler;
mod continuity;
mod corpus;
mod releases;
mod server;
mod session;
mod streaming;
mod switching;
mod takeover;
mod trust;

// `server` is also compiled into the instruction counts, where `binlog` is its sibling.
