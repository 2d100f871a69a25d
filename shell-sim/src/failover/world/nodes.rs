//! Runs the real nodes on simulated disks, and carries their messages.

use std::collections::{BTreeMap, BTreeSet};

use kingbus_api::failover::Step;
use kingbus_api::states::NodeRole;
use kingbus_api::status::Status;
use kingbus_base::types::NodeId;
use kingbus_base::version::Version;
use kingbus_log::members::{Member, Members};
use kingbus_log::state::index::{Content, IndexOp};
use kingbus_node::config::NodeOptions;
use kingbus_node::envelope::Envelope;
use kingbus_node::io::{
    AdminEffect, AdminInput, DiskEffect, DiskInput, Effect, Event, Input, PeerInput, Serving,
};
use kingbus_node::{Config, Node};
use kingbus_source::LoginBackoff;

use super::streams::Stream;
use super::{Process, World};
use crate::engine::frames::frame_bytes;
use crate::failover::plan::{Plan, Trigger};
use crate::models::disk::Disk;
use crate::models::source::events::FIRST_SECOND;
use crate::schedule::{CLUSTER, IndexLoss, Settings};

/// The shell reports the wall clock at this interval.
const CLOCK_MS: u64 = 10_000;

/// A node's machine.
pub(in crate::failover) struct Host {
    node: Option<Box<Node>>,
    life: u64,
    disk: Disk,
    settings: Settings,
    /// The number of active faults of each kind.
    pub(super) paused: u32,
    pub(super) crashed: u32,
    pub(super) isolated: u32,
    /// The term in which it believes that it leads.
    pub(super) leads: Option<u64>,
    pub(super) serves: bool,
    /// How much of the store it has applied.
    pub(super) applied: usize,
    pub(super) stream: Option<Stream>,
    /// The numbers of its tasks that have not finished.
    pub(super) running: BTreeSet<u64>,
    /// The state of its logins to each server.
    pub(super) logins: BTreeMap<usize, LoginBackoff>,
    status: Option<Box<Status>>,
}

impl Host {
    pub(super) fn new(plan: &Plan, node: usize) -> Host {
        Host {
            node: None,
            life: 0,
            disk: Disk::new(plan.seed, node as u64),
            settings: Settings::default(),
            paused: 0,
            crashed: 0,
            isolated: 0,
            leads: None,
            serves: false,
            applied: 0,
            stream: None,
            running: BTreeSet::new(),
            logins: BTreeMap::new(),
            status: None,
        }
    }

    pub(in crate::failover) fn is_running(&self) -> bool {
        self.node.is_some() && self.paused == 0
    }
}

impl World {
    pub(super) fn process(&self, node: usize) -> Option<Process> {
        let host = &self.hosts[node];
        host.node.as_ref().map(|_| Process {
            node,
            life: host.life,
        })
    }

    /// Whether a node runs and can exchange messages with the others.
    pub(in crate::failover) fn takes_part(&self, node: usize) -> bool {
        self.hosts[node].is_running() && self.hosts[node].isolated == 0
    }

    /// Returns the node that leads in the latest term, if it has a quorum.
    pub(in crate::failover) fn leader(&self) -> Option<usize> {
        let mut all = (0..self.hosts.len()).filter(|node| self.takes_part(*node));
        let has_quorum = 2 * all.clone().count() > self.hosts.len();
        all.find(|node| has_quorum && self.hosts[*node].leads == Some(self.oracles.term))
    }

    pub(super) fn start_node(&mut self, node: usize) {
        let voter = |id| Member::voter(NodeId(id), format!("node{id}"));
        let host = &mut self.hosts[node];
        let config = Config {
            id: NodeId(node as u64 + 1),
            members: Members::new((1..=self.plan.nodes as u64).map(voter).collect()),
            cluster: CLUSTER,
            server_id: 33_070,
            seed: self.plan.seed,
            opening: self.rng.draw() as u32,
            segment_bytes: host.settings.segment_bytes,
            long_body_bytes: host.settings.long_body_bytes as usize,
            checkpoint_bytes: host.settings.checkpoint_bytes,
            recent_rows_max: 4_096,
            limits: Default::default(),
            options: NodeOptions {
                hooks: self.plan.hooks,
                ..NodeOptions::default()
            },
            supported_version: Version::LAST,
        };
        host.disk.sync_all();
        let opened = host
            .disk
            .open(CLUSTER, config.checkpoint_bytes, Version::LAST)
            .expect("the disk is sound");
        host.life += 1;
        host.node = Some(Box::new(Node::new(config, opened.recovered)));
        opened.ops.iter().for_each(|ops| self.indexed(node, ops));
        self.tell_time(node);
    }

    /// Kills a node's process. Its host closes the connections.
    pub(super) fn crash_node(&mut self, node: usize) {
        self.close_stream(node);
        self.drop_tasks(node);
        let host = &mut self.hosts[node];
        (host.node, host.leads, host.serves) = (None, None, false);
        host.running.clear();
        host.logins.clear();
        host.disk.crash(&host.settings, IndexLoss::AllKept);
    }

    pub(super) fn tick_node(&mut self, node: usize) {
        if self.hosts[node].is_running() {
            self.input(node, Input::Tick);
            if self.now_ms.is_multiple_of(CLOCK_MS) {
                self.tell_time(node);
            }
        }
    }

    pub(super) fn tell_time(&mut self, node: usize) {
        self.input(
            node,
            Input::Clock(u64::from(FIRST_SECOND) + self.now_ms / 1_000),
        );
    }

