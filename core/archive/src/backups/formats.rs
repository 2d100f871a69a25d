//! Defines what the archive stores about a backup and a drill. Optional fields may be added. Any other change
//! needs a new `format` number.

use std::collections::BTreeSet;
use std::fmt;

use kingbus_binlog::gtid::GtidSet;
use kingbus_clone::RecordedClone;
use kingbus_source::Release;
use serde::{Deserialize, Serialize};

use crate::{ObjectKind, ObjectName, Part};

/// The manifest of a base backup. While the backup runs, one without pieces stands in for it.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Backup {
    /// [`FORMAT`](crate::FORMAT).
    pub format: u32,
    pub name: String,
    pub method: Method,
    /// The program that wrote it.
    pub tool: String,
    /// The version of the server that it was taken from, if that is known.
    pub server_version: Option<String>,
    /// The transactions in it. A clone, and any backup while it runs, has at least these.
    pub gtids: GtidSet,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub recorded_clone: Option<RecordedClone>,
    /// When the server had at most these transactions, in Unix seconds.
    pub taken_s: u64,
    /// Why it may not roll forward, although its tool has succeeded.
    pub caveat: Option<String>,
    /// A `FLOAT` column whose values a dump of release 1.2 has rounded.
    pub rounded_column: Option<String>,
    /// Describes the values that it has changed, apart from those that the operator has accepted.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub inexact: Option<String>,
    /// The statements that install the server's plugins and components.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub extensions: BTreeSet<String>,
    /// The fingerprint of the key that encrypted it.
    pub key: Option<String>,
    /// The consecutive ranges of the tool's output.
    pub pieces: Vec<Part>,
}

/// What kind of stream a backup is.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Method {
    /// SQL from `mysqldump` or `mariadb-dump`.
    #[default]
    Dump,
    MariadbBackup,
    /// What a donor has sent for `CLONE`. Since cluster version 7.
    Clone,
    /// The output of an operator's own command.
    External,
}

/// The record of an attempt to restore a backup and compare it with the source. [`Drill::verdict`] says what
/// it proves.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Drill {
    /// [`FORMAT`](crate::FORMAT).
    pub format: u32,
    pub name: String,
    pub backup: String,
    pub result: DrillResult,
    /// What differs, or why it was not checked.
    pub detail: String,
    /// In Unix seconds.
    pub ended_s: u64,
    /// How long loading and rolling forward took, if they succeeded.
    pub restore_s: Option<u64>,
    /// How long the whole drill took.
    pub total_s: u64,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum DrillResult {
    Equal,
    Different,
    NotChecked,
}

impl Backup {
    /// Returns the version of its server, if that is of an earlier series than the source.
    pub fn version_before(&self, source_version: &str) -> Option<&str> {
        let series = |version: &str| {
            let Release([major, minor, _]) = Release::of(version);
            (major, minor)
        };
        let own = self.server_version.as_deref();
        own.filter(|own| series(own) < series(source_version))
    }

    /// Returns the size of the tool's output.
    pub fn bytes(&self) -> u64 {
        self.pieces.last().map_or(0, |last| last.end)
    }

    /// Returns the size in the storage.
    pub fn stored_bytes(&self) -> u64 {
        let sizes = self.pieces.iter().map(|piece| piece.object_bytes);
        sizes.fold(0, u64::saturating_add)
    }

    /// Returns the transactions that it may have, and that a restore's target must therefore include.
    pub fn latest_gtids(&self) -> &GtidSet {
        let clone = self.recorded_clone.as_ref();
        clone.map_or(&self.gtids, |clone| &clone.latest_gtids)
    }

    /// Describes the values that a restore gets wrong, if there are any.
    pub fn changed_values(&self) -> Option<String> {
        let rounded = self.rounded_column.as_ref();
        let rounded = rounded.map(|column| format!("FLOAT values, such as in {column}"));
        self.inexact.clone().or(rounded)
    }

    pub fn object(&self, kind: ObjectKind) -> ObjectName {
        ObjectName::new(&self.name, kind)
    }

    /// Whether it can have been written to this object.
    pub fn belongs_in(&self, object: &ObjectName) -> bool {
        let mut end = Some(0_u64);
        let is_consecutive = self.pieces.iter().all(|piece| {
            end = end.and_then(|end| end.checked_add(piece.bytes));
            end == Some(piece.end)
        });
        let is_finished = object.kind == ObjectKind::Backup;
        self.name == object.file && is_consecutive && is_finished != self.pieces.is_empty()
    }
}

impl Method {
    pub fn as_str(self) -> &'static str {
        match self {
            Method::Dump => "dump",
            Method::MariadbBackup => "mariadb-backup",
            Method::Clone => "clone",
            Method::External => "external",
        }
    }
}

impl DrillResult {
    pub fn as_str(self) -> &'static str {
        match self {
            DrillResult::Equal => "equal",
            DrillResult::Different => "different",
            DrillResult::NotChecked => "not_checked",
        }
    }
}

impl fmt::Display for DrillResult {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.as_str().replace('_', " "))
    }
}
