//! Where the log begins. Every segment says it in its second record, so the newest segment that was
//! written whole decides: segments before the first one it names are void, whether or not they are still
//! there.

use bytes::Bytes;
use kingbus_base::types::SegmentId;
use kingbus_base::version::{Unreadable, Version};
use kingbus_binlog::gtid::Uuid;

use super::record::Kind;
use super::scan::{Read, scan};
use crate::state::base::Base;
use crate::state::stored::{self, first, second};

/// Where the log begins.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Beginning {
    /// The first segment; those before it are void.
    pub first: SegmentId,
    /// The state before the log's first entry; None: nothing was ever purged.
    pub base: Option<Base>,
}

impl Beginning {
    /// The body of its record: a byte for the version that the log spoke, then postcard.
    pub fn encode(&self) -> Bytes {
        let Beginning { first, base } = self;
        let speaks = base.as_ref().map_or(Version::FIRST, |b| b.applied.speaks);
        let body = match speaks {
            Version::FIRST => {
                let base = base.as_ref().map(first::Base::from);
                stored::encode(
                    &[1],
                    &first::Beginning {
                        first: *first,
                        base,
                    },
                )
            }
            _ => {
                let base = base.as_ref().map(second::Base::from);
                stored::encode(
                    &[2],
                    &second::Beginning {
                        first: *first,
                        base,
                    },
                )
            }
        };
        body.into()
    }

    /// Reads what [`encode`](Self::encode) made, by a program that knows so many versions.
    pub fn decode(body: &[u8], knows: Version) -> Result<Beginning, Unreadable> {
        Ok(match stored::version("a beginning", body, 1, knows)? {
            (Version::FIRST, body) => {
                let first::Beginning { first, base } = stored::decode(body)?;
                let base = base.map(Base::from);
                Beginning { first, base }
            }
            (_, body) => {
                let second::Beginning { first, base } = stored::decode(body)?;
                let base = base.map(Base::from);
                Beginning { first, base }
            }
        })
    }
}

/// What the newest whole segment says; None: there is none. A segment that was damaged since is passed
/// over here and found when it is read.
pub fn beginning(
    cluster: Uuid,
    segments: &[SegmentId],
    read: &mut dyn FnMut(SegmentId, u64, usize) -> Result<Bytes, String>,
) -> Option<Beginning> {
    let newest_first = segments.iter().rev();
    newest_first
        .filter_map(|id| of_segment(cluster, *id, &mut |offset, len| read(*id, offset, len)))
        .next()
}

fn of_segment(cluster: Uuid, id: SegmentId, read: &mut Read<'_>) -> Option<Beginning> {
    let mut found = None;
    // The first error ends the walk; so does, as one, the record that was looked for.
    let _ = scan(cluster, (id, 0), false, read, &mut |header, _, body| {
        if header.kind == Kind::Beginning {
            // One of a later program is refused when its segment is read.
            found = Beginning::decode(&body, Version::LAST).ok();
            return Err("found".into());
        }
        Ok(())
    });
    found
}
