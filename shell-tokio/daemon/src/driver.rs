//! Drives the node on a single thread that waits only for inputs. Effects go to queues that never
//! block.

use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use kingbus_base::types::{StreamId, TICK_MS};
use kingbus_ingest::Connector;
use kingbus_mysql_port::Registry;
use kingbus_node::io::{AdminEffect, SourceEffect};
use kingbus_node::io::{AdminInput, Effect, Event, Input, PeerInput};
use kingbus_node::links::LINK_TICKS;
use kingbus_node::{Node, Ticker};
use kingbus_platform::metrics::counters::PANICS;
use kingbus_platform::os;
use kingbus_server::StoredAccounts;
use kingbus_store::disk::Disk;
use kingbus_store::node::event_log;
use kingbus_store::node::handle::NodeHandle;
use kingbus_store::node::inbox::Inputs;
use kingbus_store::node::recording::Recording;
use kingbus_store::node::serving::ServingState;
use kingbus_store::peers::StreamPeers;
use tokio::sync::oneshot;
use tokio::time::{Instant, sleep_until};

use crate::ca_sync::CaSync;
use crate::local_state::LocalStateFile;

/// Maximum number of inputs per batch.
const BATCH_MAX: usize = 64;

/// Interval at which the node receives the wall-clock time.
const CLOCK_TICKS: u64 = 10_000 / TICK_MS;

/// Interval at which the node's state is published for the host.
const PUBLISH_TICKS: u64 = 500 / TICK_MS;

/// The destinations of the node's effects.
pub(crate) struct EffectSinks {
    pub peers: StreamPeers,
    pub source: Connector,
    /// Client connections.
    pub replicas: Registry,
    /// Whether clients are served.
    pub serving: ServingState,
    /// The accounts that clients log in with.
    pub accounts: Arc<StoredAccounts>,
    pub disk: Disk,
    pub cas: CaSync,
    pub local_state: LocalStateFile,
    /// Pending admin requests.
    pub requests: Arc<NodeHandle>,
}

/// The node and its queues.
pub(crate) struct Driver {
    node: Node,
    inputs: Inputs,
    outlets: EffectSinks,
    /// Inputs produced by executing effects.
    own: VecDeque<Input>,
    recording: Option<Recording>,
    /// Ticks since startup.
    ticks: u64,
    ticker: Ticker,
    /// The time from which the ticker counts.
    epoch: Instant,
}

/// Why the driver stopped unexpectedly.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum DriverError {
    /// A disk thread has exited.
    DiskGone,
}

impl std::fmt::Display for DriverError {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            DriverError::DiskGone => f.write_str("a disk thread exited; see the server log above"),
        }
    }
}

impl Driver {
    /// Creates a driver for a node that has not been polled yet.
    pub(crate) fn new(
        node: Node,
        inputs: Inputs,
        outlets: EffectSinks,
        recording: Option<Recording>,
        epoch: Instant,
    ) -> Driver {
        Driver {
            ticker: Ticker::new(ms_since(epoch), false),
            node,
            inputs,
            outlets,
            own: VecDeque::new(),
            recording,
            ticks: 0,
            epoch,
        }
    }

    /// Drives the node until `stop`, then lets the disk finish. Its thread must never block.
    pub(crate) async fn run(mut self, stop: oneshot::Receiver<()>) -> Result<(), DriverError> {
        let ended = self.drive(stop).await;
        // After a failure, the node may still hold unpolled effects.
        if let (Some(recording), Ok(())) = (&mut self.recording, &ended) {
            recording.end(&self.node);
        }
        self.outlets.cas.close();
        self.outlets.disk.stop().await;
        ended
    }

    async fn drive(&mut self, mut stop: oneshot::Receiver<()>) -> Result<(), DriverError> {
        self.effects()?;
        if let Some(saved) = self.outlets.local_state.saved() {
            self.step(Input::Admin(AdminInput::Restore(saved)))?;
        }
        let timer = sleep_until(self.next_wakeup());
        tokio::pin!(timer);
        let (mut from_disk, mut inputs) = (Vec::new(), Vec::new());
        loop {
            let has_expired = tokio::select! {
                biased;
                _ = &mut stop => return Ok(()),
                () = &mut timer => true,
                _ = self.inputs.disk.recv_many(&mut from_disk, BATCH_MAX) => false,
                _ = self.inputs.inputs.recv_many(&mut inputs, BATCH_MAX) => false,
            };
            if has_expired || self.ticker.is_batching() {
                self.deliver_ticks()?;
            }
            for input in from_disk.drain(..).map(Input::Disk).chain(inputs.drain(..)) {
                self.ticker.observe(&input);
                self.step(input)?;
            }
            let wake = self.next_wakeup();
            if has_expired || wake != timer.deadline() {
                timer.as_mut().reset(wake);
            }
        }
    }

