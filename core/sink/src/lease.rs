//! Keeps two nodes from sending for one sink at the same time.
//!
//! A node may send for [`LEASE_MS`] after it has proposed a renewal that the log accepted. A claim ends the
//! epoch, so no earlier renewal can outlast the claim by more than that, and the new holder waits that long.
//! A paused process can still send after its time. It then rewinds the sink, so that the newer values follow
//! its stale ones.

use kingbus_api::stream_position::StreamPosition;
use kingbus_log::state::cdc::Sink;

pub const LEASE_MS: u64 = 3_000;

/// A request that its sender has given up is assumed to take effect within this time, or never.
pub const TRANSIT_MS_MAX: u64 = 1_000;

const RENEWAL_MS: u64 = 1_000;

/// One node's time as the holder of a sink. Times are milliseconds on its monotonic clock.
#[derive(Debug)]
pub struct Lease {
    /// When the last accepted renewal was proposed.
    renewed_ms: Option<u64>,
    /// The outstanding renewal.
    proposed: Option<(u64, StreamPosition)>,
    acknowledged: StreamPosition,
    stored: StreamPosition,
    is_sending: bool,
    /// When a request ended after the lease, unless a later renewal shows that there was no other holder.
    overran_ms: Option<u64>,
}

/// What to propose once the holder has closed its connections.
#[derive(Debug, PartialEq, Eq)]
pub enum Ending {
    Release(StreamPosition),
    /// To be proposed after [`TRANSIT_MS_MAX`], and until it is applied.
    Rewind(StreamPosition),
}

impl Lease {
    /// Returns how long a node must wait after its claim is applied, before it sends or releases the sink.
    /// `before` is the sink that it has claimed.
    pub fn wait_ms(before: &Sink) -> u64 {
        before.holder.map_or(0, |_| LEASE_MS + TRANSIT_MS_MAX)
    }

    pub fn new(position: StreamPosition) -> Lease {
        Lease {
            renewed_ms: None,
            proposed: None,
            acknowledged: position.clone(),
            stored: position,
            is_sending: false,
            overran_ms: None,
        }
    }

    /// Starts a request if the lease allows it, and has time left for a renewal.
    pub fn try_send(&mut self, now_ms: u64) -> bool {
        self.is_sending = self.holds_at(now_ms + RENEWAL_MS);
        self.is_sending
    }

    /// Takes note that the request has ended, whatever its result.
    pub fn sent(&mut self, now_ms: u64) {
        self.is_sending = false;
        if !self.holds_at(now_ms) {
            self.overran_ms = Some(now_ms);
        }
    }

    /// Whether the request in flight must be given up.
    pub fn must_abort(&self, now_ms: u64) -> bool {
        self.is_sending && !self.holds_at(now_ms)
    }

    pub fn is_sending(&self) -> bool {
        self.is_sending
    }

    /// Takes note that the destination has acknowledged every record before this position.
    pub fn acknowledge(&mut self, position: StreamPosition) {
        self.acknowledged = position;
    }

    /// Returns the position to propose, if a renewal is due. An idle sink writes nothing to the log.
    pub fn propose(&mut self, now_ms: u64, has_records: bool) -> Option<StreamPosition> {
        let is_needed =
            has_records || self.acknowledged != self.stored || self.overran_ms.is_some();
        let is_due = self.proposed.is_none()
            && self
                .renewed_ms
                .is_none_or(|last| now_ms >= last + RENEWAL_MS);
        (is_needed && is_due).then(|| {
            self.proposed
                .insert((now_ms, self.acknowledged.clone()))
                .1
                .clone()
        })
    }

    /// Takes note that the log has accepted the renewal.
    pub fn renewed(&mut self) {
        let (proposed_ms, position) = self.proposed.take().expect("one was proposed");
        (self.renewed_ms, self.stored) = (Some(proposed_ms), position);
        self.overran_ms.take_if(|ms| *ms < proposed_ms + LEASE_MS);
    }

    pub fn end(self) -> Ending {
        match self.is_sending || self.overran_ms.is_some() {
            true => Ending::Rewind(self.stored),
            false => Ending::Release(self.acknowledged),
        }
    }

    fn holds_at(&self, ms: u64) -> bool {
        self.renewed_ms
            .is_some_and(|renewed| ms < renewed + LEASE_MS)
    }
}
