//! Guarantee 1 of docs/internals/failover.md: a server becomes writable only when every other is fenced,
//! and no other server acknowledges a write afterwards.

use kingbus_api::status::Status;
use kingbus_base::types::Index;
use kingbus_binlog::gtid::{Gtid, GtidSet};

use super::{Facts, PerServer, count_while, has_semi_sync_fence};
use crate::engine::Env;
use crate::models::fleet::{KINGBUS, Quirk, ServerId};
use crate::oracles::Verdict;
use crate::workloads::failover::{FENCE_HOOK, REQUIRES_FENCE};

const ORACLE: &str = "one_server_is_writable";

/// Without faults, a former source is made read-only within this time.
const FENCE_MS: u64 = 15_000;

/// A node may name a former source as the writer for this long, if it has lost the leader.
const WRITER_US: u64 = 2_500_000;

#[derive(Default)]
pub(crate) struct Fences {
    servers: PerServer<Exposure>,
    /// Whether the primary had been unreachable when the latest operation started.
    was_given_up: bool,
}

/// How a server could come to acknowledge writes beside the primary.
#[derive(Default)]
struct Exposure {
    /// What it has committed under the fence `none`.
    no_fence: Unfenced,
    /// What MySQL 5.7 or MariaDB has committed after it forgot its fence in a restart.
    forgotten_fence: Unfenced,
    /// What it has committed after a DBA made it writable.
    lifted_fence: Unfenced,
    /// Whether it was replaced under the fence `none` while read-only, and has not been reached since.
    may_commit_xa: bool,
    /// For how long it has been writable beside the primary without any fault.
    writable_ms: u64,
}

/// The transactions that a server committed while it had no fence.
#[derive(Default)]
pub(crate) struct Unfenced {
    /// While it has none: the transactions that precede this period.
    pub before: Option<GtidSet>,
    /// The transactions of the periods that have ended.
    earlier: GtidSet,
}

impl Unfenced {
    /// Whether this transaction of the server is one of them.
    pub(crate) fn covers(&self, gtid: Gtid) -> bool {
        self.earlier.contains(&gtid) || self.before.as_ref().is_some_and(|old| !old.contains(&gtid))
    }

    fn close(&mut self, executed: &GtidSet) {
        if let Some(before) = self.before.take() {
            self.earlier.union(&executed.minus(&before));
        }
    }
}

impl Fences {
    pub(crate) fn tick(&mut self, env: &Env<'_>, facts: &Facts) -> Verdict {
        let primary = env.servers.primary;
        let is_calm = env.now_us > facts.disturbed_us && env.servers[primary].is_running();
        for (server, exposure) in env.servers.ids().zip(&mut self.servers) {
            let host = &env.servers[server];
            if host.mysql.is_up() && host.is_fenced() {
                exposure.lifted_fence.close(host.mysql.executed());
                exposure.no_fence.close(host.mysql.executed());
                exposure.forgotten_fence.close(host.mysql.executed());
            }
            exposure.may_commit_xa &= !facts.is_noticed(server);
            // A commit that waits for semi-sync can be ended only on MySQL, with the recommended privileges.
            let can_evict = !host.has(Quirk::MinimalGrants) && !host.mysql.is_mariadb();
            let is_stuck = !can_evict && host.mysql.is_writing() || host.mysql.blocks_logins();
            let is_rival = host.mysql.is_writable() && server != primary;
            let is_due = is_rival && is_calm && host.is_privileged() && !is_stuck;
            count_while(&mut exposure.writable_ms, is_due);
            require!(exposure.writable_ms <= FENCE_MS, "{server} stays writable");
        }
        Ok(())
    }

    pub(crate) fn operation_started(&mut self, env: &Env<'_>, facts: &Facts) {
        self.was_given_up = facts.contacts[env.servers.primary.0].was_unreachable;
    }

    /// A server that was read-only has restarted.
    pub(crate) fn restarted(&mut self, env: &mut Env<'_>, server: ServerId) {
        let host = &env.servers[server];
        if !host.can_persist() && host.mysql.is_writable() {
            env.probes.hit("fence_forgotten");
            let before = &mut self.servers[server.0].forgotten_fence.before;
            before.get_or_insert_with(|| host.mysql.logged().clone());
        }
    }

    pub(crate) fn is_any_lifted(&self) -> bool {
        self.servers
            .iter()
            .any(|exposure| exposure.lifted_fence.before.is_some())
    }

    pub(crate) fn lifted(&mut self, env: &Env<'_>, server: ServerId) {
        self.servers[server.0].lifted_fence.before =
            Some(env.servers[server].mysql.logged().clone());
    }

