//! Integration tests of `kingbus-api`, linked into one executable.

mod completeness;
mod input;
mod purge_preview;
mod states;
