//! Determines which readers and nodes still pin old binlog.

use kingbus_api::states::NodeRole;
use kingbus_base::types::{Index, NodeId};
use kingbus_log::state::consumers::ARCHIVE;
use kingbus_log::state::schemas::Tracking;

use super::{Limit, RetentionHandler};
use crate::config::CONTACT_LOST_MS;

/// Maximum number of holders that a refusal names.
const HOLDERS_NAMED_MAX: usize = 4;

const NOT_ARCHIVED: &str = "it is not archived yet; see `kingbus status`";

impl RetentionHandler<'_> {
    /// Describes who needs entries before `first`, starting with the one that lags most.
    pub(super) fn holders_before(&self, first: Index) -> String {
        let mut pins: Vec<_> = self.pins().filter(|(needed, _)| *needed < first).collect();
        pins.sort();
        let unreported = "a node has not reported to the new leader yet";
        let holders = pins
            .iter()
            .map(|(_, holder)| holder.as_deref().unwrap_or(unreported));
        let mut holders: Vec<&str> = holders.collect();
        holders.dedup();
        if holders.len() > HOLDERS_NAMED_MAX {
            holders.truncate(HOLDERS_NAMED_MAX);
            holders.push("and others");
        }
        holders.join("; ")
    }

    /// Returns the first entry that a live node is missing or that a reader on any node still
    /// needs.
    pub(super) fn first_pinned(&self) -> Index {
        self.pins()
            .map(|(needed, _)| needed)
            .min()
            .unwrap_or(Index(u64::MAX))
    }

    /// Returns the first unarchived entry, if archiving is required before a purge.
    pub(super) fn unarchived(&self) -> Option<Index> {
        let first = self.archived_before();
        self.node.config.options.requires_archive.then_some(first)
    }

    /// Whether a purge up to `first` would delete binlog that the archive does not have. The grace limits
    /// never allow that, only a shortage of space does.
    pub(super) fn is_unarchived_before(&self, first: Index) -> bool {
        self.node.config.options.has_archive && self.archived_before() < first
    }

    /// Records whether binlog beyond a limit is pinned, and by whom.
    pub(super) fn record_pinned(&mut self, limit: Limit, pinned: bool) {
        // A new leader does not know yet what the other nodes need.
        let by = match pinned {
            true => self.pins().min().and_then(|(_, by)| by),
            false => None,
        };
        match by {
            Some(by) => self.retention.blocked.insert(limit, by),
            None => self.retention.blocked.remove(&limit),
        };
    }

    /// Whether a node that has not told this leader its needs may be about to. Either the leader is
    /// new, or the node is a reachable follower that cannot answer until the new term is on its disk.
    fn may_report_soon(&self, id: NodeId) -> bool {
        let follows = |role| matches!(role, NodeRole::Follower | NodeRole::Learner);
        let report = self.health.report_of(id);
        self.retention.led_since.after_ms(CONTACT_LOST_MS) >= self.node.now
            || self.health.is_reachable(self.node, id)
                && report.is_some_and(|report| follows(report.role))
                && !self.node.is_excluded_for_space(id)
    }

    /// Lists everything that pins the log, on this node and on the others, as the first entry
    /// needed and a description of the holder. The description is `None` for a node that has not
    /// reported its needs yet.
    fn pins(&self) -> impl Iterator<Item = (Index, Option<String>)> {
        let own = self.node.config.id;
        let replicas = self.replicas.slowest_client().map(|(needs, client)| {
            let text = format!("replica {client} on node {own} is still reading it");
            (needs, Some(text))
        });
        let consumers = self.node.applied.catalog.consumers.iter();
        let consumers = consumers.map(|consumer| {
            let text = match consumer.name == ARCHIVE {
                true => NOT_ARCHIVED.to_owned(),
                false => format!(
                    "consumer {} is still at SCN {}",
                    consumer.name, consumer.scn
                ),
            };
            (consumer.entry, Some(text))
        });
        let others = self
            .consensus
            .all_progress()
            .filter(move |(id, _)| *id != own);
        let others = others.flat_map(|(id, progress)| {
            let (replicas, known) = match self.peers.recent_needs(self.node, id) {
                Some(needs) => (needs, true),
                None if self.may_report_soon(id) => (Index(0), false),
                None => return [None, None],
            };
            let reads = known.then(|| format!("a replica on node {id} is still reading it"));
            let lacks = format!("node {id} has not replicated it yet");
            [
                Some((replicas, reads)),
                Some((progress.matched.next(), Some(lacks)))
                    .filter(|_| !self.node.is_excluded_for_space(id)),
            ]
        });
        let schemas = self
            .node
            .applied
            .schemas
            .filter(|_| self.node.applied.schema_tracking == Tracking::Manual)
            .filter(|kept| kept.needs >= self.node.applied.first());
        let schemas = schemas.map(|kept| {
            (
                kept.needs,
                Some("the schema tracker has not read it yet".to_owned()),
            )
        });
        let readers = replicas.into_iter().chain(consumers).chain(schemas);
        let options = &self.node.config.options;
        let archive = (options.has_archive || options.requires_archive)
            .then(|| (self.archived_before(), Some(NOT_ARCHIVED.to_owned())));
        let disconnected = self
            .health
            .roster
            .pins()
            .map(|(needs, text)| (needs, Some(text)));
        readers
            .chain(archive)
            .chain(disconnected)
            .chain(others.flatten())
    }
}
