//! Integration tests of `kingbus-node`, linked into one executable.

mod addresses;
mod bounds;
mod cluster;
mod deferred_append;
mod disconnected_replicas;
mod dump_by_position;
mod dump_seek;
mod error_codes;
mod events;
mod failover;
mod follower_acks;
mod health;
mod joining;
mod leader;
mod lost_protection;
mod recording;
mod retention;
mod slow_leader_disk;
mod slow_links;
mod source_commits;
mod source_retry;
mod spares;
mod standalone;
mod stop_check;
mod support;
mod wiped_disk;
