//! Groups client addresses for the limits on connections and failed logins.

use std::net::{IpAddr, Ipv6Addr, SocketAddr};

/// Length of the IPv6 prefix that a user cannot choose.
const NETWORK_BITS: u32 = 64;

/// The key for per-address limits: an IPv4 address, or the /64 network of an IPv6 address.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Origin(pub(crate) IpAddr);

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

#[cfg(test)]
mod tests {
    use super::*;
    use crate::PENDING_LOGINS_MAX;
    use crate::tests::serving_port;

    #[test]
    fn one_address_leaves_room_for_others() {
        let (port, _inputs) = serving_port(4);
        let enter = |address: &str| port.enter(address.parse().expect("an address"));
        let many = |network: &str| -> Vec<_> {
            let address = |at| format!("[{network}::{at:x}]:1");
            (1..=PENDING_LOGINS_MAX)
                .map_while(|at| enter(&address(at)))
                .collect()
        };
        let mut first = many("2001:db8:0:1");
        assert_eq!(first.len(), (PENDING_LOGINS_MAX + 4) / 4);
        let others = ["2001:db8:0:2", "2001:db8:0:3", "2001:db8:0:4"].map(many);
        assert!(enter("192.0.2.1:1").is_none(), "there are too many in all");
        first.pop();
        let last = enter("192.0.2.1:1").expect("a place of the first");
        assert!(enter("[::ffff:192.0.2.1]:2").is_none());
        drop((first, others, last));
        assert!(port.pending_logins.is_empty());
    }

    #[test]
    fn free_slots_raise_the_pending_login_limit() {
        let (port, _inputs) = serving_port(1000);
        let address: SocketAddr = "192.0.2.1:1".parse().expect("an address");
        let all: Vec<_> = std::iter::from_fn(|| port.enter(address)).collect();
        assert_eq!(all.len(), (PENDING_LOGINS_MAX + 1000) / 4);
    }
}
