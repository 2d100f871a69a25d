//! Simulates time-based retention if the schedule enables it: the operator who sets the period, and
//! the wall clocks. Also checks that the limits are enforced.

use kingbus_api::retention::Limits;
use kingbus_base::types::Index;
use kingbus_node::io::{AdminInput, Input};

use super::World;
use crate::models::operator::RETENTION_TOKEN;
use crate::models::source::events::FIRST_SECOND;
use crate::oracles::Violation;
use crate::schedule::{Hardware, What};

/// How far a wrong clock is ahead.
const YEAR_S: u64 = 365 * 24 * 60 * 60;

/// A file may outlive its limit by this long: the leader checks once a second, by a clock that may be slow.
const OVERDUE_S: u64 = 3;

impl World {
    /// Sets the retention period, retrying until the cluster has accepted it.
    pub(super) fn set_retention_period(&mut self) -> Result<(), Violation> {
        let seconds = self.schedule.settings.retain_s;
        let node = self.runs_as((self.now_us / 1_000_000 % self.schedule.nodes) as usize);
        if seconds == 0 || self.operator.has_set_retention_period() || self.hosts[node].paused > 0 {
            return Ok(());
        }
        let limits = Some(Limits {
            seconds: Some(seconds),
            held_seconds: self.schedule.settings.grace_s,
            ..Limits::default()
        });
        let ask = AdminInput::SetLimits {
            token: RETENTION_TOKEN,
            limits,
        };
        self.input(node, self.hosts[node].life, Input::Admin(ask))
    }

    /// Describes a file that exceeds a retention limit and has not been purged, if there is one.
    pub(super) fn pending_purge(&self) -> Option<String> {
        let (oracles, settings) = (&self.oracles, &self.schedule.settings);
        let leader = (0..self.hosts.len()).find(|node| self.hosts[*node].leads)?;
        let (first, in_force) = (
            oracles.purges.first(leader),
            oracles.commands.behind(Index(u64::MAX)),
        );
        let limits = in_force.limits.unwrap_or(self.schedule.limits());
        limits.bytes.or(limits.seconds)?;
        let cuts = || {
            oracles
                .history
                .files
                .iter()
                .skip(1)
                .filter(|file| file.first > first)
        };
        // The log cannot be cut in the middle of a membership change.
        if cuts().any(|file| oracles.members.is_joint_at(file.first)) {
            return None;
        }
        let pins = self.registered_pins(&[in_force], first);
        // A single node needs a commit as its second clock.
        let knows_time = self.hosts[leader].process.last_commit.is_some();
        let kept_from = |entry: Index| oracles.bytes_after(Index(entry.0 - 1));
        let file = cuts().find(|file| {
            let holders: Vec<_> = pins.iter().filter(|pin| pin.needs < file.first).collect();
            let (grace, kept) = (u64::from(!holders.is_empty()), kept_from(file.first));
            let frees_a_segment = kept_from(first) - kept >= settings.segment_bytes;
            let is_too_big = |bytes| frees_a_segment && kept >= bytes + grace * limits.held_bytes;
            let is_too_old = |seconds: u64| {
                let due_s = oracles.history.newest_before(file.first)
                    + seconds
                    + grace * limits.held_seconds;
                knows_time && due_s + OVERDUE_S < self.unix_s()
            };
            holders.iter().all(|pin| pin.expires)
                && (limits.bytes.is_some_and(is_too_big) || limits.seconds.is_some_and(is_too_old))
        })?;
        Some(format!(
            "the binlog before {} exceeds the limits: {limits}",
            file.name
        ))
    }

    /// Updates the wall clocks of sources and nodes.
    pub(super) fn update_clocks(&mut self) -> Result<(), Violation> {
        if self.schedule.settings.retain_s + self.schedule.settings.admin == 0 {
            return Ok(());
        }
        let unix_s = self.unix_s();
        self.sources.set_clocks(unix_s as u32);
        for node in 0..self.hosts.len() {
            let is_wrong = self.schedule.settings.wrong_clock == node as u64 + 1;
            let ahead_s = if is_wrong { YEAR_S } else { 0 };
            if self.hosts[node].paused == 0 {
                self.input(node, self.hosts[node].life, Input::Clock(unix_s + ahead_s))?;
            }
        }
        Ok(())
    }

    pub(super) fn unix_s(&self) -> u64 {
        u64::from(FIRST_SECOND) + self.now_us / 1_000_000
    }

    /// Returns the latest time that a correct clock can show.
    pub(super) fn latest_unix_s(&self) -> u64 {
        // Nodes extrapolate from their ticks, and a rewritten source may skip a second.
        let leaps = self.schedule.faults.iter().map(|fault| match fault.what {
            What::Hardware(Hardware::ClockJump { by_ms, .. }) => by_ms.div_ceil(1_000),
            What::Upstream(_) => 1,
            _ => 0,
        });
        let drift_s =
            (self.now_us / 1_000_000 * self.schedule.settings.drift_ppm).div_ceil(500_000);
        self.unix_s() + 1 + drift_s + leaps.sum::<u64>()
    }
}
