//! Holds what a node knows of all streams: the registry, and the latest report of each node.

use std::collections::BTreeMap;

use kingbus_api::alert::{Alert, Kind};
use kingbus_api::streams::{CopyDetails, CopySummary, DEFAULT};
use kingbus_base::checksum::crc32c;
use kingbus_base::types::{NodeId, StreamId};
use kingbus_log::members::configured;
use kingbus_log::state::streams::{Addresses, Registry};
use serde::{Deserialize, Serialize};

/// A node that has not reported for this long is unreachable.
pub(crate) const UNREACHABLE_AFTER_MS: u64 = 3_000;

const FORMAT: u8 = 1;

/// What a node copies from the default stream into a file before it acts on it. The other streams
/// then start without the default one, and no restart brings back an older registry.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Saved {
    pub registry: Registry,
    /// The members of the default stream.
    pub members: Addresses,
}

/// Where clients reach a node, each as `HOST:PORT`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Endpoints {
    pub mysql: String,
    pub admin: String,
}

/// What a node sends to all others every second.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Report {
    pub(crate) endpoints: Endpoints,
    pub(crate) copies: BTreeMap<StreamId, CopySummary>,
    /// Why a copy, or its port, cannot be opened.
    pub(crate) failures: BTreeMap<StreamId, String>,
}

#[derive(Debug)]
pub(crate) struct Received {
    pub(crate) report: Report,
    at_ms: u64,
    /// Since when the node has been reachable.
    pub(crate) since_ms: u64,
}

#[derive(Debug, Default)]
pub struct View {
    /// This node's `cluster.id`. All node IDs in the registry and in `reports` are of this kind.
    pub(crate) node: NodeId,
    pub(crate) now_ms: u64,
    pub(crate) saved: Saved,
    pub(crate) reports: BTreeMap<NodeId, Received>,
    /// The shared MySQL ports of the other nodes.
    pub(crate) mysql_addresses: BTreeMap<NodeId, String>,
    /// Whether all of this node's copies have been caught up at some time since it started.
    pub(crate) has_caught_up: bool,
    /// When each alert that no copy keeps track of was first seen, by stream and node.
    pub(crate) raised_ms: BTreeMap<(StreamId, Kind, u64), u64>,
}

impl Saved {
    /// Encodes it as `format u8 | postcard | CRC32C u32`.
    pub fn encode(&self) -> Vec<u8> {
        let mut bytes = postcard::to_stdvec(&(FORMAT, self)).expect("a registry can be encoded");
        bytes.extend(crc32c(&bytes).to_le_bytes());
        bytes
    }

    pub fn decode(bytes: &[u8]) -> Option<Saved> {
        let (body, crc) = bytes.split_last_chunk()?;
        (crc32c(body).to_le_bytes() == *crc).then_some(())?;
        postcard::from_bytes(body.strip_prefix(&[FORMAT])?).ok()
    }
}

/// What follows a report: for each copy in order, its details and more alerts, which only
/// version 6 sends here.
type Trailer = Vec<(CopyDetails, Vec<Alert>)>;

/// What follows the [`Trailer`]: the later alerts. Each is encoded separately, so that a node skips only
/// those that it does not know.
type LaterAlerts = Vec<(StreamId, Vec<u8>)>;

impl Report {
    pub(crate) fn of_address(mysql: &str) -> Report {
        let mut report = Report::default();
        mysql.clone_into(&mut report.endpoints.mysql);
        report
    }

    pub fn encode(&self) -> Vec<u8> {
        let mut report = self.clone();
        let mut trailer = Trailer::with_capacity(report.copies.len());
        let mut later = LaterAlerts::new();
        for (id, copy) in &mut report.copies {
            for alert in copy.alerts.extract_if(.., |alert| alert.kind.is_tagged()) {
                later.push((
                    *id,
                    postcard::to_stdvec(&alert).expect("an alert can be encoded"),
                ));
            }
            trailer.push((copy.details, Vec::new()));
        }
        postcard::to_stdvec(&(report, trailer, later)).expect("a report can be encoded")
    }

    pub fn decode(bytes: &[u8]) -> Option<Report> {
        let (mut report, rest) = postcard::take_from_bytes::<Report>(bytes).ok()?;
        let (trailer, rest) = postcard::take_from_bytes::<Trailer>(rest).unwrap_or_default();
        for (copy, (details, alerts)) in report.copies.values_mut().zip(trailer) {
            copy.details = details;
            copy.alerts.extend(alerts);
        }
        for (id, bytes) in postcard::from_bytes::<LaterAlerts>(rest).unwrap_or_default() {
            if let Some(copy) = report.copies.get_mut(&id) {
                copy.alerts.extend(postcard::from_bytes::<Alert>(&bytes));
            }
        }
        Some(report)
    }
}

