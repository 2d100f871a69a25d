//! Integration tests of the core crates, linked into one executable.

// Tests read files; the state machines under test do not.
#![allow(clippy::disallowed_methods, clippy::disallowed_types)]

mod bounds;
mod catalog;
mod change_memory;
mod change_stream;
mod cluster;
mod completeness;
mod corpus;
mod disconnected_replicas;
mod dump_by_position;
mod dump_seek;
mod error_codes;
mod events;
mod failover;
mod follower_acks;
mod gtid_set;
mod health;
mod input;
mod leader;
mod listing;
mod members;
mod parser_fuzz;
mod purge_preview;
mod recording;
mod recovery;
mod reindexing;
mod released_format_4;
mod released_formats;
mod repair;
mod replica;
mod retention;
mod rows;
mod sinks;
mod slow_leader_disk;
mod slow_links;
mod source;
mod source_commits;
mod source_retry;
mod standalone;
mod statements;
mod states;
mod support;
mod wiped_disk;
