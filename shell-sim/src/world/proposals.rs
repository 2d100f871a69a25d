//! Judges the entries that a leader proposes on its own authority, when it first writes them.
//!
//! The leader decides on what it knew a moment earlier. It is therefore held only to facts that were true
//! throughout a window before the write, in which it and the network were healthy.

use kingbus_api::retention::Limits;
use kingbus_base::types::{Index, NodeId};
use kingbus_base::version::Version;
use kingbus_log::RecordHeader;
use kingbus_log::chunk::Chunk;
use kingbus_log::members::{Members, Reconfiguration};
use kingbus_log::state::base::Base;
use kingbus_log::state::catalog::Command;

use super::World;
use super::corruption::LOSS_PPM_MAX;
use crate::oracles::{
    OperatorSettings, Pin, Violation, check_promotion, check_quorum_is_left, pinned_binlog_stays,
    space_is_left_for_a_purge,
};

/// Covers one health report, and the delay between a proposal and its write.
const WINDOW_US: u64 = 1_500_000;

/// The maximum number of disk reads between the leader's decision to purge and the proposal.
const READS_MAX: u64 = 12;

/// A node is reported as unreachable after 4 s.
const DOWN_US: u64 = 7_000_000;

impl World {
    /// Records which nodes, and whether the network, are impaired at this moment.
    pub(super) fn mark_impaired(&mut self) {
        for host in &mut self.hosts {
            if !host.is_responsive() {
                host.unresponsive_us = self.now_us;
            }
            if !host.is_healthy() {
                host.unhealthy_us = self.now_us;
            }
            if host.disk.full || host.low_disk.is_some() {
                host.short_of_space_us = Some(self.now_us);
            }
        }
        if !self.network.is_fully_connected() {
            self.timeline.mark_unreliable(self.now_us);
        }
    }

    /// Checks an entry that a node writes, if the node is its author.
    pub(super) fn check_proposal(
        &mut self,
        node: usize,
        header: &RecordHeader,
        body: &[u8],
    ) -> Result<(), Violation> {
        let is_author = self.oracles.elections.last() == Some((header.term.0, node))
            || self.oracles.members.is_alone(node) && self.hosts[node].leads;
        let Some(since_us) = self.window_start(node).filter(|_| is_author) else {
            return Ok(());
        };
        if let Ok(Command::Purge { by, base, .. }) = Command::decode(body, Version::LAST) {
            self.check_pins(node, since_us, by, &base)
        } else if let Ok(change) = Reconfiguration::decode(body, Version::LAST) {
            self.check_new_members(node, &change.members)
        } else {
            self.check_space(node, since_us, body)
        }
    }

    /// Returns the start of the window, or `None` if the leader was impaired in it.
    fn window_start(&self, leader: usize) -> Option<u64> {
        let settings = &self.schedule.settings;
        let delay_us = settings.delay_us_max * if settings.slow_ppm > 0 { 100 } else { 1 };
        let since_us = self
            .now_us
            .checked_sub(WINDOW_US + READS_MAX * settings.read_us_max + delay_us)?;
        (self.hosts[leader].unhealthy_us < since_us).then_some(since_us)
    }

    /// Whether the leader has been receiving this member's reports since `since_us`.
    fn is_in_contact(&self, leader: usize, node: usize, since_us: u64) -> bool {
        let settings = &self.schedule.settings;
        let is_reliable = settings.loss_ppm <= LOSS_PPM_MAX
            && settings.tail_ppm == 0
            && self.timeline.unreliable_us() < since_us;
        let is_member = self.oracles.members.of(leader).get(id(node)).is_some();
        node == leader || is_reliable && is_member && self.hosts[node].unresponsive_us < since_us
    }

    fn check_pins(
        &mut self,
        leader: usize,
        since_us: u64,
        by: u64,
        base: &Base,
    ) -> Result<(), Violation> {
        let in_force = self.settings_since(leader, since_us);
        let first = self.oracles.purges.first(leader);
        let mut pins = self.registered_pins(&in_force, first);
        // A purge waits for the verification, so the leader knows of a pin that the verification has set.
        let verified_at = self.hosts[leader].process.archiver.verified_at;
        pins.extend(self.registered_pins(&self.settings_from(verified_at), first));
        for node in (0..self.hosts.len()).filter(|node| self.is_in_contact(leader, *node, since_us))
        {
            pins.extend(self.pins_at(node, since_us));
        }
        let configured = self.schedule.limits();
        let mut limits = in_force.iter().map(|set| set.limits.unwrap_or(configured));
        let is_grace_over = by == 0 && limits.any(|limits| self.is_grace_over(limits, base));
        let is_pinned = pins.iter().any(|pin| pin.needs < base.first());
        self.probes.hit("purge_checked_against_pins");
        self.probes.hit_if(is_pinned, "purged_after_the_grace");
        pinned_binlog_stays(base.first(), &pins, is_grace_over)
    }

    /// Returns all settings that were in force on a node since `since_us`.
    fn settings_since(&self, node: usize, since_us: u64) -> Vec<&OperatorSettings> {
        let progress = self.hosts[node].process.progress.iter().rev();
        let earlier = progress
            .filter(|(us, _)| *us <= since_us)
            .map(|(_, applied)| *applied)
            .next();
        self.settings_from(earlier.unwrap_or_default())
    }

