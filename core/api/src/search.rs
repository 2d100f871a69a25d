//! Defines the key and the result of a search for a transaction.

use kingbus_base::types::Index;
use kingbus_binlog::gtid::{Gtid, GtidSet};
use kingbus_binlog::scn::Scn;
use serde::{Deserialize, Serialize};

use crate::input::position::Position;

/// The key of a transaction search.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum SearchKey {
    /// The transaction with this GTID.
    Gtid(Gtid),
    /// The first transaction committed at or after this time, in Unix microseconds.
    Time(u64),
    /// The transaction with this SCN.
    Scn(Scn),
}

impl SearchKey {
    /// The error for a search by time that reaches the end of the log.
    pub const NOTHING_SINCE: &str = "no stored transaction was committed at or after that time";

    /// Returns the key for a position, if the index can look it up directly.
    pub fn of(position: &Position) -> Option<SearchKey> {
        match position {
            Position::Scn(scn) => Some(SearchKey::Scn(*scn)),
            Position::Gtid(gtid) => Some(SearchKey::Gtid(*gtid)),
            Position::Time(us) => Some(SearchKey::Time(*us)),
            Position::Earliest | Position::Latest | Position::Gtids(_) | Position::File { .. } => {
                None
            }
        }
    }
}

/// The result of a transaction search.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct FoundTransaction {
    /// The transaction's SCN.
    pub scn: Scn,
    /// Index of the log entry in which it starts.
    pub entry: Index,
    /// GTIDs of all preceding transactions.
    pub before: GtidSet,
    pub gtid: Gtid,
    /// The binlog file that contains it.
    pub file: String,
    /// Its start position in that file.
    pub position: u64,
    /// Its length.
    pub bytes: u64,
    /// Its commit time on the source, in Unix microseconds.
    pub committed_us: u64,
    /// The ID of the server on which it originated.
    pub server_id: u32,
    /// Whether the search was by time and nothing from before that time is stored.
    pub is_first: bool,
    /// Whether it has only `BEGIN` and `COMMIT`.
    pub is_empty: bool,
}
