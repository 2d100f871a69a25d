//! Runs a cluster in memory on a lossless network.

use std::collections::{BTreeMap, VecDeque};

use bytes::BytesMut;
use kingbus_api::alert::Kind;
use kingbus_api::refusal::Refusal;
use kingbus_api::status::Status;
use kingbus_base::types::{NodeId, SegmentId, TICK_MS};
use kingbus_base::version::Version;
use kingbus_log::members::{MemberChange, Members};
use kingbus_log::{Checked, Done, Job, Recovered};
use kingbus_node::envelope::{Body, Envelope};
use kingbus_node::io::{
    AdminEffect, AdminInput, DiskEffect, DiskInput, Effect, Event, Input, PeerInput, SourceEffect,
};
use kingbus_node::{Config, Node};

use crate::support::member;

pub(crate) const UPGRADED_UNIX_S: u64 = 1_800_000_000;

/// A node, its segments and its admin replies.
pub(crate) struct Machine {
    pub node: Node,
    segments: BTreeMap<SegmentId, Vec<u8>>,
    pub told: Vec<AdminEffect>,
    /// The effects for its source connection.
    pub for_source: Vec<SourceEffect>,
    pub events: Vec<Event>,
    /// The encoded control messages that it has sent.
    pub control_messages: Vec<Vec<u8>>,
    /// The number of writes that it has asked to be synced.
    pub syncs: u64,
    /// Set while its disk is stalled: the last pending write.
    pub unanswered: Option<u64>,
    /// Replaces the supported version in its messages, as if it ran another binary.
    pub claimed_version: Option<Version>,
}

#[derive(Default)]
pub(crate) struct Cluster {
    pub machines: BTreeMap<u64, Machine>,
    pub starts: u32,
    /// A node with an older binary, and the highest version that it supports.
    pub old_binary: Option<(u64, Version)>,
    pub is_named_stream: bool,
    pub seed: u64,
    pub ticks: u64,
    /// Message latency in ticks. `on_the_way` has the messages in flight, with arrival tick and
    /// destination.
    pub distance: u64,
    pub on_the_way: VecDeque<(u64, u64, Input)>,
    /// The node whose data connections deliver nothing: all, or only that to `held_only_to`. `held`
    /// has their messages.
    pub held_from: Option<u64>,
    pub held_only_to: Option<u64>,
    pub held: Vec<Envelope>,
    /// Whether health reports and other control messages are lost.
    pub drops_control_messages: bool,
}

impl Cluster {
    /// Creates three voters with an elected leader.
    pub(crate) fn founded() -> Cluster {
        Cluster::default().found()
    }

    pub(crate) fn found(mut self) -> Cluster {
        (1..=3).for_each(|id| self.start(id, member::three(), false));
        self.wait(5_000);
        self
    }

    /// Starts a node with an empty disk.
    pub(crate) fn start(&mut self, id: u64, members: Members, rejoins: bool) {
        self.starts += 1;
        let mut config = Config {
            id: NodeId(id),
            seed: self.seed,
            opening: self.starts,
            recent_rows_max: 4_096,
            is_named_stream: self.is_named_stream,
            upgraded_unix_s: Some(UPGRADED_UNIX_S),
            ..member::config(members)
        };
        config.options.rejoins = rejoins;
        if let Some((_, version)) = self.old_binary.filter(|(old, _)| *old == id) {
            config.supported_version = version;
        }
        let machine = Machine {
            node: Node::new(config, Recovered::default()),
            segments: BTreeMap::new(),
            told: Vec::new(),
            for_source: Vec::new(),
            events: Vec::new(),
            control_messages: Vec::new(),
            syncs: 0,
            unanswered: None,
            claimed_version: None,
        };
        self.machines.insert(id, machine);
    }

    pub(crate) fn wait(&mut self, ms: u64) {
        for _ in 0..ms / TICK_MS {
            self.ticks += 1;
            while let Some((_, to, input)) =
                self.on_the_way.pop_front_if(|(at, ..)| *at <= self.ticks)
            {
                self.tell(to, input);
            }
            for id in self.machines.keys().copied().collect::<Vec<_>>() {
                self.tell(id, Input::Tick);
            }
        }
    }

    /// Delivers an input to a node and runs the cluster until it is idle.
    pub(crate) fn tell(&mut self, id: u64, input: Input) {
        let mut inputs = VecDeque::from([(id, input)]);
        while let Some((id, input)) = inputs.pop_front() {
            let Some(machine) = self.machines.get_mut(&id) else {
                continue;
            };
            machine.node.step(input);
            while let Some(effect) = machine.node.poll() {
                match machine.carry_out(id, effect) {
                    Some((_, Input::Peer(PeerInput::Message(envelope))))
                        if self.drops_control_messages && envelope.is_control_message() => {}
                    Some((to, Input::Peer(PeerInput::Message(envelope))))
                        if self.held_from == Some(id)
                            && self.held_only_to.is_none_or(|only| only == to)
                            && envelope.is_data() =>
                    {
                        self.held.push(envelope);
                    }
                    Some((to, input)) if to != id && self.distance > 0 => {
                        self.on_the_way
                            .push_back((self.ticks + self.distance, to, input));
                    }
                    next => inputs.extend(next),
                }
            }
        }
    }

