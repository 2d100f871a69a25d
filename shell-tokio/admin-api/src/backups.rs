//! Describes the archive's backups and drills.

use std::collections::BTreeMap;

use kingbus_archive::{Contents, Drill, ListedBackup, LogState, Recovery};
use kingbus_binlog::gtid::GtidSet;
use kingbus_platform::os::timestamp;
use serde::{Deserialize, Serialize};

use crate::binlog::ArchiveStatus;

/// The times that a backup and the archived binlog cover without a gap. The nodes have the binlog after them.
#[derive(Deserialize, Serialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct RecoveryWindow {
    /// When the oldest usable backup was taken, in UTC.
    pub from: String,
    /// The last archived commit, or a later backup with no further transactions, in UTC.
    pub to: String,
}

/// A base backup in the archive.
#[derive(Deserialize, Serialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct BackupStatus {
    /// Its name.
    pub name: String,
    /// `clone`, `dump`, `mariadb-backup` or `external`.
    pub method: String,
    /// When it was taken, in UTC.
    pub taken: String,
    /// The size of the tool's output.
    pub bytes: u64,
    /// Its size in the storage.
    pub stored_bytes: u64,
    /// The transactions in it. A clone can also have a few later ones.
    pub gtids: GtidSet,
    /// Why it cannot be rolled forward to the end of the binlog. None: it is usable.
    pub problem: Option<String>,
    /// Why it may fail to roll forward, although its tool has succeeded. None once it has passed a drill.
    pub caveat: Option<String>,
    /// The values that a restore gets wrong, because a dump cannot hold them. None: it is exact.
    #[serde(default)]
    pub inexact: Option<String>,
    /// Its last drill.
    pub drill: Option<DrillStatus>,
}

/// What a server needs to clone one backup from the nodes.
#[derive(Deserialize, Serialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct CloneLogin {
    /// The backup's name.
    pub backup: String,
    /// The version of the server that it was taken from.
    pub server_version: String,
    /// The GTID set that the backup has at least.
    pub gtids: String,
    /// The plugins that the server needs, each with its library. That is empty for a built-in one.
    pub plugins: BTreeMap<String, String>,
    /// The values that its variables must have.
    pub settings: BTreeMap<String, String>,
    /// The user for `CLONE INSTANCE FROM`. It can start a clone of this backup for an hour, and do nothing
    /// else.
    pub user: String,
    /// That user's password.
    pub password: String,
}

/// The outcome of `kingbus backups drill`.
#[derive(Deserialize, Serialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct DrillStatus {
    /// The name of the backup.
    pub backup: String,
    /// `equal`, `different` or `not_checked`.
    pub result: String,
    /// What differs, or why it was not checked.
    pub detail: String,
    /// When it ended, in UTC.
    pub ended: String,
    /// How long loading and rolling forward took. None: they failed.
    pub restore_seconds: Option<u64>,
    /// How long the whole drill took.
    pub total_seconds: u64,
}

impl ArchiveStatus {
    /// Fills in the backups of a listing. Without a node's `log`, only the archive's binlog counts.
    pub fn add_backups(&mut self, contents: &Contents, log: Option<&LogState>) {
        let backups = contents.backups();
        let recovery = Recovery::new(contents, log);
        let describe = |listed: &ListedBackup| {
            let backup = &listed.backup;
            BackupStatus {
                name: backup.name.clone(),
                method: backup.method.as_str().to_owned(),
                taken: time(backup.taken_s),
                bytes: backup.bytes(),
                stored_bytes: backup.stored_bytes(),
                gtids: backup.gtids.clone(),
                problem: recovery.state(listed).problem(),
                caveat: backups.caveat(backup).map(str::to_owned),
                inexact: backup.changed_values(),
                drill: backups.last_drill_of(backup).map(|drill| (&**drill).into()),
            }
        };
        self.backups = backups.finished().iter().map(describe).collect();
        if let Some(version) = log.and_then(|log| log.source_version.as_deref()) {
            self.note_upgrade(contents, version);
        }
        self.last_drill = backups.last_drill().map(|drill| (&**drill).into());
        self.recovery_window = recovery.window().map(|window| RecoveryWindow {
            from: time(window.from_s),
            to: time(window.to_s),
        });
    }

    /// Gives a caveat to the backups from before an upgrade of the source.
    pub fn note_upgrade(&mut self, contents: &Contents, source_version: &str) {
        for (status, listed) in self.backups.iter_mut().zip(contents.backups().finished()) {
            if let Some(version) = listed.backup.version_before(source_version) {
                status.caveat.get_or_insert_with(|| {
                    format!("a restore needs a server of version {version}, and then an upgrade")
                });
            }
        }
    }
}

impl From<&Drill> for DrillStatus {
    fn from(drill: &Drill) -> DrillStatus {
        DrillStatus {
            backup: drill.backup.clone(),
            result: drill.result.as_str().to_owned(),
            detail: drill.detail.clone(),
            ended: time(drill.ended_s),
            restore_seconds: drill.restore_s,
            total_seconds: drill.total_s,
        }
    }
}

fn time(unix_s: u64) -> String {
    timestamp::text(unix_s.saturating_mul(1_000_000))
}
