//! Defines the base of a purged log: the state after the last purged entry. It is identical on
//! every node, is carried in the purge entry, and is the entire content of a Raft snapshot.

use kingbus_base::types::{Index, SegmentId, Span, Term};
use kingbus_base::version::{Unreadable, Version};
use serde::{Deserialize, Serialize};

use super::applied::Applied;
use super::index::{BinlogFile, Checkpoint};
use super::stored::{self, v1, v2};

/// The state before the first entry of a log. Every GTID executed up to that point is purged.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Base {
    /// The state after entry `applied.index`. Its segment locations are meaningless.
    pub applied: Applied,
    /// That entry's term.
    pub term: Term,
}

/// The prefix byte of a version 1 base in a snapshot.
const FIRST: u8 = 2;

impl Base {
    /// Encodes the data of a snapshot: a version byte, then postcard.
    pub fn encode(&self) -> Vec<u8> {
        stored::encode_state(FIRST, &v2::Base::from(self), &self.applied)
    }

    /// Decodes the output of [`encode`](Self::encode) of any version.
    pub fn decode(bytes: &[u8], supported_version: Version) -> Result<Base, Unreadable> {
        stored::decode_state("a snapshot", bytes, FIRST, supported_version)
    }

    /// Builds the base of a log that starts with `file`, from the state immediately before it.
    pub fn new(before: Checkpoint, file: &BinlogFile) -> Base {
        let term = before.term();
        let mut applied = before.applied;
        assert_eq!(
            applied.index.next(),
            file.first,
            "a log begins with a binlog file"
        );
        // A transaction that is still open here was abandoned, since a file never starts inside a
        // transaction.
        applied.open = None;
        applied.since_checkpoint = 0;
        applied.base = None;
        if let Some(gone) = &mut applied.file {
            gone.span = Span {
                segment: SegmentId(0),
                offset: 0,
                len: 0,
            };
        }
        applied.purged = applied.executed.clone();
        applied.first_file = Some(file.name.clone());
        Base { applied, term }
    }

    /// Returns the first entry of the log.
    pub fn first(&self) -> Index {
        self.applied.index.next()
    }

    /// Returns the applied state of a log that starts at this base.
    pub fn state(&self) -> Applied {
        let mut applied = self.applied.clone();
        applied.base = Some(Box::new(self.clone()));
        applied
    }
}

impl stored::State for Base {
    type V1 = v1::Base;
    type V2 = v2::Base;

    fn applied_mut(&mut self) -> Option<&mut Applied> {
        Some(&mut self.applied)
    }
}
