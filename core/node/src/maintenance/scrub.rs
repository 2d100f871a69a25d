//! Scrubs the whole log continuously at a low rate, so that corruption is detected while other
//! copies still exist.

use kingbus_api::status::ScrubStatus;
use kingbus_base::injected::{Bug, injected};
use kingbus_base::types::{Index, TICK_MS, Tick};
use kingbus_log::{Checked, Job, StableLog};
use serde::{Deserialize, Serialize};

use super::{Purpose, SAVE_SCRUB_MS};
use crate::Node;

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
    given: Tick,
    /// The cost of that check in bytes, or `None` if there has been none since startup.
    weighed: Option<u64>,
}

/// The scrub state that persists across restarts.
#[derive(Debug, Default, Serialize, Deserialize)]
pub(super) struct Pass {
    /// The entries `next..to` remain to be checked.
    next: Index,
    to: Index,
    /// Cost of the whole log at the start of the pass, and of the part read since, in bytes.
    weight: u64,
    read: u64,
    trial: LearnerCheck,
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

impl Node {
    pub(super) fn scrub(&mut self, log: StableLog) {
        let is_tried = self.maintenance.scrub.pass.trial == LearnerCheck::Due
            && self.is_learner(self.config.id)
            && self.freshness.caught_up().is_some();
        if !is_tried && self.now < self.scrub_due() {
            return;
        }
        let behind = log.applied.next();
        let weight = self.kept_bytes() + (behind.next().0 - log.first.0) * ENTRY_BYTES;
        let pass = &mut self.maintenance.scrub.pass;
        if is_tried {
            pass.trial = LearnerCheck::Running;
        } else if pass.ended > 0 && injected(Bug::ScrubbedOnce) {
            return;
        }
        if is_tried || pass.next >= pass.to {
            (pass.next, pass.to, pass.weight, pass.read) = (log.first, behind.next(), weight, 0);
        }
        let first = pass.next.clamp(log.first, behind);
        let last = Index(pass.to.0 - 1).clamp(first, behind);
        pass.to = last.next();
        self.maintenance.scrub.given = self.now;
        self.give_job(Purpose::Scrub, log, Job::Check(first, last));
    }

    /// Returns when the next check is due. Each check is followed by a delay proportional to its
    /// share of the pass.
    fn scrub_due(&self) -> Tick {
        let Scrub {
            pass,
            given,
            weighed,
        } = &self.maintenance.scrub;
        let pass_ms = self.config.options.scrub_s.saturating_mul(1_000) / PASSES;
        let ms = match *weighed {
            _ if pass.trial == LearnerCheck::Running => 0,
            None => pass_ms.min(START_MS),
            Some(weight) => {
                (u128::from(pass_ms) * u128::from(weight) / u128::from(pass.weight.max(weight)))
                    as u64
            }
        };
        Tick(given.0 + ms / TICK_MS)
    }

    pub(super) fn scrubbed(&mut self, checked: &Checked) {
        let unix_s = self.own_unix_s();
        let Scrub { pass, weighed, .. } = &mut self.maintenance.scrub;
        pass.next = checked.last.next();
        pass.read += *weighed.insert(checked.bytes + (pass.next.0 - checked.first.0) * ENTRY_BYTES);
        if pass.next >= pass.to {
            (pass.read, pass.ended, pass.ended_unix_s) = (pass.weight, pass.ended + 1, unix_s);
            if pass.trial == LearnerCheck::Running {
                pass.trial = LearnerCheck::Passed;
            }
        }
        self.maintenance.save_by(self.now.after_ms(SAVE_SCRUB_MS));
    }

    /// Whether this node has verified the data that it received as a learner, and knows of no
    /// corruption.
    pub(crate) fn is_checked(&self) -> bool {
        self.maintenance.scrub.pass.trial == LearnerCheck::Passed
            && self.maintenance.flaws.count() == 0
    }

    pub(crate) fn scrub_status(&self) -> ScrubStatus {
        let pass = &self.maintenance.scrub.pass;
        ScrubStatus {
            within_s: self.config.options.scrub_s,
            percent: (pass.read * 100 / pass.weight.max(1)).min(100),
            passes: pass.ended,
            ended_unix_s: pass.ended_unix_s,
        }
    }
}
