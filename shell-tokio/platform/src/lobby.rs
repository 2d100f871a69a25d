//! Limits a port's unauthenticated connections. Anyone can open them, so they do not take the slots of
//! authenticated ones. Each port chooses what happens when its lobby is full.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use tokio::time::{Instant, sleep};
use tokio_util::sync::CancellationToken;

/// One address may hold at most 1/n of the capacity.
const ADDRESS_SHARE_DIVISOR: usize = 4;

/// The time that [`Lobby::enter_after_grace`] leaves a connection to send its request.
const GRACE: Duration = Duration::from_millis(100);

/// The connections without a slot. Cheap to clone.
#[derive(Clone, Default)]
pub struct Lobby(Arc<Mutex<State>>);

#[derive(Default)]
struct State {
    last: u64,
    /// In order of arrival.
    waiting: BTreeMap<u64, Waiting>,
}

struct Waiting {
    from: IpAddr,
    since: Instant,
    eviction: CancellationToken,
}

/// A connection's entry in the lobby, which it leaves on drop.
pub struct Ticket {
    lobby: Lobby,
    number: u64,
    eviction: CancellationToken,
}

impl Lobby {
    /// Adds a connection, unless the lobby or the address's share of it is full.
    pub fn try_enter(&self, from: IpAddr, capacity: usize) -> Option<Ticket> {
        let mut state = self.lock();
        if state.oldest_at_limit(from, capacity).is_some() {
            return None;
        }
        Some(self.add(&mut state, from))
    }

    /// Like [`try_enter`](Self::try_enter), but evicts the oldest connection instead of refusing.
    pub fn enter_evicting(&self, from: IpAddr, capacity: usize) -> Ticket {
        let mut state = self.lock();
        if let Some(oldest) = state.oldest_at_limit(from, capacity) {
            state.evict(oldest);
        }
        self.add(&mut state, from)
    }

    /// Lets one address, such as a proxy, use the whole lobby. If that is full, evicts the oldest
    /// connection of the address that has the most, once its grace period is over.
    pub async fn enter_after_grace(&self, from: IpAddr, capacity: usize) -> Ticket {
        while !self.lock().make_space(capacity) {
            sleep(GRACE / 20).await;
        }
        self.add(&mut self.lock(), from)
    }

    pub fn is_empty(&self) -> bool {
        self.lock().waiting.is_empty()
    }

    fn add(&self, state: &mut State, from: IpAddr) -> Ticket {
        let eviction = CancellationToken::new();
        let waiting = Waiting {
            from,
            since: Instant::now(),
            eviction: eviction.clone(),
        };
        state.last += 1;
        state.waiting.insert(state.last, waiting);
        Ticket {
            lobby: self.clone(),
            number: state.last,
            eviction,
        }
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl State {
    /// Returns the address's oldest connection if its share is full, or else that of a full lobby.
    fn oldest_at_limit(&self, from: IpAddr, capacity: usize) -> Option<u64> {
        let mut own = self.waiting.iter().filter(|(_, entry)| entry.from == from);
        if own.clone().count() >= capacity / ADDRESS_SHARE_DIVISOR {
            own.next().map(|(number, _)| *number)
        } else if self.waiting.len() >= capacity {
            self.waiting.keys().next().copied()
        } else {
            None
        }
    }

    /// Returns false if the connection to evict is too young.
    fn make_space(&mut self, capacity: usize) -> bool {
        if self.waiting.len() < capacity {
            return true;
        }
        let mut counts = BTreeMap::<IpAddr, usize>::new();
        for entry in self.waiting.values() {
            *counts.entry(entry.from).or_default() += 1;
        }
        // Of equal elements, `max_by_key` returns the last.
        let newest_first = self.waiting.iter().rev();
        let victim = newest_first.max_by_key(|(_, entry)| counts[&entry.from]);
        let Some((&number, _)) = victim.filter(|(_, entry)| entry.since.elapsed() >= GRACE) else {
            return false;
        };
        self.evict(number);
        true
    }

    fn evict(&mut self, number: u64) {
        let entry = self.waiting.remove(&number).expect("it is waiting");
        entry.eviction.cancel();
    }
}

impl Ticket {
    /// Completes if the connection is evicted, and otherwise never.
    pub async fn evicted(&self) {
        self.eviction.cancelled().await;
    }

    /// Leaves the lobby, after which the connection cannot be evicted.
    pub fn leave(&self) {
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

    fn is_evicted(ticket: &Ticket) -> bool {
        ticket.evicted().now_or_never().is_some()
    }

    #[tokio::test]
    async fn oldest_connection_of_the_busiest_address_is_evicted() {
        let (lobby, began) = (Lobby::default(), Instant::now());
        let mut tickets = Vec::new();
        for host in [1, 2, 2, 3] {
            tickets.push(lobby.enter_after_grace([10, 0, 0, host].into(), 3).await);
        }
        assert!(began.elapsed() >= GRACE);
        tickets[0].leave();
        let evicted: Vec<bool> = tickets.iter().map(is_evicted).collect();
        assert_eq!(evicted, [false, true, false, false]);
    }

    #[test]
    fn only_unauthenticated_connections_are_evicted() {
        let lobby = Lobby::default();
        let enter = |host| lobby.enter_evicting([10, 0, 0, host].into(), 32);
        let [node, known] = [1, 2].map(enter);
        known.leave();
        let others = [3; 98].map(enter);
        assert_eq!(lobby.lock().waiting.len(), 1 + 8);
        assert!(is_evicted(&others[0]));
        assert!(!is_evicted(&node) && !is_evicted(&known));
        let _flood: Vec<_> = (100..200).map(enter).collect();
        assert_eq!(lobby.lock().waiting.len(), 32);
        assert!(is_evicted(&node) && !is_evicted(&known));
    }
}
