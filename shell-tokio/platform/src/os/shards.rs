//! Spreads streams over a fixed number of threads.

use std::sync::{Arc, OnceLock};

use kingbus_base::types::StreamId;

use super::Executor;

/// Threads that each start when they are first used. Cheap to clone.
#[derive(Clone, Debug)]
pub struct Shards {
    threads: Arc<[OnceLock<Executor>]>,
    start: fn() -> Executor,
}

impl Shards {
    pub fn new(count: usize, start: fn() -> Executor) -> Shards {
        assert!(count > 0, "there is at least one thread");
        Shards {
            threads: (0..count).map(|_| OnceLock::new()).collect(),
            start,
        }
    }

    pub fn count(&self) -> usize {
        self.threads.len()
    }

    /// Returns a stream's shard. It is the same on all nodes that have the same number of them.
    pub fn number(&self, stream: StreamId) -> usize {
        (stream.0 % self.count() as u64) as usize
    }

    pub fn thread(&self, stream: StreamId) -> &Executor {
        self.threads[self.number(stream)].get_or_init(self.start)
    }
}
