//! Decides whether one stream still has a quorum, and otherwise from which copy it continues.

use std::collections::BTreeMap;

use kingbus_base::injected::{Bug, injected};
use kingbus_base::types::{NodeId, StreamId};
use kingbus_log::members::{Members, configured};
use kingbus_log::state::catalog::Command;
use kingbus_log::state::streams::Stream;
use kingbus_log::{NewCluster, Recovered};

use super::{LogSummary, Survivors, VERSION_GAP};

#[derive(Clone, Debug)]
pub struct StreamPlan {
    pub id: StreamId,
    pub name: String,
    /// By member ID.
    pub copies: BTreeMap<NodeId, CopyCondition>,
    pub outcome: Outcome,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CopyCondition {
    Present {
        transactions: u64,
    },
    /// Its node survives, but the data directory was not given.
    Uninspected,
    /// It has no directory, or has not received anything.
    Empty,
    Corrupt,
    /// Its node is not among the survivors.
    Lost,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Outcome {
    HasQuorum,
    /// It continues from this member's copy.
    Recover(NodeId),
    /// The answer depends on copies that were not inspected.
    Undecided,
    /// The copies have committed different entries.
    Diverged,
    NoCopy,
}

type Logs<'a> = BTreeMap<NodeId, &'a LogSummary>;

/// Returns what to append to the copy from which a stream is being recovered, or `None` if that has been
/// done. The placement marks it as done, and is committed together with the new membership.
pub fn recover_copy(stream: &Stream, log: &Recovered) -> Result<Option<NewCluster>, &'static str> {
    if log.applied.catalog.placement.version > stream.reached_version {
        return Ok(None);
    }
    let summary = LogSummary::of(log);
    if summary.is_empty() {
        return Err(
            "this copy is empty, so the stream cannot be recovered from it. Bring back a node that has \
             a copy, or delete the stream",
        );
    }
    let catalog = &summary.state.catalog;
    let mut commands = Vec::new();
    if let Some(source) = &stream.source
        && catalog.placement.version == 0
        && catalog.source.is_none()
    {
        commands.push(Command::SetSource {
            by: 0,
            number: 0,
            definition: Some((**source).clone()),
        });
    }
    commands.push(Command::Place(stream.placement.clone()));
    Ok(Some(NewCluster {
        commands,
        learners: Vec::new(),
    }))
}

impl Survivors {
    /// Decides on a stream, and records the decision in its registry entry.
    pub(super) fn plan_stream(&self, id: StreamId, stream: &mut Stream) -> StreamPlan {
        let (copies, logs) = self.copies_of(id, stream);
        let uninspected = copies
            .iter()
            .filter(|(_, condition)| **condition == CopyCondition::Uninspected);
        let uninspected = Vec::from_iter(uninspected.map(|(member, _)| *member));
        let outcome = if uninspected.is_empty() {
            compare(&logs)
        } else {
            presume(stream, &logs, &uninspected)
        };
        record(stream, &logs, outcome);
        StreamPlan {
            id,
            name: stream.name.clone(),
            copies,
            outcome,
        }
    }

