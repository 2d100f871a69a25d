//! Reports free disk space and disk-full conditions to the node.

use std::path::PathBuf;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use kingbus_host::Share;
use kingbus_node::io::DiskInput;
use kingbus_platform::os;
use tokio::sync::watch;
use tokio::time::timeout;
use tracing::debug;

use super::DiskResponses;

/// Periodically tells the node how much of the free space of `directory`'s file system it may use.
pub(super) async fn watch(
    directory: PathBuf,
    mut shares: watch::Receiver<Share>,
    answers: DiskResponses,
) {
    loop {
        let share = *shares.borrow_and_update();
        match os::free_bytes(&directory).map(|bytes| bytes.saturating_sub(share.reserved_bytes)) {
            Ok(bytes) if answers.send(DiskInput::Free(bytes)).is_err() => return,
            Ok(_) => {}
            Err(error) => debug!(
                "cannot determine the free space of {}: {error}",
                directory.display()
            ),
        }
        let interval = Duration::from_millis(share.space_check_ms);
        if let Ok(Err(_closed)) = timeout(interval, shares.changed()).await {
            return;
        }
    }
}

/// The disk-full state shared by the disk threads. The node is notified when the first thread runs
/// out of space and when all have recovered.
#[derive(Debug)]
pub(super) struct Space {
    /// Number of threads waiting for space.
    waiting: Mutex<usize>,
    answers: DiskResponses,
}

/// A guard that marks a thread as waiting for space.
#[derive(Debug)]
pub(super) struct Full(Arc<Space>);

impl Space {
    pub(super) fn new(answers: DiskResponses) -> Arc<Space> {
        let waiting = Mutex::new(0);
        Arc::new(Space { waiting, answers })
    }

    /// Marks the calling thread as out of space.
    pub(super) fn none(self: &Arc<Space>) -> Full {
        self.change(|waiting| *waiting += 1);
        Full(self.clone())
    }

    /// Whether any thread is waiting for space.
    pub(super) fn is_full(&self) -> bool {
        *self.waiting.lock().unwrap_or_else(PoisonError::into_inner) > 0
    }

    fn change(&self, change: impl FnOnce(&mut usize)) {
        let mut waiting = self.waiting.lock().unwrap_or_else(PoisonError::into_inner);
        let before = *waiting > 0;
        change(&mut waiting);
        if before != (*waiting > 0) {
            // Send under the lock to keep the notifications in order. The send fails only if the
            // node has stopped.
            let _ = self.answers.send(DiskInput::Full(!before));
        }
    }
}

impl Drop for Full {
    fn drop(&mut self) {
        self.0.change(|waiting| *waiting -= 1);
    }
}

#[cfg(test)]
mod tests {
    use tokio::sync::mpsc::unbounded_channel;

    use super::*;

    #[test]
    fn node_is_notified_of_the_first_and_last_waiter() {
        let (answers, mut heard) = unbounded_channel();
        let space = Space::new(answers);
        let (log, index) = (space.none(), space.none());
        assert!(matches!(heard.try_recv(), Ok(DiskInput::Full(true))));
        drop(log);
        assert!(space.is_full() && heard.try_recv().is_err());
        drop(index);
        assert!(matches!(heard.try_recv(), Ok(DiskInput::Full(false))));
        assert!(!space.is_full());
    }
}
