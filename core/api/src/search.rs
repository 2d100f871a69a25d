//! Defines the key and the result of a search for a transaction.

use kingbus_base::types::Index;
use kingbus_binlog::gtid::{Gtid, GtidSet};
use kingbus_binlog::scn::Scn;
use serde::{Deserialize, Serialize};

/// What an operator looks for.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Sought {
    /// This transaction.
    Gtid(Gtid),
    /// The first one that was committed then or later: microseconds since 1970.
    Time(u64),
    /// The one with this number.
    Scn(Scn),
}

impl Sought {
    /// Why a search by time ends that went through all of the log.
    pub const NOTHING_SINCE: &str = "nothing that was committed then or later is in the store";
}

/// A transaction that was looked for.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct FoundTransaction {
    /// Its number.
    pub scn: Scn,
    /// The entry of the log in which it begins.
    pub entry: Index,
    /// Those that came before it.
    pub before: GtidSet,
    /// Its GTID.
    pub gtid: Gtid,
    /// The binlog file that has it.
    pub file: String,
    /// Where it begins there.
    pub position: u64,
    /// Its length.
    pub bytes: u64,
    /// When the source committed it, in microseconds since 1970.
    pub committed_us: u64,
    /// Whether it was looked for by time, and the store has nothing from before that time.
    pub is_first: bool,
}
