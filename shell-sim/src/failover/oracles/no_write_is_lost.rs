//! Guarantee 2: a new source has the rows of every stored transaction, and of every acknowledged write.
//!
//! A write that was acknowledged without waiting for kingbus may be lost if its server became
//! unreachable while the cluster was keeping up with it, or if the operator accepted the loss. It may
//! also be lost if MySQL 5.7 took it after it had forgotten its fence. Only the operator may discard a
//! write that a direct replica still has.

use std::collections::{BTreeMap, VecDeque};
use std::fmt;

use kingbus_base::types::TICK_MS;
use kingbus_binlog::gtid::{Gtid, GtidSet};

use super::excuses::Excuse;
use super::one_server_is_writable::NOTICE_MS;
use super::{World, name};
use crate::failover::world::KINGBUS;
use crate::models::server::Slots;

const ORACLE: &str = "no_write_is_lost";

/// The cluster is not keeping up if a write of this age is not stored.
const LAG_MS: u64 = 1_000;

/// It must notice that within the first time if the source answers the leader. The second applies
/// without a leader, and to one that must wait for its read timeout before it asks the other voters.
const BLIND_MS_MAX: u64 = 4_000;
const UNWATCHED_MS_MAX: u64 = 13_000;

/// The primary's acknowledged writes.
#[derive(Default)]
pub(super) struct Writes {
    /// Those that are not stored, each with the time of its acknowledgement.
    unstored: VecDeque<(Gtid, u64)>,
    pub(super) latest_ms: u64,
    leader: Option<usize>,
    blind_ms: u64,
    unwatched_ms: u64,
    received: Vec<GtidSet>,
    /// For how long the leader could see each server connected to the primary, until it changed the source.
    connected_ms: BTreeMap<usize, u64>,
}

impl Writes {
    pub(super) fn stored(&mut self, gtid: Gtid) {
        self.unstored.retain(|(one, _)| *one != gtid);
    }
}

impl World {
    pub(super) fn primary_acknowledged(&mut self, gtid: Gtid) {
        let primary = self.oracles.primary;
        let may_have_forgotten = self.oracles.has_restarted && !self.can_persist(primary);
        if self.must_wait(primary)
            && !may_have_forgotten
            && !self.machines[primary].server.is_semi_sync_active()
        {
            self.fail(
                ORACLE,
                format!("{} acknowledges {gtid} without semi-sync", name(primary)),
            );
        }
        self.oracles.writes.latest_ms = self.now_ms;
        if !self.stored.contains(&gtid) {
            self.oracles.writes.unstored.push_back((gtid, self.now_ms));
        }
    }

    pub(super) fn watch_blindness(&mut self) {
        let (leader, primary) = (self.leader(), self.oracles.primary);
        let is_watched = leader.is_some_and(|leader| self.is_open(leader, primary));
        let is_unreachable = self.oracles.servers[primary].is_unreachable;
        let writes = &mut self.oracles.writes;
        if std::mem::replace(&mut writes.leader, leader) != leader
            && writes.unwatched_ms <= UNWATCHED_MS_MAX
        {
            writes.unwatched_ms = 0;
        }
        if writes
            .unstored
            .front()
            .is_none_or(|(_, at_ms)| self.now_ms - at_ms < LAG_MS)
        {
            (writes.blind_ms, writes.unwatched_ms) = (0, 0);
        } else if self.oracles.followed == primary && !is_unreachable {
            match is_watched {
                true => writes.blind_ms += TICK_MS,
                false => writes.unwatched_ms += TICK_MS,
            }
        }
    }

    /// A replica that is still connected shows that the primary may be alive, unless that is stalled.
    pub(super) fn watch_witnesses(&mut self) {
        if self.oracles.followed != self.oracles.primary {
            return;
        }
        let source = &self.machines[self.oracles.primary].server;
        for (server, machine) in self.machines.iter().enumerate() {
            let model = &machine.server;
            let mut channels = model.channels.iter();
            let is_connected = channels
                .any(|channel| channel.is_connected && channel.source_uuid == Some(source.uuid()));
            let is_observable = self.oracles.servers[server].is_noticed()
                && matches!(model.slots, Slots::Free)
                && model.accounts[KINGBUS].failed_logins == 0;
            let connected_ms = &mut self.oracles.writes.connected_ms;
            if is_connected && is_observable && !source.is_disk_full {
                *connected_ms.entry(server).or_default() += TICK_MS;
            } else {
                connected_ms.remove(&server);
            }
        }
    }

