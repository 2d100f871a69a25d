//! Attributes requests to the operator who made them, so that the timeline shows who did what.
//!
//! Each port runs a client's request [`on_behalf_of`] that client. Requests of background tasks have no
//! actor, and are not recorded.

use kingbus_api::refusal::Refusal;
use kingbus_node::io::{Action, AdminInput};
use tokio::time::Instant;

use super::journal::Journal;

tokio::task_local! {
    static ACTOR: Option<String>;
    static REMARK: Option<&'static str>;
}

/// Attributes the changes that `work` requests to `actor`.
pub fn on_behalf_of<F: Future>(actor: Option<String>, work: F) -> impl Future<Output = F::Output> {
    ACTOR.scope(actor, work)
}

/// Adds a sentence to the events of the changes that `work` completes.
pub fn with_remark<F: Future>(
    remark: Option<&'static str>,
    work: F,
) -> impl Future<Output = F::Output> {
    REMARK.scope(remark, work)
}

/// Returns the actor of the current task.
pub fn actor() -> Option<String> {
    ACTOR.try_with(Clone::clone).ok().flatten()
}

/// A change that is waiting for its result. It is recorded on drop, so also if the client disconnects.
pub(super) struct PendingAction<'a> {
    journal: &'a Journal,
    action: Action,
    actor: String,
    began: Instant,
    pub(super) result: Option<Result<(), Refusal>>,
}

impl<'a> PendingAction<'a> {
    /// Returns `None` unless an operator is requesting a change.
    pub(super) fn of(input: &AdminInput, journal: &'a Journal) -> Option<PendingAction<'a>> {
        Some(PendingAction {
            journal,
            actor: actor()?,
            action: Action::of(input)?,
            began: Instant::now(),
            result: None,
        })
    }
}

impl Drop for PendingAction<'_> {
    fn drop(&mut self) {
        if let Some(result) = &self.result
            && self.action.is_routine(result)
        {
            return;
        }
        let mut event = self.action.event(&self.actor, self.result.as_ref());
        if let (Some(Ok(())), Ok(Some(remark))) = (&self.result, REMARK.try_with(|remark| *remark))
        {
            event.text = format!("{} {remark}", event.text);
        }
        // A request precedes its effects in the timeline.
        event.age_us = self.began.elapsed().as_micros() as u64;
        self.journal.record(event);
    }
}
