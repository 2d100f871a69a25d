//! Recognizes congestion from the kernel's statistics for an outgoing connection. Unlike the timing
//! of messages, they are not affected by a peer that is merely busy or suspended.

use super::IDLE_MS_MAX;

/// Less than this may be due to delayed acknowledgements, and is well within an election timeout.
const QUEUEING_MS_MIN: u64 = 150;

/// A packet that is lost twice delays those after it by about this many round trips.
const GRACE_ROUND_TRIPS: u64 = 4;
const GRACE_MS_MAX: u64 = 4_000;

/// Covers three retransmission timeouts on a link that drops packets instead of queueing them.
const LOSSY_GRACE_MS: u64 = 1_500;

/// A link counts as lossy if it has recovered from losses twice within this time.
const LOSSY_MS: u64 = 5_000;

/// The kernel's statistics for a connection.
#[derive(Clone, Copy, Debug, Default)]
pub struct TcpSample {
    /// The smoothed round-trip time.
    pub round_trip_ms: u64,
    /// Its mean deviation.
    pub deviation_ms: u64,
    /// The number of segments that have been retransmitted.
    pub retransmitted: u64,
    /// The time since the last acknowledgement, if a retransmission timeout has expired since.
    pub unacknowledged_ms: Option<u64>,
}

/// The congestion of one outgoing connection.
#[derive(Clone, Copy, Debug, Default)]
pub struct TcpWatch {
    round_trip_ms_min: Option<u64>,
    retransmitted: u64,
    /// The last two times at which it had recovered from a loss, the earlier one first.
    recovered_ms: [Option<u64>; 2],
    pub(super) queueing_ms: u64,
    pub(super) grace_ms: u64,
}

impl TcpWatch {
    /// Takes a sample into account. Returns false if the connection is broken.
    pub fn record(&mut self, now_ms: u64, sample: TcpSample) -> bool {
        // A dead peer must not look like a lossy link.
        if let Some(silent_ms) = sample.unacknowledged_ms {
            return silent_ms <= IDLE_MS_MAX + 2 * self.grace_ms;
        }
        if sample.retransmitted != self.retransmitted {
            self.retransmitted = sample.retransmitted;
            self.recovered_ms = [self.recovered_ms[1], Some(now_ms)];
        }
        let base_ms = self.round_trip_ms_min.get_or_insert(u64::MAX);
        *base_ms = sample.round_trip_ms.min(*base_ms);
        let excess_ms = sample.round_trip_ms - *base_ms;
        // The mean follows a sudden rise by only an eighth per sample. The deviation is quicker,
        // but starts at half the round trip.
        let queueing_ms = (excess_ms + 2 * sample.deviation_ms).min(8 * excess_ms);
        self.queueing_ms = if queueing_ms < QUEUEING_MS_MIN {
            0
        } else {
            queueing_ms
        };
        self.grace_ms = (GRACE_ROUND_TRIPS * self.queueing_ms).min(GRACE_MS_MAX);
        if self.recovered_ms[0].is_some_and(|at| now_ms <= at + LOSSY_MS) {
            self.grace_ms = self.grace_ms.max(LOSSY_GRACE_MS);
        }
        true
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn sample(round_trip_ms: u64, deviation_ms: u64, retransmitted: u64) -> TcpSample {
        TcpSample {
            round_trip_ms,
            deviation_ms,
            retransmitted,
            unacknowledged_ms: None,
        }
    }

    #[test]
    fn queueing_earns_a_bounded_grace_period_and_distance_does_not() {
        let mut watch = TcpWatch::default();
        let graces = [(300, 150), (350, 100), (9_000, 0), (310, 20)].map(|(mean, deviation)| {
            watch.record(0, sample(mean, deviation, 0));
            watch.grace_ms
        });
        assert_eq!(graces, [0, 1_000, GRACE_MS_MAX, 0]);
    }

    #[test]
    fn repeated_loss_earns_a_grace_period_for_a_while() {
        let mut watch = TcpWatch::default();
        let graces = [(0, 1), (100, 2), (LOSSY_MS + 1, 2)].map(|(now_ms, retransmitted)| {
            watch.record(now_ms, sample(1, 0, retransmitted));
            watch.grace_ms
        });
        assert_eq!(graces, [0, LOSSY_GRACE_MS, 0]);
    }

    #[test]
    fn dead_peer_earns_no_grace_period() {
        let mut watch = TcpWatch::default();
        let is_alive = [200, 600, IDLE_MS_MAX + 1].map(|ms| {
            watch.record(
                ms,
                TcpSample {
                    unacknowledged_ms: Some(ms),
                    ..sample(1, 0, ms)
                },
            )
        });
        assert_eq!((is_alive, watch.grace_ms), ([true, true, false], 0));
    }
}
