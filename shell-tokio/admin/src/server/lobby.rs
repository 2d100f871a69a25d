//! Limits the admin port's connections that have no request slot: those that have not sent their
//! request yet, those that wait for a slot, and health probes, which need none.
//!
//! When the lobby is full, a new connection evicts an old one instead of waiting behind it. Idle
//! connections therefore cannot delay a probe for long.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use tokio::sync::watch;
use tokio::time::{Instant, sleep};

/// A connection is not evicted before it has had this long to send its request.
const GRACE: Duration = Duration::from_millis(100);

/// The connections without a slot. Cheap to clone.
#[derive(Clone)]
pub(crate) struct Lobby {
    state: Arc<Mutex<State>>,
    capacity: usize,
}

#[derive(Default)]
struct State {
    last: u64,
    /// In order of arrival.
    waiting: BTreeMap<u64, Waiting>,
}

struct Waiting {
    from: IpAddr,
    since: Instant,
    is_evicted: watch::Sender<bool>,
}

/// A connection's entry in the lobby, which it leaves on drop.
pub(crate) struct Ticket {
    lobby: Lobby,
    number: u64,
    is_evicted: watch::Receiver<bool>,
}

impl Lobby {
    pub(crate) fn new(capacity: usize) -> Lobby {
        let state = Arc::default();
        Lobby { state, capacity }
    }

    /// Adds a connection, evicting another one if necessary.
    pub(crate) async fn enter(&self, from: IpAddr) -> Ticket {
        while !self.make_space() {
            sleep(GRACE / 20).await;
        }
        let (sender, is_evicted) = watch::channel(false);
        let waiting = Waiting {
            from,
            since: Instant::now(),
            is_evicted: sender,
        };
        let mut state = self.lock();
        state.last += 1;
        let number = state.last;
        state.waiting.insert(number, waiting);
        Ticket {
            lobby: self.clone(),
            number,
            is_evicted,
        }
    }

    /// Evicts the oldest connection of the address that has the most, if the lobby is full. Returns
    /// false if that connection is too young.
    fn make_space(&self) -> bool {
        let waiting = &mut self.lock().waiting;
        if waiting.len() < self.capacity {
            return true;
        }
        let mut counts = BTreeMap::<IpAddr, usize>::new();
        for one in waiting.values() {
            *counts.entry(one.from).or_default() += 1;
        }
        // Of equal elements, `max_by_key` returns the last.
        let victim = waiting
            .iter()
            .rev()
            .max_by_key(|(_, one)| counts[&one.from]);
        let Some((&number, victim)) = victim.filter(|(_, one)| one.since.elapsed() >= GRACE) else {
            return false;
        };
        victim.is_evicted.send_replace(true);
        waiting.remove(&number);
        true
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Ticket {
    /// Completes if the connection is evicted, and otherwise never.
    pub(crate) async fn evicted(&self) {
        let mut is_evicted = self.is_evicted.clone();
        if is_evicted.wait_for(|evicted| *evicted).await.is_err() {
            std::future::pending().await
        }
    }

    /// Leaves the lobby, after which the connection cannot be evicted.
    pub(crate) fn leave(&self) {
        self.lobby.lock().waiting.remove(&self.number);
    }
}

impl Drop for Ticket {
    fn drop(&mut self) {
        self.leave();
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt;

    use super::*;

    #[tokio::test]
    async fn oldest_connection_of_the_busiest_address_is_evicted() {
        let (lobby, began) = (Lobby::new(3), Instant::now());
        let mut tickets = Vec::new();
        for host in [1, 2, 2, 3] {
            tickets.push(lobby.enter([10, 0, 0, host].into()).await);
        }
        assert!(began.elapsed() >= GRACE);
        tickets[0].leave();
        let is_evicted = |ticket: &Ticket| ticket.evicted().now_or_never().is_some();
        let evicted: Vec<bool> = tickets.iter().map(is_evicted).collect();
        assert_eq!(evicted, [false, true, false, false]);
    }
}
