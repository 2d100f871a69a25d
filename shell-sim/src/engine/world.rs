//! The complete state of a run, and its event loop.

use kingbus_base::types::StreamId;
use kingbus_log::members::Members;

use super::env::Env;
use super::faults::Faults;
use super::machine::Machine;
use super::node::{SimulatedNode, node_id};
use super::per_node::PerNode;
use super::probe::Probes;
use super::queue::Queue;
use super::shell::recorded::Recorded;
use super::timeline::Timeline;
use super::trace::{Note, Trace};
use super::transport::{Datagrams, Transport};
use super::workload::Workloads;
use super::{faults, watch};
use crate::engine::shell::process;
use crate::models::bugs::ModelBug;
use crate::models::fleet::Fleet;
use crate::models::network::Network;
use crate::models::source::Sources;
use crate::oracles::{Oracles, SlowCommits, Steady, Verdict, Violation};
use crate::schedule::{Schedule, Settings};

pub struct World {
    schedule: Schedule,
    plant: Option<ModelBug>,
    now_us: u64,
    queue: Queue,
    machines: Vec<Machine>,
    network: Network,
    datagrams: Option<Datagrams>,
    /// The default stream is the first.
    streams: Vec<SimulatedStream>,
    faults: Faults,
    timeline: Timeline,
    /// The inputs of the default stream's nodes, if they are recorded.
    recorded: Option<Recorded>,
    /// The number of events processed.
    pub steps: u64,
    /// The node whose core is running. After a panic, the node that panicked.
    pub acting: Option<usize>,
    pub trace: Trace,
    pub probes: Probes,
}

/// One Raft group, with everything that acts on it or checks it.
pub struct SimulatedStream {
    pub facts: StreamFacts,
    pub nodes: PerNode<SimulatedNode>,
    pub oracles: Oracles,
    seed: u64,
    settings: Settings,
    sources: Sources,
    servers: Fleet,
    workloads: Workloads,
}

#[derive(Default)]
pub struct StreamFacts {
    pub id: StreamId,

    /// When its latest leader was elected.
    pub elected_us: u64,
    /// The number of active faults that drop all of its messages.
    pub partitions: u32,
    /// A deleted stream need not converge.
    pub is_deleted: bool,
    /// Whether the operator has membership changes to make.
    pub is_changing_members: bool,
    /// Whether the operator has asked to finalize the upgrade, after which no node is rolled back.
    pub may_be_finalized: bool,
    pub(super) is_poll_due: bool,
    pub(super) last_token: u64,
    pub(super) inputs: u64,
}

/// The state of a run.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Progress {
    Going,
    Complete,
    /// This was still pending at the convergence deadline.
    TooLate(String),
}

impl SimulatedStream {
    /// Creates a stream without nodes.
    pub fn new(
        id: StreamId,
        seed: u64,
        mut settings: Settings,
        founders: Members,
    ) -> SimulatedStream {
        for workload in crate::workloads::ALL {
            (workload.configure)(id, &mut settings);
        }
        let mut oracles = Oracles::new(founders);
        oracles.steady = Steady::new(settings.steady > 0 && settings.link_kib_s == 0);
        oracles.slow_commits = SlowCommits::new(settings.steady * settings.link_kib_s);
        SimulatedStream {
            facts: StreamFacts {
                id,

                ..StreamFacts::default()
            },
            nodes: PerNode::new(|| SimulatedNode::new(0, 0)),
            oracles,
            seed,
            sources: Sources::new(seed, &settings),
            servers: Fleet::default(),
            settings,
            workloads: Workloads::default(),
        }
    }
}

impl World {
    pub fn new(schedule: Schedule, plant: Option<ModelBug>, trace: Trace) -> World {
        let Schedule {
            seed,
            nodes,
            ref settings,
            ..
        } = schedule;
        let default = SimulatedStream::new(
            StreamId::DEFAULT,
            seed,
            settings.clone(),
            schedule.members(),
        );
        let mut queue = Queue::default();
        queue.push(0, StreamId::DEFAULT, None, Box::new(begin));
        World {
            plant,
            now_us: 0,
            queue,
            machines: (1..=nodes)
                .map(|number| Machine::new(seed, number, settings))
                .collect(),
            network: Network::new(seed),
            streams: vec![default],
            faults: Faults::default(),
            timeline: Timeline::default(),
            recorded: None,
            datagrams: None,
            steps: 0,
            acting: None,
            trace,
            probes: Probes::default(),
            schedule,
        }
    }

    /// Leaves the delay, order and loss of frames to a transport. Call it before the first step.
    pub fn use_transport(&mut self, transport: Box<dyn Transport>) {
        self.network.healed = true;
        self.datagrams = Some(Datagrams::new(transport));
    }

    /// Records the nodes' inputs. Call it before the first step.
    pub fn record(&mut self) {
        self.recorded = Some(Recorded::default());
    }

