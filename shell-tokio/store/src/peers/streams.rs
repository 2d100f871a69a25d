//! Carries the messages of all streams but the default one, over three more connections to each
//! node.
//!
//! The control connection has votes, heartbeats and responses. Short appends have their own, which
//! uses the same tag and never waits for the disk. The bulk connection has everything else; streams
//! take turns on it, and it has a thread of its own. A frame starts with `tag u8 | stream u64`. No
//! envelope starts with one of these tags.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use bytes::Bytes;
use kingbus_base::types::{NodeId, StreamId};
use kingbus_log::members::configured;
use kingbus_log::state::streams::Addresses;
use kingbus_node::envelope::{Body, Envelope, Frame};
use kingbus_node::links::{BulkOrder, SHORT_FRAME_BYTES_MAX};
use kingbus_platform::os::Pool;
use kingbus_platform::tasks::Tasks;
use tokio::sync::{Mutex, Notify, mpsc};
use tokio::time::Instant;

use super::outgoing::{Link, Queued};
use super::{
    Credentials, Meters, QUEUE_BYTES_MAX, QUEUE_FRAMES_MAX, Queue, State, UNREACHABLE_PAUSE,
};
use crate::disk::Reader;
use crate::node::host::{HostHandle, SharedMap};
use crate::node::inbox::Inbox;

pub(super) const CONTROL: u8 = 0x80;
pub(super) const BULK: u8 = 0x81;
pub(super) const REPORT: u8 = 0x82;

/// A stream's turn on the bulk connection ends once it has sent this much.
const TURN_BYTES: usize = 64 << 10;

/// Bounds what all streams keep in memory for one bulk connection. It exceeds their uncommitted binlog.
const BULK_BYTES_MAX: usize = 96 << 20;

/// Short appends follow a long one on the bulk connection for at least this long.
const BULK_LINGER: Duration = Duration::from_millis(200);

/// Where the messages of each stream go, in both directions. Cheap to clone.
#[derive(Clone, Default)]
pub struct Switchboard {
    /// The running streams, including the default one.
    pub inboxes: SharedMap<StreamId, Inbox>,
    pub meters: Arc<Meters>,
    pub(super) host: Arc<HostHandle>,
    /// By `cluster.id`.
    nodes: SharedMap<NodeId, Arc<Connections>>,
    bulk_thread: Arc<OnceLock<Pool>>,
}

struct Connections {
    peer: (NodeId, String),
    control: Queue,
    short: Queue,
    bulk: Queue,
    /// Held by the stream whose turn it is on the bulk connection. Waiters are served in order.
    turn: Mutex<()>,
}

/// Sends the messages of one stream.
pub struct StreamPeers {
    id: StreamId,
    switchboard: Switchboard,
    reader: Reader,
    tasks: Tasks,
    lanes: BTreeMap<NodeId, Lane>,
}

/// A stream's use of the connections to one node.
#[derive(Default)]
struct Lane {
    /// The frames that wait for their turn on the bulk connection.
    queue: Option<mpsc::Sender<Queued>>,
    /// Whether one of them was unreadable. Each holds a reference.
    dropped: Arc<AtomicBool>,
    last_long: Option<Instant>,
    order: BulkOrder,
    reported: Option<Instant>,
}

impl Switchboard {
    pub fn new(host: Arc<HostHandle>) -> Switchboard {
        Switchboard {
            host,
            ..Switchboard::default()
        }
    }

    /// Keeps connections to exactly these nodes, other than this one. Control connections run on `thread`.
    pub fn connect(&self, own: &Credentials, nodes: &Addresses, thread: &Pool) {
        let mut all = self.nodes.lock();
        all.retain(|_, one| {
            let (peer, dialed) = &one.peer;
            nodes.get(peer).is_some_and(|address| {
                address == dialed || own.encryption.routes().has_moved(*peer)
            })
        });
        let Some(own_address) = nodes.get(&own.node) else {
            return;
        };
        for (peer, address) in nodes.iter().filter(|(peer, _)| **peer != own.node) {
            let reachable = Arc::new(Notify::new());
            let dial = |thread: &Pool, frames_max, purpose| {
                let ((queue, frames), state) = (mpsc::channel(frames_max), Arc::<State>::default());
                let link = Link {
                    peer: *peer,
                    address: address.clone(),
                    own_address: own_address.clone(),
                    own: own.clone(),
                    meters: self.meters.clone(),
                    reachable: reachable.clone(),
                    state: state.clone(),
                };
                let link = self
                    .host
                    .tasks
                    .track_critical("peer connection", link.run(frames));
                tracing::info_span!("streams", connection = purpose)
                    .in_scope(|| thread.spawn(link));
                Queue {
                    frames: queue,
                    state,
                }
            };
            all.entry(configured(*peer)).or_insert_with(|| {
                Arc::new(Connections {
                    peer: (*peer, address.clone()),
                    control: dial(thread, QUEUE_FRAMES_MAX, "control"),
                    short: dial(thread, QUEUE_FRAMES_MAX, "short"),
                    bulk: dial(self.bulk_thread(), 1, "bulk"),
                    turn: Mutex::default(),
                })
            });
        }
    }

