//! Makes the log threads of one disk follow its [`DiskScheduler`].

use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use kingbus_base::types::StreamId;
use kingbus_host::disk_scheduler::{DiskScheduler, TURN_WAIT_US_MAX, WriteHistory};
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::time::{Instant, sleep_until, timeout};

/// What the logs on one disk share.
pub(super) struct Device {
    epoch: Instant,
    scheduler: Mutex<DiskScheduler>,
    /// Waiters are served in order.
    turn: Arc<Semaphore>,
}

/// One log's use of its disk.
#[derive(Default)]
pub(super) struct Turns {
    device: Arc<Device>,
    history: WriteHistory,
}

impl Default for Device {
    fn default() -> Device {
        Device {
            epoch: Instant::now(),
            scheduler: Mutex::default(),
            turn: Arc::new(Semaphore::new(1)),
        }
    }
}

impl Device {
    fn scheduler(&self) -> MutexGuard<'_, DiskScheduler> {
        self.scheduler
            .lock()
            .unwrap_or_else(PoisonError::into_inner)
    }

    fn us(&self, at: Instant) -> u64 {
        (at - self.epoch).as_micros() as u64
    }
}

impl Turns {
    pub(super) fn new(device: Arc<Device>, stream: StreamId) -> Turns {
        Turns {
            device,
            history: WriteHistory::new(stream),
        }
    }

    /// Waits until the log may write. Returns its turn, if it needed one and got it in time.
    pub(super) async fn wait(&mut self, bytes: usize) -> Option<OwnedSemaphorePermit> {
        let device = &self.device;
        let now_us = device.us(Instant::now());
        if !device
            .scheduler()
            .needs_turn(&mut self.history, bytes, now_us)
        {
            return None;
        }
        let turn = async {
            let turn = device.turn.clone().acquire_owned().await;
            let start = device.epoch + Duration::from_micros(device.scheduler().next_turn_us());
            // Even an expired timer waits for the next millisecond.
            if start > Instant::now() {
                sleep_until(start).await;
            }
            turn.expect("it is never closed")
        };
        let patience = Duration::from_micros(TURN_WAIT_US_MAX);
        timeout(patience, turn).await.ok()
    }

    /// Records a write that is now durable.
    pub(super) fn written(&mut self, bytes: usize, start: Instant) {
        let [start_us, end_us] = [start, Instant::now()].map(|at| self.device.us(at));
        let mut scheduler = self.device.scheduler();
        scheduler.written(&mut self.history, bytes, start_us, end_us);
    }
}

#[cfg(test)]
pub(super) mod tests {
    use kingbus_host::disk_scheduler::TURN_BYTES;

    use super::*;

    /// Returns a live log, and two with backlogs that slow its commits.
    pub(in crate::disk) fn congested_disk() -> [Turns; 3] {
        let device = Arc::<Device>::default();
        let mut logs = [0, 1, 2].map(|id| Turns::new(device.clone(), StreamId(id)));
        // The last three writes end in the future, so none of them expires during the test.
        let later_us = 3_600_000_000;
        for (log, bytes, end_us) in [
            (0, 1, 1),
            (1, 8 << 20, later_us),
            (2, 8 << 20, later_us),
            (0, 1, later_us),
        ] {
            device
                .scheduler()
                .written(&mut logs[log].history, bytes, 0, end_us);
        }
        // This one brings the next turn back to the present.
        device
            .scheduler()
            .written(&mut WriteHistory::default(), TURN_BYTES, 0, 0);
        logs
    }

    #[tokio::test]
    async fn backlogs_take_turns_and_a_hung_one_blocks_no_other() {
        let mut logs = congested_disk();
        let hung = logs[1].wait(TURN_BYTES).await.expect("a turn");
        let start = Instant::now();
        assert!(logs[2].wait(TURN_BYTES).await.is_none());
        assert!(start.elapsed() >= Duration::from_micros(TURN_WAIT_US_MAX));
        drop(hung);
        assert!(logs[2].wait(TURN_BYTES).await.is_some());
    }
}
