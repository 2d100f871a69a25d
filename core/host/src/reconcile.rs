//! Compares the registry with this node's copies, and decides what to do about the differences.

use std::collections::{BTreeMap, BTreeSet};

use kingbus_api::streams::CopyStatus;
use kingbus_base::types::{NodeId, StreamId};
use kingbus_base::version::Version;
use kingbus_log::members::configured;
use kingbus_log::state::catalog::SourceDefinition;
use kingbus_log::state::streams::{Addresses, Placement, RegistryChange, Stream, StreamChange};

use crate::balance::Balancer;
use crate::copy::{CopyId, CopyState};
use crate::founding::Founding;
use crate::invariants::assert_action;
use crate::shares::{Share, Shares};
use crate::view::{Endpoints, Report, Saved, View};

/// [`Host::round`] must be called at least this often.
pub const ROUND_MS: u64 = 500;

const REPORT_MS: u64 = 1_000;

/// An action that has had no effect is repeated after this long.
const RETRY_MS: u64 = 1_000;
const REOPEN_MS: u64 = 30_000;

/// Maximum number of registry changes in flight, which leaves room for operators' requests.
const CHANGES_MAX: usize = 32;

/// The precision of the durations of the alerts that a host raises.
const TRACK_ALERTS_MS: u64 = 5_000;

/// A recovery has disk threads of its own, so it starts only while fewer copies than this are busy.
const RECOVERIES_MAX: usize = 8;

/// The state of this node at the start of a round.
#[derive(Debug, Default)]
pub struct Observation {
    pub now_ms: u64,
    /// `None` while the default stream is not running.
    pub default: Option<CopyStatus>,
    /// Every copy on the disk.
    pub copies: BTreeMap<CopyId, CopyState>,
    /// Why a stream's own port cannot be opened.
    pub port_errors: BTreeMap<StreamId, String>,
    pub endpoints: Endpoints,
    pub zone: Option<String>,
    pub segment_bytes_max: u64,
}

/// A step for the shell. Any of them may fail without notice.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Action {
    /// Run a copy, creating its directory if necessary. Without initial members it waits for a leader.
    Open(CopyId, Addresses),
    Close(CopyId),
    /// Delete the directory of a copy that is not running.
    Delete(CopyId),
    /// Force a new cluster on a copy that is not running, as [`crate::recovery::recover_copy`] says.
    Recover(CopyId, Box<Stream>),
    /// Propose this through the default stream.
    Change(Box<RegistryChange>),
    /// Pass a placement and the initial source to the running copy.
    Place(StreamId, Placement, Option<Box<SourceDefinition>>),
    /// Pass the cluster version of the default stream to the running copy.
    AdoptVersion(StreamId, Version),
    OfferLeadership(StreamId, NodeId),
    Share(StreamId, Share),
    /// Send this to all other nodes.
    Report(Report),
}

/// An action that is not repeated in every round.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Paced {
    Reopen(CopyId),
    Place(StreamId),
    AdoptVersion(StreamId),
    Change(StreamId),
    Share,
    Report,
    Address,
    TrackAlerts,
}

/// The state machine of a node's process, above its Raft nodes.
#[derive(Debug, Default)]
pub struct Host {
    view: View,
    balancer: Balancer,
    founding: Founding,
    /// The copies that have been closed in order to be recovered.
    unrecovered: BTreeSet<CopyId>,
    shares: Shares,
    /// The earliest time at which each action is repeated.
    due_ms: BTreeMap<Paced, u64>,
    /// Whether the default stream has lost its registry. `None` until it has offered one.
    is_lost: Option<bool>,
    /// Whether the cluster was recovered from a node that did not have this node's newest streams.
    has_newer_streams: bool,
}

impl Host {
    pub fn new(node: NodeId, saved: Saved) -> Host {
        Host {
            view: View {
                node: configured(node),
                saved,
                ..View::default()
            },
            ..Host::default()
        }
    }

    pub fn view(&self) -> &View {
        &self.view
    }

    /// Whether the default stream's registry should be passed to [`offer`](Self::offer). A node that is
    /// still replaying its log would bring back deleted streams.
    pub fn is_outdated(&self, default: &CopyStatus) -> bool {
        default.is_current
            && (self.is_lost.is_none()
                || default.registry_version != self.view.registry().version
                || default.members != *self.view.members())
    }

