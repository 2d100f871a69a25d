//! Checks the guarantees of failover (docs/internals/failover.md) against the model servers and the
//! applications. What the nodes have logged or believe is never evidence.

mod excuses;
mod failover_converges;
mod hooks_are_steps;
mod no_errant_transaction_spreads;
mod no_write_is_lost;
mod one_server_is_writable;
mod only_our_channel_changes;
mod outcome_is_proved;
mod tasks_are_current;
mod write_stalls_are_short;

use kingbus_binlog::gtid::{Gtid, GtidSet};

use super::Counts;
use super::plan::{Plan, Quirk};
use super::world::{World, name};
use crate::models::server::{Change, Version};

/// A semi-sync timeout from this value on outlasts any run.
const FOREVER_MS: u64 = 3_600_000;

/// What the oracles remember.
#[derive(Default)]
pub(super) struct Oracles {
    /// The server that was last made writable, and when.
    pub(super) primary: usize,
    promoted_ms: u64,
    executed_at_promotion: GtidSet,
    /// Whether it has restarted since.
    pub(super) has_restarted: bool,
    /// The server that a node last connected to for its binlog.
    pub(super) followed: usize,
    /// The latest term that has had a leader.
    pub(super) term: u64,
    /// Whether the operator has accepted a loss, or has skipped a hook.
    pub(super) is_forced: bool,
    pub(super) has_skipped_hook: bool,
    pub(super) counts: Counts,
    servers: Vec<one_server_is_writable::Exposure>,
    writes: no_write_is_lost::Writes,
    stalls: write_stalls_are_short::Stalls,
    hooks: hooks_are_steps::Runs,
    convergence: failover_converges::Convergence,
}

impl Oracles {
    pub(super) fn new(plan: &Plan) -> Oracles {
        let mut servers: Vec<_> = plan
            .servers
            .iter()
            .map(|_| one_server_is_writable::Exposure::default())
            .collect();
        servers[0].was_primary = true;
        Oracles {
            servers,
            ..Oracles::default()
        }
    }

    /// Records that a server has become the primary.
    pub(super) fn elected(&mut self, server: usize, now_ms: u64) {
        (self.primary, self.promoted_ms) = (server, now_ms);
        (self.has_restarted, self.is_forced) = (false, false);
        self.servers[server] = one_server_is_writable::Exposure::default();
        self.servers[server].was_primary = true;
        self.writes = no_write_is_lost::Writes::default();
    }
}

impl World {
    pub(super) fn judge_tick(&mut self) {
        self.watch_exposure();
        self.watch_blindness();
        self.watch_witnesses();
        self.watch_stalls();
        self.watch_convergence();
    }

    /// Judges what statements have changed on a server.
    pub(super) fn judge_changes(&mut self, server: usize) {
        for (user, change) in std::mem::take(&mut self.machines[server].server.changes) {
            self.only_our_channel_changes(server, &user, &change);
            match &change {
                Change::Variable("read_only", value) if value == "OFF" => {
                    self.judge_promotion(server)
                }
                Change::Variable("read_only" | "super_read_only", value) if value == "ON" => {
                    self.became_read_only(server);
                }
                Change::Misdated(what) => self.fail(
                    "no_side_effects",
                    format!("{what} on {} has a wrong timestamp", name(server)),
                ),
                _ => {}
            }
        }
    }

    /// A cluster that replicates from a writable server has adopted it, whoever made it writable.
    pub(super) fn judge_dump(&mut self, server: usize) {
        if self.machines[server].server.is_writable() {
            self.judge_promotion(server);
        }
    }

    fn judge_promotion(&mut self, server: usize) {
        if server == self.oracles.primary || self.plan.is_group {
            return;
        }
        self.note(format_args!("== {} is the primary", name(server)));
        self.one_server_is_writable(server);
        self.no_write_is_lost(server);
        self.no_errant_server_is_promoted(server);
        self.before_hook_has_run(server);
        self.oracles.executed_at_promotion = self.machines[server].server.executed().clone();
        self.oracles.counts.promotions += 1;
        self.oracles.elected(server, self.now_ms);
    }

    /// Judges a transaction that the cluster has committed.
    pub(super) fn judge_stored(&mut self, gtid: Gtid) {
        self.no_errant_transaction_is_stored(gtid);
        self.oracles.writes.stored(gtid);
        self.oracles.servers[self.oracles.followed].delivered();
    }

    /// Judges a commit that a server has acknowledged to an application.
    pub(super) fn judge_write(&mut self, server: usize, gtid: Gtid) {
        self.oracles.counts.writes += 1;
        match server == self.oracles.primary {
            true => self.primary_acknowledged(gtid),
            false => self.other_server_acknowledged(server, gtid),
        }
    }

    /// Whether this server's commits must wait for kingbus for ever while it runs.
    fn must_wait(&self, server: usize) -> bool {
        let has_rival = |quirk| server == 0 && quirk == Quirk::Direct { is_semi_sync: true };
        self.plan.semi_sync_ms >= Some(FOREVER_MS)
            && !self.plan.servers.iter().any(|one| has_rival(one.quirk))
    }

    fn has_semi_sync_fence(&self, server: usize) -> bool {
        self.must_wait(server) && self.can_persist(server)
    }

    fn can_persist(&self, server: usize) -> bool {
        self.plan.servers[server].version > Version::V5_7
    }
}
