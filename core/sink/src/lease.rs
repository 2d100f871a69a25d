//! Keeps two nodes from sending for one sink at the same time, and stores its progress with each renewal.
//!
//! A node may send for [`LEASE_MS`] after it has proposed a renewal that the log accepted. A claim ends the
//! epoch, so no earlier renewal can outlast the claim by more than that, and the new holder waits that long.
//!
//! A paused process can still send after its time. Unless the destination fences it, it then rewinds the
//! sink, so that the newer values follow its stale ones.

use std::collections::BTreeMap;

use kingbus_api::stream_position::StreamPosition;
use kingbus_log::state::delivery::DeliveryChange;

use crate::queue::Advance;

pub const LEASE_MS: u64 = 3_000;
/// A request that its sender has given up is assumed to take effect within this time, or never.
pub const TRANSIT_MS_MAX: u64 = 1_000;
const RENEWAL_MS: u64 = 1_000;
/// With this many unstored changes, the sink renews at once and waits.
pub(crate) const CHANGES_MAX: usize = 512;

/// One node's time as the holder of a sink. Times are milliseconds on its monotonic clock.
#[derive(Debug)]
pub(crate) struct Lease {
    /// When the last accepted renewal was proposed.
    renewed_ms: Option<u64>,
    /// The renewal whose result is not known.
    proposed: Option<(u64, Acknowledged)>,
    /// Whether that renewal is too early to allow sending.
    is_proposal_outdated: bool,
    is_urgent: bool,
    acknowledged: Acknowledged,
    stored: StreamPosition,
    is_sending: bool,
    /// Whether the destination rejects that request once another node has taken over.
    is_fenced: bool,
    /// When a request ended after the lease, unless a later renewal shows that there was no other holder.
    overran_ms: Option<u64>,
}

/// A position that the destination has reached, and the changes since the stored one.
#[derive(Clone, Debug)]
pub(crate) struct Acknowledged {
    pub(crate) position: StreamPosition,
    pub(crate) changes: Vec<DeliveryChange>,
}

/// What to propose once the holder has closed its connections.
pub(crate) enum Ending {
    Release(Acknowledged),
    /// To be proposed after [`TRANSIT_MS_MAX`], and until it is applied.
    Rewind(StreamPosition),
    /// Nothing, because the last renewal's changes must be applied neither twice nor too late.
    Expire,
}

impl Lease {
    pub(crate) fn new(position: StreamPosition) -> Lease {
        Lease {
            renewed_ms: None,
            proposed: None,
            is_proposal_outdated: false,
            is_urgent: false,
            acknowledged: Acknowledged::at(position.clone()),
            stored: position,
            is_sending: false,
            is_fenced: false,
            overran_ms: None,
        }
    }

    /// Starts a request if the lease allows it, and has time left for a renewal.
    pub(crate) fn try_send(&mut self, is_fenced: bool, now_ms: u64) -> bool {
        assert!(!self.is_sending, "one request at a time");
        self.is_fenced = is_fenced;
        self.is_sending = self.holds_at(now_ms + RENEWAL_MS);
        self.is_sending
    }

    /// Records that the request has ended, whatever its result.
    pub(crate) fn sent(&mut self, now_ms: u64) {
        assert!(self.is_sending, "a request was in flight");
        self.is_sending = false;
        if !self.holds_at(now_ms) && !self.is_fenced {
            self.overran_ms = Some(now_ms);
        }
    }

    /// Whether the request in flight must be given up.
    pub(crate) fn must_abort(&self, now_ms: u64) -> bool {
        self.is_sending && !self.holds_at(now_ms)
    }

    pub(crate) fn is_sending(&self) -> bool {
        self.is_sending
    }

    pub(crate) fn position(&self) -> &StreamPosition {
        &self.acknowledged.position
    }

    pub(crate) fn advance(&mut self, advance: Advance) {
        self.acknowledged.advance(advance);
    }

    /// Moves to a position that the destination turns out to have reached.
    pub(crate) fn adopt(&mut self, reached: Acknowledged) {
        self.acknowledged.position = reached.position;
        reached
            .changes
            .into_iter()
            .for_each(|change| self.add(change));
    }

    /// Adds a change to the next renewal.
    pub(crate) fn add(&mut self, change: DeliveryChange) {
        self.acknowledged.add(change);
    }

    /// Forbids sending until the log has accepted a renewal that is proposed after this call.
    pub(crate) fn require_renewal(&mut self) {
        assert!(!self.is_sending);
        self.renewed_ms = None;
        self.is_proposal_outdated = true;
    }

    /// Whether a crash would lose changes that the next position record does not restore.
    pub(crate) fn has_unstored_changes(&self) -> bool {
        let proposed = self
            .proposed
            .iter()
            .flat_map(|(_, renewal)| &renewal.changes);
        let mut all = proposed.chain(&self.acknowledged.changes);
        all.any(|change| !change.may_lag())
    }