    pub fn broadcast(&self, report: Bytes) {
        let frame = tagged(
            REPORT,
            StreamId::DEFAULT,
            Frame {
                head: report,
                bodies: Vec::new(),
            },
        );
        for node in self.nodes.lock().values() {
            node.control().push_loaded(frame.clone());
        }
    }

    pub fn peers(&self, id: StreamId, reader: Reader, tasks: Tasks) -> StreamPeers {
        StreamPeers {
            id,
            switchboard: self.clone(),
            reader,
            tasks,
            lanes: BTreeMap::new(),
        }
    }

    pub(super) fn bulk_thread(&self) -> &Pool {
        self.bulk_thread
            .get_or_init(|| Pool::new("bulk", 1, kingbus_platform::os::set_bulk_scheduling))
    }
}

impl Connections {
    fn control(&self) -> &Queue {
        if self.control.is_connected() {
            &self.control
        } else {
            &self.short
        }
    }
}

impl Queue {
    /// Queues a frame whose payloads are in memory.
    fn push_loaded(&self, frame: Frame) -> bool {
        let queued = Queued::new(frame.len(), frame, &self.state, QUEUE_BYTES_MAX);
        queued.is_some_and(|queued| self.frames.try_send(queued).is_ok())
    }
}

impl StreamPeers {
    /// Like [`Peers::send`](super::Peers::send).
    pub fn send(&mut self, envelope: Envelope) -> Option<NodeId> {
        let (to, node) = (envelope.to, configured(envelope.to));
        let is_sent = self
            .switchboard
            .nodes
            .get(&node)
            .is_some_and(|connections| self.queue(&connections, envelope));
        let lane = self.lanes.entry(node).or_default();
        let is_unreachable = (lane.dropped.swap(false, Ordering::Relaxed) || !is_sent)
            && lane
                .reported
                .is_none_or(|at| at.elapsed() >= UNREACHABLE_PAUSE);
        is_unreachable.then(|| {
            lane.reported = Some(Instant::now());
            to
        })
    }

    fn queue(&mut self, connections: &Connections, envelope: Envelope) -> bool {
        let (node, is_append) = (configured(envelope.to), envelope.is_append());
        let lane = self.lanes.entry(node).or_default();
        lane.order.observe(&envelope);
        if !envelope.is_data() {
            let frame = tagged(CONTROL, self.id, envelope.into_frame());
            return connections.control().push_loaded(frame);
        }
        let last = envelope.last_appended();
        let mut frame = envelope.into_frame();
        let is_long = frame.len() > SHORT_FRAME_BYTES_MAX || !load_cached(&mut frame, &self.reader);
        if is_long {
            lane.last_long = Some(Instant::now());
        } else if !is_append || lane.is_idle() {
            return connections
                .short
                .push_loaded(tagged(CONTROL, self.id, frame));
        }
        if let Some(last) = last {
            lane.order.sent(last, is_long);
        }
        let in_memory = frame.bodies.iter().map(|body| match body {
            Body::Bytes(bytes, _) => bytes.len(),
            Body::Span(_) => 0,
        });
        let bytes = frame.head.len() + in_memory.sum::<usize>();
        let queued = Queued::new(
            bytes,
            tagged(BULK, self.id, frame),
            &connections.bulk.state,
            BULK_BYTES_MAX,
        );
        let queue = lane.queue.get_or_insert_with(|| {
            let (queue, frames) = mpsc::channel(QUEUE_FRAMES_MAX);
            let turns = take_turns(frames, self.switchboard.nodes.clone(), node);
            let turns = self.tasks.track_critical("peer queue", turns);
            self.switchboard.bulk_thread().spawn(turns);
            queue
        });
        queued.is_some_and(|queued| {
            queue
                .try_send(queued.with_log(&self.reader, &lane.dropped))
                .is_ok()
        })
    }
}

impl Lane {
    fn is_idle(&self) -> bool {
        Arc::strong_count(&self.dropped) == 1
            && self.order.is_clear()
            && self.last_long.is_none_or(|at| at.elapsed() >= BULK_LINGER)
    }
}

async fn take_turns(
    mut frames: mpsc::Receiver<Queued>,
    nodes: SharedMap<NodeId, Arc<Connections>>,
    node: NodeId,
) {
    while let Some(frame) = frames.recv().await {
        let Some(connections) = nodes.get(&node) else {
            continue;
        };
        let _turn = connections.turn.lock().await;
        let mut bytes = 0;
        let mut next = Some(frame);
        while let Some(frame) = next.take() {
            bytes += frame.frame_bytes();
            // Raft repeats what is lost.
            let _ = connections.bulk.frames.send(frame).await;
            if bytes < TURN_BYTES {
                next = frames.try_recv().ok();
            }
        }
    }
}

/// Fills in a frame's payloads from the cache. Returns false if one is only on the disk.
fn load_cached(frame: &mut Frame, reader: &Reader) -> bool {
    frame.bodies.iter_mut().all(|body| match *body {
        Body::Bytes(..) => true,
        Body::Span(span) => reader
            .cached(span)
            .map(|stored| *body = Body::Bytes(stored.bytes, stored.crc))
            .is_some(),
    })
}

fn tagged(tag: u8, id: StreamId, frame: Frame) -> Frame {
    let head = [&[tag][..], &id.0.to_le_bytes(), &frame.head]
        .concat()
        .into();
    Frame { head, ..frame }
}
