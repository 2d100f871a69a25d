//! Builds the INCIDENT event, with which a source reports that events are missing.

use super::{Header, kind, make};

const LOST_EVENTS: u16 = 1;
const MESSAGE: &[u8] = b"kingbus has not stored the preceding part of this file";

/// Builds the event for a gap that ends at `position`. It stops a replica, and `mysqlbinlog` prints a
/// statement that fails.
pub fn make_gap_incident(server_id: u32, timestamp: u32, position: u64, checksum: bool) -> Vec<u8> {
    let head = Header {
        timestamp,
        kind: kind::INCIDENT,
        server_id,
        next_position: position as u32,
        ..Header::default()
    };
    let body = [
        &LOST_EVENTS.to_le_bytes()[..],
        &[MESSAGE.len() as u8],
        MESSAGE,
    ]
    .concat();
    make(head, &body, checksum)
}
