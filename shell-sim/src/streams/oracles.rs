//! Judges the streams by their sources, their disks and what the operator was told.

use std::collections::{BTreeMap, BTreeSet};

use kingbus_base::types::{NodeId, StreamId};
use kingbus_host::CopyId;
use kingbus_log::members::{Members, configured};
use kingbus_log::state::index::{Content, IndexOp};
use kingbus_log::state::streams::StreamChange;

use super::World;
use super::machine::Machine;
use super::source::Source;
use crate::runner::run::FailureKind;

/// A healthy stream acknowledges a commit at least this often, even across a leadership transfer.
const STALL_MS_MAX: u64 = 1_300;

/// What has happened to one stream.
#[derive(Default)]
pub(super) struct Truth {
    pub(super) source: Option<Source>,
    /// Whether it has had a fault or a request of its own.
    pub(super) is_disturbed: bool,
    pub(super) has_lost_copy: bool,
    pub(super) offered_to: Option<NodeId>,
    leader: Option<NodeId>,
    /// The latest membership that any copy has applied, and the size of the log at that time.
    members: (u64, Members),
    /// The last transaction that each copy has applied.
    applied: BTreeMap<NodeId, u64>,
}

impl World {
    pub(super) fn check(&mut self, holds: bool, text: impl FnOnce() -> String) {
        if !holds {
            self.outcome.fail(FailureKind::Correctness, text());
        }
    }

    pub(super) fn members_applied(&mut self, copy: &CopyId, log_bytes: u64, members: Members) {
        let latest = &mut self.truth.entry(copy.stream).or_default().members;
        let is_same_log = latest
            .1
            .founder()
            .zip(members.founder())
            .is_none_or(|(a, b)| a == b);
        if log_bytes > latest.0 {
            let roles: Vec<_> = members
                .iter()
                .map(|member| (member.id.0, member.role))
                .collect();
            *latest = (log_bytes, members);
            self.note(format!("{copy} has the members {roles:?}"));
        }
        self.check(is_same_log, || {
            format!("{copy} has bootstrapped the stream a second time")
        });
    }

    pub(super) fn elected(&mut self, copy: &CopyId) {
        self.note(format!("{copy} leads"));
        let truth = self.truth.entry(copy.stream).or_default();
        let is_first = truth.leader.replace(copy.member).is_none();
        let has_cause =
            is_first || truth.is_disturbed || truth.offered_to.take() == Some(copy.member);
        self.check(has_cause || !self.tests_isolation, || {
            format!("{copy} is elected in a healthy stream")
        });
    }

    pub(super) fn check_isolation(&mut self) {
        let stalled = self.truth.iter().find(|(_, truth)| {
            let is_stalled = |source: &Source| {
                source.acknowledged > 0 && source.acknowledged_ms + STALL_MS_MAX < self.now_ms
            };
            self.tests_isolation
                && !truth.is_disturbed
                && truth.source.as_ref().is_some_and(is_stalled)
        });
        if let Some((id, _)) = stalled {
            self.outcome.fail(
                FailureKind::Correctness,
                format!("the healthy stream {id} has stalled"),
            );
        }
    }

    pub(super) fn indexed(&mut self, copy: &CopyId, ops: &[IndexOp]) {
        for op in ops {
            let IndexOp::Row(row) = op else { continue };
            let Content::Chunk(chunk) = &row.content else {
                continue;
            };
            for (tsid, _, last) in chunk.gtids.ranges().filter(|_| !chunk.void) {
                let truth = self.truth.entry(copy.stream).or_default();
                truth.applied.insert(copy.member, last);
                let is_own = truth.source.as_ref().map(Source::uuid) == Some(tsid.uuid);
                self.check(is_own, || {
                    format!("{copy} has a transaction of another source")
                });
            }
        }
    }

    pub(super) fn dump_requested(&mut self, copy: &CopyId, stored: u64) {
        let acknowledged = self.truth[&copy.stream]
            .source
            .as_ref()
            .map_or(0, |source| source.acknowledged);
        self.check(stored >= acknowledged as u64, || {
            format!("{copy} has {stored} of {acknowledged} acknowledged transactions")
        });
    }