    /// Returns what must be written to the disk and then passed to [`adopt`](Self::adopt), if anything.
    pub fn offer(&mut self, mut new: Saved) -> Option<Saved> {
        let old = &self.view.saved;
        let is_lost =
            new.registry.last_id == StreamId::DEFAULT && old.registry.last_id != StreamId::DEFAULT;
        self.is_lost = Some(is_lost);
        self.has_newer_streams = new.registry.version > old.registry.version
            && new.registry.last_id < old.registry.last_id;
        if is_lost || self.has_newer_streams || new.registry.version <= old.registry.version {
            new.registry.clone_from(&old.registry);
        }
        (new != *old).then_some(new)
    }

    pub fn adopt(&mut self, saved: Saved) {
        let (old, new) = (self.view.registry(), &saved.registry);
        assert!(
            new.version >= old.version,
            "the saved registry is never replaced by an older one"
        );
        // A stream that has changed need not wait for its next step.
        self.due_ms.retain(|paced, _| {
            let (Paced::Change(id) | Paced::Place(id)) = paced else {
                return true;
            };
            old.streams.get(id) == new.streams.get(id)
        });
        if old.streams.is_empty() {
            self.view.reports.retain(|node, _| *node == self.view.node);
        }
        self.view.saved = saved;
    }

    /// Whether operators' changes can be planned on this node's registry.
    pub fn has_registry(&self, version: u64, members: &[NodeId]) -> bool {
        self.is_lost == Some(false)
            && self.view.registry().version >= version
            && self.view.members().keys().eq(members)
    }

    /// Decides on the next actions. `reports` are those that have arrived since the last round.
    pub fn round(
        &mut self,
        now: &Observation,
        reports: impl IntoIterator<Item = (NodeId, Report)>,
    ) -> Vec<Action> {
        self.view.now_ms = now.now_ms;
        for (from, report) in reports {
            self.view.receive(configured(from), report);
        }
        let own = report(
            now,
            self.view
                .reports
                .get(&self.view.node)
                .map(|last| &last.report),
        );
        self.view.record(self.view.node, own);
        self.due_ms.retain(|_, due_ms| *due_ms > now.now_ms);
        let mut round = Round {
            view: &self.view,
            now,
            due_ms: &mut self.due_ms,
            unrecovered: &mut self.unrecovered,
            actions: Vec::new(),
        };
        round.release_copies();
        for (id, stream) in &self.view.registry().streams {
            round.run_copy(*id, stream);
        }
        if let Some(is_lost) = self.is_lost {
            round.maintain_registry(is_lost, self.has_newer_streams);
        }
        let leads = now.default.iter().any(|status| status.summary.is_leader);
        for (id, change) in self.founding.overdue(&self.view) {
            if leads {
                round.change(id, change);
            }
        }
        let default = now.default.iter().map(|status| (StreamId::DEFAULT, status));
        let others = now
            .copies
            .iter()
            .filter_map(|(copy, state)| Some((copy.stream, state.status()?)));
        let running: Vec<_> = default.chain(others).collect();
        if round.is_due(Paced::Share, REPORT_MS) || self.shares.is_outdated(&running) {
            let shares = self.shares.divide(&running, now.segment_bytes_max);
            round.actions.extend(
                shares
                    .into_iter()
                    .map(|(id, share)| Action::Share(id, share)),
            );
        }
        round.report();
        let offer = self.balancer.next(&self.view);
        round
            .actions
            .extend(offer.map(|(id, to)| Action::OfferLeadership(id, to)));
        for action in &round.actions {
            assert_action(&self.view, now, action);
        }
        let tracks_alerts = round.is_due(Paced::TrackAlerts, TRACK_ALERTS_MS);
        let actions = round.actions;
        if tracks_alerts {
            self.view.track_alerts();
        }
        actions
    }
}

