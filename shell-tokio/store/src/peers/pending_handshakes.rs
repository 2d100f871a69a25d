//! Limits peer connections that have not authenticated yet. They have their own slots, so they
//! cannot crowd out real nodes. When all slots are taken, the oldest connection is dropped, since a
//! real node authenticates within milliseconds.

use std::collections::VecDeque;
use std::net::IpAddr;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use tokio::task::AbortHandle;

/// Maximum number of unauthenticated connections, in total and per address.
const PENDING_MAX: usize = 32;
const PENDING_PER_ADDRESS_MAX: usize = 8;

/// The unauthenticated connections. Cheap to clone.
#[derive(Clone, Debug, Default)]
pub(super) struct PendingHandshakes(Arc<Mutex<VecDeque<Entry>>>);

#[derive(Debug)]
struct Entry {
    number: u64,
    address: IpAddr,
    connection: AbortHandle,
}

impl PendingHandshakes {
    /// Registers a connection served by the task `connection`, evicting an older one if necessary.
    pub(super) fn register(&self, number: u64, address: IpAddr, connection: AbortHandle) {
        let mut all = self.lock();
        let of_address = all.iter().filter(|one| one.address == address).count();
        let goes = match (
            of_address >= PENDING_PER_ADDRESS_MAX,
            all.len() >= PENDING_MAX,
        ) {
            (true, _) => all.iter().position(|one| one.address == address),
            (false, true) => Some(0),
            (false, false) => None,
        };
        if let Some(gone) = goes.and_then(|at| all.remove(at)) {
            gone.connection.abort();
        }
        all.push_back(Entry {
            number,
            address,
            connection,
        });
    }

    /// Unregisters a connection that has authenticated or closed.
    pub(super) fn leave(&self, number: u64) {
        self.lock().retain(|one| one.number != number);
    }

    fn lock(&self) -> MutexGuard<'_, VecDeque<Entry>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

#[cfg(test)]
mod tests {
    use std::future::pending;
    use std::net::Ipv4Addr;

    use super::*;

    #[tokio::test]
    async fn only_unauthenticated_connections_are_evicted() {
        let unknown = PendingHandshakes::default();
        let register = |number, host| {
            let task = tokio::spawn(pending::<()>());
            let address = Ipv4Addr::new(10, 0, 0, host).into();
            unknown.register(number, address, task.abort_handle());
            task
        };
        let node = register(0, 1);
        let known = register(1, 2);
        unknown.leave(1);
        let mut others: Vec<_> = (2..100).map(|number| register(number, 3)).collect();
        assert_eq!(unknown.lock().len(), 1 + PENDING_PER_ADDRESS_MAX);
        assert!(others.remove(0).await.is_err(), "the oldest goes");
        assert!(!node.is_finished() && !known.is_finished());
        for number in 100..200 {
            register(number, number as u8);
        }
        assert_eq!(unknown.lock().len(), PENDING_MAX);
        assert!(node.await.is_err() && !known.is_finished());
    }
}
