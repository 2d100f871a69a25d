//! Models the MySQL clients and servers that kingbus talks to. They enforce the protocol as
//! strictly as MySQL does.

pub mod client;
pub mod packets;
pub mod server;

use kingbus_protocol::compression::Method;

use crate::rng::Rng;

const COM_QUERY: u8 = 0x03;
const COM_BINLOG_DUMP: u8 = 0x12;
const COM_REGISTER_REPLICA: u8 = 0x15;
const COM_BINLOG_DUMP_GTID: u8 = 0x1e;

/// Capability flags.
const ZLIB: u32 = 1 << 5;
const TLS: u32 = 1 << 11;
const DEPRECATE_EOF: u32 = 1 << 24;
const ZSTD: u32 = 1 << 26;
const QUERY_ATTRIBUTES: u32 = 1 << 27;

/// The semi-sync magic byte. It starts an acknowledgement and precedes each event on a semi-sync
/// connection.
const SEMI_SYNC: u8 = 0xef;

/// Picks a compression method for a connection. Few connections are compressed, because compression
/// is slow.
pub fn compression(rng: &mut Rng) -> Option<Method> {
    match rng.below(24) {
        0 => Some(Method::Zlib),
        1..=3 => Some(Method::Zstd { level: 1 }),
        _ => None,
    }
}

/// Picks how many of `len` bytes one socket read returns, usually all of them.
pub fn read_len(rng: &mut Rng, len: usize) -> usize {
    match rng.below(6) {
        0 => len.min(rng.range(1, 30) as usize),
        1 => len.min(rng.range(1, len as u64) as usize),
        _ => len,
    }
}
