//! Guarantee 2 of docs/internals/failover.md: a new source has the rows of every stored transaction, and of
//! every acknowledged write whose loss the manual does not allow.

use std::collections::BTreeMap;

use kingbus_binlog::gtid::{Gtid, GtidSet};
use kingbus_failover::TaskResult;
use kingbus_log::state::intents::{Cause, Intents, Operation, Phase, Stage};

use super::one_server_is_writable::Fences;
use super::{Facts, NOTICE_MS, PerServer, count_while, has_semi_sync_fence, is_watching};
use crate::engine::{Env, PerNode};
use crate::models::fleet::{KINGBUS, ServerId, TICK_MS};
use crate::models::server::Slots;
use crate::models::source::mariadb::state;
use crate::oracles::Verdict;

const ORACLE: &str = "no_write_is_lost";

/// The cluster is not keeping up if a write of this age is not stored.
const LAG_US: u64 = 1_000_000;

/// It must notice that within the first time if the source answers the leader. The second applies
/// without a leader, and to one that must wait for its read timeout before it asks the other voters.
const BLIND_MS_MAX: u64 = 4_000;
const UNWATCHED_MS_MAX: u64 = 13_000;

/// The primary's acknowledged writes, and what the cluster could know about them.
#[derive(Default)]
pub(crate) struct Writes {
    /// Those that are not stored, each with the time of its acknowledgement.
    unstored: Vec<(Gtid, u64)>,
    /// Those that were acknowledged under the semi-sync fence.
    under_fence: GtidSet,
    /// What the primary had executed when it was last fenced.
    before_fence: GtidSet,
    leader: Option<usize>,
    blind_ms: u64,
    unwatched_ms: u64,
    /// What each server had received when the cluster left the primary.
    received: PerServer<GtidSet>,
    /// For how long the leader could see each server connected to the primary, until then.
    connected_ms: PerServer<u64>,
    sightings: PerNode<BTreeMap<ServerId, Sighting>>,
    /// What the leader saw on the returned primary when it decided to make another server writable.
    returned: GtidSet,
}

/// A node's latest observation of a server.
#[derive(Default)]
struct Sighting {
    /// The GTIDs that are executed or in a relay log.
    gtids: GtidSet,
    /// Whether the server was read-only and unlocked, and no visit has failed since.
    is_ready: bool,
}

impl Writes {
    pub(crate) fn acknowledged(&mut self, env: &Env<'_>, facts: &Facts, gtid: Gtid) -> Verdict {
        let primary = env.servers.primary;
        let host = &env.servers[primary];
        let must_wait = env.settings.clients > 0
            && env.settings.ack_timeout_ms == 0
            && host.mysql.group.is_none();
        if must_wait && (host.can_persist() || !facts.tenure.has_restarted) {
            let has_waited = host.mysql.is_semi_sync_active();
            require!(has_waited, "{primary} commits {gtid} without semi-sync");
        }
        if has_semi_sync_fence(env, primary) {
            self.under_fence.add(gtid);
        }
        self.unstored.push((gtid, env.now_us));
        Ok(())
    }

    pub(crate) fn tick(&mut self, env: &Env<'_>, facts: &Facts) {
        let primary = env.servers.primary;
        let stored = env.oracles.history.executed();
        self.unstored.retain(|(gtid, _)| !stored.contains(gtid));
        if self.leader != facts.leader && self.unwatched_ms <= UNWATCHED_MS_MAX {
            self.unwatched_ms = 0;
        }
        self.leader = facts.leader;
        let oldest = self.unstored.first();
        if oldest.is_none_or(|(_, at_us)| env.now_us - at_us < LAG_US) {
            self.blind_ms = 0;
            self.unwatched_ms = 0;
        } else if facts.source == primary && !facts.contacts[primary.0].is_unreachable {
            match facts.leader {
                Some(leader) if is_watching(env, leader, primary) => self.blind_ms += TICK_MS,
                Some(_) | None => self.unwatched_ms += TICK_MS,
            }
        }
        // A replica that is still connected shows that the primary may be alive, unless that is stalled.
        let source = &env.servers[primary].mysql;
        for server in env.servers.ids().filter(|_| facts.source == primary) {
            let mysql = &env.servers[server].mysql;
            let mut connected = mysql.channels.iter().filter(|channel| channel.is_connected);
            let is_witness = connected.any(|channel| channel.source_uuid == Some(source.uuid()))
                && facts.is_noticed(server)
                && mysql.free_slots() == Slots::Free
                && mysql.accounts[KINGBUS].failed_logins == 0
                && !source.is_disk_full;
            count_while(&mut self.connected_ms[server.0], is_witness);
        }
    }

    pub(crate) fn observed(&mut self, node: usize, server: ServerId, result: &TaskResult) {
        let sighting = self.sightings[node].entry(server).or_default();
        sighting.is_ready = false;
        if let TaskResult::Visited(visit) = result
            && let Ok(seen) = &visit.observed
        {
            sighting.is_ready = !seen.is_writable() && seen.lock.is_none();
            sighting.gtids = seen.executed.clone();
            for channel in seen.channels.iter().flatten() {
                sighting.gtids.union(&channel.retrieved);
            }
            // MariaDB names only the last transaction of a server in a domain.
            if seen.is_mariadb() {
                for last in state(&sighting.gtids) {
                    sighting.gtids.add_range(last.tsid, 1, last.gno);
                }
            }
        }
    }

