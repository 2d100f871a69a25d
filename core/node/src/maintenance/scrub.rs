//! Scrubs the whole log continuously at a low rate, so that corruption is detected while other
//! copies still exist.

use kingbus_api::status::ScrubStatus;
use kingbus_base::injected::{Bug, injected};
use kingbus_base::types::{Index, TICK_MS, Tick};
use kingbus_log::{Checked, Job, StableLog};
use serde::{Deserialize, Serialize};

use super::{Maintenance, MaintenanceHandler, Purpose, SAVE_SCRUB_MS};
use crate::state::NodeState;

/// Number of passes per configured period. Corruption in data that was just scrubbed can take up to
/// two passes to detect, and reads take time.
const PASSES: u64 = 3;

/// Delay before scrubbing starts, since a node has other work after startup.
const START_MS: u64 = 60_000;

/// The cost of an entry in addition to its body.
const ENTRY_BYTES: u64 = 128;

/// The progress of the scrub.
#[derive(Debug, Default, Serialize)]
pub(super) struct Scrub {
    pub(super) pass: Pass,
    /// When the last check was started.
    started: Tick,
    /// The cost of that check in bytes, or `None` if there has been none since startup.
    last_cost: Option<u64>,
}

/// The scrub state that persists across restarts.
#[derive(Debug, Default, Serialize, Deserialize)]
pub(super) struct Pass {
    /// The entries `next..to` remain to be checked.
    next: Index,
    to: Index,
    /// Cost of the whole log at the start of the pass, and of the part read since, in bytes.
    cost: u64,
    read: u64,
    learner_check: LearnerCheck,
    /// Number of completed passes.
    ended: u64,
    /// When the last pass completed, in Unix seconds.
    ended_unix_s: Option<u64>,
}

/// The state of the full-speed pass that a caught-up learner must complete before it may vote.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
enum LearnerCheck {
    #[default]
    Due,
    Running,
    Passed,
}

impl Maintenance {
    /// Whether this node has verified the data that it received as a learner, and knows of no
    /// corruption.
    pub(crate) fn is_verified(&self) -> bool {
        self.scrub.pass.learner_check == LearnerCheck::Passed && self.corrupt_ranges.count() == 0
    }

    pub(crate) fn scrub_status(&self, node: &NodeState) -> ScrubStatus {
        let pass = &self.scrub.pass;
        ScrubStatus {
            within_s: node.config.options.scrub_s,
            percent: (pass.read * 100 / pass.cost.max(1)).min(100),
            passes: pass.ended,
            ended_unix_s: pass.ended_unix_s,
        }
    }
}

impl MaintenanceHandler<'_> {
    pub(super) fn scrub(&mut self, log: StableLog) {
        let starts_learner_check = self.maintenance.scrub.pass.learner_check == LearnerCheck::Due
            && self.node.is_learner(self.node.config.id)
            && self.freshness.caught_up().is_some();
        if !starts_learner_check && self.node.now < self.scrub_due() {
            return;
        }
        let after = log.applied.next();
        let cost = self.node.retained_bytes() + (after.next().0 - log.first.0) * ENTRY_BYTES;
        let pass = &mut self.maintenance.scrub.pass;
        if starts_learner_check {
            pass.learner_check = LearnerCheck::Running;
        } else if pass.ended > 0 && injected(Bug::ScrubbedOnce) {
            return;
        }
        if starts_learner_check || pass.next >= pass.to {
            (pass.next, pass.to, pass.cost, pass.read) = (log.first, after.next(), cost, 0);
        }
        let first = pass.next.clamp(log.first, after);
        let last = Index(pass.to.0 - 1).clamp(first, after);
        pass.to = last.next();
        self.maintenance.scrub.started = self.node.now;
        self.start_job(Purpose::Scrub, log, Job::Check(first, last));
    }

    /// Returns when the next check is due. Each check is followed by a delay proportional to its
    /// share of the pass.
    fn scrub_due(&self) -> Tick {
        let Scrub {
            pass,
            started,
            last_cost,
        } = &self.maintenance.scrub;
        let pass_ms = self.node.config.options.scrub_s.saturating_mul(1_000) / PASSES;
        let ms = match *last_cost {
            _ if pass.learner_check == LearnerCheck::Running => 0,
            None => pass_ms.min(START_MS),
            Some(cost) => {
                (u128::from(pass_ms) * u128::from(cost) / u128::from(pass.cost.max(cost))) as u64
            }
        };
        Tick(started.0 + ms / TICK_MS)
    }

    pub(super) fn scrubbed(&mut self, checked: &Checked) {
        let unix_s = self.node.unix_s();
        let Scrub {
            pass, last_cost, ..
        } = &mut self.maintenance.scrub;
        pass.next = checked.last.next();
        pass.read +=
            *last_cost.insert(checked.bytes + (pass.next.0 - checked.first.0) * ENTRY_BYTES);
        if pass.next >= pass.to {
            (pass.read, pass.ended, pass.ended_unix_s) = (pass.cost, pass.ended + 1, unix_s);
            if pass.learner_check == LearnerCheck::Running {
                pass.learner_check = LearnerCheck::Passed;
            }
        }
        self.maintenance
            .save_by(self.node.now.after_ms(SAVE_SCRUB_MS));
    }
}