impl View {
    pub fn registry(&self) -> &Registry {
        &self.saved.registry
    }

    /// Returns the members of the default stream, which are the nodes of the cluster.
    pub fn members(&self) -> &Addresses {
        &self.saved.members
    }

    /// Whether there is any stream besides the default one.
    pub fn has_streams(&self) -> bool {
        !self.registry().streams.is_empty()
    }

    pub(crate) fn nodes(&self) -> Addresses {
        self.members()
            .iter()
            .map(|(id, address)| (configured(*id), address.clone()))
            .collect()
    }

    pub(crate) fn names(&self) -> impl Iterator<Item = (StreamId, &str)> {
        let others = self
            .registry()
            .streams
            .iter()
            .map(|(id, stream)| (*id, &*stream.name));
        [(StreamId::DEFAULT, DEFAULT)].into_iter().chain(others)
    }

    pub(crate) fn receive(&mut self, node: NodeId, report: Report) {
        let address = &report.endpoints.mysql;
        let nodes = self.nodes();
        self.mysql_addresses.insert(node, address.clone());
        self.mysql_addresses
            .retain(|node, _| nodes.contains_key(node));
        if address.is_empty() || report != Report::of_address(address) {
            self.record(node, report);
        }
    }

    pub(crate) fn record(&mut self, node: NodeId, report: Report) {
        let at_ms = self.now_ms;
        let since_ms = self.recent(node).map_or(at_ms, |last| last.since_ms);
        self.reports.insert(
            node,
            Received {
                report,
                at_ms,
                since_ms,
            },
        );
        let nodes = self.nodes();
        self.reports
            .retain(|node, _| *node == self.node || nodes.contains_key(node));
        if node == self.node && !self.members().is_empty() {
            self.has_caught_up = self.catching_up().is_empty();
        }
    }

    /// Returns the streams that this node has yet to catch up with after its start. Once there are none,
    /// there never are again, so a later fault in one stream does not make the node unready.
    pub fn catching_up(&self) -> Vec<&str> {
        if self.has_caught_up {
            return Vec::new();
        }
        let is_behind = |id: StreamId| {
            let own = self
                .recent(self.node)
                .and_then(|own| own.report.copies.get(&id));
            match self.best_copy(id).filter(|(_, copy)| copy.is_leader) {
                Some((_, leader)) => own.is_none_or(|own| leader.serving && !own.serving),
                // Once the others have had time to report, there is nobody to catch up with.
                None => self.now_ms <= 2 * UNREACHABLE_AFTER_MS,
            }
        };
        self.registry()
            .streams
            .iter()
            .filter(|(id, stream)| stream.has_copy_on(self.node) && is_behind(**id))
            .map(|(_, stream)| &*stream.name)
            .collect()
    }

    pub(crate) fn recent(&self, node: NodeId) -> Option<&Received> {
        self.reports
            .get(&node)
            .filter(|last| last.at_ms + UNREACHABLE_AFTER_MS >= self.now_ms)
    }

    /// Nodes report their state only once there are streams. Until then the default stream's alerts decide.
    pub(crate) fn is_reachable(&self, node: NodeId) -> bool {
        if self.has_streams() && self.reports.contains_key(&node) {
            return self.recent(node).is_some();
        }
        let mut alerts = self
            .copies(StreamId::DEFAULT)
            .flat_map(|(_, copy)| &copy.alerts);
        !alerts.any(|alert| {
            alert.kind == Kind::NodeUnreachable && configured(NodeId(alert.node)) == node
        })
    }

    /// Returns a stream's copies on reachable nodes.
    pub(crate) fn copies(&self, id: StreamId) -> impl Iterator<Item = (NodeId, &CopySummary)> {
        self.reports
            .keys()
            .filter_map(move |node| Some((*node, self.recent(*node)?.report.copies.get(&id)?)))
    }

    /// Returns the copy that knows best: the leader, if there is one.
    pub(crate) fn best_copy(&self, id: StreamId) -> Option<(NodeId, &CopySummary)> {
        self.copies(id)
            .max_by_key(|(_, copy)| (copy.is_leader, copy.term, copy.source.is_some()))
    }

    pub(crate) fn leader(&self, id: StreamId) -> Option<NodeId> {
        self.best_copy(id)
            .and_then(|(node, copy)| copy.is_leader.then_some(node))
    }

    /// Counts the streams that each node leads, besides the default one.
    pub(crate) fn leader_counts(&self) -> BTreeMap<NodeId, u64> {
        let mut counts = BTreeMap::new();
        for leader in self
            .registry()
            .streams
            .keys()
            .filter_map(|id| self.leader(*id))
        {
            *counts.entry(leader).or_default() += 1;
        }
        counts
    }
}
