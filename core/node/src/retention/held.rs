//! Determines which readers and nodes still pin old binlog.

use kingbus_base::injected::{Bug, injected};
use kingbus_base::types::{Index, NodeId};
use kingbus_log::state::consumers::ARCHIVE;

use super::Limit;
use crate::Node;
use crate::config::CONTACT_LOST_MS;

impl Node {
    /// Records the first entry that another node's replicas need.
    pub(crate) fn needs_of(&mut self, node: NodeId, needs: Index) {
        self.retention.needs.insert(node, (needs, self.now));
    }

    /// Whether another node may have replicas, as far as this leader knows.
    pub(crate) fn may_have_replicas(&self, node: NodeId) -> bool {
        let said = self.retention.needs.get(&node);
        said.is_none_or(|(needs, _)| *needs < Index(u64::MAX))
    }

    /// Returns the first entry that a live node is missing or that a reader on any node still
    /// needs.
    pub(super) fn needed(&self) -> Index {
        self.needs()
            .map(|(needed, _)| needed)
            .min()
            .unwrap_or(Index(u64::MAX))
    }

    /// Returns the first unarchived entry, if archiving is required before a purge.
    pub(super) fn unarchived(&self) -> Option<Index> {
        let archive = self.applied.catalog.consumers.get(ARCHIVE);
        let first = archive.map_or(Index(0), |archive| archive.entry);
        self.config.options.requires_archive.then_some(first)
    }

    /// Records whether binlog beyond a limit is pinned, and by whom.
    pub(super) fn is_held(&mut self, limit: Limit, held: bool) {
        // A new leader does not know yet what the other nodes need.
        let by = match held {
            true => self.needs().min().and_then(|(_, by)| by),
            false => None,
        };
        match by {
            Some(by) => self.retention.blocked.insert(limit, by),
            None => self.retention.blocked.remove(&limit),
        };
    }

    /// Lists everything that pins the log, on this node and on the others, as the first entry
    /// needed and a description of the holder. The description is `None` for a node that has not
    /// reported its needs yet.
    fn needs(&self) -> impl Iterator<Item = (Index, Option<String>)> {
        let own = self.config.id;
        let replicas = self.replicas.slowest_client().map(|(needs, client)| {
            let text = format!("the replica {client} at node {own} still reads it");
            (needs, Some(text))
        });
        let consumers = self.applied.catalog.consumers.iter();
        let consumers = consumers
            .filter(|_| !injected(Bug::ConsumerNotHeld))
            .map(|consumer| {
                let text = format!(
                    "the consumer {} has read up to {}",
                    consumer.name, consumer.scn
                );
                (consumer.entry, Some(text))
            });
        let others = self
            .raft
            .raft
            .prs()
            .iter()
            .filter(move |(id, _)| **id != own.0);
        let others = others.flat_map(|(id, progress)| {
            let said = self.retention.needs.get(&NodeId(*id));
            let said = said.filter(|(_, at)| at.after_ms(CONTACT_LOST_MS) >= self.now);
            // A node that has not reported to this new leader yet may be about to.
            let (replicas, known) = match said {
                Some((needs, _)) => (*needs, true),
                None if self.retention.led_since.after_ms(CONTACT_LOST_MS) >= self.now => {
                    (Index(0), false)
                }
                None => return [None, None],
            };
            let reads = known.then(|| format!("a replica at node {id} still reads it"));
            let lacks = format!("node {id} lacks it");
            [
                Some((replicas, reads)),
                Some((Index(progress.matched + 1), Some(lacks)))
                    .filter(|_| !self.does_without(NodeId(*id))),
            ]
        });
        let schemas = self
            .applied
            .schemas
            .filter(|kept| kept.needs >= self.applied.first());
        let schemas = schemas.map(|kept| {
            (
                kept.needs,
                Some("the schema history has not read it yet".to_owned()),
            )
        });
        let readers = replicas.into_iter().chain(consumers).chain(schemas);
        let archive = self
            .unarchived()
            .map(|first| (first, Some("it is not archived yet".to_owned())));
        readers.chain(archive).chain(others.flatten())
    }
}
