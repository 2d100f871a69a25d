//! Publishes whether clients are served. The node sets the state, and each connection reads it or
//! waits for it to change.
//!
//! Waiters are woken in FIFO order. A tokio watch wakes them in random order, which would make the
//! simulation nondeterministic.

use std::sync::{Arc, Mutex, PoisonError};

use kingbus_node::io::Serving;
use tokio::sync::Notify;

/// The error that clients get until the log is open.
pub const OPENING: &str =
    "this node is opening its Raft log, which takes longer if the index must be rebuilt";

/// The node's latest serving state. Cheap to clone.
#[derive(Clone, Debug)]
pub struct ServingState(Arc<Shared>);

#[derive(Debug)]
struct Shared {
    said: Mutex<Serving>,
    changed: Notify,
}

impl ServingState {
    /// Creates a state in which clients are not served, for the reason in `text`.
    pub fn not(text: impl Into<String>) -> ServingState {
        ServingState(Arc::new(Shared {
            said: Mutex::new(Serving::No { text: text.into() }),
            changed: Notify::new(),
        }))
    }

    /// Updates the state and wakes all waiters.
    pub fn set(&self, serving: Serving) {
        *self.0.said.lock().unwrap_or_else(PoisonError::into_inner) = serving;
        self.0.changed.notify_waiters();
    }

    /// Returns the current state.
    pub fn get(&self) -> Serving {
        let said = self.0.said.lock();
        said.unwrap_or_else(PoisonError::into_inner).clone()
    }

    /// Waits until clients are no longer served and returns the reason.
    pub async fn ended(&self) -> String {
        loop {
            let mut changed = std::pin::pin!(self.0.changed.notified());
            // Register before checking, so that no change is missed.
            changed.as_mut().enable();
            if let Serving::No { text } = self.get() {
                return text;
            }
            changed.await;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn yes() -> Serving {
        Serving::Yes {
            version: "9.7.4".to_owned(),
            binlog_checksum: "CRC32".to_owned(),
            variables: Default::default(),
        }
    }

    #[tokio::test]
    async fn waiters_are_woken_in_order() {
        let state = ServingState::not("it begins");
        assert_eq!(state.ended().await, "it begins");
        state.set(yes());
        let heard = Arc::new(Mutex::new(Vec::new()));
        let mut waiting = tokio::task::JoinSet::new();
        for number in 0..20 {
            let (state, heard) = (state.clone(), heard.clone());
            waiting.spawn(async move {
                let text = state.ended().await;
                heard.lock().expect("no panic").push((number, text));
            });
        }
        tokio::task::yield_now().await;
        state.set(yes());
        tokio::task::yield_now().await;
        assert!(heard.lock().expect("no panic").is_empty());
        state.set(Serving::No {
            text: "it ends".to_owned(),
        });
        waiting.join_all().await;
        let all: Vec<_> = (0..20).map(|n| (n, "it ends".to_owned())).collect();
        assert_eq!(*heard.lock().expect("no panic"), all);
    }
}
