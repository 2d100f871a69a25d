//! Guarantee 1: a server becomes writable only when every other is fenced, and no other server
//! acknowledges a write afterwards.
//!
//! Two cases excuse the transactions that a server commits until it can be made read-only:
//!
//! * The fence `none`: no node on the leader's side could reach the old source, there is no `fence`
//!   hook, and semi-sync does not hold its commits through a restart.
//! * MySQL 5.7 cannot persist `read_only`, so a fenced server whose option file does not set it comes
//!   back writable.
//!
//! Under the fence `none`, XA also passes `read_only` until kingbus reaches the server. `--force` does not
//! wait for a server with that fence.

use kingbus_api::failover::Step;
use kingbus_base::types::TICK_MS;
use kingbus_binlog::gtid::Gtid;

use super::excuses::{Excuse, Unfenced};
use super::{Quirk, World, name};

const ORACLE: &str = "one_server_is_writable";

/// A server that answers again is noticed within this time, which is one check that hangs.
pub(super) const NOTICE_MS: u64 = 6_000;

/// Without faults, a former source is made read-only within this time.
const FENCE_MS: u64 = 15_000;

/// A node may name a former source as the writer for this long, if it has lost the leader.
const WRITER_MS: u64 = 2_500;

/// How a server could come to acknowledge writes beside the primary.
#[derive(Default)]
pub(super) struct Exposure {
    pub(super) was_primary: bool,
    /// Whether it has been unreachable since it last delivered a transaction.
    pub(super) was_unreachable: bool,
    /// Whether its disk has been full since then.
    was_full: bool,
    /// Whether it is unreachable now.
    pub(super) is_unreachable: bool,
    /// The value of `was_unreachable` when the latest operation to replace it started.
    was_given_up: bool,
    /// Whether it was replaced under the fence `none` while read-only, and has not been reached since.
    may_commit_xa: bool,
    /// What it has committed after it forgot its fence in a restart.
    pub(super) forgotten_fence: Unfenced,
    /// What it has committed under the fence `none`.
    no_fence: Unfenced,
    was_read_only: bool,
    /// For how long the leader has been able to get an answer from it.
    answering_ms: u64,
    /// For how long it has been writable beside the primary without any fault.
    writable_ms: u64,
}

impl Exposure {
    pub(super) fn is_noticed(&self) -> bool {
        self.answering_ms > NOTICE_MS
    }

    pub(super) fn operation_started(&mut self) {
        self.was_given_up = self.was_unreachable;
    }

    pub(super) fn delivered(&mut self) {
        self.was_unreachable = self.is_unreachable;
        self.forgotten_fence = Unfenced::default();
        self.was_full = false;
    }
}

impl World {
    pub(super) fn watch_exposure(&mut self) {
        let (leader, primary) = (self.leader(), self.oracles.primary);
        let is_calm = self.now_ms > self.faults.until_ms && self.machines[primary].is_running();
        for server in 0..self.machines.len() {
            let model = &self.machines[server].server;
            let (is_up, is_writable) = (model.is_up(), model.is_writable());
            let reaches = |node| is_up && self.takes_part(node) && self.is_open(node, server);
            let (is_unreachable, answers) = (
                !(0..self.hosts.len()).any(reaches),
                leader.is_some_and(reaches),
            );
            // A commit that waits for semi-sync can be ended only with the recommended privileges.
            let is_fenceable = (self.plan.has_recommended || !model.is_writing())
                && self.plan.servers[server].quirk != Quirk::Unprivileged;
            let exposure = &self.oracles.servers[server];
            let is_fenced = (exposure.no_fence.is_open() || exposure.forgotten_fence.is_open())
                && self.is_fenced(server);
            let exposure = &mut self.oracles.servers[server];
            exposure.is_unreachable = is_unreachable && leader.is_some();
            exposure.was_unreachable |= exposure.is_unreachable;
            exposure.was_full |= model.is_disk_full;
            exposure.answering_ms = if answers {
                exposure.answering_ms + TICK_MS
            } else {
                0
            };
            exposure.was_read_only = if is_up {
                !is_writable
            } else {
                exposure.was_read_only
            };
            if is_fenced && is_up {
                exposure.no_fence.close(model.executed());
                exposure.forgotten_fence.close(model.executed());
            }
            if exposure.is_noticed() {
                exposure.may_commit_xa = false;
            }
            let is_exposed = is_calm && is_fenceable && is_writable && server != primary;
            exposure.writable_ms = if is_exposed {
                exposure.writable_ms + TICK_MS
            } else {
                0
            };
            if exposure.writable_ms > FENCE_MS {
                self.fail(
                    ORACLE,
                    format!(
                        "{} stays writable alongside {}",
                        name(server),
                        name(primary)
                    ),
                );
            }
        }
    }

