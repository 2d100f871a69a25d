//! Finds how many records a destination can take in one request.

/// A batch that timed out is divided by this.
const SHRINK_FACTOR: usize = 4;
/// After this many full batches in a row, a larger one is tried even if they were slow.
const SUCCESSES_BEFORE_GROWTH: u32 = 16;

#[derive(Debug)]
pub(crate) struct BatchSize {
    configured: usize,
    limit: usize,
    /// How long the last batch that timed out had taken.
    timeout_ms: Option<u64>,
    successes: u32,
}

impl BatchSize {
    pub(crate) fn new(configured: usize) -> BatchSize {
        assert!(configured > 0);
        BatchSize {
            configured,
            limit: configured,
            timeout_ms: None,
            successes: 0,
        }
    }

    pub(crate) fn configured(&self) -> usize {
        self.configured
    }

    pub(crate) fn limit(&self) -> usize {
        self.limit
    }

    pub(crate) fn succeeded(&mut self, len: usize, elapsed_ms: u64) {
        if len < self.limit {
            return;
        }
        self.successes = (self.successes + 1) % SUCCESSES_BEFORE_GROWTH;
        let has_room = self
            .timeout_ms
            .is_none_or(|timeout_ms| 3 * elapsed_ms < timeout_ms);
        if has_room {
            self.limit = self.configured.min(2 * len);
        } else if self.successes == 0 {
            self.limit = self.configured.min(len + len.div_ceil(4));
        }
    }

    pub(crate) fn timed_out(&mut self, len: usize, elapsed_ms: u64) {
        self.limit = len.div_ceil(SHRINK_FACTOR);
        self.timeout_ms = Some(elapsed_ms);
        self.successes = 0;
    }

    /// Batches grow from a single record, which finds the one at fault. `good` records come before it.
    pub(crate) fn isolate(&mut self, good: usize) {
        self.limit = good.max(1);
    }
}

#[test]
fn batches_fit_a_slow_destination_and_grow_once_it_recovers() {
    let mut size = BatchSize::new(2_000);
    let mut timeouts = 0;
    for record_ms in [[50; 100], [1; 100]].concat() {
        let len = size.limit();
        let elapsed_ms = len as u64 * record_ms;
        if elapsed_ms > 30_000 {
            size.timed_out(len, 30_000);
            timeouts += 1;
        } else {
            size.succeeded(len, elapsed_ms);
        }
    }
    assert!(timeouts <= 4, "{timeouts}");
    assert_eq!(size.limit(), 2_000);
}
