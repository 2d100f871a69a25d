//! Chooses the nodes of a stream, and checks an operator's choice.

use std::collections::BTreeSet;
use std::fmt::Display;

use kingbus_api::refusal::{ErrorCode, Refusal};
use kingbus_api::streams::{DEFAULT, parse_name};
use kingbus_base::types::{NodeId, StreamId};
use kingbus_log::members::{MemberChange, configured};
use kingbus_log::state::streams::{Addresses, RegistryChange, Stream, StreamChange};

use crate::view::View;

/// Automatic moves start only while fewer streams than this are moving. Each copies a whole log.
const MOVES_MAX: usize = 8;

pub const COPIES_DEFAULT: usize = 3;

/// Where an operator wants a stream. What is omitted is chosen automatically.
#[derive(Clone, Debug, Default)]
pub struct NodeChoice {
    pub nodes: Option<Vec<NodeId>>,
    pub copies: Option<usize>,
}

fn invalid(text: impl Display) -> Refusal {
    Refusal::new(ErrorCode::InvalidRequest, text)
}

impl View {
    /// Places a new stream. Its reachable nodes found it, and the others join when they are back.
    pub fn plan_create(
        &self,
        mut stream: Stream,
        choice: &NodeChoice,
    ) -> Result<RegistryChange, Refusal> {
        parse_name(&stream.name).map_err(invalid)?;
        if self.members().is_empty() {
            return Err(Refusal::unavailable(
                "This node has no leader yet. Try again.",
            ));
        }
        if self.nodes().len() < self.members().len() || self.nodes().contains_key(&NodeId(0)) {
            return Err(Refusal::rejected(
                "Streams need node IDs below 1000. Replace the other nodes.",
            ));
        }
        if let Some(source) = stream
            .source
            .as_ref()
            .filter(|_| self.registry().named(&stream.name).is_none())
        {
            self.check_source(None, &source.server().to_string(), None)?;
        }
        stream.copies = COPIES_DEFAULT;
        let (nodes, copies) = self.resolve(&stream, choice)?;
        stream.place(&nodes);
        (stream.founders, stream.copies) = (nodes, copies);
        stream.founders.retain(|node, _| self.is_reachable(*node));
        if 2 * stream.founders.len() <= stream.nodes().len() {
            return Err(Refusal::unavailable(
                "Too few of the stream's nodes are reachable for a quorum.",
            ));
        }
        Ok(RegistryChange::Create(stream))
    }

    pub fn plan_move(&self, name: &str, choice: &NodeChoice) -> Result<RegistryChange, Refusal> {
        let (_, stream) = self.find(name)?;
        let (version, (nodes, copies)) = (stream.placement.version, self.resolve(stream, choice)?);
        self.plan_change(
            name,
            StreamChange::Move {
                version,
                nodes,
                copies,
            },
        )
    }

    pub fn plan_rebuild(&self, name: &str, node: NodeId) -> Result<RegistryChange, Refusal> {
        let (id, stream) = self.find(name)?;
        let voters = &stream.placement.voters;
        match voters.keys().find(|member| configured(**member) == node) {
            None if stream.has_copy_on(node) => Err(Refusal::rejected(format!(
                "Stream '{name}' is moving off node {node}, and may still need that copy."
            ))),
            None => Err(Refusal::rejected(format!(
                "Stream '{name}' is not on node {node}."
            ))),
            Some(_) if voters.len() == 1 || self.leader(id).is_none() => Err(Refusal::rejected(
                format!("Stream '{name}' has no quorum of other copies to rebuild from."),
            )),
            Some(_) if self.needs_lost_voter(id, stream, node) => Err(Refusal::rejected(format!(
                "Stream '{name}' has no quorum without its copy on node {node}, because another of its nodes \
                 is no longer a member. Add a node with `kingbus members add` first."
            ))),
            Some(member) => self.plan_change(name, StreamChange::Rebuild(*member)),
        }
    }

    /// Whether a quorum without `node` needs a voter that has left the cluster and has no replacement.
    fn needs_lost_voter(&self, id: StreamId, stream: &Stream, node: NodeId) -> bool {
        let (cluster, placed) = (self.nodes(), stream.nodes());
        let voters = self
            .best_copy(id)
            .into_iter()
            .flat_map(|(_, copy)| &copy.voters);
        let (lost, left): (Vec<_>, Vec<_>) = voters
            .map(|voter| configured(*voter))
            .filter(|voter| *voter != node)
            .partition(|voter| placed.contains(voter) && !cluster.contains_key(voter));
        !lost.is_empty() && left.len() <= lost.len()
    }

    pub fn plan_change(&self, name: &str, change: StreamChange) -> Result<RegistryChange, Refusal> {
        Ok(RegistryChange::Stream(
            self.find(name)?.0,
            name.to_owned(),
            change,
        ))
    }