    pub(super) fn deleting(&mut self, copy: &CopyId) {
        let is_member = self
            .truth
            .get(&copy.stream)
            .is_some_and(|truth| truth.members.1.get(copy.member).is_some());
        self.check(!is_member || self.deletion(copy.stream).is_some(), || {
            format!("{copy} is deleted while it is a member")
        });
    }

    /// Returns whether a stream's deletion was confirmed, if it was requested.
    fn deletion(&self, id: StreamId) -> Option<bool> {
        self.operator
            .requests_for(id)
            .filter_map(|(change, is_confirmed)| {
                (*change == StreamChange::Delete).then_some(is_confirmed)
            })
            .max()
    }

    /// Describes what keeps the cluster from being as the operator wants it, and at rest.
    pub(super) fn convergence(&self, machines: &[Machine]) -> Result<(), String> {
        let require = |holds: bool, text: &str| holds.then_some(()).ok_or_else(|| text.to_owned());
        let registries: Option<Vec<_>> = machines
            .iter()
            .map(|one| Some(one.host.as_ref()?.view().registry()))
            .collect();
        let registries = registries.ok_or("a node is down")?;
        let registry = registries[0];
        require(
            registries
                .iter()
                .all(|other| other.streams == registry.streams),
            "the registries differ",
        )?;
        require(
            registry.last_id.0 >= self.operator.created(),
            "a stream was not created",
        )?;
        require(
            machines.iter().all(|one| one.closed.is_empty()),
            "a closed copy is left",
        )?;
        let leader = |id| {
            self.truth
                .get(id)
                .and_then(|truth: &Truth| truth.leader)
                .map(configured)
        };
        let led_by = |node| {
            registry
                .streams
                .keys()
                .filter(|id| leader(*id) == node)
                .count()
        };
        for id in (1..=registry.last_id.0).map(StreamId) {
            let require = |holds, text| require(holds, &format!("stream {id} {text}"));
            let copies: BTreeSet<_> = machines
                .iter()
                .filter_map(|one| Some(one.running.get(&id)?.id.member))
                .collect();
            let Some((key, stream)) = registry.streams.get_key_value(&id) else {
                require(self.deletion(id).is_some(), "has vanished")?;
                require(copies.is_empty(), "still has a copy")?;
                continue;
            };
            require(self.deletion(id) != Some(true), "was not deleted")?;
            require(stream.is_in_place(), "is not in place")?;
            let (truth, nodes) = (
                &self.truth[&id],
                copies
                    .iter()
                    .copied()
                    .map(configured)
                    .collect::<BTreeSet<_>>(),
            );
            require(
                nodes == stream.nodes() && truth.members.1.voters().eq(copies.clone()),
                "has voters that do not match its copies",
            )?;
            require(
                nodes.is_disjoint(&registry.drained) || nodes.len() == machines.len(),
                "is on a drained node",
            )?;
            let moves = self
                .operator
                .requests_for(id)
                .filter(|(change, _)| matches!(change, StreamChange::Move { .. }));
            if let Some((StreamChange::Move { nodes: wanted, .. }, true)) = moves.last() {
                require(
                    wanted.keys().eq(&nodes) || !registry.drained.is_empty(),
                    "is not where it was moved",
                )?;
            }
            let source = truth
                .source
                .as_ref()
                .ok_or("a stream has lost its initial source")?;
            require(
                source.acknowledged_ms > super::FAULTS_END_MS,
                "does not commit",
            )?;
            require(
                copies
                    .iter()
                    .all(|copy| truth.applied.get(copy) >= Some(&(source.acknowledged as u64))),
                "has a copy that lags",
            )?;
            let mut takers = nodes.difference(&registry.drained);
            require(
                takers.all(|node| led_by(Some(*node)) + 2 > led_by(leader(key))),
                "has a leader with too many streams",
            )?;
        }
        Ok(())
    }
}
