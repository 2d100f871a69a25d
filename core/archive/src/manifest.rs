//! Defines the manifest of an archived file. Stored formats never change: a new one gets a new
//! `format` number.

use kingbus_binlog::gtid::{GtidSet, Uuid};
use kingbus_binlog::scn::Scn;
use serde::{Deserialize, Serialize};

/// The current manifest format.
pub const FORMAT: u32 = 1;

/// Longest plausible binlog file: 16 TiB. The sizes of a million such files can still be added up.
const FILE_BYTES_MAX: u64 = 1 << 44;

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
    /// Checks a manifest that was read from the storage as that of the file `name`.
    pub fn check(&self, name: &str) -> Result<(), String> {
        let (format, bytes) = (self.format, self.bytes);
        if format != FORMAT {
            return Err(format!(
                "it has format {format}, which a newer kingbus wrote: use that one"
            ));
        }
        if self.name != name {
            return Err(format!("it is the manifest of {}", self.name));
        }
        if bytes >= FILE_BYTES_MAX || self.gtids.count() >= FILE_BYTES_MAX {
            return Err(format!(
                "it is corrupt: no binlog file has {bytes} bytes and {} transactions",
                self.gtids.count()
            ));
        }
        Ok(())
    }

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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn impossible_sizes_are_rejected() {
        let file = Manifest {
            format: FORMAT,
            name: "binlog.000001".to_owned(),
            bytes: 1 << 30,
            ..Manifest::default()
        };
        assert_eq!(file.check("binlog.000001"), Ok(()));
        let gtids = "3e11fa47-71ca-11e1-9e33-c80aa9429562:1-9223372036854775806";
        let (mut long, mut full) = (file.clone(), file);
        (long.bytes, full.gtids) = (u64::MAX, gtids.parse().expect("a set"));
        for file in [long, full] {
            let error = file.check("binlog.000001").expect_err("impossible");
            assert!(error.contains("corrupt"), "{error}");
        }
    }
}
