//! An event of the store's own: the number of the last transaction before the events that follow. Only
//! readers that ask for it get it.

use kingbus_base::reader::Reader;

use super::{Checksum, Header, flags, kind, split_kind};

/// Says that the transaction before had this number. It has no checksum: it may come before the head of a
/// file, which says whether events have one.
pub fn make_clock(scn: u64) -> Vec<u8> {
    let head = Header {
        kind: kind::IGNORABLE,
        flags: flags::ARTIFICIAL | flags::IGNORABLE,
        ..Header::default()
    };
    super::make(head, &scn.to_le_bytes(), false)
}

/// What it says; None: the event is another one.
pub fn clock(event: &[u8]) -> Option<u64> {
    let (head, body) = split_kind(event, kind::IGNORABLE, Checksum::None).ok()?;
    let is_own = head.flags & flags::ARTIFICIAL != 0;
    Reader::new(body).u64().filter(|_| is_own)
}
