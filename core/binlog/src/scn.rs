//! Defines the sequence change number (SCN), a logical clock that orders transactions identically
//! on every node.
//!
//! ```text
//! 16 bits   generation    increases when the source changes
//! 48 bits   number        count of transactions up to and including this one, purged ones included
//! ```
//!
//! The number is the size of the executed GTID set, so it is defined for every log, however old. It
//! is looked up in the index in the same way as a GTID.

use std::fmt;

use serde::{Deserialize, Serialize};

/// Width of the transaction number, in bits.
const NUMBER_BITS: u32 = 48;

/// A transaction's position in the cluster's commit order. 0 precedes all transactions.
#[derive(
    Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize,
)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[cfg_attr(feature = "schema", schemars(inline))]
pub struct Scn(pub u64);

impl Scn {
    /// Builds an SCN. Both parts saturate, because a GTID set can contain more transactions than
    /// anyone could commit.
    pub fn new(generation: u64, number: u64) -> Scn {
        let generation = generation.min((1 << (64 - NUMBER_BITS)) - 1);
        let number = number.min((1 << NUMBER_BITS) - 1);
        Scn(generation << NUMBER_BITS | number)
    }

    /// Returns the number of sources before the one that this transaction came from.
    pub fn generation(self) -> u64 {
        self.0 >> NUMBER_BITS
    }

    /// Returns the transaction number.
    pub fn number(self) -> u64 {
        self.0 & ((1 << NUMBER_BITS) - 1)
    }
}

impl fmt::Display for Scn {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}
