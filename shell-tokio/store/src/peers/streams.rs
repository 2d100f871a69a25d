//! Chooses the connection for each of a stream's messages.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Weak};
use std::time::Duration;

use kingbus_base::types::{NodeId, StreamId};
use kingbus_log::members::Members;
use kingbus_node::envelope::{Body, Envelope, Frame};
use kingbus_node::links::{BulkOrder, LinkState, SHORT_FRAME_BYTES_MAX};
use kingbus_platform::tasks::Tasks;
use tokio::sync::mpsc;
use tokio::time::Instant;

use super::connections::Connections;
use super::outgoing::Queued;
use super::{QUEUE_FRAMES_MAX, Switchboard, tag};
use crate::disk::Reader;

/// Minimum interval between reports that a peer is unreachable.
const UNREACHABLE_PAUSE: Duration = Duration::from_millis(100);

/// A stream's turn on the bulk connection ends once it has sent this much.
const TURN_BYTES: usize = 64 << 10;

/// Short appends follow a long one on the bulk connection for at least this long.
const BULK_LINGER: Duration = Duration::from_millis(200);

/// Sends the messages of one stream.
pub struct StreamPeers {
    id: StreamId,
    switchboard: Switchboard,
    reader: Reader,
    tasks: Tasks,
    lanes: BTreeMap<NodeId, Lane>,
}

/// A stream's use of the connections to one member.
#[derive(Default)]
struct Lane {
    connections: Weak<Connections>,
    /// The revision of the address book in which they were found.
    revision: u64,
    /// Their losses that Raft knows of.
    losses: u64,
    /// The frames that wait for their turn on the bulk connection.
    queue: Option<mpsc::Sender<Queued>>,
    /// Whether a frame was dropped since the last message. Each frame that reads the log holds a reference.
    dropped: Arc<AtomicBool>,
    last_long: Option<Instant>,
    order: BulkOrder,
    reported: Option<Instant>,
}

impl StreamPeers {
    pub fn new(
        id: StreamId,
        switchboard: Switchboard,
        reader: Reader,
        tasks: Tasks,
    ) -> StreamPeers {
        StreamPeers {
            id,
            switchboard,
            reader,
            tasks,
            lanes: BTreeMap::new(),
        }
    }

    /// The members of the default stream are the nodes of the cluster.
    pub fn set_members(&mut self, members: &Members) {
        self.lanes.retain(|id, _| members.get(*id).is_some());
        if self.id == StreamId::DEFAULT {
            self.switchboard.set_members(members);
        }
    }

    /// Returns the states of the links that are busy or congested.
    pub fn links(&self) -> Vec<LinkState> {
        self.switchboard.local.meters.states()
    }

    /// Queues a message. Returns its receiver if Raft should be told that messages to it are being
    /// dropped.
    pub fn send(&mut self, envelope: Envelope) -> Option<NodeId> {
        let to = envelope.to;
        let is_sent = self
            .connections(to)
            .is_some_and(|connections| self.queue(&connections, envelope));
        let lane = self.lanes.entry(to).or_default();
        let has_dropped = lane.dropped.swap(false, Ordering::Relaxed) || !is_sent;
        let is_recent = |at: Instant| at.elapsed() < UNREACHABLE_PAUSE;
        if !has_dropped || lane.reported.is_some_and(is_recent) {
            return None;
        }
        lane.reported = Some(Instant::now());
        Some(to)
    }

    fn connections(&mut self, to: NodeId) -> Option<Arc<Connections>> {
        let lane = self.lanes.entry(to).or_default();
        let revision = self.switchboard.local.revision.load(Ordering::Acquire);
        if let Some(connections) = lane.connections.upgrade() {
            let losses = connections.losses();
            if std::mem::replace(&mut lane.losses, losses) != losses {
                lane.dropped.store(true, Ordering::Relaxed);
            }
            let shard = self.switchboard.local.node_threads.number(self.id);
            if lane.revision == revision && connections.shard == shard && connections.is_connected()
            {
                return Some(connections);
            }
        }
        let connections = self.switchboard.connections(self.id, to)?;
        lane.revision = revision;
        if lane.connections.as_ptr() != Arc::as_ptr(&connections) {
            lane.connections = Arc::downgrade(&connections);
            lane.losses = connections.losses();
            lane.queue = None;
        }
        Some(connections)
    }

    fn queue(&mut self, connections: &Connections, envelope: Envelope) -> bool {
        let lane = self.lanes.entry(envelope.to).or_default();
        lane.order.observe(&envelope);
        if !envelope.is_data() {
            let frame = tag::add(tag::MESSAGE, self.id, envelope.into_frame());
            return connections.control().push(frame);
        }
        let is_append = envelope.is_append();
        let last = envelope.last_appended();
        let mut frame = envelope.into_frame();
        let is_long = frame.len() > SHORT_FRAME_BYTES_MAX || !load_cached(&mut frame, &self.reader);
        let bulk = connections.bulk.get();
        let Some(bulk) = bulk.filter(|_| is_long || is_append && !lane.is_idle()) else {
            let data = &connections.data;
            let queued = data.admit(tag::add(tag::MESSAGE, self.id, frame));
            return queued.is_some_and(|mut queued| {
                if is_long {
                    queued = queued.with_log(&self.reader, &lane.dropped);
                }
                data.frames.try_send(queued).is_ok()
            });
        };
        if is_long {
            lane.last_long = Some(Instant::now());
        }
        if let Some(last) = last {
            lane.order.sent(last, is_long);
        }
        let queue = lane.queue.get_or_insert_with(|| {
            let (queue, frames) = mpsc::channel(QUEUE_FRAMES_MAX);
            let turns = take_turns(frames, lane.connections.clone());
            let thread = self.switchboard.local.bulk_threads.thread(self.id);
            thread.spawn(self.tasks.track_critical("peer queue", turns));
            queue
        });
        let queued = bulk.admit(tag::add(tag::BULK, self.id, frame));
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

async fn take_turns(mut frames: mpsc::Receiver<Queued>, connections: Weak<Connections>) {
    while let Some(frame) = frames.recv().await
        && let Some(connections) = connections.upgrade()
    {
        let bulk = connections.bulk.get().expect("it has admitted the frame");
        let _turn = connections.turn.lock().await;
        let mut bytes = 0;
        let mut next = Some(frame);
        while let Some(frame) = next.take() {
            bytes += frame.frame_bytes();
            // Raft repeats what is lost.
            let _ = bulk.frames.send(frame).await;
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
