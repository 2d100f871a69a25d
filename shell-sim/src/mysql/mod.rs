//! The other ends of kingbus's conversations in MySQL's protocol. They are as strict as MySQL is.

pub mod client;
pub mod packets;
pub mod server;

use kingbus_core::protocol::compression::Method;

use crate::rng::Rng;

const COM_QUERY: u8 = 0x03;
const COM_BINLOG_DUMP: u8 = 0x12;
const COM_REGISTER_REPLICA: u8 = 0x15;
const COM_BINLOG_DUMP_GTID: u8 = 0x1e;

/// Capabilities.
const ZLIB: u32 = 1 << 5;
const TLS: u32 = 1 << 11;
const DEPRECATE_EOF: u32 = 1 << 24;
const ZSTD: u32 = 1 << 26;
const QUERY_ATTRIBUTES: u32 = 1 << 27;

/// What an acknowledgement begins with, and what comes before an event that may ask for one.
const SEMI_SYNC: u8 = 0xef;

/// How a connection is compressed. Few are, because that takes long.
pub fn compression(rng: &mut Rng) -> Option<Method> {
    match rng.below(24) {
        0 => Some(Method::Zlib),
        1..=3 => Some(Method::Zstd { level: 1 }),
        _ => None,
    }
}

/// How many of these bytes one read of a socket gives: mostly all.
pub fn read_len(rng: &mut Rng, len: usize) -> usize {
    match rng.below(6) {
        0 => len.min(rng.range(1, 30) as usize),
        1 => len.min(rng.range(1, len as u64) as usize),
        _ => len,
    }
}