    /// Returns one recording for each incarnation of a node.
    pub fn into_recordings(self) -> Vec<Vec<u8>> {
        self.recorded
            .unwrap_or_default()
            .finish(&self.streams[0].nodes)
    }

    /// Processes the next event.
    pub fn step(&mut self) -> Result<Progress, Violation> {
        if let Some(datagrams) = &mut self.datagrams {
            datagrams.advance(&mut self.queue);
        }
        let event = self.queue.pop().expect("polling never ends");
        self.now_us = self.now_us.max(event.at_us);
        self.steps += 1;
        if let Some((machine, channel)) = event.route {
            if self.machines[machine].blocks(channel) {
                self.machines[machine].parked.push(event);
                return Ok(Progress::Going);
            }
            self.probes.machine = machine;
        }
        let stream = self
            .streams
            .iter()
            .position(|stream| stream.facts.id == event.stream);
        self.enter(stream.expect("streams are never removed"), event.task)?;
        if std::mem::take(&mut self.streams[0].facts.is_poll_due) {
            return self.poll();
        }
        Ok(Progress::Going)
    }

    /// Polls all streams, and decides whether the run is over.
    fn poll(&mut self) -> Result<Progress, Violation> {
        let mut pending = None;
        for stream in 0..self.streams.len() {
            pending = pending.or(self.enter(stream, watch::poll)?);
        }
        let Some(healed_us) = self.timeline.healed_us else {
            return Ok(Progress::Going);
        };
        if let Some(pending) = pending {
            self.timeline.converged_us = None;
            return Ok(if self.is_late(healed_us) {
                Progress::TooLate(pending)
            } else {
                Progress::Going
            });
        }
        self.timeline.converged_us.get_or_insert(self.now_us);
        for stream in 0..self.streams.len() {
            if !self.enter(stream, watch::may_end)? {
                return Ok(Progress::Going);
            }
        }
        self.trace.note(self.now_us, Note::Complete);
        Ok(Progress::Complete)
    }

    /// Whether the convergence deadline has passed. With a rate limit, a backlog may take any
    /// amount of time as long as it shrinks.
    fn is_late(&self, healed_us: u64) -> bool {
        let settings = &self.schedule.settings;
        let is_over = |since_us: u64| since_us + settings.heal_ms_max * 1_000 < self.now_us;
        let is_limited = || {
            let may_have_backlog = settings.faults_ms > settings.heal_ms_max;
            may_have_backlog
                || settings.link_kib_s > 0
                || settings.learner_kib_s < Settings::default().learner_kib_s
        };
        is_over(healed_us) && (is_over(self.timeline.advanced_us) || !is_limited())
    }

    fn enter<T>(
        &mut self,
        at: usize,
        task: impl FnOnce(&mut Env<'_>) -> Result<T, Violation>,
    ) -> Result<T, Violation> {
        let (before, rest) = self.streams.split_at_mut(at);
        let (stream, after) = rest.split_first_mut().expect("it exists");
        let mut new_streams = Vec::new();
        let env = &mut Env {
            now_us: self.now_us,
            seed: stream.seed,
            settings: &stream.settings,
            schedule: &self.schedule,
            plant: self.plant,
            machines: &mut self.machines,
            network: &mut self.network,
            timeline: &mut self.timeline,
            probes: &mut self.probes,
            stream: &mut stream.facts,
            nodes: &mut stream.nodes,
            sources: &mut stream.sources,
            servers: &mut stream.servers,
            oracles: &mut stream.oracles,
            new_streams: &mut new_streams,
            others: [before, after],
            workloads: &mut stream.workloads,
            queue: &mut self.queue,
            faults: &mut self.faults,
            trace: &mut self.trace,
            recorded: self.recorded.as_mut().filter(|_| at == 0),
            acting: &mut self.acting,
            datagrams: self.datagrams.as_mut(),
        };
        let mut result = task(env).and_then(|value| env.run_deferred().map(|()| value));
        if let Err(violation) = &mut result
            && at > 0
        {
            violation.text = format!("stream {}: {}", env.stream.id, violation.text);
        }
        faults::follow_probes(env);
        self.streams.append(&mut new_streams);
        result
    }
}

fn begin(env: &mut Env<'_>) -> Verdict {
    faults::schedule_all(env);
    for node in 0..env.machines.len() {
        env.nodes[node] = SimulatedNode {
            is_absent: false,
            founders: env.schedule.config(node, 0).members,
            supported_version: env.settings.initial_version(node_id(node).0),
            ..SimulatedNode::new(env.seed, node)
        };
        env.queue.push(
            node as u64 * 700,
            env.stream.id,
            None,
            Box::new(move |env| process::start(env, node)),
        );
    }
    watch::schedule_poll(env);
    crate::workloads::start_all(env);
    env.queue.push(
        env.settings.faults_ms * 1_000,
        env.stream.id,
        None,
        Box::new(faults::heal),
    );
    Ok(())
}
