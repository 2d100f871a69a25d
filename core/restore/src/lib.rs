//! Brings a server that holds a backup to a point in time, by replicating from a node.
//!
//! ```text
//! lock ── stop an earlier attempt ── check ── replicate ── remove the channel ── compare GTIDs
//! ```
//!
//! The node, not the server, enforces the target: the channel logs in as `USER+until=SCN`, and is sent
//! nothing after that transaction. `START REPLICA UNTIL` would be forgotten if the server restarted, and
//! the server would then apply the mistake from its relay log.
//!
//! Progress is the server's `gtid_executed`, so a restore has no state of its own and can be repeated.

#![forbid(unsafe_code)]

mod checks;
pub mod error;
pub mod export;
mod filters;
pub mod guards;
pub mod load;
mod mariadb;
pub mod position;
mod run;
mod server;
pub mod tables;
mod watch;

use std::collections::BTreeMap;

use kingbus_binlog::gtid::GtidSet;
use kingbus_source::Release;

use self::error::RestoreError;
pub use self::filters::ServiceTables;
pub use self::guards::{arrival_guard, guards};
pub use self::run::{
    Outcome, Restore, Settings, check, check_channels, keep_replicating, stop_replicating,
};
pub use self::server::{SESSION, Server};
pub use self::watch::Progress;

/// The state to reach, and the binlog that leads there.
#[derive(Clone, Debug, Default)]
pub struct Target {
    /// `gtid_executed` at the target.
    pub expected: GtidSet,
    /// Everything that the cluster has received, also after the target.
    pub known: GtidSet,
    /// What the nodes and the archive can send.
    pub available: GtidSet,
    /// The transactions up to the target that become empty ones.
    pub abandoned: GtidSet,
    /// The IDs of the servers on which the transactions to apply originated.
    pub server_ids: Vec<u32>,
    /// The release that wrote the last of them.
    pub release: Option<Release>,
    pub service_tables: ServiceTables,
    /// The source's variables with which the server's are compared.
    pub source_variables: BTreeMap<String, String>,
}

impl Target {
    /// Replaces those of these transactions that precede the target with empty ones.
    pub fn without(mut self, abandoned: &GtidSet) -> Target {
        self.abandoned = abandoned.intersection(&self.expected);
        let empty = self.abandoned.with_markers();
        for gtids in [&mut self.expected, &mut self.known, &mut self.available] {
            gtids.union(&empty);
        }
        self
    }

    /// Returns the series to which a server must be upgraded between loading a backup of this release and
    /// applying the binlog. A backup loads only into its own series.
    pub fn upgrade_after(&self, backup: Release) -> Option<String> {
        let (major, minor) = self.release.map(series).filter(|of| *of > series(backup))?;
        Some(format!("{major}.{minor}"))
    }

    /// Fails unless the binlog leads from a backup with these transactions to the target.
    pub fn check_way_from(&self, backup: &GtidSet) -> Result<(), RestoreError> {
        let blockers = [
            checks::later_blocker(backup, self),
            checks::abandoned_blocker(backup, self),
            checks::gap_blocker(backup, self),
        ];
        checks::refuse(blockers.into_iter().flatten().collect())
    }
}

/// Returns the major and minor version. MySQL does not replicate to an earlier series.
fn series(Release([major, minor, _]): Release) -> (u32, u32) {
    (major, minor)
}
