//! Puts the commits of live streams before the backlogs of others on the same disk.
//!
//! A disk cannot be told to prefer a write, so the queue is kept in front of it. A live write always starts
//! at once. While such writes are slowed down, backlogs take turns and leave the disk idle between them.
//! Times are microseconds on any monotonic clock.

use kingbus_base::types::StreamId;

/// A shorter write never waits.
const LONG_BYTES_MIN: usize = 128 << 10;

/// A stream has a backlog once it has written this much in long writes, none of which came more than
/// [`BURST_GAP_US`] after the previous one. Less is only a large transaction.
const BURST_BYTES_MAX: usize = 4 << 20;
const BURST_GAP_US: u64 = 250_000;

/// A stream counts as live for this long after a write.
const LIVE_US: u64 = 2_000_000;

/// Backlogs are slowed until half of the live writes take less than this many times as long as usual.
const SLOWDOWN_MAX: u64 = 2;

/// The pause after a backlog's write is at most this many times as long as the write, and changes in steps.
const PAUSE_FACTOR_MAX: u64 = 2;
const PAUSE_STEPS: u64 = 8;

/// Timers are coarse, so a pause that was too long shortens the next ones by up to this much.
const CREDIT_US_MAX: u64 = 3_000;

/// A backlog writes about this much in one turn.
pub const TURN_BYTES: usize = 1 << 20;

/// A backlog that has waited this long writes out of turn, so that a hung write blocks no other stream.
pub const TURN_WAIT_US_MAX: u64 = 100_000;

/// The writes of one stream.
#[derive(Debug, Default)]
pub struct WriteHistory {
    stream: StreamId,
    burst_bytes: usize,
    /// When its last long write ended.
    long_us: u64,
}

/// The writes of all streams on one disk.
#[derive(Debug, Default)]
pub struct DiskScheduler {
    /// The last live write, and when it ended.
    live: Option<(StreamId, u64)>,
    /// How long a live write takes without a backlog.
    usual_us: Option<u64>,
    backlog_until_us: u64,
    /// Backlogs take turns unless this is 0.
    pause_steps: u64,
    next_turn_us: u64,
}

impl WriteHistory {
    pub fn new(stream: StreamId) -> WriteHistory {
        WriteHistory {
            stream,
            ..WriteHistory::default()
        }
    }

    fn has_backlog(&self) -> bool {
        self.burst_bytes > BURST_BYTES_MAX
    }
}

impl DiskScheduler {
    /// Takes note of a write that is ready. Returns whether it must wait for a turn.
    pub fn needs_turn(&self, history: &mut WriteHistory, bytes: usize, now_us: u64) -> bool {
        if now_us > history.long_us + BURST_GAP_US {
            history.burst_bytes = 0;
        }
        let is_another_live = self
            .live
            .is_some_and(|(stream, at_us)| stream != history.stream && now_us < at_us + LIVE_US);
        bytes >= LONG_BYTES_MIN && history.has_backlog() && is_another_live && self.pause_steps > 0
    }

    /// Returns when the next turn may start.
    pub fn next_turn_us(&self) -> u64 {
        self.next_turn_us
    }

    /// Records a write that is now durable.
    pub fn written(
        &mut self,
        history: &mut WriteHistory,
        bytes: usize,
        start_us: u64,
        end_us: u64,
    ) {
        let took_us = end_us - start_us;
        if bytes >= LONG_BYTES_MIN {
            history.burst_bytes = history.burst_bytes.saturating_add(bytes);
            history.long_us = end_us;
            self.backlog_until_us = end_us + BURST_GAP_US;
            let pause_us_max = (PAUSE_FACTOR_MAX * took_us).min(TURN_WAIT_US_MAX);
            let pause_us = pause_us_max * self.pause_steps / PAUSE_STEPS;
            let credit_us = start_us
                .saturating_sub(self.next_turn_us)
                .min(CREDIT_US_MAX);
            self.next_turn_us = end_us + pause_us - credit_us;
        } else if !history.has_backlog() {
            self.live = Some((history.stream, end_us));
            self.steer(took_us, start_us < self.backlog_until_us);
        }
    }

    fn steer(&mut self, took_us: u64, is_beside_backlog: bool) {
        let usual_us = self.usual_us.get_or_insert(took_us);
        let slow_us = SLOWDOWN_MAX * (*usual_us).max(1);
        if !is_beside_backlog || took_us < *usual_us {
            *usual_us = (7 * *usual_us + took_us.min(slow_us)).div_ceil(8);
        }
        self.pause_steps = if is_beside_backlog && took_us > slow_us {
            (self.pause_steps + 1).min(PAUSE_STEPS)
        } else {
            self.pause_steps.saturating_sub(1)
        };
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const LIVE_WRITE_US: u64 = 500;
    const LONG_WRITE_US: u64 = 4_000;

    struct Disk {
        scheduler: DiskScheduler,
        streams: [WriteHistory; 2],
        now_us: u64,
    }

    impl Disk {
        /// Stream 0 has committed on an idle disk.
        fn new() -> Disk {
            let mut disk = Disk {
                scheduler: DiskScheduler::default(),
                streams: [0, 1].map(|id| WriteHistory::new(StreamId(id))),
                now_us: 0,
            };
            disk.write(0, 4_096, LIVE_WRITE_US);
            disk
        }

        /// Returns whether the write needed a turn.
        fn write(&mut self, stream: usize, bytes: usize, took_us: u64) -> bool {
            let history = &mut self.streams[stream];
            let needs_turn = self.scheduler.needs_turn(history, bytes, self.now_us);
            if needs_turn {
                self.now_us = self.now_us.max(self.scheduler.next_turn_us());
            }
            self.scheduler
                .written(history, bytes, self.now_us, self.now_us + took_us);
            self.now_us += took_us;
            needs_turn
        }

        /// Alternates a backlog with commits of stream 0, and counts the backlog's turns.
        fn turns(&mut self, backlog: usize, rounds: usize, commit_us: u64) -> usize {
            let round = |_: &usize| {
                assert!(!self.write(0, 4_096, commit_us), "a commit never waits");
                self.write(backlog, TURN_BYTES, LONG_WRITE_US)
            };
            (0..rounds).filter(round).count()
        }
    }

    #[test]
    fn backlog_that_slows_commits_gets_a_third_of_the_time() {
        let mut disk = Disk::new();
        assert_eq!(
            disk.turns(1, 5, 2_000),
            0,
            "a large transaction is no backlog"
        );
        disk.turns(1, 10, 2_000);
        let start_us = disk.now_us;
        assert_eq!(disk.turns(1, 100, 2_000), 100);
        assert_eq!(disk.now_us - start_us, 3 * 100 * LONG_WRITE_US);
    }

    #[test]
    fn backlog_that_harms_no_other_stream_never_waits() {
        assert_eq!(Disk::new().turns(1, 100, LIVE_WRITE_US), 0);
        assert_eq!(Disk::new().turns(0, 100, 2_000), 0);
    }

    #[test]
    fn turns_end_when_commits_recover_or_stop() {
        let mut disk = Disk::new();
        disk.turns(1, 20, 2_000);
        assert!(disk.turns(1, 100, LIVE_WRITE_US) < 10);
        disk.turns(1, 20, 2_000);
        let turns = (0..1_000).filter(|_| disk.write(1, TURN_BYTES, LONG_WRITE_US));
        assert_eq!(turns.count() as u64, LIVE_US / (3 * LONG_WRITE_US));
    }
}
