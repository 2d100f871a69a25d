//! Chooses the addresses at which a node is dialed.
//!
//! A node normally has one: that in the configuration file, or else that in the log. Once it has
//! moved, the log comes first, but a node does not restart at the moment of that commit. The address
//! that it advertises therefore remains a fallback, so that even a mistyped address cannot lose
//! quorum. It also tells a node that missed the commit where to answer.

use std::collections::BTreeMap;

use kingbus_base::types::NodeId;
use kingbus_log::members::{Member, Members, configured};

const ADVERTISEMENTS_MAX: usize = 64;

/// Follows the address of a node that has moved.
const MOVED: &str = "\nmoved";

/// The first frame of a connection.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Advertisement {
    /// The caller's address in its own configuration.
    pub address: String,
    pub has_moved: bool,
}

impl Advertisement {
    pub fn encode(self) -> Vec<u8> {
        let suffix = if self.has_moved { MOVED } else { "" };
        (self.address + suffix).into_bytes()
    }

    /// The address is empty if it is not text.
    pub fn decode(bytes: &[u8]) -> Advertisement {
        let text = str::from_utf8(bytes).unwrap_or_default();
        Advertisement {
            address: text.trim_end_matches(MOVED).to_owned(),
            has_moved: text.ends_with(MOVED),
        }
    }
}

/// What one node knows about the addresses of all nodes.
#[derive(Debug, Default)]
pub struct Routes {
    members: Members,
    configured: BTreeMap<NodeId, String>,
    advertised: BTreeMap<NodeId, Advertisement>,
}

impl Routes {
    /// `configured` is this node's `cluster.nodes`.
    pub fn set_members(&mut self, members: &Members, configured: &BTreeMap<NodeId, String>) {
        self.members.clone_from(members);
        self.configured.clone_from(configured);
    }

    /// Records the advertisement of an authenticated node.
    pub fn record(&mut self, node: NodeId, advertisement: Advertisement) {
        if self.advertised.len() >= ADVERTISEMENTS_MAX {
            self.advertised
                .retain(|id, _| self.members.get(*id).is_some());
        }
        self.advertised.insert(node, advertisement);
    }

    pub fn has_moved(&self, node: NodeId) -> bool {
        self.moved(node).is_some()
    }

    /// Returns at least one address, in the order to try them. `usual` applies unless the node has moved.
    pub fn to_dial(&self, node: NodeId, usual: &str) -> Vec<String> {
        let moved = self.moved(node);
        let advertised = self
            .advertised
            .get(&node)
            .filter(|advertised| advertised.has_moved || moved.is_some());
        let advertised = advertised.map(|advertised| &advertised.address);
        let configured = moved.and(self.configured.get(&node));
        let mut all = vec![moved.map_or(usual, |member| &member.address).to_owned()];
        for address in advertised.into_iter().chain(configured) {
            if !all.contains(address) {
                all.push(address.clone());
            }
        }
        all
    }

    /// Returns the addresses of which a caller's certificate must name one. Only an unknown node is
    /// trusted to say where it is.
    pub fn to_verify(&self, node: NodeId, advertised: &str) -> Vec<String> {
        let stored = self.members.get(node).map(|member| &member.address);
        let usual = self.configured.get(&node).or(stored);
        let mut all = vec![usual.map_or(advertised, String::as_str).to_owned()];
        all.extend(self.moved(node).map(|member| member.address.clone()));
        all
    }

    /// A node that is rejoining still runs under a former ID.
    fn moved(&self, node: NodeId) -> Option<&Member> {
        let rejoined = || {
            self.members
                .iter()
                .find(|member| configured(member.id) == configured(node))
        };
        self.members
            .get(node)
            .or_else(rejoined)
            .filter(|member| member.has_moved)
    }
}