    pub(crate) fn forget_observations(&mut self, node: usize) {
        self.sightings[node].clear();
    }

    pub(crate) fn fenced(&mut self, env: &Env<'_>, server: ServerId) {
        if server == env.servers.primary {
            self.before_fence = env.servers[server].mysql.executed().clone();
        }
    }

    /// From `Promoting` on, the successor may be writable, so there is no way back to the primary.
    pub(crate) fn proposed(&mut self, env: &Env<'_>, facts: &Facts, leader: usize, next: &Intents) {
        let stages = [&facts.intents, next].map(|intents| Some(intents.promotion.as_ref()?.stage));
        let primary = env.servers.primary;
        let latest = next.demoted.last().map(|old| &old.definition.host);
        if stages == [Some(Stage::Connecting), Some(Stage::Promoting)]
            && latest == Some(&primary.to_string())
            && env.servers[primary].is_promotable()
            && let Some(seen) = self.sightings[leader].get(&primary)
            && seen.is_ready
        {
            self.returned = seen.gtids.clone();
        }
    }

    /// A switchover detaches only after the source is drained.
    pub(crate) fn check_step(
        &self,
        env: &Env<'_>,
        facts: &Facts,
        operation: &Operation,
    ) -> Verdict {
        let is_drained = operation.cause == Cause::Switchover && operation.phase == Phase::Detached;
        if is_drained && facts.source == env.servers.primary {
            let missing = self.before_fence.minus(env.oracles.history.executed());
            require!(missing.is_empty(), "a switchover leaves out {missing}");
        }
        Ok(())
    }

    /// The primary is replaced only if the target has applied every write that the leader has seen.
    pub(crate) fn check_decision(&self, env: &Env<'_>, facts: &Facts, leader: usize) -> Verdict {
        let is_automatic = facts.source == env.servers.primary && !facts.tenure.is_forced;
        let operation = facts.intents.operation.as_ref();
        let Some(operation) = operation.filter(|operation| operation.promotes && is_automatic)
        else {
            return Ok(());
        };
        let target = ServerId::at(&operation.to.host);
        for (server, sighting) in &self.sightings[leader] {
            let missing = sighting.gtids.minus(env.servers[target].mysql.logged());
            for (gtid, _) in &self.unstored {
                let is_kept = !missing.contains(gtid);
                require!(is_kept, "{target} takes over without {gtid} of {server}");
            }
        }
        Ok(())
    }

    pub(crate) fn source_changes(&mut self, env: &Env<'_>, facts: &Facts, to: ServerId) -> Verdict {
        if facts.source == env.servers.primary {
            for (received, host) in self.received.iter_mut().zip(&env.servers.hosts) {
                *received = host.mysql.received();
            }
        }
        if to == facts.source {
            return Ok(());
        }
        check_rows(env, to)
    }

    pub(crate) fn check_promotion(
        &self,
        env: &mut Env<'_>,
        facts: &Facts,
        fences: &Fences,
        promoted: ServerId,
    ) -> Verdict {
        check_rows(env, promoted)?;
        for (gtid, _) in &self.unstored {
            if !env.servers[promoted].mysql.executed().contains(gtid) {
                self.check_loss(env, facts, fences, *gtid)?;
            }
        }
        Ok(())
    }

    fn check_loss(&self, env: &mut Env<'_>, facts: &Facts, fences: &Fences, gtid: Gtid) -> Verdict {
        let primary = env.servers.primary;
        let loss = format!("a promotion loses {gtid}, although");
        require!(!self.under_fence.contains(&gtid), "{loss} it had to wait");
        require!(
            !facts.claimed_semi_sync[primary.0],
            "{loss} kingbus claims the semi-sync fence"
        );
        if facts.tenure.is_forced && !env.servers[primary].mysql.is_up() {
            env.excuse("excused_forced_loss", gtid);
            return Ok(());
        }
        for server in env.servers.ids().filter(|server| *server != primary) {
            let has_copy = self.received[server.0].contains(&gtid) && facts.is_noticed(server);
            require!(!has_copy, "{loss} {server} has it");
        }
        if fences.forgotten(primary).covers(gtid) {
            env.excuse("excused_forgotten_fence", gtid);
            return Ok(());
        }
        let was_unreachable = facts.contacts[primary.0].was_unreachable;
        require!(was_unreachable, "{loss} {primary} was never unreachable");
        require!(!self.returned.contains(&gtid), "{loss} {primary} is back");
        let has_witness = self.connected_ms.iter().any(|ms| *ms > NOTICE_MS);
        require!(!has_witness, "{loss} a replica was still connected");
        require!(self.blind_ms <= BLIND_MS_MAX, "{loss} the leader lagged");
        let was_watched = self.unwatched_ms <= UNWATCHED_MS_MAX;
        require!(was_watched, "{loss} no leader was watching");
        env.excuse("excused_asynchronous_lag", gtid);
        Ok(())
    }
}

fn check_rows(env: &Env<'_>, server: ServerId) -> Verdict {
    let mysql = &env.servers[server].mysql;
    // MariaDB reports a commit that waits for semi-sync like any other. Even a crash completes it.
    let committed = if mysql.is_mariadb() {
        mysql.logged()
    } else {
        mysql.executed()
    };
    let rows = committed.minus(mysql.filtered());
    let missing = env.oracles.history.executed().minus(&rows);
    require!(missing.is_empty(), "{server} takes over without {missing}");
    Ok(())
}