    /// Records that a server is read-only, also if it crashes before the next tick.
    pub(super) fn became_read_only(&mut self, server: usize) {
        self.oracles.servers[server].was_read_only = true;
    }

    pub(in crate::failover) fn judge_restart(&mut self, server: usize) {
        self.note(format_args!(
            "{} restarts; writable: {}",
            name(server),
            self.machines[server].server.is_writable()
        ));
        let (is_primary, can_persist) = (server == self.oracles.primary, self.can_persist(server));
        self.oracles.has_restarted |= is_primary;
        let exposure = &mut self.oracles.servers[server];
        let model = &self.machines[server].server;
        if !can_persist && exposure.was_read_only && model.is_writable() {
            exposure.forgotten_fence.open(model.logged());
        }
    }

    /// Whether a server is read-only or down, and if it can persist that, stays so after a restart.
    pub(super) fn is_fenced(&self, server: usize) -> bool {
        let model = &self.machines[server].server;
        let is_durable =
            model.starts_read_only() || !self.can_persist(server) && model.is_on("read_only");
        !model.is_writable() && is_durable
    }

    pub(super) fn one_server_is_writable(&mut self, promoted: usize) {
        for server in (0..self.machines.len()).filter(|server| *server != promoted) {
            let exposure = &self.oracles.servers[server];
            let has_semi_sync_fence = self.has_semi_sync_fence(server);
            if self.is_fenced(server) {
                if server == self.oracles.primary && !has_semi_sync_fence && !self.plan.hooks.fences
                {
                    self.oracles.servers[server].may_commit_xa = exposure.was_given_up;
                }
                continue;
            }
            let must_be_fenced = exposure.is_noticed() && !self.oracles.is_forced;
            if exposure.forgotten_fence.is_open() || exposure.no_fence.is_open() && !must_be_fenced
            {
                continue;
            }
            let wrong = match exposure.was_unreachable {
                false if exposure.was_full && has_semi_sync_fence && !self.plan.hooks.fences => {
                    continue;
                }
                false => "it was never unreachable",
                true if self.plan.hooks.fences => "the fence hook has not run",
                true if has_semi_sync_fence => continue,
                true if exposure.answering_ms > NOTICE_MS => "it is reachable again",
                true => {
                    self.oracles.servers[server].no_fence.open(&self.stored);
                    continue;
                }
            };
            let text = format!(
                "{} becomes writable although {} is not fenced, and {wrong}",
                name(promoted),
                name(server)
            );
            self.fail(ORACLE, text);
        }
    }

    pub(super) fn other_server_acknowledged(&mut self, server: usize, gtid: Gtid) {
        let (exposure, primary) = (&self.oracles.servers[server], self.oracles.primary);
        if self.machines[primary].server.logged().contains(&gtid) {
            return;
        }
        let model = &self.machines[server].server;
        if exposure.no_fence.all(model.logged()).contains(&gtid) {
            self.excuse(gtid, Excuse::NoFence);
        } else if exposure.forgotten_fence.all(model.logged()).contains(&gtid) {
            self.excuse(gtid, Excuse::ForgottenFence);
        } else if exposure.may_commit_xa && !model.is_writable() {
            self.excuse(gtid, Excuse::XaBeforeContact);
        } else {
            let text = format!(
                "{} acknowledges {gtid} while {} is the primary",
                name(server),
                name(primary)
            );
            self.fail(ORACLE, text);
        }
    }

    /// The semi-sync fence rests on the promise that a detached cluster acknowledges nothing.
    pub(in crate::failover) fn judge_step(&mut self, node: usize, step: Step, is_connected: bool) {
        if step == Step::Detached && is_connected {
            self.fail(
                ORACLE,
                format!(
                    "node {} reports that it is detached, and still replicates",
                    node + 1
                ),
            );
        }
    }

    /// Judges the server that a node names as the one to write to.
    pub(in crate::failover) fn judge_writer(&mut self, node: usize, server: usize) {
        let is_stale =
            server != self.oracles.primary && self.now_ms > self.oracles.promoted_ms + WRITER_MS;
        if is_stale
            && !self.plan.is_group
            && self.machines[server].server.is_writable()
            && self.oracles.followed != server
        {
            self.fail(
                ORACLE,
                format!(
                    "node {} sends writes to the former source {}",
                    node + 1,
                    name(server)
                ),
            );
        }
    }
}
