//! Reads the whole log again and again, slowly, so that damage is found while other copies exist.

use kingbus_api::status::ScrubStatus;
use kingbus_base::planted::{Bug, planted};
use kingbus_base::types::{Index, TICK_MS, Tick};
use kingbus_log::{Checked, Chore, Settled};
use serde::{Deserialize, Serialize};

use super::{NOTE_SCRUB_MS, Purpose};
use crate::Node;

/// Passes in the configured time. Damage right behind the scrub waits for up to two, and reads take time.
const PASSES: u64 = 3;

/// A node that starts has other work for so long.
const START_MS: u64 = 60_000;

/// What an entry weighs besides its body.
const ENTRY_BYTES: u64 = 128;

/// How far the scrub is.
#[derive(Debug, Default, Serialize)]
pub(super) struct Scrub {
    pub(super) pass: Pass,
    /// When the last check was given.
    given: Tick,
    /// Its weight, in bytes; None: there was none since the start.
    weighed: Option<u64>,
}

/// What outlives a restart.
#[derive(Debug, Default, Serialize, Deserialize)]
pub(super) struct Pass {
    /// The entries `next..to` are left.
    next: Index,
    to: Index,
    /// Weight of the log when the pass began, in bytes, and of what was read since.
    weight: u64,
    read: u64,
    trial: Trial,
    /// Passes that came to their end.
    ended: u64,
    /// When the last one did, in seconds since 1970.
    ended_unix_s: Option<u64>,
}

/// A learner that has caught up makes one pass at full speed before it may vote.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
enum Trial {
    #[default]
    Due,
    Running,
    Passed,
}

impl Node {
    pub(super) fn scrub(&mut self, log: Settled) {
        let is_tried = self.upkeep.scrub.pass.trial == Trial::Due
            && self.is_learner(self.config.id)
            && self.currency.caught_up().is_some();
        if !is_tried && self.now < self.scrub_due() {
            return;
        }
        let behind = log.applied.next();
        let weight = self.kept_bytes() + (behind.next().0 - log.first.0) * ENTRY_BYTES;
        let pass = &mut self.upkeep.scrub.pass;
        if is_tried {
            pass.trial = Trial::Running;
        } else if pass.ended > 0 && planted(Bug::ScrubbedOnce) {
            return;
        }
        if is_tried || pass.next >= pass.to {
            (pass.next, pass.to, pass.weight, pass.read) = (log.first, behind.next(), weight, 0);
        }
        let first = pass.next.clamp(log.first, behind);
        let last = Index(pass.to.0 - 1).clamp(first, behind);
        pass.to = last.next();
        self.upkeep.scrub.given = self.now;
        self.give_chore(Purpose::Scrub, log, Chore::Check(first, last));
    }

    /// Each check is followed by its share of the time of a pass.
    fn scrub_due(&self) -> Tick {
        let Scrub {
            pass,
            given,
            weighed,
        } = &self.upkeep.scrub;
        let pass_ms = self.config.conduct.scrub_s.saturating_mul(1_000) / PASSES;
        let ms = match *weighed {
            _ if pass.trial == Trial::Running => 0,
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
        let Scrub { pass, weighed, .. } = &mut self.upkeep.scrub;
        pass.next = checked.last.next();
        pass.read += *weighed.insert(checked.bytes + (pass.next.0 - checked.first.0) * ENTRY_BYTES);
        if pass.next >= pass.to {
            (pass.read, pass.ended, pass.ended_unix_s) = (pass.weight, pass.ended + 1, unix_s);
            if pass.trial == Trial::Running {
                pass.trial = Trial::Passed;
            }
        }
        self.upkeep.note_by(self.now.after_ms(NOTE_SCRUB_MS));
    }

    /// Whether this node has read back what it got as a learner, and knows of no damage.
    pub(crate) fn is_checked(&self) -> bool {
        self.upkeep.scrub.pass.trial == Trial::Passed && self.upkeep.flaws.count() == 0
    }

    pub(crate) fn scrub_status(&self) -> ScrubStatus {
        let pass = &self.upkeep.scrub.pass;
        ScrubStatus {
            within_s: self.config.conduct.scrub_s,
            percent: (pass.read * 100 / pass.weight.max(1)).min(100),
            passes: pass.ended,
            ended_unix_s: pass.ended_unix_s,
        }
    }
}
