//! Messages between nodes: one connection for each direction of each pair, authenticated by the
//! cluster's secret, made again for ever.
//!
//! Nothing waits for a peer: a message that its queue does not take is dropped, and Raft is told.

mod encryption;
mod frame;
mod handshake;
mod heard;
mod incoming;
mod outgoing;
mod unknown;

use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::time::Duration;

use kingbus_core::base::types::NodeId;
use kingbus_core::base::version::Version;
use kingbus_core::log::members::Members;
use kingbus_core::node::members::rejoin::{REJOIN_STEP, configured};
use kingbus_core::node::peer::{Envelope, Frame};
use tokio::sync::mpsc;
use tokio::time::Instant;

pub use self::encryption::{Encryption, Given};
pub use self::handshake::Credentials;
pub use self::heard::Heard;
pub use self::incoming::listen;
use crate::disk::Reader;
use crate::os::{self, TcpStream};

/// Frames waiting for one peer.
const QUEUE_FRAMES_MAX: usize = 4096;

/// Bytes of frames waiting for one peer.
const QUEUE_BYTES_MAX: usize = 32 << 20;

/// A peer is reported unreachable once in this time.
const UNREACHABLE_PAUSE: Duration = Duration::from_millis(100);

/// A connection is to be made, and both sides to know each other, in this time.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(2);

/// An idle connection shows a sign of life after this time.
const ALIVE_PAUSE: Duration = Duration::from_millis(500);

/// A connection that moves no bytes for this time is given up, on either side.
const SILENCE_MAX: Duration = Duration::from_secs(3);

/// The way to the other nodes, for the node's thread, which makes the connections too: a message passes
/// from one to the other without waking a thread. The default is that of a node that has none.
#[derive(Default)]
pub struct Peers {
    peers: BTreeMap<NodeId, Peer>,
    caller: Option<Caller>,
}

/// What is needed to call a peer.
struct Caller {
    own: Credentials,
    /// Where nodes are called, this one included, by this node's own file. It wins over what the log says:
    /// a node may have another way to a member than the rest.
    nodes: BTreeMap<NodeId, String>,
    heard: Arc<Heard>,
    reader: Reader,
}

struct Peer {
    is_member: bool,
    address: String,
    queue: mpsc::Sender<Frame>,
    state: Arc<State>,
    reported: Option<Instant>,
}

/// Shared by a peer's queue and its connection.
#[derive(Debug, Default)]
struct State {
    connected: AtomicBool,
    /// Bytes of frames in the queue.
    bytes: AtomicUsize,
    /// A message was dropped by the connection.
    dropped: AtomicBool,
}

impl Peers {
    /// Nobody is called yet. `nodes` are the addresses of this node's own file; others are told its own.
    pub fn new(
        own: Credentials,
        nodes: BTreeMap<NodeId, String>,
        heard: Arc<Heard>,
        reader: Reader,
    ) -> Peers {
        Peers {
            peers: BTreeMap::new(),
            caller: Some(Caller {
                own,
                nodes,
                heard,
                reader,
            }),
        }
    }

    /// Keeps a connection to each of these members but this node, and to nobody else.
    pub fn set(&mut self, members: &Members) {
        let Some(caller) = &self.caller else {
            return;
        };
        caller.own.encryption.members_are(members, &caller.nodes);
        self.peers.retain(|id, peer| {
            members
                .get(*id)
                .is_some_and(|member| *caller.way_to(*id, &member.address) == *peer.address)
        });
        for member in members.iter().filter(|member| member.id != caller.own.node) {
            self.peers
                .entry(member.id)
                .or_insert_with(|| caller.call(member.id, &member.address))
                .is_member = true;
        }
    }

    /// The cluster speaks this version from now on.
    pub fn speak(&self, version: Version) {
        if let Some(caller) = &self.caller {
            caller.own.encryption.speaks(version);
        }
    }