    pub(crate) fn ask(&mut self, id: u64, request: AdminInput) -> AdminEffect {
        self.tell(id, Input::Admin(request));
        let told = &mut self.machines.get_mut(&id).expect("it runs").told;
        told.pop().expect("it answers at once")
    }

    pub(crate) fn status(&mut self, id: u64) -> Status {
        match self.ask(id, AdminInput::Status { token: 1 }) {
            AdminEffect::Status { status, .. } => *status,
            other => panic!("{other:?}"),
        }
    }

    /// Returns the text of an alert, if this node shows it.
    pub(crate) fn alert(&mut self, id: u64, kind: Kind) -> Option<String> {
        let mut alerts = self.status(id).alerts.into_iter();
        Some(alerts.find(|alert| alert.name == kind.name())?.text)
    }

    /// Requests a membership change on a node and waits one second for the result.
    pub(crate) fn change(&mut self, id: u64, change: MemberChange) -> Result<(), String> {
        let changes = vec![change];
        self.tell(
            id,
            Input::Admin(AdminInput::ChangeMembers { token: 2, changes }),
        );
        self.wait(1_000);
        match self.machines.get_mut(&id).expect("it runs").told.pop() {
            Some(AdminEffect::Done { .. }) => Ok(()),
            Some(AdminEffect::Refused {
                refusal: Refusal { text, .. },
                ..
            }) => Err(text),
            other => panic!("{other:?}"),
        }
    }

    /// Returns the leader and a follower.
    pub(crate) fn roles(&mut self) -> (u64, u64) {
        let leader = self.status(1).leader.expect("one leads");
        (leader, leader % 3 + 1)
    }

    pub(crate) fn members(&mut self, id: u64) -> String {
        let members = self.status(id).members.into_iter();
        let each = members.map(|one| format!("{} {} {}", one.node, one.role, one.address));
        each.collect::<Vec<_>>().join(", ")
    }

    /// Returns the new node ID that a node's shell was instructed to restart with.
    pub(crate) fn renumbered(&self, id: u64) -> Option<u64> {
        self.machines[&id].told.iter().find_map(|told| match told {
            AdminEffect::Renumber { node } => Some(node.0),
            _ => None,
        })
    }
}

impl Machine {
    /// Executes an effect and returns the resulting input with its destination.
    fn carry_out(&mut self, id: u64, effect: Effect) -> Option<(u64, Input)> {
        match effect {
            Effect::Disk(DiskEffect::Write {
                seq,
                segment,
                offset,
                parts,
                sync,
            }) => {
                let file = self.segments.entry(segment).or_default();
                file.resize(offset as usize, 0);
                file.extend(parts.concat());
                self.syncs += u64::from(sync);
                if let Some(last) = self.unanswered.as_mut().filter(|_| sync) {
                    *last = seq;
                    return None;
                }
                sync.then_some((id, Input::Disk(DiskInput::Written { seq })))
            }
            Effect::Disk(DiskEffect::Job(job)) => {
                Some((id, Input::Disk(DiskInput::Done(on_a_sound_disk(job.0)))))
            }
            Effect::Peer(mut envelope) => {
                if envelope.is_control_message() {
                    self.control_messages
                        .push(envelope.message.context.to_vec());
                }
                envelope.supported_version =
                    self.claimed_version.unwrap_or(envelope.supported_version);
                let (to, frame) = (envelope.to.0, envelope.into_frame());
                let mut bytes = BytesMut::from(frame.head);
                for body in &frame.bodies {
                    bytes.extend_from_slice(match body {
                        Body::Bytes(body, _) => body,
                        Body::Span(span) => {
                            &self.segments[&span.segment][span.offset as usize..]
                                [..span.len as usize]
                        }
                    });
                }
                let envelope = Envelope::from_frame(bytes.freeze(), &[]).expect("a frame");
                Some((to, Input::Peer(PeerInput::Message(envelope))))
            }
            Effect::Admin(told) => {
                self.told.push(told);
                None
            }
            Effect::Event(event) => {
                self.events.push(event);
                None
            }
            Effect::Source(effect) => {
                self.for_source.push(effect);
                None
            }
            _ => None,
        }
    }
}

fn on_a_sound_disk(job: Job) -> Done {
    match job {
        Job::Check(first, last) => Done::Checked(Box::new(Checked {
            first,
            last,
            bytes: 0,
            flaws: Vec::new(),
            lacking: Vec::new(),
            file: None,
        })),
        Job::Note(_) => Done::Noted,
        other => panic!("{other:?}"),
    }
}
