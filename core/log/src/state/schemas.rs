//! Records where the log stores the schema history.
//! The history is too large for the state, which is copied into every checkpoint, so it is stored
//! in entries that the state refers to.
//!
//! Later DDL statements are in the binlog after that entry. The history is rewritten in each binlog
//! file, so that earlier files can be purged.

use kingbus_base::buffers::CHUNK_BYTES_MAX;
use kingbus_base::fingerprint::Fingerprint;
use kingbus_base::types::{Index, Span};
use kingbus_binlog::gtid::Uuid;
use kingbus_binlog::scn::Scn;
use serde::{Deserialize, Serialize};

use super::applied::Applied;
use super::catalog::SourceDefinition;

/// In [`NewSchemas::replaces`]: there is no history, and tracking has not been stopped.
pub const NO_HISTORY: Index = Index(0);

/// The mode of schema tracking. Recorded since cluster version 4.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum Tracking {
    /// The history, if there is one, was requested by an operator. It pins the binlog that it needs.
    #[default]
    Manual,
    /// The leader started the history, which pins nothing.
    Automatic,
    /// An operator removed the history, and only an operator starts another.
    Stopped,
}

/// A schema history to write to the log.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct NewSchemas {
    /// The history reflects the binlog at least up to this entry.
    pub needs: Index,
    /// The update takes effect only if this entry still holds the current history, since an
    /// operator may have replaced it in the meantime. `None` for an operator's request.
    pub replaces: Option<Index>,
    /// The encoded history, or one part of it.
    pub history: Vec<u8>,
    /// Set if the history needs several entries, which takes cluster version 7.
    pub part: Option<Part>,
}

/// Identifies one of a history's entries. The history takes effect with the last, if none is missing.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Part {
    /// The fingerprint of the whole history.
    pub whole: u64,
    /// Counted from 0.
    pub nth: u32,
    pub is_last: bool,
}

/// The bodies of the entries that precede the last one of a history.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct SchemaParts {
    /// Those of the current history.
    pub stored: Vec<Span>,
    /// Those of the next one so far, and its fingerprint.
    pending: Option<(u64, Vec<Span>)>,
}

impl NewSchemas {
    /// Returns the updates that store an encoded history. Each must be applied before the next is proposed.
    pub fn split(
        history: &[u8],
        needs: Index,
        replaces: Option<Index>,
    ) -> impl Iterator<Item = NewSchemas> {
        let whole = Fingerprint::of(&history);
        let count = history.len().div_ceil(CHUNK_BYTES_MAX);
        let parts = (0..).zip(history.chunks(CHUNK_BYTES_MAX));
        parts.map(move |(nth, bytes)| NewSchemas {
            needs,
            replaces,
            history: bytes.to_vec(),
            part: (count > 1).then_some(Part {
                whole,
                nth,
                is_last: nth as usize + 1 == count,
            }),
        })
    }
}

impl SchemaParts {
    /// Returns the earlier parts if this one completes a history.
    fn add(&mut self, part: Part, span: Span) -> Option<Vec<Span>> {
        if part.nth == 0 {
            self.pending = Some((part.whole, Vec::new()));
        }
        let (whole, mut spans) = self
            .pending
            .take_if(|(whole, spans)| (*whole, spans.len()) == (part.whole, part.nth as usize))?;
        if part.is_last {
            return Some(spans);
        }
        spans.push(span);
        self.pending = Some((whole, spans));
        None
    }
}

/// The location of the current schema history.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct StoredSchemas {
    /// The entry that contains it, or its last part.
    pub entry: Index,
    /// That entry's body, unless it has been purged.
    pub span: Span,
    /// Binlog is retained from this entry on.
    pub needs: Index,
}

/// The state of the schema history, as reported to the shell.
#[derive(Clone, Debug, Serialize)]
pub struct Schemas {
    /// `None` if no history is stored.
    pub kept: Option<StoredSchemas>,
    /// The bodies of all its entries.
    pub spans: Vec<Span>,
    /// Its entry, or binlog after it, was purged.
    pub is_lost: bool,
    /// This node is the leader and should rewrite the history.
    pub is_due: bool,
    /// The source from which table definitions can be read.
    pub source: Option<SourceDefinition>,
    /// The last transaction, and the server from which its generation comes.
    pub end: (Scn, Option<Uuid>),
}

impl Applied {
    /// Applies a command that stores or removes the history. `span` is the body of its entry.
    pub(super) fn set_schemas(&mut self, new: Option<&NewSchemas>, span: Span) {
        let earlier = match new.and_then(|new| new.part) {
            Some(part) => self.schema_parts.add(part, span),
            None => Some(Vec::new()),
        };
        let Some(earlier) = earlier else {
            return;
        };
        let records_tracking = self.rules().records_schema_tracking;
        let may_start = records_tracking && self.schema_tracking != Tracking::Stopped;
        let tracking = match (new.map(|new| new.replaces), self.schemas) {
            (None, _) => Tracking::Stopped,
            (Some(None), _) => Tracking::Manual,
            (Some(Some(NO_HISTORY)), None) if may_start => Tracking::Automatic,
            (Some(Some(entry)), Some(kept)) if entry == kept.entry => self.schema_tracking,
            (Some(Some(_)), _) => return,
        };
        if records_tracking {
            self.schema_tracking = tracking;
        }
        self.schema_parts.stored = earlier;
        self.schemas = new.map(|new| StoredSchemas {
            entry: self.index,
            span,
            needs: new.needs,
        });
    }
}

#[cfg(test)]
mod tests {
    use kingbus_base::types::{SegmentId, Term};
    use kingbus_base::version::Version;

    use super::*;
    use crate::state::base::Base;

    #[test]
    fn large_history_takes_effect_only_with_all_its_own_parts() {
        let parts = |byte| {
            let history = vec![byte; 2 * CHUNK_BYTES_MAX + 1];
            Vec::from_iter(NewSchemas::split(&history, Index(0), None))
        };
        let (own, other) = (parts(1), parts(2));
        let mut applied = Applied {
            cluster_version: Version::LAST,
            ..Applied::default()
        };
        let mut apply = |parts: &[&NewSchemas]| {
            for new in parts {
                applied.index = applied.index.next();
                let span = Span {
                    segment: SegmentId(1),
                    offset: applied.index.0 as _,
                    len: 1,
                };
                applied.set_schemas(Some(new), span);
                let base = Base {
                    applied: applied.clone(),
                    term: Term(1),
                };
                assert_eq!(Base::decode(&base.encode(), Version::LAST), Ok(base));
            }
            let earlier = applied.schema_parts.stored.iter();
            Vec::from_iter(
                earlier
                    .chain(applied.schemas.as_ref().map(|kept| &kept.span))
                    .map(|span| span.offset),
            )
        };
        assert!(apply(&[&own[0], &own[2]]).is_empty());
        assert!(apply(&[&own[0], &other[0], &own[1], &own[2]]).is_empty());
        assert_eq!(apply(&[&other[1], &other[2]]), [4, 7, 8]);
        assert_eq!(apply(&[&own[0], &own[1]]), [4, 7, 8]);
        let small = NewSchemas::split(&[1], Index(0), None)
            .next()
            .expect("it has one part");
        assert_eq!(apply(&[&small]), [11]);
    }

    #[test]
    fn stopped_tracking_survives_a_purge() {
        let applied = Applied {
            cluster_version: Version::LAST,
            schema_tracking: Tracking::Stopped,
            ..Applied::default()
        };
        let base = Base {
            applied,
            term: Term(1),
        };
        assert_eq!(Base::decode(&base.encode(), Version::LAST), Ok(base));
    }
}