    fn next_wakeup(&mut self) -> Instant {
        self.epoch + Duration::from_millis(self.ticker.plan())
    }

    fn deliver_ticks(&mut self) -> Result<(), DriverError> {
        let due = self.ticker.take(ms_since(self.epoch));
        if due.follows_stall {
            self.step(Input::Resumed)?;
            self.step(Input::Clock(os::unix_time()))?;
        }
        for _ in 0..due.count {
            self.step(Input::Tick)?;
            self.ticks += 1;
            if self.ticks % CLOCK_TICKS == 1 {
                self.step(Input::Clock(os::unix_time()))?;
                self.report_panics()?;
            }
            if self.ticks.is_multiple_of(LINK_TICKS) {
                for state in self.outlets.peers.links() {
                    self.step(Input::Peer(PeerInput::Link(state)))?;
                }
            }
            if self.ticks % PUBLISH_TICKS == 1 {
                let is_alone = self.outlets.requests.share.borrow().is_alone;
                self.ticker.allow_batches(!is_alone);
                self.outlets.requests.publish(self.node.copy_status());
                self.report_cas()?;
                let tasks = &self.outlets.requests.tasks;
                self.outlets
                    .local_state
                    .save(self.node.local_state(), tasks);
            }
            if !self.outlets.disk.tick() {
                return Err(DriverError::DiskGone);
            }
        }
        Ok(())
    }

    /// The default stream reports for the whole process. A task could not, because it might be the one
    /// that panics.
    fn report_panics(&mut self) -> Result<(), DriverError> {
        let total = PANICS.load(Ordering::Relaxed);
        if total > 0 && self.outlets.requests.stream == StreamId::DEFAULT {
            self.step(Input::Admin(AdminInput::Panics(total)))?;
        }
        Ok(())
    }

    fn report_cas(&mut self) -> Result<(), DriverError> {
        let tasks = &self.outlets.requests.tasks;
        match self.outlets.cas.report(self.node.applied(), tasks) {
            Some(report) => self.step(Input::Admin(AdminInput::CaReport(report))),
            None => Ok(()),
        }
    }

    fn step(&mut self, input: Input) -> Result<(), DriverError> {
        self.tell(input);
        self.effects()
    }

    fn tell(&mut self, input: Input) {
        if let Some(recording) = &mut self.recording {
            recording.input(&input);
        }
        self.node.step(input);
    }

    fn effects(&mut self) -> Result<(), DriverError> {
        loop {
            while let Some(effect) = self.node.poll() {
                if let Some(recording) = &mut self.recording {
                    recording.effect(&effect);
                }
                self.carry_out(effect)?;
            }
            if let Some(recording) = &mut self.recording {
                recording.settled(&self.node);
            }
            match self.own.pop_front() {
                Some(input) => self.tell(input),
                None => return Ok(()),
            }
        }
    }

    fn carry_out(&mut self, effect: Effect) -> Result<(), DriverError> {
        // A server's recorded key must be known before anything logs in to it.
        if let Effect::Admin(AdminEffect::Catalog { .. })
        | Effect::Source(
            SourceEffect::Connect { .. }
            | SourceEffect::Probe { .. }
            | SourceEffect::Task { .. }
            | SourceEffect::Spare { .. },
        ) = effect
        {
            self.outlets.cas.publish(self.node.applied());
        }
        match effect {
            Effect::Peer(envelope) => {
                if let Some(peer) = self.outlets.peers.send(envelope) {
                    self.own
                        .push_back(Input::Peer(PeerInput::Unreachable(peer)));
                }
            }
            Effect::Source(effect) => self.outlets.source.carry_out(effect),
            Effect::Replica(effect) => self.outlets.replicas.carry_out(effect),
            Effect::Disk(effect) => {
                if !self.outlets.disk.carry_out(effect) {
                    return Err(DriverError::DiskGone);
                }
            }
            Effect::Admin(effect) => self.outlets.requests.carry_out(effect),
            Effect::Serving(serving) => {
                self.outlets.serving.set(serving);
            }
            Effect::Members(members) => self.outlets.peers.set_members(&members),
            Effect::Accounts(all) => self.outlets.accounts.set(all),
            Effect::Event(event) => {
                event_log::write(&event);
                if let Event::StreamsChanged | Event::RoleChanged { .. } | Event::Serving = event {
                    self.outlets.requests.publish(self.node.copy_status());
                    self.outlets.requests.host.wake.notify_one();
                }
                if event == Event::ServerConfigured {
                    self.outlets.requests.host.logins.end_pauses();
                }
                if let Event::ReadersPaced(paced) = &event {
                    self.outlets.replicas.pace(paced.as_ref());
                }
                self.outlets.requests.journal.observe(&event);
                self.outlets.requests.events.publish(&event);
            }
        }
        Ok(())
    }
}

fn ms_since(epoch: Instant) -> u64 {
    epoch.elapsed().as_millis() as u64
}
