//! Tests the replica session from the client's side of the connection.

// Tests read files; the state machines under test do not.
#![allow(clippy::disallowed_methods, clippy::disallowed_types)]

mod accounts;
mod any_bytes;
mod client;
mod compression;
mod describe;
mod dumps;
mod encryption;
mod framing;
mod listing;
mod logins;
mod memory;
mod node;
mod recordings;
mod semi_sync;
mod statements;
mod time_zones;
mod version_5_7;
