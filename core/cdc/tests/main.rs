//! Integration tests of `kingbus-cdc`, linked into one executable.

// Tests read files; the state machines under test do not.
#![allow(clippy::disallowed_methods, clippy::disallowed_types)]

mod change_memory;
mod change_stream;
mod rows;
mod statements;