    /// Queues a message. Returns the peer when Raft is to be told that messages to it are dropped.
    pub fn send(&mut self, envelope: Envelope) -> Option<NodeId> {
        let id = envelope.to;
        if !self.peers.contains_key(&id) {
            // Not a member, as far as this node knows: it can be answered if it called.
            let caller = self.caller.as_ref()?;
            // A member whose disk was replaced still runs under a former number.
            let address_of = |is: &dyn Fn(NodeId) -> bool| {
                let found = self.peers.iter().find(|(member, _)| is(**member));
                found.map(|(_, peer)| peer.address.clone())
            };
            let address = address_of(&|member| configured(member) == id)
                .or_else(|| caller.heard.address(id))
                .or_else(|| {
                    address_of(&|member| member.0.checked_sub(REJOIN_STEP) == Some(id.0))
                })?;
            self.peers.insert(id, caller.call(id, &address));
        }
        let Peer {
            is_member, state, ..
        } = &self.peers[&id];
        if configured(id) != id && *is_member && state.connected.load(Ordering::Relaxed) {
            self.stop_calling_before(id);
        }
        let peer = self.peers.get_mut(&id)?;
        assert!(!peer.queue.is_closed(), "a link ends when nobody queues");
        let dropped_before = peer.state.dropped.swap(false, Ordering::Relaxed);
        let sent =
            peer.state.connected.load(Ordering::Relaxed) && peer.queue(envelope.into_frame());
        let unreachable = (dropped_before || !sent)
            && peer
                .reported
                .is_none_or(|at| at.elapsed() >= UNREACHABLE_PAUSE);
        if unreachable {
            peer.reported = Some(Instant::now());
        }
        unreachable.then_some(id)
    }

    /// A member that came back answers: nobody is at its address under a former number.
    fn stop_calling_before(&mut self, member: NodeId) {
        let address = &self.peers[&member].address;
        let is_former =
            |id: NodeId, peer: &Peer| !peer.is_member && id < member && peer.address == *address;
        let former = self.peers.iter().find(|(id, peer)| is_former(**id, peer));
        if let Some(id) = former.map(|(id, _)| *id) {
            self.peers.remove(&id);
        }
    }
}

impl Caller {
    /// Where a node is called that is said to be at `address`.
    fn way_to<'a>(&'a self, peer: NodeId, address: &'a str) -> &'a str {
        self.nodes.get(&peer).map_or(address, String::as_str)
    }

    fn call(&self, peer: NodeId, address: &str) -> Peer {
        let address = self.way_to(peer, address);
        let (queue, frames) = mpsc::channel(QUEUE_FRAMES_MAX);
        let state = Arc::new(State::default());
        let link = outgoing::Link {
            peer,
            address: address.to_owned(),
            own_address: self.nodes[&self.own.node].clone(),
            own: self.own.clone(),
            reader: self.reader.clone(),
            state: state.clone(),
        };
        tokio::spawn(link.run(frames));
        Peer {
            address: address.to_owned(),
            queue,
            state,
            reported: None,
            is_member: false,
        }
    }
}

impl Peer {
    fn queue(&self, frame: Frame) -> bool {
        let len = frame.len();
        let waiting = self.state.bytes.load(Ordering::Relaxed);
        if len > frame::FRAME_BYTES_MAX || waiting + len > QUEUE_BYTES_MAX {
            return false;
        }
        self.state.bytes.fetch_add(len, Ordering::Relaxed);
        let queued = self.queue.try_send(frame).is_ok();
        if !queued {
            self.state.bytes.fetch_sub(len, Ordering::Relaxed);
        }
        queued
    }
}

/// Settings of every connection between nodes: nothing waits to be sent together, and the kernel
/// gives up soon what is not acknowledged.
fn prepare(stream: &TcpStream) -> io::Result<()> {
    stream.set_nodelay(true)?;
    os::give_up_after(stream, SILENCE_MAX)
}

#[cfg(test)]
mod tests;
