//! Checks a sink's rules of order when it takes each step (docs/internals/sinks.md). Their consequences
//! show only after a second, rare fault.

use kingbus_base::types::Index;
use kingbus_log::state::cdc::{CdcChange, SinkChange};
use kingbus_log::state::delivery::DeliveryChange;
use kingbus_sink::worker::{Assignment, Input};
use kingbus_sink::{LEASE_MS, TRANSIT_MS_MAX};

use crate::oracles::{Verdict, Violation};

/// Follows one node's worker. Times are on that node's clock.
#[derive(Default)]
pub struct OrderCheck {
    /// Whether the worker last saw the sink with a holder.
    is_held: bool,
    outstanding: Option<Proposal>,
    /// When the previous holder's requests have all arrived.
    may_open_ms: u64,
    /// When the last accepted renewal was proposed, unless the worker has opened or fenced since.
    renewed_ms: Option<u64>,
    is_sending_unfenced: bool,
    /// When the worker gave up such a request, unless it has proposed a rewind since.
    abandoned_ms: Option<u64>,
    violation: Option<&'static str>,
}

enum Proposal {
    Claim { was_held: bool },
    Renewal { at_ms: u64, has_changes: bool },
}

impl OrderCheck {
    pub fn input(&mut self, input: &Input, now_ms: u64) {
        match input {
            Input::Observed(Some(observed)) => self.is_held = observed.sink.holder.is_some(),
            Input::Sent(_) | Input::SentWithout(_) | Input::Disconnected(_) => {
                self.is_sending_unfenced = false
            }
            Input::Fenced(Ok(_)) => {
                self.renewed_ms = None;
                self.outstanding = None;
            }
            Input::Proposed(result) => match self.outstanding.take().filter(|_| result.is_ok()) {
                Some(Proposal::Claim { was_held }) => {
                    self.may_open_ms = now_ms
                        + if was_held {
                            LEASE_MS + TRANSIT_MS_MAX
                        } else {
                            0
                        };
                }
                Some(Proposal::Renewal { at_ms, .. }) => self.renewed_ms = Some(at_ms),
                None => {}
            },
            _ => {}
        }
    }

    pub fn proposes(&mut self, change: &CdcChange, now_ms: u64) {
        let CdcChange::UpdateSink(_, update) = change else {
            return;
        };
        if let Some(ms) = self.abandoned_ms.take() {
            self.require(
                matches!(update.change, Some(SinkChange::Rewind { .. }))
                    && now_ms >= ms + TRANSIT_MS_MAX,
                "it does not wait for an abandoned request and then rewind",
            );
        }
        self.outstanding = match update.change {
            Some(SinkChange::Claim { .. }) => Some(Proposal::Claim {
                was_held: self.is_held,
            }),
            Some(SinkChange::Renew { .. }) => Some(Proposal::Renewal {
                at_ms: now_ms,
                has_changes: update.delivery.iter().any(|change| {
                    !matches!(
                        change,
                        DeliveryChange::SetInDoubtAfter(_)
                            | DeliveryChange::SetTopicEnds(_)
                            | DeliveryChange::SetLastRecords(_)
                    )
                }),
            }),
            _ => None,
        };
    }

    pub fn opens(&mut self, now_ms: u64) {
        self.renewed_ms = None;
        self.require(
            now_ms >= self.may_open_ms,
            "it starts before the previous holder's lease has expired",
        );
    }

    pub fn closes(&mut self, now_ms: u64) {
        self.abandoned_ms = self.is_sending_unfenced.then_some(now_ms);
        self.is_sending_unfenced = false;
    }

    pub fn sends(&mut self, is_fenced: bool, now_ms: u64) {
        self.is_sending_unfenced = !is_fenced;
        let has_lease = self.renewed_ms.is_some_and(|ms| now_ms < ms + LEASE_MS);
        self.require(
            has_lease,
            "it sends without a lease, or with one from before it fenced",
        );
    }

    /// `stored` is the sink as the Raft log has it.
    pub fn sends_exactly_once(&mut self, epoch: Index, stored: &Assignment) {
        let is_storing = matches!(
            self.outstanding,
            Some(Proposal::Renewal {
                has_changes: true,
                ..
            })
        );
        self.require(
            !is_storing,
            "it starts a transaction before earlier table states are stored",
        );
        self.require(
            stored.sink.epoch != epoch || stored.delivery.in_doubt.is_some(),
            "it starts a transaction that the Raft log does not list as in doubt",
        );
    }

    pub fn verdict(&self) -> Verdict {
        match self.violation {
            Some(text) => Err(Violation::new("a_sink_acts_in_order", text)),
            None => Ok(()),
        }
    }

    fn require(&mut self, holds: bool, text: &'static str) {
        if !holds {
            self.violation.get_or_insert(text);
        }
    }
}

/// Checks that fencing keeps an old epoch from committing after a newer one, with any delivery guarantee.
pub fn epochs_commit_in_order(last: Index, epoch: Index) -> Verdict {
    if epoch < last {
        let text = format!("epoch {epoch} commits after epoch {last}");
        return Err(Violation::new("a_sink_acts_in_order", text));
    }
    Ok(())
}
