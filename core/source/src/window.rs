//! Limits the uncommitted binlog of a stream that shares its threads and disk with others.
//!
//! A backlog fills whatever it is allowed, and the commits of other streams then queue behind it. So the
//! limit follows the queueing delay, as in LEDBAT (RFC 6817): it shrinks while commits take longer than
//! they can, and grows otherwise. A slow follower or disk shows in that delay too, which no local
//! measure would.

/// The queueing delay that a backlog may cause, unless commits take longer than this anyway.
const DELAY_US_MAX: u64 = 5_000;

/// The fastest commit is forgotten after one to two times this many commits, because quorums change.
const PERIOD_COMMITS: u32 = 10_000;

/// The limit of one connection.
#[derive(Debug)]
pub struct Window {
    bytes: usize,
    /// The shortest latencies of the current and the previous period.
    fastest_us: [u64; 2],
    commits: u32,
}

impl Default for Window {
    fn default() -> Window {
        Window {
            bytes: 0,
            fastest_us: [u64::MAX; 2],
            commits: 0,
        }
    }
}

impl Window {
    /// Returns the limit, which is kept within these bounds.
    pub fn limit(&mut self, [bytes_min, bytes_max]: [usize; 2]) -> usize {
        self.bytes = self.bytes.max(bytes_min).min(bytes_max);
        self.bytes
    }

    /// Takes a committed chunk into account. A window of late chunks halves the limit, and one of timely
    /// chunks adds a quarter.
    pub fn committed(&mut self, bytes: usize, latency_us: u64) {
        self.commits += 1;
        if self.commits == PERIOD_COMMITS {
            (self.fastest_us, self.commits) = ([u64::MAX, self.fastest_us[0]], 0);
        }
        self.fastest_us[0] = self.fastest_us[0].min(latency_us);
        let base_us = self.fastest_us[0].min(self.fastest_us[1]);
        self.bytes = match latency_us - base_us > DELAY_US_MAX.max(base_us) {
            true => self.bytes.saturating_sub(bytes / 2),
            false => self.bytes.saturating_add(bytes / 4),
        };
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const BOUNDS: [usize; 2] = [32 << 10, 16 << 20];

    /// Commits a full window this many times, and returns the limit.
    fn after(window: &mut Window, rounds: u32, latency_us: u64) -> usize {
        for _ in 0..rounds {
            let bytes = window.limit(BOUNDS);
            window.committed(bytes, latency_us);
        }
        window.limit(BOUNDS)
    }

    #[test]
    fn limit_follows_the_queueing_delay() {
        let mut window = Window::default();
        assert_eq!(after(&mut window, 30, 2_000), BOUNDS[1]);
        assert_eq!(after(&mut window, 1, 50_000), BOUNDS[1] / 2);
        assert_eq!(after(&mut window, 10, 50_000), BOUNDS[0]);
        assert_eq!(after(&mut window, 30, 6_000), BOUNDS[1]);
    }

    #[test]
    fn lasting_latency_is_not_taken_for_a_queue() {
        let mut window = Window::default();
        after(&mut window, 1, 2_000);
        assert_eq!(
            after(&mut window, 2 * PERIOD_COMMITS + 30, 40_000),
            BOUNDS[1]
        );
    }
}
