//! Connects a node's streams with the other nodes.

use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use bytes::Bytes;
use kingbus_base::types::{NodeId, StreamId};
use kingbus_log::members::Members;
use kingbus_log::state::streams::Addresses;
use kingbus_platform::os::{self, Executor, Shards};

use super::address_book::AddressBook;
use super::advertised_addresses::AdvertisedAddresses;
use super::connections::Connections;
use super::{Credentials, Meters, tag};
use crate::node::host::{HostHandle, SharedMap};
use crate::node::inbox::Inbox;

/// Where the messages of each stream go, in both directions. Cheap to clone.
#[derive(Clone)]
pub struct Switchboard {
    /// The running streams.
    pub inboxes: SharedMap<StreamId, Inbox>,
    pub(super) local: Arc<LocalNode>,
    address_book: Arc<Mutex<AddressBook>>,
}

/// This node's end of all connections.
pub(super) struct LocalNode {
    pub(super) credentials: Credentials,
    /// `cluster.nodes`, including this node unless it is standalone. They override the Raft log, because
    /// one node may reach a member by a different route than the others.
    pub(super) configured: Addresses,
    pub(super) advertised: AdvertisedAddresses,
    pub(super) meters: Arc<Meters>,
    pub(super) host: Arc<HostHandle>,
    pub(super) node_threads: Shards,
    pub(super) bulk_threads: Shards,
    /// Grows whenever the address book may have changed.
    pub(super) revision: AtomicU64,
}

impl Switchboard {
    /// Creates a switchboard without connections, for streams that run on this many threads.
    pub fn new(
        credentials: Credentials,
        configured: Addresses,
        host: Arc<HostHandle>,
        threads: usize,
    ) -> Switchboard {
        let local = Arc::new(LocalNode {
            credentials,
            configured,
            advertised: AdvertisedAddresses::default(),
            meters: Arc::default(),
            host,
            node_threads: Shards::new(threads, || Executor::new("node", os::set_short_time_slice)),
            bulk_threads: Shards::new(threads, || Executor::new("bulk", os::set_bulk_scheduling)),
            revision: AtomicU64::new(0),
        });
        Switchboard {
            inboxes: SharedMap::default(),
            address_book: Arc::new(Mutex::new(AddressBook::new(local.clone()))),
            local,
        }
    }

    /// Returns the thread of a stream's connections. Its Raft node runs there too, so that a message
    /// wakes no other thread.
    pub fn thread(&self, stream: StreamId) -> &Executor {
        self.local.node_threads.thread(stream)
    }

    /// Sets the nodes of the saved registry, which streams reach even while the default one is down.
    pub fn set_registered(&self, nodes: &Addresses) {
        self.address_book().set_registered(nodes);
        self.local.revision.fetch_add(1, Ordering::Release);
    }

    /// Chooses the members for which binlog is compressed.
    pub fn set_compression(&self, is_wanted: impl Fn(NodeId) -> bool) {
        for peer in self.address_book().members() {
            peer.set_compression(is_wanted(peer.id()));
        }
    }

    /// Sends the host's report to the registered nodes, or without streams to the members.
    pub fn broadcast(&self, report: Bytes) {
        let frame = tag::bare(tag::REPORT, StreamId::DEFAULT, report);
        let book = self.address_book();
        let has_streams = book.registered().next().is_some();
        for peer in book
            .registered()
            .chain(book.members().filter(|_| !has_streams))
        {
            peer.first().control().push(frame.clone());
        }
    }

    pub(super) fn set_members(&self, members: &Members) {
        self.address_book().set_members(members);
        self.local.revision.fetch_add(1, Ordering::Release);
    }

    pub(super) fn connections(&self, stream: StreamId, member: NodeId) -> Option<Arc<Connections>> {
        let peer = self.address_book().find(stream, member)?;
        Some(peer.connections(stream))
    }

    fn address_book(&self) -> MutexGuard<'_, AddressBook> {
        self.address_book
            .lock()
            .unwrap_or_else(PoisonError::into_inner)
    }
}
