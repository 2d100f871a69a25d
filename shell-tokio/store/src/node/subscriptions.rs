//! Wakes background tasks when the node emits an event that concerns them.
//!
//! A subscription carries no data. A task reads the state that it needs, acts on it, and then waits.
//! Wake-ups that arrive in the meantime are merged into one, so none is lost and nothing queues up.
//! Tasks are woken in the order in which they subscribed, which keeps the simulation deterministic.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, Weak};

use kingbus_node::io::Event;
use tokio::sync::Notify;
use tokio::time::{Instant, timeout_at};

/// Selects the events that wake a task.
pub type Filter = fn(&Event) -> bool;

/// All subscriptions to one node's events.
#[derive(Debug, Default)]
pub struct Subscriptions {
    all: Mutex<Vec<(Filter, Weak<Notify>)>>,
    is_caught_up: AtomicBool,
    are_readers_paced: AtomicBool,
    schema_changes: AtomicU64,
}

/// One task's subscription, which ends when its last clone is dropped.
#[derive(Clone, Debug)]
pub struct Subscription(Arc<Notify>);

impl Subscriptions {
    /// Subscribes to the events that `filter` accepts. Subscribe before reading the state.
    pub fn subscribe(&self, filter: Filter) -> Subscription {
        let notify = Arc::new(Notify::new());
        let mut all = self.lock();
        all.retain(|(_, notify)| notify.strong_count() > 0);
        all.push((filter, Arc::downgrade(&notify)));
        Subscription(notify)
    }

    /// Wakes the subscribers of an event. It never blocks.
    pub fn publish(&self, event: &Event) {
        if let Event::CaughtUp | Event::RoleChanged { .. } = event {
            self.is_caught_up
                .store(matches!(event, Event::CaughtUp), Ordering::Release);
        }
        if let Event::ReadersPaced(paced) = event {
            self.are_readers_paced
                .store(paced.is_some(), Ordering::Relaxed);
        }
        if let Event::SchemaHistoryChanged = event {
            self.schema_changes.fetch_add(1, Ordering::Release);
        }
        self.wake(|filter| filter(event));
    }

    /// Wakes every subscriber, because the configuration has changed.
    pub fn wake_all(&self) {
        self.wake(|_| true);
    }

    /// Whether the node has emitted [`Event::CaughtUp`] under its current leader.
    pub fn is_caught_up(&self) -> bool {
        self.is_caught_up.load(Ordering::Acquire)
    }

    /// Returns the state from the last [`Event::ReadersPaced`].
    pub fn are_readers_paced(&self) -> bool {
        self.are_readers_paced.load(Ordering::Relaxed)
    }

    /// Returns how often the node has emitted [`Event::SchemaHistoryChanged`].
    pub fn schema_changes(&self) -> u64 {
        self.schema_changes.load(Ordering::Acquire)
    }

    fn wake(&self, is_selected: impl Fn(Filter) -> bool) {
        for (_, notify) in self
            .lock()
            .iter()
            .filter(|(filter, _)| is_selected(*filter))
        {
            if let Some(notify) = notify.upgrade() {
                notify.notify_one();
            }
        }
    }

    fn lock(&self) -> MutexGuard<'_, Vec<(Filter, Weak<Notify>)>> {
        self.all.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Subscription {
    /// Waits for a wake-up. Returns at once if there has been one since the last wait.
    pub async fn wait(&self) {
        self.0.notified().await;
    }

    /// Waits for a wake-up or until `deadline`.
    pub async fn wait_until(&self, deadline: Instant) {
        // The caller reads the state again in either case.
        let _ = timeout_at(deadline, self.wait()).await;
    }

    /// Wakes the subscriber for a change that is not one of the node's events.
    pub fn wake(&self) {
        self.0.notify_one();
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt;
    use kingbus_api::states::NodeRole;

    use super::*;

    #[test]
    fn matching_events_are_kept_and_merged_until_the_task_waits() {
        let subscriptions = Subscriptions::default();
        let subscription = subscriptions.subscribe(|event| matches!(event, Event::Serving));
        let is_woken = || subscription.wait().now_or_never().is_some();
        subscriptions.publish(&Event::SchemaHistoryDue);
        assert!(!is_woken());
        subscriptions.publish(&Event::Serving);
        subscriptions.publish(&Event::Serving);
        assert_eq!([is_woken(), is_woken()], [true, false]);
        subscriptions.wake_all();
        assert!(is_woken());
    }

    #[test]
    fn node_is_caught_up_until_its_leader_changes() {
        let subscriptions = Subscriptions::default();
        subscriptions.publish(&Event::CaughtUp);
        assert!(subscriptions.is_caught_up());
        subscriptions.publish(&Event::RoleChanged {
            node: 1,
            role: NodeRole::Follower,
            term: 2,
            leader: None,
        });
        assert!(!subscriptions.is_caught_up());
    }
}