    /// Makes the next renewal due at once, unless one is outstanding.
    pub(crate) fn renew_early(&mut self) {
        self.is_urgent = self.proposed.is_none();
    }

    pub(crate) fn is_full(&self) -> bool {
        self.acknowledged.changes.len() >= CHANGES_MAX
    }

    /// Returns what to store, if a renewal is due. An idle sink writes nothing to the log.
    pub(crate) fn propose(&mut self, now_ms: u64, has_records: bool) -> Option<Acknowledged> {
        let is_due = self.is_urgent
            || self.is_full()
            || self
                .renewed_ms
                .is_none_or(|last| now_ms >= last + RENEWAL_MS);
        if self.proposed.is_some() || !is_due {
            return None;
        }
        let Acknowledged { position, changes } = &mut self.acknowledged;
        let has_progress = *position != self.stored || !changes.is_empty();
        if !has_records && !has_progress && self.overran_ms.is_none() {
            return None;
        }
        let renewal = Acknowledged {
            position: position.clone(),
            changes: std::mem::take(changes),
        };
        self.proposed = Some((now_ms, renewal.clone()));
        self.is_proposal_outdated = false;
        self.is_urgent = false;
        Some(renewal)
    }

    /// Records that the log has accepted the renewal.
    pub(crate) fn renewed(&mut self) {
        let (proposed_ms, renewal) = self.proposed.take().expect("one was proposed");
        if !self.is_proposal_outdated {
            self.renewed_ms = Some(proposed_ms);
        }
        self.stored = renewal.position;
        self.overran_ms.take_if(|ms| *ms < proposed_ms + LEASE_MS);
    }

    /// Records that the renewal has had no effect, and never will.
    pub(crate) fn rejected(&mut self) {
        let (_, renewal) = self.proposed.take().expect("one was proposed");
        self.acknowledged.changes.splice(..0, renewal.changes);
    }

    pub(crate) fn end(self) -> Ending {
        if self.is_sending && !self.is_fenced || self.overran_ms.is_some() {
            Ending::Rewind(self.stored)
        } else if self
            .proposed
            .is_some_and(|(_, renewal)| !renewal.changes.is_empty())
        {
            Ending::Expire
        } else {
            Ending::Release(self.acknowledged)
        }
    }

    fn holds_at(&self, ms: u64) -> bool {
        self.renewed_ms
            .is_some_and(|renewed| ms < renewed + LEASE_MS)
    }
}

impl Acknowledged {
    pub(crate) fn at(position: StreamPosition) -> Acknowledged {
        Acknowledged {
            position,
            changes: Vec::new(),
        }
    }

    pub(crate) fn advance(&mut self, advance: Advance) {
        let position = &mut self.position;
        assert!(
            (advance.scn.number(), advance.lines) >= (position.scn.number(), position.lines),
            "a position only advances"
        );
        position.scn = advance.scn;
        position.lines = advance.lines;
        if let Some(progress) = advance.progress {
            position.progress = Some(*progress);
        }
        advance
            .changes
            .into_iter()
            .for_each(|change| self.add(change));
    }

    fn add(&mut self, mut change: DeliveryChange) {
        use DeliveryChange::{SetLastRecords, SetTopicEnds};
        for earlier in &mut self.changes {
            match (&mut change, earlier) {
                (SetTopicEnds(new), SetTopicEnds(all)) => merge(new, all),
                (SetLastRecords(new), SetLastRecords(all)) => merge(new, all),
                _ => {}
            }
        }
        self.changes.retain(|earlier| !supersedes(&change, earlier));
        self.changes.push(change);
    }
}

/// Adds the earlier entries to `new`, whose own take precedence. There are usually far more earlier ones.
fn merge<K: Ord, V>(new: &mut BTreeMap<K, V>, earlier: &mut BTreeMap<K, V>) {
    earlier.extend(std::mem::take(new));
    std::mem::swap(earlier, new);
}

fn supersedes(change: &DeliveryChange, earlier: &DeliveryChange) -> bool {
    use DeliveryChange::{SetDeadLetter, SetInDoubtAfter, SetLastRecords, SetTopicEnds, Stale};
    match (change, earlier) {
        (
            Stale { tables, reason, .. },
            Stale {
                tables: earlier_tables,
                reason: earlier_reason,
                ..
            },
        ) => tables == earlier_tables && reason == earlier_reason,
        (SetDeadLetter(_), SetDeadLetter(_))
        | (SetInDoubtAfter(_), SetInDoubtAfter(_))
        | (SetLastRecords(_), SetLastRecords(_))
        | (SetTopicEnds(_), SetTopicEnds(_)) => true,
        _ => false,
    }
}
