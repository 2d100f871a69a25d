//! What the archive says of a file. Stored forms never change: a new one has another `format`.

use kingbus_binlog::gtid::{GtidSet, Uuid};
use kingbus_binlog::scn::Scn;
use serde::{Deserialize, Serialize};

/// The form of today.
pub const FORMAT: u32 = 1;

/// A file that is archived.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Manifest {
    /// [`FORMAT`].
    pub format: u32,
    /// The cluster that archived it.
    pub cluster: Uuid,
    /// Name of the binlog file.
    pub name: String,
    /// Its length.
    pub bytes: u64,
    /// Its SHA-256, in hexadecimal digits.
    pub sha256: String,
    /// Whether it has no hole. The store lacks what the source committed before the store began, and what it
    /// had from an earlier source.
    pub whole: bool,
    /// The number of the last transaction in it, or before it.
    pub scn: Scn,
    /// The earliest commit in it, in UTC.
    pub first_commit: Option<String>,
    /// The latest one.
    pub last_commit: Option<String>,
    /// The transactions before it.
    pub before: GtidSet,
    /// The transactions in it.
    pub gtids: GtidSet,
    /// The fingerprint of the key that encrypted it.
    pub key: Option<String>,
    /// `last_commit` in microseconds since 1970.
    #[serde(skip)]
    pub last_commit_us: Option<u64>,
    /// When it was archived, by the clock of the storage, in seconds since 1970.
    #[serde(skip)]
    pub archived_s: u64,
}

impl Manifest {
    /// The number of its `nth` transaction, from 1; 0 is the one before the file.
    pub fn scn_of(&self, nth: u64) -> Scn {
        let before = self.scn.number().saturating_sub(self.gtids.count());
        Scn::new(self.scn.generation(), before + nth)
    }

    /// What is missing between this file and a place behind the transactions `before`, the last of which has
    /// this number. GTIDs that a source never sent are in the set, and have no number.
    pub(super) fn missing_until(&self, before: &GtidSet, number: u64) -> GtidSet {
        match self.scn.number() == number {
            true => GtidSet::new(),
            false => before.minus(&self.before).minus(&self.gtids),
        }
    }

    /// What is missing between this file and the next one.
    pub(super) fn missing_before(&self, next: &Manifest) -> GtidSet {
        self.missing_until(&next.before, next.scn_of(0).number())
    }
}
