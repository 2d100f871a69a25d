//! Checks that what an operator was told about a stream comes about, and that leaders end up balanced
//! (docs/internals/streams.md).

use std::collections::BTreeSet;

use kingbus_base::types::{Index, NodeId, StreamId};
use kingbus_log::members::configured;
use kingbus_log::state::streams::{Registry, RegistryChange, StreamChange};

use crate::engine::{SimulatedStream, node_id, node_index};
use crate::oracles::{Verdict, Violation};

#[derive(Default)]
pub(crate) struct StreamRequests {
    /// Oldest first, each with whether it was confirmed.
    requests: Vec<(RegistryChange, bool)>,
    /// Whether the cluster has had a reason to move streams by itself.
    pub may_have_moved: bool,
    /// The streams that continue under a new ID, because a founder had failed.
    pub recreated: BTreeSet<StreamId>,
}

/// Checks a stream at the moment when the registry drops its initial source.
pub(crate) fn check_founded(stream: &SimulatedStream) -> Verdict {
    if stream
        .oracles
        .commands
        .behind(Index(u64::MAX))
        .source
        .is_some()
    {
        return Ok(());
    }
    let text = format!("stream {} has lost its initial source", stream.facts.id);
    Err(Violation::new("streams_follow_requests", text))
}

impl StreamRequests {
    /// Records a request, and returns its number.
    pub(crate) fn sent(&mut self, change: RegistryChange) -> usize {
        self.requests.push((change, false));
        self.requests.len() - 1
    }

    pub(crate) fn answered(&mut self, number: usize, is_confirmed: bool) {
        self.requests[number].1 = is_confirmed;
    }

    /// Describes a stream that is not as the operator wants it.
    pub(crate) fn pending(
        &self,
        registry: &Registry,
        streams: &[&SimulatedStream],
        cluster: &BTreeSet<NodeId>,
    ) -> Option<String> {
        let created = self
            .requests
            .iter()
            .filter(|request| matches!(request, (RegistryChange::Create(_), true)));
        if (created.count() + self.recreated.len()) as u64 > registry.last_id.0 {
            return Some("a stream was not created".to_owned());
        }
        (1..=registry.last_id.0).map(StreamId).find_map(|id| {
            let problem = self.problem(id, registry, streams, cluster)?;
            Some(format!("stream {id} {problem}"))
        })
    }

    fn problem(
        &self,
        id: StreamId,
        registry: &Registry,
        streams: &[&SimulatedStream],
        cluster: &BTreeSet<NodeId>,
    ) -> Option<&'static str> {
        let requests = self
            .requests
            .iter()
            .filter_map(|(change, is_confirmed)| match change {
                RegistryChange::Stream(of, _, change) if *of == id => Some((change, *is_confirmed)),
                _ => None,
            });
        let deletions = requests
            .clone()
            .filter(|(change, _)| **change == StreamChange::Delete);
        let deletion = deletions.map(|(_, is_confirmed)| is_confirmed).max();
        let simulated = streams.iter().find(|stream| stream.facts.id == id);
        let present = simulated
            .into_iter()
            .flat_map(|stream| stream.nodes.iter())
            .filter(|(_, member)| !member.is_absent);
        let mut copies = BTreeSet::from_iter(present.map(|(node, _)| node_id(node)));
        // A removed node no longer hears of the registry.
        copies.retain(|copy| cluster.contains(&configured(*copy)));
        let Some(stream) = registry.streams.get(&id) else {
            let is_recreated = self.recreated.contains(&id);
            let has_ingested =
                simulated.is_some_and(|stream| !stream.oracles.history.executed().is_empty());
            return first(&[
                (deletion.is_none() && !is_recreated, "has vanished"),
                (
                    is_recreated && has_ingested,
                    "was created again although it had binlog",
                ),
                (!copies.is_empty(), "still has a copy"),
            ]);
        };
        let Some(simulated) = simulated.filter(|_| stream.is_in_place()) else {
            return Some("is not in place");
        };
        let nodes = BTreeSet::from_iter(copies.iter().copied().map(configured));
        let mut moves = requests.filter(|(change, _)| matches!(change, StreamChange::Move { .. }));
        let is_elsewhere = match moves.next_back() {
            Some((StreamChange::Move { nodes: wanted, .. }, true)) => !wanted.keys().eq(&nodes),
            _ => false,
        };
        let leader = |stream: &SimulatedStream| {
            stream
                .oracles
                .elections
                .leader()
                .map(|node| configured(node_id(node)))
        };
        let led_by = |node| {
            streams
                .iter()
                .filter(|stream| !stream.facts.is_deleted && leader(stream) == node)
                .count()
        };
        let is_unbalanced = nodes.len() > 1
            && nodes
                .difference(&registry.drained)
                .any(|node| led_by(Some(*node)) + 2 <= led_by(leader(simulated)));
        first(&[
            (deletion == Some(true), "was not deleted"),
            (nodes != stream.nodes(), "has misplaced copies"),
            (
                copies
                    .iter()
                    .any(|copy| simulated.nodes[node_index(*copy)].reported.has_given_up),
                "has a wiped copy",
            ),
            (
                !simulated.oracles.members.last().voters().eq(copies),
                "has voters that do not match its copies",
            ),
            (
                !nodes.is_disjoint(&registry.drained)
                    && nodes.len() <= cluster.difference(&registry.drained).count(),
                "is on a drained node",
            ),
            (
                is_elsewhere && !self.may_have_moved,
                "is not where it was moved",
            ),
            (is_unbalanced, "has a leader with too many streams"),
        ])
    }
}

fn first(problems: &[(bool, &'static str)]) -> Option<&'static str> {
    problems
        .iter()
        .find_map(|(is_there, text)| is_there.then_some(*text))
}
