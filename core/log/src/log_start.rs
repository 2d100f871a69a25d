//! Records where the Raft log starts. Every segment stores this in its second record, and the
//! newest fully written segment is authoritative: segments before the first one it names are
//! obsolete, even if they still exist.

use bytes::Bytes;
use kingbus_base::types::SegmentId;
use kingbus_base::version::{Unreadable, Version};
use kingbus_binlog::gtid::Uuid;

use super::record::Kind;
use super::scan::{Read, scan};
use crate::error::LogError;
use crate::state::applied::Applied;
use crate::state::base::Base;
use crate::state::stored::{self, v1, v2};

/// The start of the log.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LogStart {
    /// The first segment; earlier ones are obsolete.
    pub first: SegmentId,
    /// The state before the log's first entry; None: nothing was ever purged.
    pub base: Option<Base>,
}

impl LogStart {
    /// Encodes the record body: a version byte, then postcard.
    pub fn encode(&self) -> Bytes {
        let first = self.first;
        let Some(base) = &self.base else {
            return stored::encode(&[1], &v1::LogStart { first, base: None }).into();
        };
        let start = v2::LogStart {
            first,
            base: Some(base.into()),
        };
        stored::encode_state(1, &start, &base.applied).into()
    }

    /// Decodes the output of [`encode`](Self::encode) of any version.
    pub fn decode(body: &[u8], supported_version: Version) -> Result<LogStart, Unreadable> {
        stored::decode_state("the start of the log", body, 1, supported_version)
    }
}

impl stored::State for LogStart {
    type V1 = v1::LogStart;
    type V2 = v2::LogStart;

    fn applied_mut(&mut self) -> Option<&mut Applied> {
        self.base.as_mut().map(|base| &mut base.applied)
    }
}

/// Returns the log start recorded in the newest complete segment, if any. A corrupt segment is
/// skipped here, and detected later when it is read.
pub fn find_log_start(
    cluster: Uuid,
    segments: &[SegmentId],
    read: &mut dyn FnMut(SegmentId, u64, usize) -> Result<Bytes, LogError>,
) -> Option<LogStart> {
    let newest_first = segments.iter().rev();
    newest_first
        .filter_map(|id| of_segment(cluster, *id, &mut |offset, len| read(*id, offset, len)))
        .next()
}

fn of_segment(cluster: Uuid, id: SegmentId, read: &mut Read<'_>) -> Option<LogStart> {
    let mut found = None;
    // The scan stops at the first error, so finding the record is also reported as one.
    let _ = scan(cluster, (id, 0), false, read, &mut |header, _, body| {
        if header.kind == Kind::LogStart {
            // A record from a newer binary is rejected later, when its segment is read.
            found = LogStart::decode(&body, Version::LAST).ok();
            return Err("found".into());
        }
        Ok(())
    });
    found
}