    /// Returns the status of a node that is running.
    pub(in crate::failover) fn status(&mut self, node: usize) -> Option<Box<Status>> {
        if self.hosts[node].is_running() {
            self.input(node, Input::Admin(AdminInput::Status { token: 0 }));
        }
        self.hosts[node].status.take()
    }

    /// Gives a node an input, and executes its effects. No effect gives it another input at once.
    pub(super) fn input(&mut self, node: usize, input: Input) {
        let Some(process) = self.process(node) else {
            return;
        };
        self.hosts[node].node.as_mut().expect("it runs").step(input);
        while let Some(effect) = self.hosts[node].node.as_mut().and_then(|node| node.poll()) {
            match effect {
                Effect::Peer(envelope) => self.send_to_peer(node, envelope),
                Effect::Source(effect) => self.source_effect(process, effect),
                Effect::Disk(effect) => self.disk_effect(process, effect),
                Effect::Admin(AdminEffect::Status { status, .. }) => {
                    self.hosts[node].status = Some(status)
                }
                Effect::Admin(effect) => self.operator_answered(effect),
                Effect::Serving(serving) => {
                    self.hosts[node].serves = matches!(serving, Serving::Yes { .. })
                }
                Effect::Event(event) => self.node_event(process, event),
                Effect::Replica(_)
                | Effect::Members(_)
                | Effect::ClusterVersion(_)
                | Effect::Accounts(_) => {}
            }
        }
    }

    pub(super) fn input_later(&mut self, ms: u64, process: Process, input: Input) {
        self.in_process(ms, process, move |world| world.input(process.node, input));
    }

    fn send_to_peer(&mut self, node: usize, envelope: Envelope) {
        let to = envelope.to.0 as usize - 1;
        let is_cut = self.hosts[node].isolated + self.hosts[to].isolated > 0;
        let Some(process) = self.process(to).filter(|_| !is_cut) else {
            return;
        };
        let segments = &self.hosts[node].disk.segments;
        let frame =
            frame_bytes(envelope, |span| Some(segments.bytes(span))).expect("nothing is purged");
        let envelope = Envelope::from_frame(frame.freeze(), &[]).expect("the frame is whole");
        self.input_later(1, process, Input::Peer(PeerInput::Message(envelope)));
    }

    fn disk_effect(&mut self, process: Process, effect: DiskEffect) {
        let Host { disk, settings, .. } = &mut self.hosts[process.node];
        let answer = match effect {
            DiskEffect::Create { segment, len } => return disk.segments.create(segment, len),
            DiskEffect::Write {
                seq,
                segment,
                offset,
                parts,
                sync,
            } => {
                disk.write(seq, segment, offset, &parts, sync);
                if sync {
                    disk.segments.synced(seq);
                }
                sync.then_some(DiskInput::Written { seq })
            }
            DiskEffect::Index(ops) => {
                self.indexed(process.node, &ops);
                let Host { disk, settings, .. } = &mut self.hosts[process.node];
                return disk.put(ops, settings);
            }
            DiskEffect::Job(job) => Some(DiskInput::Done(disk.job(job.0, &job.1))),
            DiskEffect::ReadBody { token, span } => Some(DiskInput::Body {
                token,
                body: disk.segments.bytes(span),
            }),
            question => disk.answer(&question, settings),
        };
        if let Some(answer) = answer {
            self.input_later(2, process, Input::Disk(answer));
        }
    }

    /// Extends the store by the transactions that a node has applied.
    fn indexed(&mut self, node: usize, ops: &[IndexOp]) {
        for op in ops {
            let IndexOp::Row(row) = op else { continue };
            let Content::Chunk(chunk) = &row.content else {
                continue;
            };
            for (tsid, first, last) in chunk.gtids.ranges().filter(|_| !chunk.void) {
                for gtid in (first..=last).map(|gno| super::Gtid { tsid, gno }) {
                    if self.stored.add(gtid) {
                        self.store.push(gtid);
                        self.judge_stored(gtid);
                    }
                    let applied = &mut self.hosts[node].applied;
                    *applied += usize::from(self.store.get(*applied) == Some(&gtid));
                }
            }
        }
    }

    fn node_event(&mut self, process: Process, event: Event) {
        let id = process.node + 1;
        match event {
            Event::RoleChanged { role, term, .. } => {
                let leads = (role == NodeRole::Leader).then_some(term);
                self.hosts[process.node].leads = leads;
                if leads.is_some() {
                    self.oracles.term = self.oracles.term.max(term);
                    self.note(format_args!("node {id} leads in term {term}"));
                }
            }
            Event::SourceError(text) => self.note(format_args!("node {id}: {text}")),
            Event::Failover { text, .. } => {
                self.note(format_args!("node {id}: {text}"));
                self.in_process(0, process, move |world| world.find_step(process.node));
            }
            _ => {}
        }
    }

    /// Triggers the faults that wait for the step that a node has reached.
    fn find_step(&mut self, node: usize) {
        let status = self
            .status(node)
            .and_then(|status| status.source.failover_state);
        if let Some(operation) = status.and_then(|status| status.operation) {
            let server = self.server_at(&operation.to);
            self.judge_step(node, operation.step, self.hosts[node].stream.is_some());
            if operation.step == Step::Finishing && operation.from.is_some() {
                self.outcome_is_proved(server);
            }
            self.trigger(server, |trigger| *trigger == Trigger::Step(operation.step));
        }
    }
}
