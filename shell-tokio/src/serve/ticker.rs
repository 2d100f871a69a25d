//! Schedules a node's ticks.
//!
//! Most of an idle tick's cost is cache misses. An idle stream on the shared thread therefore gets its
//! ticks in batches, but always before an input, so that it never sees one at the wrong time.

use std::time::Duration;

use kingbus_core::base::types::TICK_MS;
use kingbus_core::node::config::{CONFIRM_MS, HEARTBEAT_TICKS};
use kingbus_core::node::io::{DiskInput, Input, PeerInput, SourceInput};
use tokio::time::Instant;

/// Maximum number of ticks to catch up on after a stall. The rest are dropped, so that a frozen
/// process does not declare its peers unreachable before it has read their messages.
const TICKS_BEHIND_MAX: u64 = 5;

const BATCH_TICKS: u64 = HEARTBEAT_TICKS as u64;

/// Commit notices and the steps of a failover wait for a tick, so nothing is batched for this long after
/// work.
const BUSY_TICKS: u64 = 200 / TICK_MS;

/// Batches would round the random election timeouts to the same value, and split the votes. They end once the
/// peers have been silent for the first time, and resume after the second.
const SILENT_TICKS: u64 = 2 * BATCH_TICKS;
const ELECTION_TICKS: u64 = 3_000 / TICK_MS;

/// Ticks are numbered from `epoch`, which all streams share, so the thread wakes once for all of them.
pub(super) struct Ticker {
    epoch: Instant,
    may_batch: bool,
    /// The next tick.
    due: u64,
    /// The tick at whose time it is delivered at the latest.
    wake: u64,
    busy_until: u64,
    /// When a peer's message last arrived. A stream with one copy gets none.
    heard: Option<u64>,
}

/// The ticks that are due.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Ticks {
    pub(super) count: u64,
    /// Whether the process has been suspended or starved.
    pub(super) follows_stall: bool,
}

impl Ticker {
    pub(super) fn new(epoch: Instant, now: Instant, may_batch: bool) -> Ticker {
        let due = tick_at(epoch, now) + 1;
        Ticker {
            epoch,
            may_batch,
            due,
            wake: due,
            busy_until: 0,
            heard: None,
        }
    }

    /// Returns when to call [`take`](Self::take), unless an input comes first.
    pub(super) fn plan(&mut self) -> Instant {
        if self
            .heard
            .is_some_and(|heard| heard + SILENT_TICKS < self.due)
        {
            self.busy_until = self.due + ELECTION_TICKS;
        }
        self.wake = match self.may_batch && self.busy_until <= self.due {
            true => self.due.next_multiple_of(BATCH_TICKS),
            false => self.due,
        };
        self.epoch + Duration::from_millis(self.wake * TICK_MS)
    }

    /// Whether ticks may be due before the planned time.
    pub(super) fn is_batching(&self) -> bool {
        self.wake > self.due
    }

    pub(super) fn take(&mut self, now: Instant) -> Ticks {
        let end = tick_at(self.epoch, now) + 1;
        let count = end
            .min(self.wake + TICKS_BEHIND_MAX)
            .saturating_sub(self.due);
        self.due = self.due.max(end);
        let planned = self.epoch + Duration::from_millis(self.wake * TICK_MS);
        Ticks {
            count,
            follows_stall: planned + Duration::from_millis(CONFIRM_MS) < now,
        }
    }

    pub(super) fn observe(&mut self, input: &Input) {
        match input {
            Input::Peer(PeerInput::Message(_)) => self.heard = Some(self.due),
            Input::Disk(DiskInput::Written { .. })
            | Input::Source(SourceInput::TaskFinished { .. }) => {
                self.busy_until = self.busy_until.max(self.due + BUSY_TICKS);
            }
            _ => {}
        }
    }
}

fn tick_at(epoch: Instant, time: Instant) -> u64 {
    (time - epoch).as_millis() as u64 / TICK_MS
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Follows the plan, and returns how many ticks each wakeup delivers.
    fn batches(ticker: &mut Ticker, wakeups: usize) -> Vec<u64> {
        let wake = |_| {
            let now = ticker.plan();
            ticker.take(now).count
        };
        (0..wakeups).map(wake).collect()
    }

    #[test]
    fn only_an_idle_stream_that_hears_its_peers_gets_batches() {
        let epoch = Instant::now();
        assert_eq!(batches(&mut Ticker::new(epoch, epoch, false), 3), [1, 1, 1]);
        let mut ticker = Ticker::new(epoch, epoch, true);
        assert_eq!(batches(&mut ticker, 2), [10, 10]);

        ticker.observe(&Input::Disk(DiskInput::Written { seq: 1 }));
        assert_eq!(batches(&mut ticker, 20), [1; 20]);
        ticker.heard = Some(ticker.due);
        assert_eq!(batches(&mut ticker, 5), [10, 10, 10, 1, 1]);
    }

    #[test]
    fn input_gets_the_postponed_ticks_and_a_stall_drops_the_rest() {
        let epoch = Instant::now();
        let mut ticker = Ticker::new(epoch, epoch, true);
        let mut take = |ms| {
            ticker.plan();
            let ticks = ticker.take(epoch + Duration::from_millis(ms));
            (ticks.count, ticks.follows_stall)
        };
        assert_eq!(
            [take(35), take(36), take(100)],
            [(3, false), (0, false), (7, false)]
        );
        assert_eq!(take(5_000), (9 + TICKS_BEHIND_MAX, true));
    }
}
