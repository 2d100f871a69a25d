//! Guarantee 2: a new source has the rows of every stored transaction, and of every acknowledged write.
//!
//! A write that was acknowledged without waiting for kingbus may be lost if its server became
//! unreachable while the cluster was keeping up with it, or if the operator accepted the loss. It may
//! also be lost if MySQL 5.7 took it after it had forgotten its fence. Only the operator may discard a
//! write that a direct replica still has.

use std::collections::VecDeque;

use kingbus_base::types::TICK_MS;
use kingbus_binlog::gtid::{Gtid, GtidSet};

use super::{World, name};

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
        let mut lost = writes
            .unstored
            .iter()
            .filter(|(gtid, _)| !model.executed().contains(gtid));
        let Some(&(gtid, at_ms)) = lost.next() else {
            return;
        };
        if let Some(holder) = self
            .surviving_copy(gtid)
            .filter(|_| !self.oracles.is_forced)
        {
            let text = format!(
                "{} is promoted without {gtid}, which {} has",
                name(promoted),
                name(holder)
            );
            return self.fail(ORACLE, text);
        }
        let (blind_ms, unwatched_ms) = (writes.blind_ms, writes.unwatched_ms);
        let old = &self.oracles.servers[self.oracles.primary];
        let was_current =
            old.was_unreachable && blind_ms <= BLIND_MS_MAX && unwatched_ms <= UNWATCHED_MS_MAX;
        if was_current || old.has_forgotten || self.oracles.is_forced {
            self.oracles.counts.excused_writes += 1 + lost.count() as u64;
            return;
        }
        let text = format!(
            "{} is promoted without {gtid}, acknowledged at {at_ms}. The cluster lagged for {blind_ms} ms \
             with a leader that reached the source, and {unwatched_ms} ms without",
            name(promoted)
        );
        self.fail(ORACLE, text);
    }
}
