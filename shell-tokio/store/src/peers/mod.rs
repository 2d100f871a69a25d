//! Carries messages between nodes. Each pair has a data and a control connection per direction, so
//! that heartbeats never wait for binlog. They are authenticated with the cluster secret and
//! re-established indefinitely. Further streams share three more: see `streams.rs`.
//!
//! Sending never blocks: a message that does not fit in a peer's queue is dropped, and Raft is
//! notified.

mod advertised_addresses;
mod encryption;
pub mod error;
mod frame;
mod handshake;
mod incoming;
mod meters;
mod outgoing;
mod streams;

use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::time::Duration;

use kingbus_base::types::NodeId;
use kingbus_base::version::Version;
use kingbus_log::members::Members;
use kingbus_node::envelope::{Envelope, Frame};
use kingbus_node::members::rejoin::{REJOIN_STEP, configured};
use kingbus_platform::os::{self, TcpStream};
use kingbus_platform::tasks::Tasks;
use tokio::sync::{Notify, mpsc};
use tokio::time::Instant;
use tracing::Instrument as _;

pub use self::advertised_addresses::AdvertisedAddresses;
pub use self::encryption::Encryption;
pub use self::handshake::Credentials;
pub use self::incoming::listen;
pub use self::meters::Meters;
use self::outgoing::Queued;
pub use self::streams::{StreamPeers, Switchboard};
use crate::disk::Reader;

/// Maximum number of frames queued for one peer.
const QUEUE_FRAMES_MAX: usize = 4096;

/// Maximum bytes queued for one peer.
const QUEUE_BYTES_MAX: usize = 32 << 20;

/// Minimum interval between reports that a peer is unreachable.
const UNREACHABLE_PAUSE: Duration = Duration::from_millis(100);

/// Timeout for establishing a TCP connection.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(2);

/// Timeout for authenticating, which takes several round trips on a link that may be congested.
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(8);

/// An idle connection sends a keepalive after this long.
const KEEPALIVE_INTERVAL: Duration = Duration::from_millis(500);

/// Timeout for a write to a peer whose host still responds. On a slow link, a full socket buffer
/// accepts more only after megabytes have drained.
const WRITE_TIMEOUT: Duration = Duration::from_secs(60);

/// The outgoing peer connections. They run on the node's thread, so sending a message wakes no
/// other thread. The default value is for a node without peers.
#[derive(Default)]
pub struct Peers {
    peers: BTreeMap<NodeId, Peer>,
    caller: Option<Dialer>,
}

/// The state needed to dial a peer.
struct Dialer {
    own: Credentials,
    /// Peer addresses from this node's configuration, including its own. They override the Raft
    /// log, because one node may reach a member by a different route than the others.
    nodes: BTreeMap<NodeId, String>,
    heard: Arc<AdvertisedAddresses>,
    reader: Reader,
    meters: Arc<Meters>,
    tasks: Tasks,
}

struct Peer {
    is_member: bool,
    address: String,
    data: Queue,
    control: Queue,
    reported: Option<Instant>,
}

/// The sending end of a connection.
struct Queue {
    frames: mpsc::Sender<Queued>,
    state: Arc<State>,
}

/// State shared by a peer's queue and its connection.
#[derive(Debug, Default)]
struct State {
    connected: AtomicBool,
    /// Bytes queued.
    bytes: AtomicUsize,
    /// Whether the connection has dropped a message.
    dropped: Arc<AtomicBool>,
}

impl Peers {
    /// Creates an empty set of connections. `nodes` holds the configured addresses, of which this
    /// node's own is advertised to peers.
    pub fn new(
        own: Credentials,
        nodes: BTreeMap<NodeId, String>,
        heard: Arc<AdvertisedAddresses>,
        reader: Reader,
        meters: Arc<Meters>,
        tasks: Tasks,
    ) -> Peers {
        Peers {
            peers: BTreeMap::new(),
            caller: Some(Dialer {
                own,
                nodes,
                heard,
                reader,
                meters,
                tasks,
            }),
        }
    }

