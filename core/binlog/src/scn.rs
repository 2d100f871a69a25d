//! The clock of the store: each transaction has a sequence change number (SCN), the same on every node.
//!
//! ```text
//! 16 bits   generation    grows when another source is followed
//! 48 bits   number        how many transactions the store has or had, with this one
//! ```
//!
//! The number is the size of the set of GTIDs, so every log has it, however old it is. It is found in the
//! index as GTIDs are.

use std::fmt;

use serde::{Deserialize, Serialize};

/// Bits of the number.
const NUMBER_BITS: u32 = 48;

/// A transaction's place in the order of the store. 0 is before all.
#[derive(
    Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize,
)]
pub struct Scn(pub u64);

impl Scn {
    /// GTID sets can name more transactions than anybody commits; there the clock stands still.
    pub fn new(generation: u64, number: u64) -> Scn {
        let generation = generation.min((1 << (64 - NUMBER_BITS)) - 1);
        let number = number.min((1 << NUMBER_BITS) - 1);
        Scn(generation << NUMBER_BITS | number)
    }

    /// How many sources were followed before the one that it came from.
    pub fn generation(self) -> u64 {
        self.0 >> NUMBER_BITS
    }

    /// Which transaction it is.
    pub fn number(self) -> u64 {
        self.0 & ((1 << NUMBER_BITS) - 1)
    }
}

impl fmt::Display for Scn {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}
