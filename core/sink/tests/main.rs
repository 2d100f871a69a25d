//! Integration tests of `kingbus-sink`, linked into one executable.

mod sinks;