    fn copies_of(
        &self,
        id: StreamId,
        stream: &Stream,
    ) -> (BTreeMap<NodeId, CopyCondition>, Logs<'_>) {
        let mut copies = BTreeMap::new();
        for member in stream.members() {
            let node = configured(member);
            let condition = match self.directory(node) {
                Some(_) => CopyCondition::Empty,
                None if self.named.contains(&node) => CopyCondition::Uninspected,
                None => CopyCondition::Lost,
            };
            copies.insert(member, condition);
        }
        let mut logs = Logs::new();
        for directory in self.directories() {
            // A node that knows of a copy's release may have begun to delete it.
            let found = directory.copies.iter().find(|(copy, _)| {
                copy.stream == id && !directory.saved.registry.is_released(id, copy.member)
            });
            let Some((copy, log)) = found else { continue };
            let condition = match log {
                None => CopyCondition::Corrupt,
                Some(log) if log.is_empty() => CopyCondition::Empty,
                Some(log) => CopyCondition::Present {
                    transactions: log.state.executed.count(),
                },
            };
            copies.insert(copy.member, condition);
            logs.extend(log.iter().map(|log| (copy.member, log)));
        }
        (copies, logs)
    }
}

/// Decides with all surviving copies at hand.
fn compare(logs: &Logs<'_>) -> Outcome {
    let usable = logs.iter().filter(|(_, log)| !log.is_empty());
    let Some((first, _)) = usable.clone().next() else {
        return Outcome::NoCopy;
    };
    if logs.keys().any(|member| can_lead(*member, logs)) {
        return Outcome::HasQuorum;
    }
    if injected(Bug::RecoveryTakesAnyCopy) {
        return Outcome::Recover(*first);
    }
    match LogSummary::most_complete(usable.map(|(member, log)| (*member, *log))) {
        Some((member, _)) => Outcome::Recover(member),
        None => Outcome::Diverged,
    }
}

/// Whether the surviving copies would elect this one, and could commit all of its log.
fn can_lead(candidate: NodeId, logs: &Logs<'_>) -> bool {
    let own = logs[&candidate];
    let has_quorum = |members: &Members| {
        let voters = logs.iter().filter(|(id, log)| {
            let is_same_disk = members
                .get(**id)
                .is_some_and(|known| known.disk == log.disk);
            is_same_disk && log.last() <= own.last()
        });
        members.is_quorum(&Vec::from_iter(voters.map(|(id, _)| *id)))
    };
    let may_campaign = own.memberships.first().is_some_and(|members| {
        members.is_voter(candidate) || members.outgoing().any(|id| id == candidate)
    });
    may_campaign
        && own.memberships.iter().all(has_quorum)
        && logs.values().all(|other| own.covers(other))
}

/// Decides from the registry. It never chooses between copies that it cannot compare.
fn presume(stream: &Stream, logs: &Logs<'_>, uninspected: &[NodeId]) -> Outcome {
    // An earlier run has chosen that copy, which may have continued the stream since.
    if let Some(member) = stream.recovering_member()
        && uninspected.contains(&member)
    {
        return Outcome::Recover(member);
    }
    let usable = logs.iter().filter(|(_, log)| !log.is_empty());
    let mut present = Vec::from_iter(usable.map(|(member, _)| *member));
    present.extend(uninspected);
    let members = stream.members().count();
    let left = stream.members().filter(|id| present.contains(id)).count();
    // The registry does not say who votes during a move.
    let is_settled =
        stream.is_in_place() || stream.recovering_member().is_some() && stream.leaving.is_empty();
    let has_quorum = left == members || is_settled && 2 * left > members;
    if has_quorum || logs.keys().any(|member| can_lead(*member, logs)) {
        return Outcome::HasQuorum;
    }
    match present[..] {
        // The copy of a new stream is probably empty.
        [only] if !stream.is_new() => Outcome::Recover(only),
        _ => Outcome::Undecided,
    }
}

fn record(stream: &mut Stream, logs: &Logs<'_>, outcome: Outcome) {
    let was_in_place = stream.is_in_place();
    let versions = logs.values().map(|log| log.state.catalog.placement.version);
    let newest = versions.fold(stream.placement.version, u64::max);
    let was_current = newest == stream.placement.version;
    let version = newest + VERSION_GAP;
    stream.placement.version = version;
    // No surviving copy is deleted before a leader with the new placement has done without it.
    for member in Vec::from_iter(stream.members().chain(logs.keys().copied())) {
        let issued = stream.issued.entry(configured(member)).or_insert(member);
        *issued = member.max(*issued);
        if !stream.placement.voters.contains_key(&member) {
            stream.leaving.insert(member, version);
        }
    }
    if let Outcome::Recover(member) = outcome {
        // An uninspected copy may have been recovered already, and must not be recovered twice.
        if stream.recovering_member() != Some(member) || logs.contains_key(&member) {
            stream.recover_from(member);
        }
    } else if stream.recovering_member().is_some() {
        stream.set_founded();
    } else if was_in_place && was_current && stream.leaving.is_empty() {
        stream.reached_version = version;
    }
}