    /// Maintains a connection to every other member and closes all others.
    pub fn set(&mut self, members: &Members) {
        let Some(caller) = &self.caller else {
            return;
        };
        caller
            .own
            .encryption
            .routes()
            .set_members(members, &caller.nodes);
        // The connections to a member that has moved look up its address when they reconnect.
        self.peers.retain(|id, peer| {
            members.get(*id).is_some_and(|member| {
                member.has_moved || *caller.dial_address(*id, &member.address) == *peer.address
            })
        });
        for member in members.iter().filter(|member| member.id != caller.own.node) {
            self.peers
                .entry(member.id)
                .or_insert_with(|| caller.call(member.id, &member.address))
                .is_member = true;
        }
    }

    /// Sets the cluster version.
    pub fn set_cluster_version(&self, version: Version) {
        if let Some(caller) = &self.caller {
            caller.own.encryption.cluster_version(version);
        }
    }

    /// Queues a message. Returns the peer if Raft should be notified that its messages are being
    /// dropped.
    pub fn send(&mut self, envelope: Envelope) -> Option<NodeId> {
        let id = envelope.to;
        if !self.peers.contains_key(&id) {
            // Not a known member, but it can be answered if it connected to this node.
            let caller = self.caller.as_ref()?;
            // A member whose disk was replaced still runs under a former node ID.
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
            is_member, data, ..
        } = &self.peers[&id];
        if configured(id) != id && *is_member && data.is_connected() {
            self.drop_former_id(id);
        }
        let peer = self.peers.get_mut(&id)?;
        let dropped_before = peer.data.state.dropped.swap(false, Ordering::Relaxed);
        let queue = if envelope.is_data() || !peer.control.is_connected() {
            &peer.data
        } else {
            &peer.control
        };
        let sent = queue.push(envelope.into_frame(), &self.caller.as_ref()?.reader);
        let unreachable = (dropped_before || !sent)
            && peer
                .reported
                .is_none_or(|at| at.elapsed() >= UNREACHABLE_PAUSE);
        if unreachable {
            peer.reported = Some(Instant::now());
        }
        unreachable.then_some(id)
    }

    /// Stops dialing the former node ID at the address of a rejoined member that has connected.
    fn drop_former_id(&mut self, member: NodeId) {
        let address = &self.peers[&member].address;
        let is_former = |id: NodeId, peer: &Peer| {
            !peer.is_member
                && id < member
                && (peer.address == *address || configured(id) == configured(member))
        };
        let former = self.peers.iter().find(|(id, peer)| is_former(**id, peer));
        if let Some(id) = former.map(|(id, _)| *id) {
            self.peers.remove(&id);
        }
    }
}

impl Dialer {
    /// Returns the address to dial: the configured one, otherwise `address`.
    fn dial_address<'a>(&'a self, peer: NodeId, address: &'a str) -> &'a str {
        self.nodes.get(&peer).map_or(address, String::as_str)
    }

    fn call(&self, peer: NodeId, address: &str) -> Peer {
        let address = self.dial_address(peer, address);
        let reachable = Arc::new(Notify::new());
        let dial = |purpose| {
            let (queue, frames) = mpsc::channel(QUEUE_FRAMES_MAX);
            let state = Arc::new(State::default());
            let link = outgoing::Link {
                peer,
                address: address.to_owned(),
                own_address: self.nodes[&self.own.node].clone(),
                own: self.own.clone(),
                meters: self.meters.clone(),
                reachable: reachable.clone(),
                state: state.clone(),
            };
            let span = tracing::info_span!("peers", connection = purpose);
            self.tasks
                .spawn_critical("peer connection", link.run(frames).instrument(span));
            Queue {
                frames: queue,
                state,
            }
        };
        Peer {
            address: address.to_owned(),
            data: dial("data"),
            control: dial("control"),
            reported: None,
            is_member: false,
        }
    }
}

impl Queue {
    fn is_connected(&self) -> bool {
        self.state.connected.load(Ordering::Relaxed)
    }

    fn push(&self, frame: Frame, reader: &Reader) -> bool {
        let queued = Queued::new(frame.len(), frame, &self.state, QUEUE_BYTES_MAX);
        queued.is_some_and(|queued| {
            self.frames
                .try_send(queued.with_log(reader, &self.state.dropped))
                .is_ok()
        })
    }
}

/// Configures a peer socket: disables Nagle's algorithm and sets a timeout for unsent data.
fn prepare(stream: &TcpStream) -> io::Result<()> {
    stream.set_nodelay(true)?;
    os::set_user_timeout(stream, WRITE_TIMEOUT)
}

#[cfg(test)]
mod tests;
