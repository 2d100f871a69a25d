//! Integration tests of `kingbus-binlog`, linked into one executable.

// Tests read files; the state machines under test do not.
#![allow(clippy::disallowed_methods, clippy::disallowed_types)]

mod corpus;
mod gtid_set;
mod parser_fuzz;
