//! Decides whether a snapshot's failure ends its stream, or only suspends the snapshot.

use kingbus_api::refusal::Refusal;

use super::Milestone;

const PAUSE_MS_MIN: u64 = 1_000;
const PAUSE_MS_MAX: u64 = 30_000;

#[derive(Debug, Default)]
pub(super) struct Failures {
    are_retried: bool,
    /// It has yet to end the stream or to become a milestone.
    unreported: Option<Refusal>,
    /// True in a new stream, because its predecessor may have been suspended.
    may_be_suspended: bool,
    reported_text: String,
    backoff_ms: u64,
    next_pause_ms: u64,
    /// The jobs that have failed since the last pause.
    failed_jobs: usize,
}

impl Failures {
    pub(super) fn new(are_retried: bool) -> Failures {
        Failures {
            are_retried,
            may_be_suspended: are_retried,
            ..Failures::default()
        }
    }

    pub(super) fn are_retried(&self) -> bool {
        self.are_retried
    }

    pub(super) fn add(&mut self, refusal: Refusal) {
        self.backoff_ms = (2 * self.backoff_ms).clamp(PAUSE_MS_MIN, PAUSE_MS_MAX);
        self.next_pause_ms = self.backoff_ms;
        self.unreported.get_or_insert(refusal);
    }

    /// Fails if the stream must end.
    pub(super) fn check(&self) -> Result<(), Refusal> {
        match &self.unreported {
            Some(refusal) if !self.are_retried => Err(refusal.clone()),
            Some(_) | None => Ok(()),
        }
    }

    /// Returns how long the next read must wait.
    pub(super) fn take_pause_ms(&mut self) -> u64 {
        std::mem::take(&mut self.next_pause_ms)
    }

    /// Cancels the pause, unless each of this many jobs has had its turn.
    pub(super) fn pass_turn(&mut self, jobs: usize) {
        self.failed_jobs = (self.failed_jobs + 1) % jobs;
        if self.failed_jobs > 0 {
            self.next_pause_ms = 0;
        }
    }

    pub(super) fn is_suspension_due(&self) -> bool {
        self.are_retried && self.unreported.is_some()
    }

    /// Returns `None` if the reason has not changed.
    pub(super) fn suspend(&mut self) -> Option<Milestone> {
        let text = self.unreported.take().expect("it is due").text;
        if text == self.reported_text {
            return None;
        }
        self.reported_text.clone_from(&text);
        self.may_be_suspended = true;
        Some(Milestone::Suspended(text))
    }

    /// Takes note of progress, or of a cancellation.
    pub(super) fn resume(&mut self) -> Option<Milestone> {
        self.backoff_ms = 0;
        self.failed_jobs = 0;
        self.next_pause_ms = 0;
        self.reported_text.clear();
        std::mem::take(&mut self.may_be_suspended).then_some(Milestone::Resumed)
    }
}

#[test]
fn failing_jobs_share_one_pause() {
    let mut failures = Failures::new(true);
    let pauses = [(); 4].map(|()| {
        failures.add(Refusal::rejected("denied"));
        failures.pass_turn(2);
        failures.take_pause_ms() > 0
    });
    assert_eq!(pauses, [false, true, false, true]);
}
