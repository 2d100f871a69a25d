//! Limits connections that have not logged in. Anyone can open them, so they do not count against
//! `replicas.connections_max`, and one address may hold only a share of them.

use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv6Addr, SocketAddr};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

/// Unauthenticated connections allowed in addition to the free connection slots. The process
/// reserves file descriptors for them: see [`open_files`](kingbus_platform::os::open_files).
const PENDING_LOGINS_MAX: usize = 128;

/// One address may hold at most 1/n of the unauthenticated connections.
const ADDRESS_SHARE_DIVISOR: usize = 4;

/// Length of the IPv6 prefix that a user cannot choose.
const NETWORK_BITS: u32 = 64;

/// The key for per-address limits: an IPv4 address, or the /64 network of an IPv6 address.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Origin(IpAddr);

impl Origin {
    pub(crate) fn of(address: SocketAddr) -> Origin {
        Origin(match address.ip().to_canonical() {
            IpAddr::V4(address) => IpAddr::V4(address),
            IpAddr::V6(address) => {
                let network = address.to_bits() >> NETWORK_BITS << NETWORK_BITS;
                IpAddr::V6(Ipv6Addr::from_bits(network))
            }
        })
    }
}

/// Counts unauthenticated connections per origin. Cheap to clone.
#[derive(Clone, Debug, Default)]
pub(crate) struct PendingLogins(Arc<Mutex<BTreeMap<Origin, usize>>>);

/// A guard that counts a connection as unauthenticated until dropped.
#[derive(Debug)]
pub(crate) struct PendingLogin {
    origin: Origin,
    all: PendingLogins,
}

impl PendingLogins {
    /// Admits a connection, given the number of free `replicas.connections_max` slots. Returns
    /// `None` if there are too many.
    pub(crate) fn enter(&self, address: SocketAddr, places_free: usize) -> Option<PendingLogin> {
        let origin = Origin::of(address);
        let max = PENDING_LOGINS_MAX + places_free;
        let mut all = self.lock();
        let of_origin = all.get(&origin).copied().unwrap_or(0);
        if all.values().sum::<usize>() >= max || of_origin >= max / ADDRESS_SHARE_DIVISOR {
            return None;
        }
        all.insert(origin, of_origin + 1);
        Some(PendingLogin {
            origin,
            all: self.clone(),
        })
    }

    #[cfg(test)]
    pub(crate) fn is_empty(&self) -> bool {
        self.lock().is_empty()
    }

    fn lock(&self) -> MutexGuard<'_, BTreeMap<Origin, usize>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Drop for PendingLogin {
    fn drop(&mut self) {
        let mut all = self.all.lock();
        match all.get_mut(&self.origin) {
            Some(count) if *count > 1 => *count -= 1,
            Some(_) | None => {
                all.remove(&self.origin);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn one_address_leaves_room_for_others() {
        let pending_logins = PendingLogins::default();
        let enter = |address: &str| pending_logins.enter(address.parse().expect("an address"), 0);
        let many = |network: &str| -> Vec<PendingLogin> {
            let address = |at| format!("[{network}::{at:x}]:1");
            (1..=PENDING_LOGINS_MAX)
                .map_while(|at| enter(&address(at)))
                .collect()
        };
        let mut first = many("2001:db8:0:1");
        assert_eq!(first.len(), PENDING_LOGINS_MAX / ADDRESS_SHARE_DIVISOR);
        let others = ["2001:db8:0:2", "2001:db8:0:3", "2001:db8:0:4"].map(many);
        assert!(enter("192.0.2.1:1").is_none(), "there are too many in all");
        first.pop();
        let last = enter("192.0.2.1:1").expect("a place of the first");
        assert!(enter("[::ffff:192.0.2.1]:2").is_none());
        drop((first, others, last));
        assert!(pending_logins.is_empty());
    }

    #[test]
    fn free_slots_raise_the_pending_login_limit() {
        let pending_logins = PendingLogins::default();
        let address: SocketAddr = "192.0.2.1:1".parse().expect("an address");
        let all: Vec<_> = std::iter::from_fn(|| pending_logins.enter(address, 1000)).collect();
        assert_eq!(
            all.len(),
            (PENDING_LOGINS_MAX + 1000) / ADDRESS_SHARE_DIVISOR
        );
    }
}
