//! Implements GTIDs and GTID sets, including tags (MySQL 8.3 and later), in MySQL's text and binary
//! formats.

mod abandoned;
mod binary;
mod intervals;
mod mariadb;
mod set;
mod text;
mod tsid;

pub use set::GtidSet;
pub use tsid::{Tag, Tsid, Uuid};

/// The largest transaction number. MySQL reserves 2^63 - 1 as the exclusive upper bound.
pub const GNO_MAX: u64 = i64::MAX as u64 - 1;

/// A global transaction identifier.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[cfg_attr(feature = "schema", schemars(inline, with = "String"))]
pub struct Gtid {
    pub tsid: Tsid,
    /// The transaction number, `1..=GNO_MAX`.
    pub gno: u64,
}

/// An error from parsing a GTID or a GTID set.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum GtidError {
    /// Malformed text.
    #[error("malformed GTID text: expected {expected} at byte {at}")]
    Text {
        /// Byte offset of the error.
        at: usize,
        expected: &'static str,
    },
    /// The binary encoding is too short.
    #[error("malformed GTID set encoding: too short")]
    Truncated,
    /// The binary encoding has trailing bytes.
    #[error("malformed GTID set encoding: too long")]
    Trailing,
    /// The binary encoding has an unknown format.
    #[error("malformed GTID set encoding: unknown format {0}")]
    Format(u8),
    /// The binary encoding has an invalid tag.
    #[error("malformed GTID set encoding: bad tag")]
    Tag,
    /// The binary form has an interval that is empty, out of order or out of bounds.
    #[error("malformed GTID set encoding: bad interval")]
    Interval,
}
