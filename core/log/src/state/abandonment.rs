//! Records that stored transactions are abandoned, and what can no longer be trusted because of that.

use kingbus_api::abandonment::{Abandoned, Abandonment};
use kingbus_binlog::gtid::{Gtid, GtidSet};
use serde::{Deserialize, Serialize};

use super::applied::Applied;
use super::failover_state::Server;
use super::safeguards::Safeguards;

/// Stands among a server's differing tables until it has been compared. A replica of the new source gets the
/// markers even if it has the rows, so its GTIDs prove nothing.
pub const UNCOMPARED: &str = "the rows of abandoned transactions";

/// It is stored as it is.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct AcceptedLoss {
    /// The server that was promoted without the transactions.
    pub server: Server,
    pub gtids: GtidSet,
    /// The other servers that are known not to have them.
    pub unaffected: Vec<Server>,
}

/// The last stored transaction that is not empty. It is stored as it is.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct LastNonempty {
    pub gtid: Gtid,
    /// 0 before MySQL 8.0.
    pub committed_us: u64,
    /// The transactions from this number on are known to have been committed by the same server.
    pub run_start: u64,
}

impl LastNonempty {
    pub(super) fn after(
        earlier: Option<LastNonempty>,
        gtid: Gtid,
        committed_us: u64,
    ) -> LastNonempty {
        let run = earlier.filter(|earlier| earlier.gtid.tsid == gtid.tsid);
        LastNonempty {
            gtid,
            committed_us,
            run_start: run.map_or(gtid.gno, |run| run.run_start.min(gtid.gno)),
        }
    }
}

impl Applied {
    pub fn abandoned(&self) -> Abandoned {
        Abandoned::new(&self.catalog.safeguards.abandonments, &self.executed)
    }

    /// An operator forces a source that has applied stored transactions after its own, or not at all. The
    /// sinks get them in the stored order, which can end with other rows.
    pub(super) fn doubt_sinks_of_early_promotion(&mut self, source: Option<&Server>) {
        let promoted = &self.catalog.safeguards.promoted_without;
        if source.is_some_and(|source| promoted.contains_key(source)) {
            let scn = self.scn();
            self.catalog.cdc.note_gap(scn, self.index);
        }
    }

    /// Has no effect when it is repeated.
    pub(super) fn abandon(&mut self, loss: &AcceptedLoss) {
        let mut gtids = loss.gtids.intersection(&self.executed);
        for earlier in &self.catalog.safeguards.abandonments {
            gtids.subtract(&earlier.gtids);
        }
        let Some(file) = self.file.as_ref().filter(|_| !gtids.is_empty()) else {
            return;
        };
        let last_scn = self.scn();
        let mut servers = self.catalog.servers();
        servers.extend(self.catalog.query_server().map(|one| one.server()));
        let source = self.catalog.source.clone();
        let is_source = source
            .as_ref()
            .is_some_and(|one| one.server() == loss.server);
        let safeguards = &mut self.catalog.safeguards;
        let was_recorded = safeguards.promoted_without.remove(&loss.server).is_some();
        let identity = self.catalog.identity.as_ref();
        let followed = identity.filter(|_| was_recorded && is_source);
        safeguards.abandonments.push(Abandonment {
            gtids,
            executed_count: self.executed.count(),
            last_file: file.name.clone(),
            source_uuid: followed.map(|identity| identity.server_uuid),
        });
        for server in servers {
            if server != loss.server && !loss.unaffected.contains(&server) {
                safeguards.require_comparison(server);
            }
        }
        // It may come back writable, so it is watched as after a failover.
        if let Some(former) = source.filter(|_| !is_source) {
            safeguards.promoted_without.remove(&former.server());
            self.catalog.failover_state.keep_as_candidate(&former);
        }
        self.catalog.cdc.note_gap(last_scn, self.index);
    }
}

impl Safeguards {
    /// The next source has replicated the empty transactions of a source that was promoted too early.
    pub(super) fn pass_on_empty_transactions(&mut self, from: Option<Server>, to: Option<Server>) {
        let gtids = from.and_then(|from| self.promoted_without.remove(&from));
        self.promoted_without.extend(to.zip(gtids));
    }

    /// Marks a server whose past is unknown, if anything has been abandoned.
    pub(super) fn require_comparison(&mut self, server: Server) {
        if !self.abandonments.is_empty() && !server.is_service() {
            let tables = self.differing_tables.entry(server).or_default();
            tables.insert(UNCOMPARED.to_owned());
        }
    }
}