    /// Returns the settings after the entry `applied`, and all later ones.
    fn settings_from(&self, applied: Index) -> Vec<&OperatorSettings> {
        let commands = &self.oracles.commands;
        let later = commands.since(applied).iter().map(|(.., set)| set);
        later.chain([commands.behind(applied)]).collect()
    }

    /// Returns the pins that all of these settings have, for a log that starts at entry `first`.
    pub(super) fn registered_pins(&self, in_force: &[&OperatorSettings], first: Index) -> Vec<Pin> {
        let pin = |holder: &str, expires, needs: &dyn Fn(&OperatorSettings) -> Option<Index>| Pin {
            holder: holder.to_owned(),
            needs: in_force
                .iter()
                .map(|set| needs(set).unwrap_or(Index(u64::MAX)))
                .max()
                .expect("some are in force"),
            expires,
        };
        let requires_archive = self.schedule.settings.requires_archive > 0;
        vec![
            pin("a consumer", true, &|set| set.consumers_need()),
            pin("the schema history", true, &|set| {
                set.schemas
                    .map(|(_, needs)| needs)
                    .filter(|needs| *needs >= first)
            }),
            pin("the archive", false, &|set| {
                requires_archive.then(|| set.archive_needs())
            }),
        ]
    }

    /// Returns the pins of a node and of the replicas that have been connected to it since `since_us`.
    fn pins_at(&self, node: usize, since_us: u64) -> Vec<Pin> {
        let (host, history) = (&self.hosts[node], &self.oracles.history);
        let of_replicas = self.replicas.iter().filter_map(|replica| {
            let conn = replica.conn.as_ref()?;
            let is_reading = (conn.node, conn.life) == (node, host.life)
                && host.replicas.contains_key(&conn.id)
                && conn.requested_us.is_some_and(|us| us < since_us);
            let next = history
                .transactions()
                .get(replica.have.clone().next(history))?;
            // Bytes that are in flight need not be retained.
            (is_reading && conn.arrives_us < self.now_us).then(|| (replica.client(), next.index))
        });
        let has_space = host.short_of_space_us.is_none_or(|us| us < since_us);
        let missing = Index(self.oracles.last_written(node) + 1);
        let own = has_space.then(|| (format!("node {}", id(node)), missing));
        let pin = |(holder, needs)| Pin {
            holder,
            needs,
            expires: true,
        };
        of_replicas.chain(own).map(pin).collect()
    }

    fn is_grace_over(&self, limits: Limits, base: &Base) -> bool {
        let kept = self.oracles.bytes_after(base.applied.index);
        let age_s = self
            .latest_unix_s()
            .saturating_sub(self.oracles.history.newest_before(base.first()));
        limits
            .bytes
            .is_some_and(|bytes| kept >= bytes + limits.held_bytes)
            || limits
                .seconds
                .is_some_and(|seconds| age_s >= seconds + limits.held_seconds)
            || limits.free_bytes.is_some() && self.was_short_of_space()
    }

    /// Whether any disk has been short of space in this run.
    pub(super) fn was_short_of_space(&self) -> bool {
        self.hosts
            .iter()
            .any(|host| host.short_of_space_us.is_some())
    }

    fn check_new_members(&mut self, leader: usize, members: &Members) -> Result<(), Violation> {
        let (before, settings) = (self.oracles.members.of(leader), &self.schedule.settings);
        if before.is_joint() || self.hosts[leader].cluster_version < 2 {
            return Ok(());
        }
        // With fewer rows in memory than a production node has, the leader underestimates the lag.
        let knows_lag = settings.recent_rows_max >= 1_000;
        for voter in members
            .voters()
            .filter(|id| knows_lag && !before.is_voter(*id))
        {
            let node = voter.0 as usize - 1;
            if !self.hosts[node].wiped {
                let lag_bytes = self
                    .oracles
                    .bytes_after(Index(self.oracles.last_written(node)));
                self.probes.hit("promotion_checked");
                check_promotion(voter, lag_bytes, settings.segment_bytes)?;
            }
        }
        let is_old = |us: u64| us + DOWN_US <= self.now_us;
        let is_down = |node: &usize| self.hosts[*node].silent_us.is_some_and(is_old);
        let down: Vec<NodeId> = (0..self.hosts.len()).filter(is_down).map(id).collect();
        match is_old(self.hosts[leader].unresponsive_us) {
            true => check_quorum_is_left(members, &down),
            false => Ok(()),
        }
    }

    fn check_space(&self, leader: usize, since_us: u64, body: &[u8]) -> Result<(), Violation> {
        let is_nearly_full = |node: &usize| {
            self.hosts[*node]
                .low_disk
                .is_some_and(|low| low.is_nearly_full_since(since_us))
                && self.is_in_contact(leader, *node, since_us)
        };
        let nearly_full: Vec<NodeId> = (0..self.hosts.len())
            .filter(is_nearly_full)
            .map(id)
            .collect();
        match nearly_full.is_empty() || Chunk::parse(body).is_err() {
            true => Ok(()),
            false => space_is_left_for_a_purge(self.oracles.members.of(leader), &nearly_full),
        }
    }
}

fn id(node: usize) -> NodeId {
    NodeId(node as u64 + 1)
}
