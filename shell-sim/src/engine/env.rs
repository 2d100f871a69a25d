//! Gives an event its view of the world: the shared machines and network, and one stream.

use kingbus_base::types::StreamId;
use kingbus_log::members::configured;

use super::faults::Faults;
use super::machine::Machine;
use super::node::{ProcessId, SimulatedNode, node_id, node_index};
use super::per_node::PerNode;
use super::probe::Probes;
use super::queue::Queue;
use super::shell::recorded::Recorded;
use super::timeline::Timeline;
use super::trace::{Note, Trace};
use super::transport::Datagrams;
use super::workload::Workloads;
use super::world::{SimulatedStream, StreamFacts};
use crate::models::bugs::ModelBug;
use crate::models::fleet::Fleet;
use crate::models::network::Network;
use crate::models::source::Sources;
use crate::models::source::events::FIRST_SECOND;
use crate::oracles::Oracles;
use crate::schedule::{Schedule, Settings, Target};

/// A disk with this much added latency is unhealthy.
const SLOW_US_MAX: u64 = 100_000;
/// A network with a higher loss rate is unhealthy.
const LOSS_PPM_MAX: u64 = 20_000;

pub struct Env<'a> {
    /// The true time. It is for oracles and outside actors; a process has [its own](Env::clock_ms).
    pub now_us: u64,
    /// The seed and the settings of this stream.
    pub seed: u64,
    pub settings: &'a Settings,
    pub schedule: &'a Schedule,
    pub plant: Option<ModelBug>,
    pub machines: &'a mut [Machine],
    pub network: &'a mut Network,
    pub timeline: &'a mut Timeline,
    pub probes: &'a mut Probes,
    pub stream: &'a mut StreamFacts,
    pub nodes: &'a mut PerNode<SimulatedNode>,
    pub sources: &'a mut Sources,
    /// Empty unless the stream has failover candidates.
    pub servers: &'a mut Fleet,
    pub oracles: &'a mut Oracles,
    /// A stream that is added here starts after the current event.
    pub new_streams: &'a mut Vec<SimulatedStream>,
    pub(super) others: [&'a [SimulatedStream]; 2],
    pub(super) workloads: &'a mut Workloads,
    pub(super) queue: &'a mut Queue,
    pub(super) faults: &'a mut Faults,
    pub(super) trace: &'a mut Trace,
    pub(super) recorded: Option<&'a mut Recorded>,
    pub(super) datagrams: Option<&'a mut Datagrams>,
    pub(super) acting: &'a mut Option<usize>,
}

