//! Defines newtypes for indexes, terms, IDs and positions, so that they cannot be confused.

use std::num::NonZeroU32;

use serde::{Deserialize, Serialize};

macro_rules! axis {
    ($(#[$doc:meta])* $name:ident) => {
        $(#[$doc])*
        #[derive(
            Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize,
        )]
        pub struct $name(pub u64);

        impl std::fmt::Display for $name {
            fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
                self.0.fmt(f)
            }
        }
    };
}

axis! {
    /// The position of an entry in the Raft log. The first entry is 1; 0 means before the log.
    Index
}
axis! {
    /// Raft term.
    Term
}
axis! {
    /// The ID of a cluster member, from the configuration; never 0.
    NodeId
}
axis! {
    /// Time since the node started, in ticks of [`TICK_MS`] milliseconds.
    Tick
}
axis! {
    /// The ID of a segment. It is never reused, even if the file is recycled, so it also serves as
    /// the generation.
    SegmentId
}
axis! {
    /// Identifies a client connection on this node; assigned by the shell.
    ReplicaId
}
axis! {
    /// Identifies a connection to a source. It increases over the life of the stream.
    Epoch
}
axis! {
    /// Identifies a stream in its cluster. It is never reused, unlike the stream's name.
    StreamId
}

impl StreamId {
    pub const DEFAULT: StreamId = StreamId(0);
}

/// A random ID chosen when a node creates its first segment. It changes if the node's data is
/// wiped.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct DiskId(NonZeroU32);

impl DiskId {
    /// Converts the stored and wire format, in which 0 means none.
    #[inline]
    pub fn new(number: u32) -> Option<DiskId> {
        NonZeroU32::new(number).map(DiskId)
    }

    /// Derives the ID of a new log from a random number.
    pub fn of_random(number: u32) -> DiskId {
        DiskId(NonZeroU32::new(number).unwrap_or(NonZeroU32::MAX))
    }

    /// Returns the stored and wire format; 0 for none.
    #[inline]
    pub fn number(disk: Option<DiskId>) -> u32 {
        disk.map_or(0, |disk| disk.0.get())
    }
}

impl std::fmt::Display for DiskId {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{:08x}", self.0)
    }
}

/// Length of one tick, in milliseconds.
pub const TICK_MS: u64 = 10;

impl Index {
    /// The index after this one.
    #[inline]
    pub fn next(self) -> Index {
        Index(self.0 + 1)
    }
}

impl Tick {
    /// This tick plus a number of milliseconds, rounded up to whole ticks.
    #[inline]
    pub fn after_ms(self, ms: u64) -> Tick {
        Tick(self.0.saturating_add(ms.div_ceil(TICK_MS)))
    }
}

/// The location of a record's body in a segment. The record's header directly precedes `offset` and
/// has the checksum of the whole body.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct Span {
    /// The segment file.
    pub segment: SegmentId,
    /// First byte of the body, from the start of the file.
    pub offset: u64,
    /// Length of the body, in bytes.
    pub len: u32,
}

/// A range of bytes inside a record's body: `from..to`, counted from the start of the body.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Slice {
    /// The record's body.
    pub span: Span,
    /// First byte.
    pub from: u32,
    /// One past the last byte; at most `span.len`.
    pub to: u32,
}

impl Slice {
    /// Length in bytes.
    #[inline]
    pub fn len(&self) -> u32 {
        self.to - self.from
    }

    #[inline]
    pub fn is_empty(&self) -> bool {
        self.from == self.to
    }
}

/// A file and position in the source's binlog.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct Coordinate {
    /// Name of the binlog file on the source.
    pub file: String,
    /// Byte position in the file, tracked in 64 bits because the 32-bit fields of events wrap.
    pub position: u64,
}