    pub fn plan_drain(&self, node: NodeId, is_drained: bool) -> Result<RegistryChange, Refusal> {
        self.address(node)?;
        let others = self
            .eligible()
            .into_iter()
            .filter(|other| *other != node)
            .count();
        let is_stuck =
            |stream: &&Stream| stream.nodes().contains(&node) && stream.nodes().len() > others;
        match self.registry().streams.values().find(is_stuck) {
            Some(stream) if is_drained => Err(Refusal::rejected(format!(
                "Stream '{}' needs {} nodes, and only {others} would be left. Add a node first.",
                stream.name,
                stream.nodes().len()
            ))),
            Some(_) | None => Ok(RegistryChange::Drain(node, is_drained)),
        }
    }

    /// Checks that a membership change leaves each moving stream a quorum. The leader checks the other
    /// streams against the registry, which does not say who votes during a move.
    pub fn check_removal(&self, changes: &[MemberChange]) -> Result<(), Refusal> {
        let staying = self
            .members()
            .keys()
            .filter(|id| !changes.contains(&MemberChange::Remove(**id)));
        let staying: BTreeSet<NodeId> = staying.copied().map(configured).collect();
        let loses_quorum = |voters: &[NodeId]| {
            let left = voters
                .iter()
                .filter(|voter| staying.contains(&configured(**voter)));
            2 * left.count() <= voters.len()
        };
        let nodes = self.nodes();
        for (id, stream) in &self.registry().streams {
            let is_lost = |node: &&NodeId| !staying.contains(node) && stream.has_copy_on(**node);
            let Some(node) = nodes.keys().find(is_lost) else {
                continue;
            };
            if !stream.is_founded {
                let text = format!(
                    "Stream '{}' cannot start without node {node}. Start the node, or delete the stream \
                     first.",
                    stream.name
                );
                return Err(Refusal::new(ErrorCode::WouldLoseQuorum, text));
            }
            // Reports omit the outgoing voters, but a reachable leader has a quorum of those too.
            let leader = self.best_copy(*id).filter(|(_, copy)| copy.is_leader);
            let voters = leader.map_or(&[][..], |(_, copy)| &copy.voters);
            let wanted = Vec::from_iter(stream.placement.voters.keys().copied());
            if !stream.is_in_place() && (loses_quorum(voters) || loses_quorum(&wanted)) {
                let text = format!(
                    "Stream '{}' is being moved, and may need node {node} for a quorum. Start the node and \
                     let the move finish, or move the stream back. If its quorum is permanently lost, use \
                     `kingbus recover`.",
                    stream.name
                );
                return Err(Refusal::new(ErrorCode::WouldLoseQuorum, text));
            }
        }
        Ok(())
    }

    /// Looks up a stream other than the default one.
    pub fn find(&self, name: &str) -> Result<(StreamId, &Stream), Refusal> {
        self.registry()
            .named(name)
            .ok_or_else(|| match parse_name(name) {
                Ok(_) if name == DEFAULT => {
                    Refusal::rejected("The stream 'default' cannot be moved, changed or deleted.")
                }
                Ok(_) => Refusal::new(
                    ErrorCode::NotFound,
                    format!("There is no stream '{name}'. See `kingbus streams list`."),
                ),
                Err(text) => Refusal::new(ErrorCode::NotFound, text),
            })
    }

    /// Returns the change that gives a stream's placement the current addresses of its nodes.
    pub(crate) fn next_address_change(&self) -> Option<(StreamId, StreamChange)> {
        let current = self.nodes();
        let streams = self.registry().streams.iter();
        streams
            .filter(|(_, stream)| stream.is_founded && stream.is_in_place())
            .find_map(|(id, stream)| {
                let mut nodes = Addresses::new();
                for member in stream.placement.voters.keys() {
                    let node = configured(*member);
                    nodes.insert(node, current.get(&node)?.clone());
                }
                let mut voters = stream.placement.voters.iter();
                let is_stale =
                    voters.any(|(member, address)| nodes[&configured(*member)] != *address);
                let change = StreamChange::Move {
                    version: stream.placement.version,
                    nodes,
                    copies: stream.copies,
                };
                is_stale.then_some((*id, change))
            })
    }

