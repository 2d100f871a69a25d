//! Holds the outgoing connections to one node.
//!
//! Each shard has its own. The control connection has votes, heartbeats and responses, so that they never
//! wait for binlog, and the data connection has the rest. Once a second stream uses them, long appends move
//! to a bulk connection, which has a thread of its own.

use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering};
use std::sync::{Arc, OnceLock};

use kingbus_base::types::{NodeId, StreamId};
use kingbus_node::envelope::Frame;
use tokio::sync::{Mutex, Notify, mpsc};

use super::QUEUE_FRAMES_MAX;
use super::outgoing::{Link, Queued};
use super::switchboard::LocalNode;

/// The connections to one node. They close when this is dropped.
pub(super) struct Peer {
    remote: Arc<RemoteNode>,
    shards: Box<[OnceLock<Arc<Connections>>]>,
}

/// What all connections to a node share.
pub(super) struct RemoteNode {
    pub(super) id: NodeId,
    pub(super) address: String,
    pub(super) local: Arc<LocalNode>,
    /// Ends the backoff of all connections when one succeeds. One that stayed down would look stuck.
    pub(super) reachable: Notify,
    /// The shards after the first connect one at a time, because a node admits few handshakes at once.
    pub(super) handshake: Mutex<()>,
    /// The memory that the queued frames occupy.
    pub(super) queued_bytes: AtomicUsize,
    pub(super) compresses: AtomicBool,
}

/// One shard's connections to a node.
pub(super) struct Connections {
    /// The stream for which they were dialed.
    stream: StreamId,
    pub(super) shard: usize,
    control: Queue,
    pub(super) data: Queue,
    pub(super) bulk: OnceLock<Queue>,
    /// Held by the stream whose turn it is on the bulk connection. Waiters are served in order.
    pub(super) turn: Mutex<()>,
}

/// The sending end of a connection.
pub(super) struct Queue {
    pub(super) frames: mpsc::Sender<Queued>,
    remote: Arc<RemoteNode>,
    state: Arc<LinkStatus>,
    /// It refuses frames that would take `queued_bytes` beyond this.
    bytes_max: usize,
}

/// What a connection tells its queue.
#[derive(Default)]
pub(super) struct LinkStatus {
    pub(super) is_connected: AtomicBool,
    /// How often it has dropped what was queued.
    pub(super) losses: AtomicU64,
}

#[derive(Clone, Copy)]
enum Purpose {
    Control,
    Data,
    Bulk,
}

impl Peer {
    pub(super) fn dial(local: Arc<LocalNode>, id: NodeId, address: &str) -> Peer {
        let shards = 0..local.node_threads.count();
        let peer = Peer {
            shards: shards.map(|_| OnceLock::new()).collect(),
            remote: Arc::new(RemoteNode {
                id,
                address: address.to_owned(),
                local,
                reachable: Notify::new(),
                handshake: Mutex::default(),
                queued_bytes: AtomicUsize::new(0),
                compresses: AtomicBool::new(false),
            }),
        };
        peer.first();
        peer
    }

    pub(super) fn id(&self) -> NodeId {
        self.remote.id
    }

    pub(super) fn address(&self) -> &str {
        &self.remote.address
    }

    pub(super) fn set_compression(&self, is_on: bool) {
        if self.remote.compresses.swap(is_on, Ordering::Relaxed) != is_on {
            let state = if is_on { "on" } else { "off" };
            tracing::info!("compression to node {} is {state}", self.id());
        }
    }

    /// Returns the connections of the first shard, which every stream can use.
    pub(super) fn first(&self) -> &Arc<Connections> {
        self.of_shard(StreamId::DEFAULT)
    }

    /// Returns those of the stream's shard if they are up, and otherwise the first.
    pub(super) fn connections(&self, stream: StreamId) -> Arc<Connections> {
        let mut connections = self.first();
        if self.of_shard(stream).is_connected() {
            connections = self.of_shard(stream);
        }
        if connections.stream != stream {
            let dial = || Queue::dial(&self.remote, connections.stream, Purpose::Bulk);
            connections.bulk.get_or_init(dial);
        }
        connections.clone()
    }

    fn of_shard(&self, stream: StreamId) -> &Arc<Connections> {
        let shard = self.remote.local.node_threads.number(stream);
        self.shards[shard].get_or_init(|| {
            Arc::new(Connections {
                stream,
                shard,
                data: Queue::dial(&self.remote, stream, Purpose::Data),
                control: Queue::dial(&self.remote, stream, Purpose::Control),
                bulk: OnceLock::new(),
                turn: Mutex::default(),
            })
        })
    }
}

impl Connections {
    pub(super) fn is_connected(&self) -> bool {
        self.control.is_connected() && self.data.is_connected()
    }

    pub(super) fn control(&self) -> &Queue {
        if self.control.is_connected() {
            &self.control
        } else {
            &self.data
        }
    }

    /// Returns a number that grows whenever appends may have been lost.
    pub(super) fn losses(&self) -> u64 {
        let queues = self.bulk.get().into_iter().chain([&self.data]);
        queues
            .map(|queue| queue.state.losses.load(Ordering::Relaxed))
            .sum()
    }
}

impl Queue {
    fn dial(remote: &Arc<RemoteNode>, stream: StreamId, purpose: Purpose) -> Queue {
        let local = &remote.local;
        // The lowest limit covers all uncommitted binlog. Each leaves room for more urgent frames.
        let (name, threads, frames_max, bytes_max) = match purpose {
            Purpose::Control => ("control", &local.node_threads, QUEUE_FRAMES_MAX, 128 << 20),
            Purpose::Data => ("data", &local.node_threads, QUEUE_FRAMES_MAX, 112 << 20),
            Purpose::Bulk => ("bulk", &local.bulk_threads, 1, 96 << 20),
        };
        let (frames, queued) = mpsc::channel(frames_max);
        let link = Link {
            remote: remote.clone(),
            shard_of: (stream != StreamId::DEFAULT).then_some(stream),
            state: Arc::default(),
        };
        let state = link.state.clone();
        let tasks = &local.host.tasks;
        let run = tasks.track_critical("peer connection", link.run(queued));
        let shard = threads.number(stream);
        // A span of a lower level might be disabled, and the task would then run in that of the stream.
        tracing::error_span!(parent: None, "peers", connection = name, shard)
            .in_scope(|| threads.thread(stream).spawn(run));
        Queue {
            frames,
            remote: remote.clone(),
            state,
            bytes_max,
        }
    }

    fn is_connected(&self) -> bool {
        self.state.is_connected.load(Ordering::Relaxed)
    }

    /// Returns `None` if the connection is down, or too much is queued.
    pub(super) fn admit(&self, frame: Frame) -> Option<Queued> {
        Queued::new(frame, &self.remote, self.bytes_max).filter(|_| self.is_connected())
    }

    /// Queues a frame whose payloads are in memory. Returns false if it is dropped.
    pub(super) fn push(&self, frame: Frame) -> bool {
        self.admit(frame)
            .is_some_and(|queued| self.frames.try_send(queued).is_ok())
    }
}
