//! Decides which nodes this one keeps connections to, and which of them hosts a member of a stream.

use std::collections::BTreeMap;
use std::sync::Arc;

use kingbus_base::types::{NodeId, StreamId};
use kingbus_log::members::Members;
use kingbus_log::state::streams::Addresses;
use kingbus_node::members::rejoin::{REJOIN_STEP, configured};

use super::connections::Peer;
use super::switchboard::LocalNode;

/// A node has the ID of its member of the default stream. Its connections close once it is in none
/// of these maps.
pub(super) struct AddressBook {
    local: Arc<LocalNode>,
    /// The members of the default stream.
    members: BTreeMap<NodeId, Arc<Peer>>,
    /// Other nodes that the default stream has had to answer.
    callers: BTreeMap<NodeId, Arc<Peer>>,
    /// The nodes of the saved registry, by `cluster.id`.
    registered: BTreeMap<NodeId, Arc<Peer>>,
}

impl AddressBook {
    pub(super) fn new(local: Arc<LocalNode>) -> AddressBook {
        AddressBook {
            local,
            members: BTreeMap::new(),
            callers: BTreeMap::new(),
            registered: BTreeMap::new(),
        }
    }

    pub(super) fn set_members(&mut self, members: &Members) {
        let encryption = &self.local.credentials.encryption;
        encryption
            .routes()
            .set_members(members, &self.local.configured);
        self.members = members
            .iter()
            .filter_map(|member| Some((member.id, self.peer(member.id, &member.address)?)))
            .collect();
        self.callers.clear();
    }

    pub(super) fn set_registered(&mut self, nodes: &Addresses) {
        let is_registered = nodes.contains_key(&self.local.credentials.node);
        self.registered = nodes
            .iter()
            .filter(|_| is_registered)
            .filter_map(|(id, address)| Some((configured(*id), self.peer(*id, address)?)))
            .collect();
        self.drop_former_ids();
    }

    pub(super) fn members(&self) -> impl Iterator<Item = &Arc<Peer>> {
        self.members.values()
    }

    pub(super) fn registered(&self) -> impl Iterator<Item = &Arc<Peer>> {
        self.registered.values()
    }

    /// Returns the node that hosts a member of a stream.
    pub(super) fn find(&mut self, stream: StreamId, member: NodeId) -> Option<Arc<Peer>> {
        if stream != StreamId::DEFAULT {
            return self.registered.get(&configured(member)).cloned();
        }
        if let Some(peer) = self.members.get(&member).or(self.callers.get(&member)) {
            return Some(peer.clone());
        }
        let peer = self.peer(member, &self.caller_address(member)?)?;
        self.callers.insert(member, peer.clone());
        Some(peer)
    }

    /// A node that is not a member has either connected to this one, or has had its disk replaced
    /// and still runs under a former ID.
    fn caller_address(&self, id: NodeId) -> Option<String> {
        let address_of = |is_wanted: &dyn Fn(NodeId) -> bool| {
            let mut peers = self.members.values().chain(self.callers.values());
            Some(
                peers
                    .find(|peer| is_wanted(peer.id()))?
                    .address()
                    .to_owned(),
            )
        };
        address_of(&|member| configured(member) == id)
            .or_else(|| self.local.advertised.address(id))
            .or_else(|| address_of(&|member| member.0.checked_sub(REJOIN_STEP) == Some(id.0)))
    }

    /// Stops dialing the former ID of a rejoined member that is now connected.
    fn drop_former_ids(&mut self) {
        for (member, peer) in &self.members {
            if configured(*member) != *member && peer.first().is_connected() {
                self.callers.retain(|id, caller| {
                    let is_same_node = caller.address() == peer.address()
                        || configured(*id) == configured(*member);
                    !(is_same_node && id < member)
                });
            }
        }
    }

    /// Returns the connections to another node, and dials it if there are none.
    fn peer(&self, id: NodeId, stored_address: &str) -> Option<Arc<Peer>> {
        let own = &self.local.credentials;
        let own_address = self.local.configured.get(&own.node)?;
        let address = self.local.configured.get(&id);
        let address = address.map_or(stored_address, String::as_str);
        // A node that has rejoined finds its former ID in the log.
        let is_former_id = configured(id) == configured(own.node) && address == own_address;
        if id == own.node || is_former_id {
            return None;
        }
        // The connections to a node that has moved look up its address when they reconnect.
        let has_moved = own.encryption.routes().has_moved(id);
        let known = [
            self.members.get(&id),
            self.callers.get(&id),
            self.registered.get(&configured(id)),
        ];
        let known = known
            .into_iter()
            .flatten()
            .find(|peer| peer.id() == id && (has_moved || peer.address() == address));
        let dial = || Arc::new(Peer::dial(self.local.clone(), id, address));
        Some(known.cloned().unwrap_or_else(dial))
    }
}