    /// Returns the next move of a stream that is on a drained or removed node, or has too few copies.
    pub(crate) fn next_automatic_move(&self) -> Option<(StreamId, StreamChange)> {
        let (streams, eligible) = (&self.registry().streams, self.eligible());
        let is_moving = |(id, stream): &(&StreamId, &Stream)| {
            let can_finish = || {
                stream
                    .nodes()
                    .iter()
                    .all(|node| self.recent(*node).is_some())
            };
            !stream.is_in_place() && self.leader(**id).is_some() && can_finish()
        };
        if streams.iter().filter(is_moving).count() >= MOVES_MAX {
            return None;
        }
        // A stream that a recovery has left without a quorum stays listed on the nodes that have its data.
        let cluster = self.nodes();
        let can_move = |id: StreamId, stream: &Stream| {
            let left = stream
                .members()
                .filter(|member| cluster.contains_key(&configured(*member)));
            2 * left.count() > stream.members().count() || self.leader(id).is_some()
        };
        streams
            .iter()
            .filter(|(id, stream)| stream.is_founded && can_move(**id, stream))
            .find_map(|(id, stream)| {
                let kept = &stream.nodes() & &eligible;
                if kept.len() >= stream.copies.min(eligible.len()) {
                    return None;
                }
                let mut nodes = self.choose(stream, kept, stream.copies);
                // A drained node keeps a copy that has nowhere else to go.
                for node in stream.nodes() {
                    if nodes.len() < stream.nodes().len()
                        && let Ok(address) = self.address(node)
                    {
                        nodes.insert(node, address);
                    }
                }
                let (version, copies) = (stream.placement.version, stream.copies);
                Some((
                    *id,
                    StreamChange::Move {
                        version,
                        nodes,
                        copies,
                    },
                ))
            })
    }

    /// Returns the zone that has a quorum of these nodes.
    pub(crate) fn quorum_zone(&self, nodes: &BTreeSet<NodeId>) -> Option<&String> {
        let has_quorum =
            |node: &&NodeId| nodes.len() > 1 && 2 * self.in_zone_of(**node, nodes) > nodes.len();
        self.registry().zones.get(nodes.iter().find(has_quorum)?)
    }

    fn resolve(&self, stream: &Stream, choice: &NodeChoice) -> Result<(Addresses, usize), Refusal> {
        let listed = choice.nodes.as_ref().map(Vec::len);
        let copies = choice.copies.or(listed).unwrap_or(stream.copies);
        if listed.is_some_and(|listed| listed != copies) {
            return Err(invalid(
                "The number of copies differs from the number of listed nodes.",
            ));
        }
        if ![1, 3, 5].contains(&copies) {
            return Err(invalid(
                "A stream has 3 or 5 copies on different nodes, or 1 without redundancy.",
            ));
        }
        let Some(listed) = &choice.nodes else {
            let nodes = self.choose(stream, BTreeSet::new(), copies);
            let needed = choice.copies.unwrap_or(copies.min(self.members().len()));
            return match nodes.len() {
                found if found < needed => Err(Refusal::rejected(format!(
                    "The stream needs {needed} nodes, but only {found} can take it. Add or undrain nodes."
                ))),
                _ => Ok((nodes, copies)),
            };
        };
        let mut nodes = Addresses::new();
        for node in listed {
            if nodes.insert(*node, self.address(*node)?).is_some() {
                return Err(invalid(format!("Node {node} is listed more than once.")));
            }
            if self.registry().drained.contains(node) {
                return Err(Refusal::rejected(format!(
                    "Node {node} is drained. Run `kingbus members undrain {node}`."
                )));
            }
        }
        Ok((nodes, copies))
    }

    /// Extends `chosen` to `copies` nodes: from the zones with the fewest copies, then the reachable
    /// ones, and then those with the fewest other streams.
    fn choose(&self, stream: &Stream, mut chosen: BTreeSet<NodeId>, copies: usize) -> Addresses {
        let others = self
            .registry()
            .streams
            .values()
            .filter(|other| other.name != stream.name);
        let others: Vec<NodeId> = others.flat_map(Stream::nodes).collect();
        let rank = |node: NodeId, chosen: &BTreeSet<NodeId>| {
            let load = others.iter().filter(|other| **other == node).count();
            (
                self.in_zone_of(node, chosen),
                !self.is_reachable(node),
                load,
                !stream.has_copy_on(node),
            )
        };
        while chosen.len() < copies
            && let Some(best) = (&self.eligible() - &chosen)
                .into_iter()
                .min_by_key(|node| rank(*node, &chosen))
        {
            chosen.insert(best);
        }
        self.nodes()
            .into_iter()
            .filter(|(node, _)| chosen.contains(node))
            .collect()
    }

    /// Counts the `nodes` in a node's zone. A node without a zone shares it with nobody.
    fn in_zone_of(&self, node: NodeId, nodes: &BTreeSet<NodeId>) -> usize {
        let zones = &self.registry().zones;
        nodes
            .iter()
            .filter_map(|other| zones.get(other))
            .filter(|zone| zones.get(&node) == Some(zone))
            .count()
    }

    fn eligible(&self) -> BTreeSet<NodeId> {
        self.nodes()
            .into_keys()
            .filter(|node| !self.registry().drained.contains(node))
            .collect()
    }

    fn address(&self, node: NodeId) -> Result<String, Refusal> {
        let text = format!("No member has cluster.id = {node}. See `kingbus members`.");
        self.nodes()
            .remove(&node)
            .ok_or_else(|| Refusal::new(ErrorCode::NotFound, text))
    }
}
