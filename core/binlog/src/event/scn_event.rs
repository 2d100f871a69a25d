//! Builds and parses a kingbus-specific event that carries the sequence number (SCN) of the
//! preceding transaction. Only readers that request it receive it.

use kingbus_base::reader::Reader;

use super::{Checksum, Header, flags, kind, split_kind};

/// Builds an event stating that the preceding transaction had this SCN. It has no checksum, because
/// it may precede the file header that says whether events have one.
pub fn make_scn_event(scn: u64) -> Vec<u8> {
    let head = Header {
        kind: kind::IGNORABLE,
        flags: flags::ARTIFICIAL | flags::IGNORABLE,
        ..Header::default()
    };
    super::make(head, &scn.to_le_bytes(), false)
}

/// Returns the SCN in the event, or `None` for any other event.
pub fn clock(event: &[u8]) -> Option<u64> {
    let (head, body) = split_kind(event, kind::IGNORABLE, Checksum::None).ok()?;
    let is_own = head.flags & flags::ARTIFICIAL != 0;
    Reader::new(body).u64().filter(|_| is_own)
}
