//! Polls for conditions, always with a timeout.

use std::thread::sleep;
use std::time::{Duration, Instant};

/// Minimum interval between polls.
const PAUSE: Duration = Duration::from_millis(20);

/// The interval grows to the elapsed time divided by this, because polling takes CPU from the
/// system under test.
const PART: u32 = 64;

/// Shorthand for `Duration::from_secs`.
pub fn seconds(n: u64) -> Duration {
    Duration::from_secs(n)
}

/// Polls `look` until it returns a value.
///
/// # Panics
/// If it returns none within `bound`. The message includes `what`.
pub fn until<T>(what: &str, bound: Duration, mut look: impl FnMut() -> Option<T>) -> T {
    let start = Instant::now();
    loop {
        if let Some(found) = look() {
            return found;
        }
        let waited = start.elapsed();
        assert!(waited < bound, "waited {bound:?} for this: {what}");
        sleep(PAUSE.max(waited / PART));
    }
}

/// Polls for the whole of `span`, to check that a condition stays true.
///
/// # Panics
/// As soon as `holds` returns false. The message includes `what`.
pub fn throughout(what: &str, span: Duration, mut holds: impl FnMut() -> bool) {
    let start = Instant::now();
    while start.elapsed() < span {
        assert!(
            holds(),
            "no longer true after {:?}: {what}",
            start.elapsed()
        );
        sleep(PAUSE);
    }
}
