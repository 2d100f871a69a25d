//! Computes exponentially growing retry delays.

/// A delay that doubles from a minimum up to a maximum. The caller keeps the previous delay or the
/// number of failures.
#[derive(Clone, Copy, Debug)]
pub struct Backoff {
    ms_min: u64,
    ms_max: u64,
}

impl Backoff {
    pub const fn new(ms_min: u64, ms_max: u64) -> Backoff {
        assert!(0 < ms_min && ms_min <= ms_max);
        Backoff { ms_min, ms_max }
    }

    pub const fn ms_max(self) -> u64 {
        self.ms_max
    }

    /// Returns the delay that follows `previous_ms`, which is 0 before the first one.
    pub fn next_ms(self, previous_ms: u64) -> u64 {
        previous_ms
            .saturating_mul(2)
            .clamp(self.ms_min, self.ms_max)
    }

    /// Returns the delay after this many consecutive failures. It is never below the minimum.
    pub fn delay_ms(self, failures: u32) -> u64 {
        let factor = 2_u64.saturating_pow(failures.saturating_sub(1));
        self.ms_min.saturating_mul(factor).min(self.ms_max)
    }
}

#[test]
fn delay_doubles_up_to_the_maximum() {
    let backoff = Backoff::new(100, 500);
    assert_eq!(
        [0, 100, 200, 400, u64::MAX].map(|ms| backoff.next_ms(ms)),
        [100, 200, 400, 500, 500]
    );
    assert_eq!(
        [0, 1, 2, 3, 4, u32::MAX].map(|failures| backoff.delay_ms(failures)),
        [100, 100, 200, 400, 500, 500]
    );
}
