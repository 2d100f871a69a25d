//! Integration tests of `kingbus-api`, linked into one executable.

mod answers;
mod completeness;
mod input;
mod purge_preview;
mod states;