    /// Remembers what each server has received when the cluster turns to another source. A source
    /// without a fence can still deliver more after that.
    pub(in crate::failover) fn judge_connection(&mut self, server: usize) {
        if self.oracles.followed == self.oracles.primary {
            let received = self
                .machines
                .iter()
                .map(|machine| machine.server.received());
            self.oracles.writes.received = received.collect();
        }
        self.oracles.followed = server;
    }

    /// Returns a replica that had a transaction at that time, and that the leader has been able to ask.
    fn surviving_copy(&self, gtid: Gtid) -> Option<usize> {
        let received = &self.oracles.writes.received;
        (0..received.len()).find(|&server| {
            server != self.oracles.primary
                && received[server].contains(&gtid)
                && self.oracles.servers[server].is_noticed()
        })
    }

    pub(super) fn no_write_is_lost(&mut self, promoted: usize) {
        let (model, writes) = (&self.machines[promoted].server, &self.oracles.writes);
        let missing = self.stored.minus(&model.executed().minus(model.filtered()));
        if !missing.is_empty() {
            return self.fail(
                ORACLE,
                format!(
                    "{} is promoted without the rows of {missing}",
                    name(promoted)
                ),
            );
        }
        let mut lost = writes.unstored.clone();
        lost.retain(|(gtid, _)| !model.executed().contains(gtid));
        for (gtid, at_ms) in lost {
            match self.excuse_for_loss(gtid) {
                Ok(excuse) => self.excuse(gtid, excuse),
                Err(obstacle) => {
                    let text = format!(
                        "{} is promoted without {gtid}, acknowledged at {at_ms}: {obstacle}",
                        name(promoted)
                    );
                    return self.fail(ORACLE, text);
                }
            }
        }
    }

    fn excuse_for_loss(&self, gtid: Gtid) -> Result<Excuse, Obstacle> {
        let primary = self.oracles.primary;
        let model = &self.machines[primary].server;
        let exposure = &self.oracles.servers[primary];
        let writes = &self.oracles.writes;
        if self.has_semi_sync_fence(primary) {
            return Err(Obstacle::SemiSync);
        }
        if self.oracles.is_forced && !model.is_up() {
            return Ok(Excuse::Forced);
        }
        if let Some(holder) = self.surviving_copy(gtid) {
            return Err(Obstacle::SurvivingCopy(holder));
        }
        if exposure.forgotten_fence.all(model.logged()).contains(&gtid) {
            return Ok(Excuse::ForgottenFence);
        }
        if !exposure.was_unreachable {
            return Err(Obstacle::Reachable);
        }
        if let Some((witness, _)) = writes.connected_ms.iter().find(|(_, ms)| **ms > NOTICE_MS) {
            return Err(Obstacle::Witness(*witness));
        }
        if writes.blind_ms > BLIND_MS_MAX {
            return Err(Obstacle::Lag(writes.blind_ms));
        }
        if writes.unwatched_ms > UNWATCHED_MS_MAX {
            return Err(Obstacle::Unwatched(writes.unwatched_ms));
        }
        Ok(Excuse::AsynchronousLag)
    }
}

/// Why the loss of a write has no excuse.
enum Obstacle {
    SemiSync,
    SurvivingCopy(usize),
    Reachable,
    Witness(usize),
    Lag(u64),
    Unwatched(u64),
}

impl fmt::Display for Obstacle {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Obstacle::SemiSync => write!(f, "its commit had to wait for kingbus"),
            Obstacle::SurvivingCopy(holder) => write!(f, "{} has it", name(*holder)),
            Obstacle::Reachable => write!(f, "the source was never unreachable"),
            Obstacle::Witness(server) => write!(f, "{} was still connected", name(*server)),
            Obstacle::Lag(ms) => write!(f, "a leader that reached the source lagged for {ms} ms"),
            Obstacle::Unwatched(ms) => write!(f, "no leader watched the source for {ms} ms"),
        }
    }
}