fn report(now: &Observation, last: Option<&Report>) -> Report {
    let default = now
        .default
        .iter()
        .map(|status| (StreamId::DEFAULT, status.summary.clone()));
    let mut report = Report {
        endpoints: now.endpoints.clone(),
        copies: default.collect(),
        failures: now.port_errors.clone(),
    };
    for (copy, state) in &now.copies {
        match state {
            CopyState::Running(status) => {
                drop(report.copies.insert(copy.stream, status.summary.clone()))
            }
            CopyState::Failed(text) => drop(report.failures.insert(copy.stream, text.clone())),
            // The alert stays while the copy is being tried again.
            CopyState::Closed | CopyState::Busy => {
                let text = last.and_then(|last| last.failures.get(&copy.stream));
                report
                    .failures
                    .extend(text.map(|text| (copy.stream, text.clone())));
            }
        }
    }
    report
}

struct Round<'a> {
    view: &'a View,
    now: &'a Observation,
    due_ms: &'a mut BTreeMap<Paced, u64>,
    unrecovered: &'a mut BTreeSet<CopyId>,
    actions: Vec<Action>,
}

impl Round<'_> {
    fn release_copies(&mut self) {
        let registry = self.view.registry();
        self.unrecovered
            .retain(|copy| self.now.copies.contains_key(copy));
        let copies = self.now.copies.iter();
        for (copy, state) in
            copies.filter(|(copy, _)| registry.is_released(copy.stream, copy.member))
        {
            let action = match state {
                CopyState::Running(_) => Action::Close(copy.clone()),
                CopyState::Closed | CopyState::Failed(_) => Action::Delete(copy.clone()),
                CopyState::Busy => continue,
            };
            self.actions.push(action);
        }
    }

    fn run_copy(&mut self, id: StreamId, stream: &Stream) {
        let copy_of = |member| CopyId {
            stream: id,
            member,
            name: stream.name.clone(),
        };
        // The oldest copy runs until it is released and deleted, and only then its replacement.
        let oldest = self.now.copies.range(copy_of(NodeId(0))..).next();
        let Some((copy, state)) = oldest.filter(|(copy, _)| copy.stream == id) else {
            let mut voters = stream.placement.voters.keys().copied();
            match voters.find(|member| configured(*member) == self.view.node) {
                // Every founder had a directory. With an empty one it might found the stream again.
                Some(member) if !stream.is_new() && stream.founders.contains_key(&member) => {
                    self.change(id, StreamChange::Rebuild(member))
                }
                Some(member) => self.open(copy_of(member), stream),
                None => {}
            }
            return;
        };
        if configured(copy.member) != self.view.node
            || stream.members().all(|one| one != copy.member)
        {
            return;
        }
        let recovering = stream.recovering_member();
        let is_chosen = recovering == Some(copy.member);
        match state {
            // It still belongs to the Raft group that has lost its quorum.
            CopyState::Running(status)
                if recovering.is_some() && status.placement_version <= stream.reached_version =>
            {
                if is_chosen {
                    self.unrecovered.insert(copy.clone());
                    self.actions.push(Action::Close(copy.clone()));
                } else if status.is_stable_leader
                    && recovering.is_some_and(|chosen| !self.view.is_reachable(configured(chosen)))
                {
                    // The chosen node has not returned, and an operator has recovered this copy instead.
                    self.lead(id, stream, status);
                }
            }
            CopyState::Closed if is_chosen && self.unrecovered.contains(copy) => {
                self.recover(copy, stream)
            }
            CopyState::Failed(_) if !self.is_due(Paced::Reopen(copy.clone()), REOPEN_MS) => {}
            CopyState::Closed | CopyState::Failed(_) => self.open(copy.clone(), stream),
            CopyState::Running(status) if status.is_wiped => {
                self.change(id, StreamChange::Rebuild(copy.member))
            }
            CopyState::Running(status) if status.summary.is_leader => self.lead(id, stream, status),
            CopyState::Running(_) | CopyState::Busy => {}
        }
    }

    fn recover(&mut self, copy: &CopyId, stream: &Stream) {
        let busy = self
            .now
            .copies
            .values()
            .filter(|state| matches!(state, CopyState::Busy));
        let starting = self
            .actions
            .iter()
            .filter(|action| matches!(action, Action::Recover(..)));
        if busy.count() + starting.count() < RECOVERIES_MAX {
            self.unrecovered.remove(copy);
            self.actions
                .push(Action::Recover(copy.clone(), Box::new(stream.clone())));
        }
    }

    fn open(&mut self, copy: CopyId, stream: &Stream) {
        // Clients find a stream by its name, so a deleted one is closed before its namesake opens.
        let is_open = |state: &CopyState| matches!(state, CopyState::Running(_) | CopyState::Busy);
        if self
            .now
            .copies
            .iter()
            .any(|(other, state)| other.name == copy.name && is_open(state))
        {
            return;
        }
        let founders = stream
            .founders
            .contains_key(&copy.member)
            .then(|| stream.founders.clone());
        self.actions
            .push(Action::Open(copy, founders.unwrap_or_default()));
    }

    /// Carries the placement from the registry into the stream, and its progress back.
    fn lead(&mut self, id: StreamId, stream: &Stream, status: &CopyStatus) {
        if let Some(default) = &self.now.default
            && default.cluster_version > status.cluster_version
            && self.is_due(Paced::AdoptVersion(id), RETRY_MS)
        {
            self.actions
                .push(Action::AdoptVersion(id, default.cluster_version));
        }
        // The source comes only afterwards, so a stream that is created again has acknowledged nothing.
        if stream.is_new() {
            if status.is_stable_leader {
                self.change(id, StreamChange::Founded);
            }
        } else if status.placement_version < stream.placement.version {
            if self.is_due(Paced::Place(id), ROUND_MS) {
                self.actions.push(Action::Place(
                    id,
                    stream.placement.clone(),
                    stream.source.clone(),
                ));
            }
        } else if status.is_stable_leader && !stream.is_in_place() {
            self.change(
                id,
                StreamChange::Progress {
                    version: status.placement_version,
                    members: status.members.keys().copied().collect(),
                    voters: status.summary.voters.clone(),
                },
            );
        }
    }

    fn maintain_registry(&mut self, is_lost: bool, has_newer_streams: bool) {
        let (view, zone) = (self.view, &self.now.zone);
        let registry = view.registry();
        if is_lost {
            self.propose(StreamId::DEFAULT, RegistryChange::Restore(registry.clone()));
        } else if has_newer_streams {
            self.propose(StreamId::DEFAULT, RegistryChange::Merge(registry.clone()));
        } else if registry.zones.get(&view.node) != zone.as_ref() {
            self.propose(
                StreamId::DEFAULT,
                RegistryChange::Zone(view.node, zone.clone()),
            );
        } else if self
            .now
            .default
            .as_ref()
            .is_some_and(|status| status.summary.is_leader)
            && let Some((id, change)) = view
                .next_address_change()
                .or_else(|| view.next_automatic_move())
        {
            self.change(id, change);
        }
    }

    /// Proposes a change of a stream if it would make a difference.
    fn change(&mut self, id: StreamId, change: StreamChange) {
        let stream = &self.view.registry().streams[&id];
        let mut changed = stream.clone();
        if changed.apply(&change).is_ok() && changed != *stream {
            self.propose(id, RegistryChange::Stream(id, changed.name, change));
        }
    }

    fn propose(&mut self, id: StreamId, change: RegistryChange) {
        let is_current = self
            .now
            .default
            .as_ref()
            .is_some_and(|status| status.is_current);
        let in_flight = self
            .due_ms
            .keys()
            .filter(|paced| matches!(paced, Paced::Change(_)));
        if is_current && in_flight.count() < CHANGES_MAX && self.is_due(Paced::Change(id), RETRY_MS)
        {
            self.actions.push(Action::Change(Box::new(change)));
        }
    }

    /// Until there are streams, a node tells the others only its MySQL port, which replicas need.
    fn report(&mut self) {
        let own = &self.view.reports[&self.view.node].report;
        if self.view.has_streams() {
            if self.is_due(Paced::Report, REPORT_MS) {
                self.actions.push(Action::Report(own.clone()));
            }
            return;
        }
        let address = &own.endpoints.mysql;
        if !address.is_empty() && self.is_due(Paced::Address, REPORT_MS) {
            self.actions
                .push(Action::Report(Report::of_address(address)));
        }
    }

    fn is_due(&mut self, paced: Paced, pause_ms: u64) -> bool {
        let is_due = !self.due_ms.contains_key(&paced);
        self.due_ms
            .entry(paced)
            .or_insert(self.now.now_ms + pause_ms);
        is_due
    }
}
