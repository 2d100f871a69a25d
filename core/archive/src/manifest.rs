//! Defines the manifest of an archived file. Stored formats never change: a new one gets a new
//! `format` number.

use kingbus_binlog::gtid::{GtidSet, Uuid};
use kingbus_binlog::scn::Scn;
use serde::{Deserialize, Serialize};

/// The current manifest format.
pub const FORMAT: u32 = 1;

/// The metadata of an archived file.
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
    /// Whether the file has no holes. kingbus omits what the source committed before replication
    /// started, and what it already had from an earlier source.
    pub whole: bool,
    /// The SCN of the last transaction in or before the file.
    pub scn: Scn,
    /// The earliest commit in it, in UTC.
    pub first_commit: Option<String>,
    /// The latest commit in it, in UTC.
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
    /// Returns the SCN of the file's `nth` transaction, counting from 1; 0 is the one before the
    /// file.
    pub fn scn_of(&self, nth: u64) -> Scn {
        let before = self.scn.number().saturating_sub(self.gtids.count());
        Scn::new(self.scn.generation(), before + nth)
    }

    /// Returns the GTIDs missing between this file and the position after `before`, whose last
    /// transaction has this number. GTIDs that a source never sent are in the set but have no
    /// number.
    pub(super) fn missing_until(&self, before: &GtidSet, number: u64) -> GtidSet {
        match self.scn.number() == number {
            true => GtidSet::new(),
            false => before.minus(&self.before).minus(&self.gtids),
        }
    }

    /// Returns the GTIDs missing between this file and the next.
    pub(super) fn missing_before(&self, next: &Manifest) -> GtidSet {
        self.missing_until(&next.before, next.scn_of(0).number())
    }
}