    pub(crate) fn delivered(&mut self, source: ServerId) {
        self.servers[source.0].forgotten_fence = Unfenced::default();
    }

    pub(crate) fn promoted(&mut self, server: ServerId) {
        self.servers[server.0] = Exposure::default();
        self.was_given_up = false;
    }

    pub(crate) fn forgotten(&self, server: ServerId) -> &Unfenced {
        &self.servers[server.0].forgotten_fence
    }

    pub(crate) fn check_promotion(
        &mut self,
        env: &Env<'_>,
        facts: &Facts,
        promoted: ServerId,
    ) -> Verdict {
        let has_hook = FENCE_HOOK.get(env.settings) > 0;
        // kingbus cannot make a server that restarts writable wait for the other fences.
        let has_restarted_writable = self.forgotten(promoted).before.is_some();
        for server in env.servers.ids().filter(|server| *server != promoted) {
            let exposure = &mut self.servers[server.0];
            let contact = &facts.contacts[server.0];
            let waits = facts.claimed_semi_sync[server.0] || has_semi_sync_fence(env, server);
            if env.servers[server].is_fenced() {
                if server == env.servers.primary && !waits && !has_hook {
                    exposure.may_commit_xa = self.was_given_up;
                }
                continue;
            }
            let is_awaited = facts.is_noticed(server) && !facts.tenure.is_forced;
            let was_left_unfenced = exposure.no_fence.before.is_some() && !is_awaited;
            if exposure.forgotten_fence.before.is_some() || was_left_unfenced {
                continue;
            }
            let event = format!("{promoted} becomes writable although {server} is not fenced");
            let was_lost = contact.was_unreachable || contact.was_full && waits;
            require!(was_lost, "{event}, and was never unreachable");
            require!(!has_hook, "{event} by the hook");
            if !waits {
                let had_to_wait = facts.is_noticed(server) && !has_restarted_writable;
                require!(!had_to_wait, "{event}, and is reachable again");
                let has_consent = REQUIRES_FENCE.get(env.settings) == 0
                    || facts.tenure.is_forced
                    || facts.tenure.was_switchover_requested
                    || has_restarted_writable;
                require!(has_consent, "{event}, and nobody has accepted the loss");
                exposure.no_fence.before = Some(env.oracles.history.executed().clone());
            }
        }
        Ok(())
    }

    /// Checks a write that a server other than the primary has acknowledged.
    pub(crate) fn check_write(&self, env: &mut Env<'_>, server: ServerId, gtid: Gtid) -> Verdict {
        let exposure = &self.servers[server.0];
        let primary = env.servers.primary;
        if env.servers[primary].mysql.logged().contains(&gtid) {
            return Ok(());
        }
        if exposure.no_fence.covers(gtid) {
            env.excuse("excused_no_fence", gtid);
        } else if exposure.forgotten_fence.covers(gtid) {
            env.excuse("excused_forgotten_fence", gtid);
        } else if exposure.lifted_fence.covers(gtid) {
            env.excuse("excused_lifted_fence", gtid);
        } else {
            let is_xa = exposure.may_commit_xa && !env.servers[server].mysql.is_writable();
            require!(is_xa, "{server} acknowledges {gtid} beside {primary}");
            env.excuse("excused_xa_before_contact", gtid);
        }
        Ok(())
    }
}

pub(crate) fn check_unfence(facts: &Facts, server: ServerId, user: &str) -> Verdict {
    let is_allowed = server == facts.source || user != KINGBUS;
    require!(is_allowed, "{server} is unfenced, but is not the source");
    Ok(())
}

/// The semi-sync fence rests on the promise that a detached cluster acknowledges nothing.
pub(crate) fn check_detached(env: &Env<'_>, node: usize) -> Verdict {
    let applied = Index(env.oracles.state.next(node).0 - 1);
    let intents = &env.oracles.commands.behind(applied).intents;
    let is_ingesting = intents.is_detached() && env.nodes[node].link.is_some();
    require!(!is_ingesting, "the leader is detached, but replicates");
    Ok(())
}

/// Checks the server that a node names as the one to write to.
pub(crate) fn check_writer(env: &Env<'_>, facts: &Facts, status: &Status) -> Verdict {
    if let Some(writer) = status.writer.as_deref().map(ServerId::at) {
        let node = status.node;
        let mysql = &env.servers[writer].mysql;
        let is_former = writer != env.servers.primary && writer != facts.source;
        let is_known = env.now_us > facts.tenure.since_us.max(facts.delayed_us) + WRITER_US;
        let is_stale = is_former && is_known && mysql.is_writable();
        require!(!is_stale, "node {node} still sends writes to {writer}");
    }
    Ok(())
}
