//! Gives every task an owner, and decides what its panic does. The panic hook logs the panic itself.
//!
//! The process and each stream have one [`Tasks`]. A task that must end with another one is its
//! [`child`], or is in its `JoinSet`.

use std::panic::AssertUnwindSafe;
use std::sync::Arc;
use std::time::Duration;

use futures_util::{FutureExt as _, TryFutureExt as _};
use kingbus_base::backoff::Backoff;
use tokio::sync::SetOnce;
use tokio::time::{Instant, sleep};
use tokio_util::sync::{CancellationToken, DropGuard};
use tokio_util::task::{AbortOnDropHandle, TaskTracker};
use tracing::{Instrument as _, error};

const RESTART: Backoff = Backoff::new(250, 60_000);

/// Tasks that are cancelled and joined together. They run on the runtime and in the span of the
/// caller that spawns them. Cheap to clone.
#[derive(Clone, Debug, Default)]
pub struct Tasks {
    tracker: TaskTracker,
    cancellation: CancellationToken,
    failure: Arc<SetOnce<Panicked>>,
}

/// The task with this name has panicked.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("internal error in the {0}. Please report the panic in the server log")]
pub struct Panicked(pub &'static str);

impl Tasks {
    /// Spawns a task whose panic ends only itself, such as a connection or a request.
    pub fn spawn(&self, task: impl Future + Send + 'static) {
        tokio::spawn(self.track(task).in_current_span());
    }

    /// Spawns a task that its owner cannot run without. See [`failure`](Self::failure).
    pub fn spawn_critical(&self, name: &'static str, task: impl Future + Send + 'static) {
        tokio::spawn(self.track_critical(name, task).in_current_span());
    }

    /// Spawns a task that restarts after a panic. Each run gets a clone of `state`.
    pub fn spawn_restarting<S, F>(&self, name: &'static str, state: &S, start: fn(S) -> F)
    where
        S: Clone + Send + 'static,
        F: Future<Output = ()> + Send + 'static,
    {
        let state = state.clone();
        self.spawn(restart_on_panic(name, move || start(state.clone())));
    }

    /// Like [`spawn`](Self::spawn), for a task that the caller runs on another thread or as a child.
    pub fn track<F: Future>(&self, task: F) -> impl Future<Output = ()> + use<F> {
        let cancellation = self.cancellation.clone();
        // Without the box, each enclosing future would have space for another copy of the task.
        let task = cancellation.run_until_cancelled_owned(Box::pin(task));
        self.tracker.track_future(task.map(drop))
    }

    /// Like [`track`](Self::track), for a critical task.
    pub fn track_critical<F: Future>(
        &self,
        name: &'static str,
        task: F,
    ) -> impl Future<Output = ()> + use<F> {
        let failure = self.failure.clone();
        self.track(catch_panic(name, task).map_err(move |panicked| failure.set(panicked)))
    }

    /// Waits until a critical task panics. The owner must then stop.
    pub async fn failure(&self) -> Panicked {
        *self.failure.wait().await
    }

    /// Cancels each task the next time it has to wait, and returns once all have been dropped. Tasks
    /// that are spawned later never run.
    pub async fn stop(&self) {
        self.cancellation.cancel();
        self.tracker.close();
        self.tracker.wait().await;
    }

    /// Returns a guard that cancels the tasks even if their owner panics.
    pub fn cancel_on_drop(&self) -> DropGuard {
        self.cancellation.clone().drop_guard()
    }
}

/// Spawns a task that is aborted when its handle is dropped.
pub fn child<T: Send + 'static>(
    task: impl Future<Output = T> + Send + 'static,
) -> AbortOnDropHandle<T> {
    AbortOnDropHandle::new(tokio::spawn(task.in_current_span()))
}

/// Turns a panic into an error.
pub fn catch_panic<F: Future>(
    name: &'static str,
    task: F,
) -> impl Future<Output = Result<F::Output, Panicked>> {
    AssertUnwindSafe(task)
        .catch_unwind()
        .map_err(move |_| Panicked(name))
}

/// Runs a task until it returns without a panic.
pub async fn restart_on_panic<F: Future<Output = ()>>(
    name: &'static str,
    mut start: impl FnMut() -> F,
) {
    let mut restarts = Restarts::new(name);
    while catch_panic(name, start()).await.is_err() {
        restarts.wait().await;
    }
}

/// Spaces out the restarts of one task.
pub struct Restarts {
    name: &'static str,
    started: Instant,
    delay_ms: u64,
}

impl Restarts {
    pub fn new(name: &'static str) -> Restarts {
        Restarts {
            name,
            started: Instant::now(),
            delay_ms: 0,
        }
    }

    /// Logs that the task has failed, and waits until it may restart. A long run resets the backoff.
    pub async fn wait(&mut self) {
        if self.started.elapsed() > Duration::from_millis(RESTART.ms_max()) {
            self.delay_ms = 0;
        }
        self.delay_ms = RESTART.next_ms(self.delay_ms);
        error!(
            "The {} failed, and restarts in {} ms",
            self.name, self.delay_ms
        );
        sleep(Duration::from_millis(self.delay_ms)).await;
        self.started = Instant::now();
    }
}

#[cfg(test)]
mod tests {
    use std::future::pending;

    use tokio::sync::{mpsc, watch};

    use super::*;
    use crate::os;

    async fn fail() {
        panic!("the panic under test");
    }

    #[tokio::test]
    async fn stop_returns_once_every_task_has_been_dropped() {
        let tasks = Tasks::default();
        let resource = watch::Sender::new(());
        let hold = |held: watch::Receiver<()>| async move {
            let _held = held;
            pending::<()>().await;
        };
        tasks.spawn(hold(resource.subscribe()));
        tasks.spawn_critical("test", hold(resource.subscribe()));
        tasks.spawn_restarting("test", &resource.subscribe(), hold);
        os::spawn("test", tasks.track(hold(resource.subscribe())));
        tokio::task::yield_now().await;
        tasks.stop().await;
        assert!(resource.is_closed());

        tasks.track_critical("late task", fail()).await;
        assert_eq!(tasks.failure().now_or_never(), None);
    }

    #[tokio::test]
    async fn only_a_critical_panic_fails_the_owner() {
        let tasks = Tasks::default();
        tasks.spawn(fail());
        tasks.spawn_restarting("archiver", &(), |()| fail());
        tasks.spawn_critical("listener", fail());
        assert_eq!(tasks.failure().await, Panicked("listener"));
    }

    #[tokio::test]
    async fn panicked_task_restarts_with_a_growing_delay() {
        let tasks = Tasks::default();
        let (sender, mut starts) = mpsc::unbounded_channel();
        tasks.spawn_restarting("test", &sender, |sender| async move {
            sender.send(Instant::now()).expect("the test runs");
            fail().await;
        });
        drop(sender);
        let first = starts.recv().await.expect("a start");
        for ms in [250, 750] {
            let next = starts.recv().await.expect("a restart");
            assert!(next - first >= Duration::from_millis(ms));
        }
    }
}
