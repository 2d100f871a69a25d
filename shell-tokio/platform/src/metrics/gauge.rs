//! Counts concurrent activities with an RAII guard.

use std::sync::atomic::{AtomicUsize, Ordering};

/// A guard that keeps a counter incremented until it is dropped.
#[derive(Debug)]
pub struct CountGuard<'a>(&'a AtomicUsize);

impl CountGuard<'_> {
    /// Increments `count`.
    pub fn new(count: &AtomicUsize) -> CountGuard<'_> {
        count.fetch_add(1, Ordering::Relaxed);
        CountGuard(count)
    }
}

impl Drop for CountGuard<'_> {
    fn drop(&mut self) {
        self.0.fetch_sub(1, Ordering::Relaxed);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn dropped_guard_is_not_counted() {
        let count = AtomicUsize::new(0);
        let first = CountGuard::new(&count);
        {
            let _second = CountGuard::new(&count);
            assert_eq!(count.load(Ordering::Relaxed), 2);
        }
        assert_eq!(count.load(Ordering::Relaxed), 1);
        drop(first);
        assert_eq!(count.load(Ordering::Relaxed), 0);
    }
}
