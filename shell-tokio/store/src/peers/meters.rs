//! Collects what the connections observe of the link to each peer.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use kingbus_base::types::{NodeId, TICK_MS};
use kingbus_log::members::configured;
use kingbus_node::links::{Channel, LinkState, Meter, TcpSample};
use tokio::time::Instant;

/// The meters of the peers that have an open connection.
pub(crate) struct Meters {
    epoch: Instant,
    /// The number of the next connection.
    next: AtomicU64,
    /// By `cluster.id`.
    peers: Mutex<BTreeMap<NodeId, Meter>>,
    /// The latest states, and the tick in which they were computed.
    states: Mutex<(u64, Vec<LinkState>)>,
}

impl Default for Meters {
    fn default() -> Meters {
        Meters {
            epoch: Instant::now(),
            next: AtomicU64::new(0),
            peers: Mutex::default(),
            states: Mutex::default(),
        }
    }
}

impl Meters {
    /// Returns what a stream must know about the links. All that ask in one tick share the result.
    pub(crate) fn states(&self) -> Vec<LinkState> {
        let now_ms = self.now_ms();
        let (tick, states) = &mut *self.states.lock().unwrap_or_else(PoisonError::into_inner);
        if *tick < now_ms / TICK_MS {
            *tick = now_ms / TICK_MS;
            let state = |(peer, meter): (&NodeId, &Meter)| meter.state(*peer, now_ms);
            *states = self.lock().iter().filter_map(state).collect();
        }
        states.clone()
    }

    /// Starts observing a connection.
    pub(super) fn open(self: &Arc<Self>, peer: NodeId) -> Gauge {
        Gauge {
            meters: self.clone(),
            peer: configured(peer),
            number: self.next.fetch_add(1, Ordering::Relaxed),
        }
    }

    fn now_ms(&self) -> u64 {
        self.epoch.elapsed().as_millis() as u64
    }

    fn lock(&self) -> MutexGuard<'_, BTreeMap<NodeId, Meter>> {
        self.peers.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// One connection's part of a [`Meter`]. Its observations are forgotten when it is dropped.
pub(crate) struct Gauge {
    meters: Arc<Meters>,
    peer: NodeId,
    number: u64,
}

impl Gauge {
    pub(super) fn received(&self, channel: Channel, bytes_left: usize) {
        self.with(|meter| meter.received(self.number, self.meters.now_ms(), channel, bytes_left));
    }

    pub(super) fn set_silent(&self, is_silent: bool) {
        self.with(|meter| meter.set_silent(self.number, is_silent));
    }

    pub(super) fn idle_ms_max(&self) -> u64 {
        self.with(|meter| meter.idle_ms_max())
    }

    /// Returns false if the connection is broken.
    pub(super) fn record(&self, sample: TcpSample) -> bool {
        self.with(|meter| meter.tcp(self.number).record(self.meters.now_ms(), sample))
    }

    fn with<T>(&self, access: impl FnOnce(&mut Meter) -> T) -> T {
        access(self.meters.lock().entry(self.peer).or_default())
    }
}

impl Drop for Gauge {
    fn drop(&mut self) {
        let mut peers = self.meters.lock();
        let was_last = peers.entry(self.peer).or_default().close(self.number);
        if was_last {
            peers.remove(&self.peer);
        }
    }
}
