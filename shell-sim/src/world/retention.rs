//! Simulates time-based retention if the schedule enables it: the operator who sets the period, and
//! the wall clocks.

use kingbus_core::api::retention::Limits;
use kingbus_core::node::io::{AdminInput, Input};

use super::World;
use crate::operator::RETENTION_TOKEN;
use crate::oracles::Violation;
use crate::schedule::{Hardware, What};
use crate::source::events::FIRST_SECOND;

/// How far a wrong clock is ahead.
const YEAR_S: u64 = 365 * 24 * 60 * 60;

/// How long a lagging replica or node may pin expired binlog.
const HELD_S: u64 = 2;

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
            held_seconds: HELD_S,
            ..Limits::default()
        });
        let ask = AdminInput::SetLimits {
            token: RETENTION_TOKEN,
            limits,
        };
        self.input(node, self.hosts[node].life, Input::Admin(ask))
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
