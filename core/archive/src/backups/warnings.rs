//! Lists the known reasons why a backup may not restore to the source's rows.

use std::fmt;

use kingbus_binlog::gtid::Gtid;

use super::{Backup, Backups, DrillVerdict};

/// What was noticed while a backup was taken. Its manifest stores the text.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Caveat {
    /// A comparison had found that this server's rows differ from the source's.
    ServerDiffers(String),
    Ddl(Gtid),
    PreparedXa,
    /// This table was created during a clone.
    OtherEngine(String),
}

/// A reason to doubt a backup.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum BackupWarning<'a> {
    /// The text of a [`Caveat`] that no drill has cleared.
    Caveat(&'a str),
    /// See [`Backup::changed_values`].
    Inexact(String),
    RestoreFailed {
        detail: &'a str,
    },
    Different {
        detail: &'a str,
    },
}

impl Backups {
    pub fn warnings<'a>(&'a self, backup: &'a Backup) -> Vec<BackupWarning<'a>> {
        let mut warnings = Vec::from_iter(self.caveat(backup).map(BackupWarning::Caveat));
        warnings.extend(backup.changed_values().map(BackupWarning::Inexact));
        if let Some(drill) = self.deciding_drill(backup) {
            let detail = drill.detail.lines().next().unwrap_or_default();
            match drill.verdict() {
                DrillVerdict::Different => warnings.push(BackupWarning::Different { detail }),
                DrillVerdict::RestoreFailed => {
                    warnings.push(BackupWarning::RestoreFailed { detail });
                }
                DrillVerdict::Passed | DrillVerdict::Partial | DrillVerdict::Unfinished => {}
            }
        }
        warnings
    }

    /// Returns the warnings that a successful restore does not answer, apart from inexact values.
    pub fn doubts(&self, backup: &Backup) -> Vec<String> {
        let doubts = self
            .warnings(backup)
            .into_iter()
            .filter(|warning| match warning {
                BackupWarning::Caveat(_) | BackupWarning::Different { .. } => true,
                BackupWarning::Inexact(_) | BackupWarning::RestoreFailed { .. } => false,
            });
        doubts.map(|doubt| doubt.to_string()).collect()
    }

    /// Returns a backup's caveat, unless the backup has passed a drill.
    pub fn caveat<'a>(&self, backup: &'a Backup) -> Option<&'a str> {
        let verdict = self.deciding_drill(backup).map(|drill| drill.verdict());
        let caveat = backup.caveat.as_deref();
        caveat.filter(|_| verdict != Some(DrillVerdict::Passed))
    }
}

impl fmt::Display for Caveat {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Caveat::ServerDiffers(server) => {
                write!(
                    f,
                    "the rows of {server} were known or suspected to differ from the source's"
                )
            }
            Caveat::OtherEngine(table) => write!(f, "a clone leaves {table} empty"),
            Caveat::Ddl(gtid) => write!(f, "DDL ran during the dump, in {gtid}"),
            Caveat::PreparedXa => {
                f.write_str("XA transactions ran during the dump, which leaves out prepared ones")
            }
        }
    }
}

impl fmt::Display for BackupWarning<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            BackupWarning::Caveat(text) => f.write_str(text),
            BackupWarning::Inexact(values) => write!(f, "it has changed {values}"),
            BackupWarning::RestoreFailed { detail } => {
                write!(f, "a drill failed to restore it: {detail:.500}")
            }
            BackupWarning::Different { detail } => {
                write!(f, "in a drill, {detail}. --backup selects another")
            }
        }
    }
}
