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
use crate::state::base::Base;
use crate::state::stored::{self, v1, v2, v6};

/// The start of the log.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LogStart {
    /// The first segment; earlier ones are obsolete.
    pub first: SegmentId,
    /// The state before the log's first entry; None: nothing was ever purged.
    pub base: Option<Base>,
}

impl LogStart {
    /// Encodes the record body: one byte for the cluster version, then postcard.
    pub fn encode(&self) -> Bytes {
        let LogStart { first, base } = self;
        let first = *first;
        let body = match base {
            Some(base) if base.applied.cluster_version > Version::FIRST => {
                let start = v2::LogStart {
                    first,
                    base: Some(base.into()),
                };
                v6::encode(1, &start, &base.applied)
            }
            Some(_) | None => {
                let base = base.as_ref().map(v1::Base::from);
                stored::encode(&[1], &v1::LogStart { first, base })
            }
        };
        body.into()
    }

    /// Decodes the output of [`encode`](Self::encode). `knows` is the highest supported version.
    pub fn decode(body: &[u8], supported_version: Version) -> Result<LogStart, Unreadable> {
        Ok(
            match stored::version("a beginning", body, 1, supported_version)? {
                (Version::FIRST, body) => {
                    let v1::LogStart { first, base } = stored::decode(body)?;
                    let base = base.map(Base::from);
                    LogStart { first, base }
                }
                (version, body) => {
                    let (v2::LogStart { first, base }, extensions) = v6::decode(version, body)?;
                    let mut base = base.map(Base::from);
                    if let Some(base) = &mut base {
                        extensions.restore(&mut base.applied);
                    }
                    LogStart { first, base }
                }
            },
        )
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
