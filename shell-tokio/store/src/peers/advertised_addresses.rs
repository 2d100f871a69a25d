//! Remembers the addresses that peers advertise when they connect.
//!
//! Member addresses come from the Raft log. But a node with an incomplete log may have to answer a
//! member that it does not know yet, or a node that is no longer a member.

use std::collections::BTreeMap;
use std::sync::{Mutex, PoisonError};

use kingbus_base::types::NodeId;
use kingbus_log::members::ADDRESS_BYTES_MAX;

/// Maximum number of remembered peers.
const CALLERS_MAX: usize = 64;

/// Advertised addresses by node ID.
#[derive(Debug, Default)]
pub(crate) struct AdvertisedAddresses(Mutex<BTreeMap<NodeId, String>>);

impl AdvertisedAddresses {
    /// Records the address advertised by an authenticated node. Returns false if it is invalid.
    pub(crate) fn record(&self, node: NodeId, address: &str) -> bool {
        if address.is_empty() || address.len() > ADDRESS_BYTES_MAX {
            return false;
        }
        let mut heard = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        if heard.len() < CALLERS_MAX || heard.contains_key(&node) {
            heard.insert(node, address.to_owned());
        }
        true
    }

    /// Returns the address that a node advertised.
    pub(crate) fn address(&self, node: NodeId) -> Option<String> {
        let heard = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        heard.get(&node).cloned()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn callers_are_remembered_up_to_a_bound() {
        let heard = AdvertisedAddresses::default();
        assert!(heard.record(NodeId(1), "a:1"));
        assert!(heard.record(NodeId(1), "b:1"));
        assert_eq!(heard.address(NodeId(1)).as_deref(), Some("b:1"));
        assert_eq!(heard.address(NodeId(2)), None);
        assert!(!heard.record(NodeId(2), "") && !heard.record(NodeId(2), &"a".repeat(256)));
        (2..=100).for_each(|id| assert!(heard.record(NodeId(id), "c:1")));
        assert_eq!(heard.address(NodeId(64)).as_deref(), Some("c:1"));
        assert_eq!(heard.address(NodeId(65)), None);
    }
}
