//! Plays the shell's part for a host: keeps its directories, and executes its actions.

use std::collections::{BTreeMap, BTreeSet};

use kingbus_api::streams::DEFAULT;
use kingbus_base::types::{NodeId, StreamId};
use kingbus_host::{Action, CopyId, CopyState, Host, Observation, ROUND_MS, Report, Saved};
use kingbus_log::state::streams::Addresses;
use kingbus_node::envelope::Envelope;
use kingbus_node::io::{AdminInput, DiskInput, Input, PeerInput};

use super::World;
use super::raft_node::RaftNode;
use crate::models::disk::Disk;
use crate::schedule::{IndexLoss, Settings};

pub(super) struct Machine {
    pub(super) id: NodeId,
    nodes: Addresses,
    /// `None` while the process is down.
    pub(super) host: Option<Host>,
    pub(super) running: BTreeMap<StreamId, RaftNode>,
    pub(super) closed: BTreeMap<CopyId, Disk>,
    pub(super) reports: BTreeMap<NodeId, Vec<u8>>,
    pub(super) isolated_until_ms: u64,
    /// The copies whose deletion has begun.
    deleted: BTreeSet<CopyId>,
    registry_file: Vec<u8>,
    started_ms: u64,
}

/// The process has crashed in the middle of its work.
pub(super) struct Crashed;

impl Machine {
    pub(super) fn new(id: NodeId, count: u64) -> Machine {
        Machine {
            id,
            nodes: (1..=count)
                .map(|id| (NodeId(id), format!("node{id}")))
                .collect(),
            host: None,
            running: BTreeMap::new(),
            closed: BTreeMap::new(),
            reports: BTreeMap::new(),
            isolated_until_ms: 0,
            deleted: BTreeSet::new(),
            registry_file: Vec::new(),
            started_ms: 70 * id.0,
        }
    }

    pub(super) fn tick(&mut self, world: &mut World) {
        if world.now_ms >= self.started_ms && self.work(world).is_err() {
            self.crash(world);
        }
    }

    pub(super) fn receive(&mut self, world: &mut World, stream: StreamId, envelope: Envelope) {
        if let Some(node) = self.running.get_mut(&stream) {
            node.input(world, Input::Peer(PeerInput::Message(envelope)));
        }
    }

    pub(super) fn tell(&mut self, stream: StreamId, input: Input) {
        self.running
            .get_mut(&stream)
            .expect("it is running")
            .inputs
            .push_back(input);
    }

    pub(super) fn crash(&mut self, world: &mut World) {
        for mut node in std::mem::take(&mut self.running).into_values() {
            node.disk.crash(
                &Settings::default(),
                *world.rng.pick(&[IndexLoss::AllKept, IndexLoss::Suffix]),
            );
            self.closed.insert(node.id, node.disk);
        }
        (self.host, self.started_ms) = (
            None,
            world.now_ms + world.rng.pick(&[20, 20, 200, 800, 5_000]),
        );
        world.note(format!(
            "node {} is down until {}",
            self.id, self.started_ms
        ));
    }

    fn work(&mut self, world: &mut World) -> Result<(), Crashed> {
        if self.host.is_none() {
            self.host = Some(Host::new(
                self.id,
                Saved::decode(&self.registry_file).unwrap_or_default(),
            ));
            self.reports.clear();
            self.open(
                world,
                CopyId {
                    stream: StreamId::DEFAULT,
                    member: self.id,
                    name: DEFAULT.to_owned(),
                },
                self.nodes.clone(),
            );
        }
        let mut is_due = (world.now_ms - self.started_ms).is_multiple_of(ROUND_MS);
        for node in self.running.values_mut() {
            node.tick(world);
            if let Some(step) = node.step.take() {
                is_due = true;
                world.may_crash_at(step)?;
            }
        }
        if is_due { self.round(world) } else { Ok(()) }
    }

    fn round(&mut self, world: &mut World) -> Result<(), Crashed> {
        let host = self.host.as_mut().expect("it is up");
        let default = self.running.get_mut(&StreamId::DEFAULT).expect("it is up");
        let status = default.node.copy_status();
        if host.is_outdated(&status) {
            default.input(world, Input::Admin(AdminInput::Catalog { token: 0 }));
            let registry = default.registry.take().expect("it answers at once");
            if let Some(saved) = host.offer(Saved {
                registry,
                members: status.members.clone(),
            }) {
                self.registry_file = saved.encode();
                world.may_crash_at("save")?;
                host.adopt(saved);
            }
        }
        let running = self.running.values().skip(1).map(|one| {
            (
                one.id.clone(),
                CopyState::Running(Box::new(one.node.copy_status())),
            )
        });
        let now = Observation {
            now_ms: world.now_ms - self.started_ms,
            default: Some(status),
            copies: running
                .chain(self.closed.keys().map(|id| (id.clone(), CopyState::Closed)))
                .collect(),
            free_bytes: 1 << 40,
            segment_bytes_max: *world.rng.pick(&[16 << 10, 32 << 10]),
            ..Observation::default()
        };
        let reports = std::mem::take(&mut self.reports).into_iter();
        let reports =
            reports.map(|(from, bytes)| (from, Report::decode(&bytes).expect("it is whole")));
        host.round(&now, reports)
            .into_iter()
            .try_for_each(|action| self.execute(world, action))
    }

    fn execute(&mut self, world: &mut World, action: Action) -> Result<(), Crashed> {
        if !matches!(action, Action::Share(..) | Action::Report(_)) {
            world.note(format!("node {}: {action:?}", self.id));
        }
        match action {
            Action::Open(id, founders) => {
                world.check(!self.deleted.contains(&id), || {
                    format!("the deleted copy {id} is back")
                });
                self.open(world, id, founders);
                world.may_crash_at("open")?;
            }
            Action::Close(id) => {
                self.closed.insert(
                    id.clone(),
                    self.running.remove(&id.stream).expect("it is running").disk,
                );
                world.may_crash_at("close")?;
            }
            Action::Delete(id) => {
                world.deleting(&id);
                self.deleted.insert(id.clone());
                world.may_crash_at("delete")?;
                self.closed.remove(&id).expect("it is closed");
            }
            Action::Change(change) => {
                self.tell(
                    StreamId::DEFAULT,
                    Input::Admin(AdminInput::ChangeRegistry { token: 0, change }),
                );
                world.may_crash_at("propose")?;
            }
            Action::Place(id, placement, source) => {
                self.tell(id, Input::Admin(AdminInput::Place(placement, source)));
                world.may_crash_at("place")?;
            }
            Action::OfferLeadership(id, to) => {
                world.truth.entry(id).or_default().offered_to = Some(to);
                self.tell(id, Input::Admin(AdminInput::OfferLeadership(to)));
            }
            Action::Share(id, share) if self.running.contains_key(&id) => {
                self.tell(
                    id,
                    Input::Disk(DiskInput::SegmentBytes(share.segment_bytes)),
                );
                self.tell(id, Input::Disk(DiskInput::Free(share.free_bytes)));
            }
            Action::Share(..) => {}
            Action::Report(report) => world.reports.push((self.id, report.encode())),
        }
        Ok(())
    }

    fn open(&mut self, world: &mut World, id: CopyId, founders: Addresses) {
        let is_alone = self.running.values().all(|other| other.id.name != id.name);
        world.check(is_alone, || {
            format!("{id} is opened alongside another copy with the same name")
        });
        let disk = self
            .closed
            .remove(&id)
            .unwrap_or_else(|| Disk::new(world.seed, world.rng.draw()));
        self.running
            .insert(id.stream, RaftNode::open(world, id, founders, disk));
    }
}