impl Env<'_> {
    /// Adds to the event log.
    pub fn note(&mut self, note: Note) {
        self.oracles.steady.note(self.now_us, &note);
        self.oracles
            .slow_commits
            .note(self.now_us, &note, self.oracles.members.last());
        let note = match self.stream.id {
            StreamId::DEFAULT => note,
            StreamId(id) => Note::InStream(id, Box::new(note)),
        };
        self.trace.note(self.now_us, note);
    }

    /// Records that the run passes only because of a documented limit, and what that covers.
    pub fn excuse(&mut self, probe: &'static str, covered: impl std::fmt::Display) {
        self.probes.hit(probe);
        self.note(Note::Text(format!("{probe}: {covered}")));
    }

    pub fn other_streams(&self) -> impl Iterator<Item = &SimulatedStream> {
        self.others.into_iter().flatten()
    }

    /// Returns the index of a node's machine.
    pub fn machine_of(&self, node: usize) -> usize {
        node_index(configured(node_id(node)))
    }

    pub fn machine(&self, node: usize) -> &Machine {
        &self.machines[self.machine_of(node)]
    }

    /// Returns the node that a machine runs, or an absent one.
    pub fn node_on(&self, machine: usize) -> usize {
        let mut present = self
            .nodes
            .iter()
            .filter(|(_, member)| !member.is_absent)
            .map(|(node, _)| node);
        present
            .find(|node| self.machine_of(*node) == machine)
            .unwrap_or(machine)
    }

    /// Returns the node that a fault strikes.
    pub fn resolve(&self, target: Target) -> usize {
        let leader = self
            .oracles
            .elections
            .leader()
            .map(|node| self.machine_of(node));
        self.node_on(match target {
            Target::Involved => self.faults.involved,
            _ => target.resolve(self.machines.len(), leader),
        })
    }

    /// Returns a node's latest incarnation.
    pub fn process(&self, node: usize) -> ProcessId {
        ProcessId {
            node,
            life: self.nodes[node].life,
        }
    }

    pub fn runs(&self, process: ProcessId) -> bool {
        let member = &self.nodes[process.node];
        member.is_running() && member.life == process.life
    }

    /// Returns a process's monotonic clock, which drifts, jumps and stops.
    pub fn clock_ms(&self, node: usize) -> u64 {
        self.nodes[node].process.now_ms
    }

    /// Returns a machine's wall clock, which may be wrong.
    pub fn wall_clock_s(&self, node: usize) -> u64 {
        self.unix_s() + self.machine(node).wall_clock_ahead_s
    }

    /// Returns the true Unix time.
    pub fn unix_s(&self) -> u64 {
        u64::from(FIRST_SECOND) + self.now_us / 1_000_000
    }

    /// Whether a node is running and is the most recently elected leader.
    pub fn is_leader(&self, node: usize) -> bool {
        self.nodes[node].is_running() && self.oracles.elections.leader() == Some(node)
    }

    /// Whether a node is running and not paused.
    pub fn is_awake(&self, node: usize) -> bool {
        self.nodes[node].is_running() && self.machine(node).paused == 0
    }

    /// Whether a node is running without delays, and has its data.
    pub fn is_responsive(&self, node: usize) -> bool {
        self.is_responsive_or_paused(node) && self.machine(node).is_prompt()
    }

    pub(super) fn is_responsive_or_paused(&self, node: usize) -> bool {
        let member = &self.nodes[node];
        let machine = self.machine(node);
        let is_delayed = machine.stopped > 0 || !machine.held.is_empty();
        member.is_running() && !is_delayed && !member.corrupt && !member.wiped
    }

    /// Whether a node is responsive and has a healthy disk.
    pub fn is_healthy(&self, node: usize) -> bool {
        let SimulatedNode { disk, reported, .. } = &self.nodes[node];
        let writes = disk.stuck == 0 && !disk.full && disk.slow_us < SLOW_US_MAX;
        self.is_responsive(node) && !disk.index_failed && !reported.is_unrepairable && writes
    }

    /// Whether a node is a member that has not given up.
    pub fn takes_part(&self, node: usize) -> bool {
        self.oracles.members.last().get(node_id(node)).is_some()
            && !self.nodes[node].reported.has_given_up
    }

    /// Whether messages from one node to another are dropped.
    pub fn is_cut(&self, from: usize, to: usize) -> bool {
        let ends = (self.machine_of(from), self.machine_of(to));
        let is_outsider = self.stream.id != StreamId::DEFAULT
            && self.machines[ends.0].outsiders.contains(&ends.1);
        from != to && (self.stream.partitions > 0 || is_outsider) || self.network.is_cut(ends)
    }

    pub fn is_fully_connected(&self) -> bool {
        self.stream.partitions == 0
            && self
                .machines
                .iter()
                .all(|machine| machine.outsiders.is_empty())
            && self.network.is_fully_connected()
    }

    pub fn is_lossy(&self) -> bool {
        self.settings.loss_ppm > LOSS_PPM_MAX
    }

    /// Whether a leader has been receiving this member's reports since `since_us`.
    pub fn is_in_contact(&self, leader: usize, node: usize, since_us: u64) -> bool {
        self.known_since(leader, node, since_us) == Some(since_us)
    }

    /// Returns the time since which a fact about a member must have held for the leader to know it. That is
    /// `since_us`, or earlier after a short pause or partition. Returns `None` if they may have lost contact.
    pub fn known_since(&self, leader: usize, node: usize, since_us: u64) -> Option<u64> {
        if node == leader {
            return Some(since_us);
        }
        let ends = (self.machine_of(node), self.machine_of(leader));
        let since_us = self
            .timeline
            .uninterrupted_window(ends, since_us, self.now_us)?;
        let loses_messages = self.is_lossy()
            && self
                .timeline
                .healed_us
                .is_none_or(|healed_us| since_us <= healed_us);
        let is_reliable = !loses_messages && self.timeline.is_link_reliable(ends, since_us);
        let is_member = self.oracles.members.of(leader).get(node_id(node)).is_some();
        let impaired_us = self.nodes[node]
            .impaired
            .out_of_contact_us
            .max(self.nodes[leader].impaired.unhealthy_us);
        (is_reliable && is_member && impaired_us < since_us).then_some(since_us)
    }

    /// Whether any disk has been short of space in this run.
    pub fn was_short_of_space(&self) -> bool {
        self.nodes
            .values()
            .any(|member| member.impaired.short_of_space_us.is_some())
    }
}
