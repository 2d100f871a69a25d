//! Integration tests of `kingbus-log`, linked into one executable.

mod catalog;
mod failover_policy;
mod format_6;
mod members;
mod memory_disk;
mod recovery;
mod reindexing;
mod released_format_4;
mod released_format_5;
mod released_format_6;
mod released_formats;
mod repair;
