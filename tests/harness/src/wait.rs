//! Polls for conditions. All waits share one generous timeout, so that no test depends on the speed of
//! the machine.

use std::env;
use std::sync::atomic::{AtomicU64, Ordering};
use std::thread::sleep;
use std::time::{Duration, Instant};

use crate::report;

/// The timeout of every wait, in seconds. Only benchmarks and third-party clients need a longer one.
pub static TIMEOUT_S: AtomicU64 = AtomicU64::new(120);

/// Minimum interval between polls.
const PAUSE: Duration = Duration::from_millis(20);

/// The interval grows to the elapsed time divided by this, because polling takes CPU from the
/// system under test.
const PART: u32 = 64;

/// Shorthand for `Duration::from_secs`.
pub fn seconds(n: u64) -> Duration {
    Duration::from_secs(n)
}

/// Returns how long a test waits for something that must happen.
pub fn timeout() -> Duration {
    seconds(TIMEOUT_S.load(Ordering::Relaxed))
}

/// Polls `look` until it returns a value.
///
/// # Panics
/// At the [`timeout`]. The message includes `what`.
#[track_caller]
pub fn until<T>(what: &str, look: impl FnMut() -> Option<T>) -> T {
    let Some(found) = poll(look) else {
        timed_out(what)
    };
    found
}

/// Like [`until`], but returns `None` at the timeout. Use it where a timeout may mean that a safety
/// check has failed, which must not be retried.
pub fn poll<T>(mut look: impl FnMut() -> Option<T>) -> Option<T> {
    let start = Instant::now();
    loop {
        let (found, waited) = (look(), start.elapsed());
        if found.is_some() || waited > timeout() {
            return found;
        }
        sleep(PAUSE.max(waited / PART));
    }
}

/// Fails the test because `what` did not happen in time. The gate retries such a test once.
#[track_caller]
pub fn timed_out(what: &str) -> ! {
    report::transient(&format!("waited {:?} for this: {what}", timeout()))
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

/// Whether the test has an idle machine to itself, and may therefore assert what depends on timing.
/// `ci/soak timed` sets `KINGBUS_TIMED`; the gate never does.
pub fn is_timed() -> bool {
    env::var_os("KINGBUS_TIMED").is_some()
}

/// In a [timed](is_timed) run, asserts that `what` took less than `limit`.
#[track_caller]
pub fn assert_fast(what: &str, took: Duration, limit: Duration) {
    assert!(
        !is_timed() || took < limit,
        "{what}: took {took:.2?}, and the limit is {limit:?}"
    );
}

/// Like [`until`], and in a [timed](is_timed) run also asserts that the wait was shorter than `limit`.
#[track_caller]
pub fn promptly<T>(what: &str, limit: Duration, look: impl FnMut() -> Option<T>) -> T {
    let start = Instant::now();
    let found = until(what, look);
    assert_fast(what, start.elapsed(), limit);
    found
}
