//! Tests the replica session from the client's side of the connection.

mod accounts;
mod any_bytes;
mod client;
mod compression;
mod describe;
mod dumps;
mod encryption;
mod framing;
mod logins;
mod memory;
pub(crate) mod node;
mod recordings;
mod semi_sync;
mod statements;
mod time_zones;
mod version_5_7;
