//! Defines the manifest of an archived file. Older versions ignore unknown fields, so optional ones
//! may be added. Any other change needs a new `format` number.

use std::sync::Arc;

use kingbus_binlog::gtid::{GtidSet, Uuid};
use kingbus_binlog::scn::Scn;
use kingbus_source::number;
use serde::{Deserialize, Serialize};

use super::{ObjectKind, ObjectName, SharedGtids, Summary, summary};
use crate::error::ManifestError;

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
    pub before: SharedGtids,
    /// The transactions in it.
    pub gtids: GtidSet,
    /// The fingerprint of the key that encrypted it.
    pub key: Option<String>,
    /// The size of a closed file's data object. Older versions did not record it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub object_bytes: Option<u64>,
    /// The consecutive ranges of a file that was still open. Empty for a closed file.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub parts: Vec<Part>,
    /// The schema history that covers the file, if the cluster kept one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub schemas: Option<Part>,
    /// Set if it stands for many files. It then names no object, and cannot be downloaded.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub summary: Option<Arc<Summary>>,
    /// `first_commit` in microseconds since 1970.
    #[serde(skip)]
    pub first_commit_us: Option<u64>,
    /// `last_commit` in microseconds since 1970.
    #[serde(skip)]
    pub last_commit_us: Option<u64>,
    /// When it was archived, by the clock of the storage, in seconds since 1970.
    #[serde(skip)]
    pub archived_s: u64,
}

/// An object with a range of the open file or of a backup, or with the schema history.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Part {
    /// The ID in the object's name.
    pub id: u32,
    /// The length and SHA-256 of the content.
    pub bytes: u64,
    pub sha256: String,
    /// The size of the object.
    pub object_bytes: u64,
    /// The binlog position or offset at which the range ends.
    pub end: u64,
}

impl Manifest {
    /// Checks a manifest of the current format that was read from this object.
    pub fn check(&self, object: &ObjectName) -> Result<(), ManifestError> {
        let (bytes, transactions) = (self.bytes, self.gtids.count());
        if self.object() != *object {
            return Err(ManifestError::Misnamed {
                original: self.object().to_string(),
            });
        }
        if bytes >= FILE_BYTES_MAX || transactions >= FILE_BYTES_MAX {
            return Err(ManifestError::TooLarge {
                bytes,
                transactions,
            });
        }
        let sum = (self.parts.iter()).try_fold(0_u64, |sum, part| sum.checked_add(part.bytes));
        if self.is_partial() && sum != Some(bytes) {
            return Err(ManifestError::PartSizes { bytes });
        }
        Ok(())
    }

    /// Whether the file was still open, so that the archive has only its beginning.
    pub fn is_partial(&self) -> bool {
        !self.parts.is_empty()
    }

    pub fn is_summary(&self) -> bool {
        self.summary.is_some()
    }

    /// Returns the name and length of the file, or of each one in a summary.
    pub fn files(&self) -> impl Iterator<Item = (&str, u64)> {
        let own = (!self.is_summary()).then_some((&*self.name, self.bytes));
        let summarized = self.summary.iter().flat_map(|summary| &summary.files);
        own.into_iter()
            .chain(summarized.map(|(name, bytes)| (&**name, *bytes)))
    }

    pub(super) fn file_count(&self) -> usize {
        self.summary
            .as_ref()
            .map_or(1, |summary| summary.files.len())
    }

    pub fn first_name(&self) -> &str {
        self.files().next().map_or(&self.name, |(name, _)| name)
    }

    /// Whether it is this file, or a summary that has it.
    pub fn has_file(&self, file: &str) -> bool {
        (number(self.first_name())..=number(&self.name)).contains(&number(file))
            && self.files().any(|(name, _)| name == file)
    }

    /// Returns the name of the manifest's own object.
    pub fn object(&self) -> ObjectName {
        if let Some(Summary { fingerprint, .. }) = self.summary.as_deref() {
            let block = summary::block_of(&self.name).unwrap_or_default();
            return ObjectName::new(&summary::stem(block), ObjectKind::Summary(*fingerprint));
        }
        let kind = match self.parts.last() {
            Some(last) => ObjectKind::PartialManifest(last.id),
            None => ObjectKind::Manifest,
        };
        ObjectName::new(&self.name, kind)
    }

    /// Returns the name of a closed file's data object.
    pub fn data_object(&self) -> ObjectName {
        let kind = match self.key {
            Some(_) => ObjectKind::Encrypted,
            None => ObjectKind::Plain,
        };
        ObjectName::new(&self.name, kind)
    }

    /// Lists the objects that the manifest refers to, each with its size if that is known.
    pub fn objects(&self) -> impl Iterator<Item = (ObjectName, Option<u64>)> {
        let named = |part: &Part, kind: fn(u32) -> ObjectKind| {
            let name = ObjectName::new(&self.name, kind(part.id));
            (name, Some(part.object_bytes))
        };
        let is_closed = !self.is_partial() && !self.is_summary();
        let data = is_closed.then(|| (self.data_object(), self.object_bytes));
        let parts = (self.parts.iter()).map(move |part| named(part, ObjectKind::Part));
        let schemas = (self.schemas.iter()).map(move |part| named(part, ObjectKind::Schemas));
        data.into_iter().chain(parts).chain(schemas)
    }

    /// Whether an object is the manifest itself, or one that it needs.
    pub(super) fn refers_to(&self, name: &ObjectName) -> bool {
        self.object() == *name || self.objects().any(|(object, _)| object == *name)
    }

    /// Returns the file's sort key in the order of the log.
    pub(super) fn order(&self) -> (Option<u64>, &str) {
        (number(&self.name), &self.name)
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
            false => before.minus(&self.before.to_set()).minus(&self.gtids),
        }
    }

    /// Returns the GTIDs missing between this file and the next.
    pub(super) fn missing_before(&self, next: &Manifest) -> GtidSet {
        let number = next.scn_of(0).number();
        // This spares building the set.
        if self.scn.number() == number {
            return GtidSet::new();
        }
        self.missing_until(&next.before.to_set(), number)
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
        let object = file.object();
        assert_eq!(file.check(&object), Ok(()));
        let gtids = "3e11fa47-71ca-11e1-9e33-c80aa9429562:1-9223372036854775806";
        let (mut long, mut full) = (file.clone(), file);
        (long.bytes, full.gtids) = (u64::MAX, gtids.parse().expect("a set"));
        for file in [long, full] {
            let error = file.check(&object).expect_err("impossible");
            assert!(error.to_string().contains("no binlog file has"), "{error}");
        }
    }
}
