//! Answers questions about all streams: their state and alerts, where they are, and whose a source is.

use std::collections::{BTreeMap, BTreeSet};

use kingbus_api::alert::{Alert, AlertStatus, Kind};
use kingbus_api::refusal::Refusal;
use kingbus_api::states::SourceState;
use kingbus_api::streams::{
    MergedAlert, NodeOverview, Overview, SourceSummary, StreamOverview, StreamState,
};
use kingbus_base::types::{NodeId, StreamId};
use kingbus_binlog::Flavor;
use kingbus_binlog::gtid::Uuid;
use kingbus_log::members::configured;

use crate::view::{Endpoints, UNREACHABLE_AFTER_MS, View};

/// The alerts that every stream on a node would raise for the same cause.
const OF_NODES: [Kind; 10] = [
    Kind::ConfigMismatch,
    Kind::RepeatedPanics,
    Kind::AddressMismatch,
    Kind::NodeUnreachable,
    Kind::DiskFull,
    Kind::DiskNearlyFull,
    Kind::AmbiguousSetting,
    Kind::OlderVersion,
    Kind::IdentityMismatch,
    Kind::DuplicateNode,
];

/// The alerts that follow from a lack of contact, which is expected on a node that is not a member.
const OF_ISOLATION: [Kind; 3] = [Kind::NoLeader, Kind::CommitsBlocked, Kind::NodeUnreachable];

/// Maximum number of streams that an alert names in one list.
const NAMES_MAX: usize = 3;

/// Why this node does not run a stream.
#[derive(Debug, PartialEq, Eq)]
pub enum Absence {
    Unknown(Refusal),
    /// It exists. The text says where to find it.
    Elsewhere(String),
}

impl View {
    pub fn overview(&self) -> Overview {
        let alerts = self.alerts();
        let used = self
            .names()
            .filter(|(id, _)| *id != StreamId::DEFAULT || self.is_default_used());
        let mut streams: Vec<_> = used
            .map(|(id, name)| StreamOverview {
                severity: alerts
                    .iter()
                    .find(|(of, _)| *of == Some(name))
                    .map(|(_, alert)| alert.severity),
                ..self.stream_overview(id, name)
            })
            .collect();
        streams.sort_by(|a, b| a.name.cmp(&b.name));
        let groups = alerts.chunk_by(|(_, a), (_, b)| (&a.name, a.node) == (&b.name, b.node));
        let merged = groups.map(|group| {
            let streams: BTreeSet<_> = group.iter().filter_map(|(stream, _)| *stream).collect();
            MergedAlert {
                alert: group[0].1.clone(),
                streams: streams.into_iter().map(str::to_owned).collect(),
            }
        });
        Overview {
            streams,
            nodes: self.node_overviews(),
            alerts: merged.collect(),
        }
    }

    /// Returns all alerts with their streams, most severe first. One about a whole node appears once,
    /// without a stream.
    pub fn alerts(&self) -> Vec<(Option<&str>, AlertStatus)> {
        let mut all = self.unmerged_alerts();
        for (_, alert, id) in &mut all {
            if let Some(raised_ms) = self.raised_ms.get(&(*id, alert.kind, alert.node))
                && alert.for_ms == 0
            {
                alert.for_ms = self.now_ms - raised_ms;
            }
        }
        all.sort_by_key(|(stream, Alert { kind, node, .. }, _)| {
            (
                *kind != Kind::CommitsBlocked,
                kind.severity(),
                *kind,
                *node,
                *stream,
            )
        });
        all.dedup_by(|(stream, a, _), (_, b, _)| {
            stream.is_none() && (a.kind, a.node) == (b.kind, b.node)
        });
        for (_, one, _) in all
            .iter_mut()
            .filter(|(_, one, _)| one.kind == Kind::NodeUnreachable && self.has_streams())
        {
            // The rest counts the voters of one stream.
            let node = one.text.split(". ").next().unwrap_or_default();
            one.text = format!(
                "{node}. Named streams with a copy on it: {}. {}",
                self.streams_on(NodeId(one.node)),
                self.quorum_margins(NodeId(one.node))
            );
        }
        all.into_iter()
            .map(|(stream, one, id)| {
                let mut alert = one.into();
                self.adapt_advice(id, &mut alert);
                (stream, alert)
            })
            .collect()
    }

    /// Records when the alerts without a duration were raised, and forgets those that have cleared.
    pub(crate) fn track_alerts(&mut self) {
        let alerts = self.unmerged_alerts().into_iter();
        self.raised_ms = alerts
            .filter(|(_, alert, _)| alert.for_ms == 0)
            .map(|(_, alert, id)| (id, alert.kind, alert.node))
            .map(|key| (key, *self.raised_ms.get(&key).unwrap_or(&self.now_ms)))
            .collect();
    }

    fn unmerged_alerts(&self) -> Vec<(Option<&str>, Alert, StreamId)> {
        let (mut all, mut owners) = (Vec::new(), BTreeMap::new());
        let is_outside = self.is_outside();
        for (id, name) in self.names() {
            let mut alerts = self.stream_alerts(id);
            if is_outside && self.leader(id).is_none() {
                alerts.retain(|alert| !OF_ISOLATION.contains(&alert.kind));
            }
            if let Some(server) = self.source_key(id)
                && let Some(other) = owners.insert(server, name)
            {
                let text = format!("The streams '{other}' and '{name}' have the same source");
                alerts.push(alert(Kind::SourceShared, NodeId(0), text));
            }
            all.extend(
                alerts
                    .into_iter()
                    .map(|one| ((!OF_NODES.contains(&one.kind)).then_some(name), one, id)),
            );
        }
        all
    }

    /// Whether this node reports that it is not a member of the cluster.
    fn is_outside(&self) -> bool {
        self.best_copy(StreamId::DEFAULT)
            .is_some_and(|(node, copy)| {
                let is_own = |alert: &Alert| {
                    alert.kind == Kind::NotAMember && configured(NodeId(alert.node)) == node
                };
                node == self.node && copy.alerts.iter().any(is_own)
            })
    }

    /// Whether the default stream is more than the home of the registry.
    pub fn is_default_used(&self) -> bool {
        !self.has_streams()
            || self
                .copies(StreamId::DEFAULT)
                .any(|(_, copy)| copy.source.is_some() || copy.serving)
    }

    /// Whether this node is ready although the default stream is not: that one is unused, and the node
    /// serves another stream, or is a member that stores none.
    pub fn is_ready_without_default(&self) -> bool {
        let serves = self
            .recent(self.node)
            .is_some_and(|own| own.report.copies.values().any(|copy| copy.serving));
        let mut streams = self.registry().streams.values();
        let stores_none = streams.all(|stream| !stream.has_copy_on(self.node));
        let is_member = self.nodes().contains_key(&self.node) && !self.is_outside();
        !self.is_default_used() && (serves || is_member && stores_none)
    }

    /// Explains a request for a stream that is not running here. `port` selects the addresses to name.
    pub fn absence(&self, name: &str, port: fn(&Endpoints) -> &str) -> Absence {
        let (id, stream) = match self.find(name) {
            Ok(found) => found,
            Err(refusal) => return Absence::Unknown(refusal),
        };
        let has_failed = self
            .recent(self.node)
            .is_some_and(|own| own.report.failures.contains_key(&id));
        let state = match stream.has_copy_on(self.node) {
            true if has_failed => "has failed on",
            true => "is not open yet on",
            false => "is not on",
        };
        let others = stream
            .nodes()
            .into_iter()
            .filter(|node| *node != self.node && self.is_reachable(*node));
        let others: Vec<_> = others
            .map(|node| match self.reports.get(&node) {
                Some(last) => format!("node {node} ({})", port(&last.report.endpoints)),
                None => format!("node {node}"),
            })
            .collect();
        let advice = match others.is_empty() {
            true => "See `kingbus status`".to_owned(),
            false => format!("Use {}", others.join(" or ")),
        };
        Absence::Elsewhere(format!(
            "Stream '{name}' {state} node {}. {advice}.",
            self.node
        ))
    }

    /// Refuses a server that is another stream's source, known by its address or its UUID. A source
    /// takes the first acknowledgement, so neither stream would have all acknowledged transactions.
    pub fn check_source(
        &self,
        own: Option<StreamId>,
        address: &str,
        uuid: Option<Uuid>,
    ) -> Result<(), Refusal> {
        let is_owner = |id: StreamId| match uuid.filter(is_unique) {
            Some(_) => self.source_uuid(id) == uuid,
            None => self
                .source_address(id)
                .is_some_and(|its| its.eq_ignore_ascii_case(address)),
        };
        match self.names().find(|(id, _)| is_owner(*id)) {
            Some((_, name)) if !own.is_some_and(is_owner) => Err(Refusal::rejected(format!(
                "{address} is already the source of stream '{name}'. A server can feed only one stream: \
                 choose another one, or stop that stream with `kingbus source unset --stream {name}`."
            ))),
            Some(_) | None => Ok(()),
        }
    }

    /// Whether that check takes this address for the stream's source, or has no other stream to protect.
    pub fn knows_source(&self, id: StreamId, address: Option<&str>) -> bool {
        !self.has_streams() || self.source_address(id).as_deref() == address
    }

    /// Returns the most common version among the sources with the flavor of the oldest stream.
    pub fn usual_version(&self) -> Option<&str> {
        let mut counts = BTreeMap::<&str, usize>::new();
        let versions = || {
            self.names()
                .filter_map(|(id, _)| Some(&self.source(id)?.identity.as_ref()?.1))
        };
        let flavor = Flavor::of(versions().next()?);
        for version in versions().filter(|version| Flavor::of(version) == flavor) {
            *counts.entry(version).or_default() += 1;
        }
        counts
            .into_iter()
            .max_by_key(|(_, count)| *count)
            .map(|(version, _)| version)
    }

    /// Returns the `HOST:PORT` of a node's shared MySQL port, once that node has reported.
    pub fn mysql_address(&self, node: NodeId) -> Option<&str> {
        let reported = || Some(&self.reports.get(&node)?.report.endpoints.mysql);
        self.mysql_addresses
            .get(&node)
            .or_else(reported)
            .map(String::as_str)
    }

    /// Returns the port to which a stream's replicas must connect, if the shared one has the other flavor.
    pub fn required_port(&self, id: StreamId) -> Option<u16> {
        let (_, version) = self.source(id)?.identity.as_ref()?;
        let is_other = Flavor::of(version) != Flavor::of(self.usual_version()?);
        self.registry().streams.get(&id)?.port.filter(|_| is_other)
    }

    /// Whether a stream is known to have a source from which it has never stored anything.
    pub fn has_never_replicated(&self, name: &str) -> bool {
        self.registry().named(name).is_some_and(|(id, _)| {
            let mut sources = self.copies(id).filter_map(|(_, copy)| copy.source.as_ref());
            self.leader(id).is_some()
                && self.source(id).is_some()
                && sources.all(|source| source.identity.is_none())
        })
    }

    fn source(&self, id: StreamId) -> Option<&SourceSummary> {
        self.best_copy(id)?.1.source.as_ref()
    }

    fn source_address(&self, id: StreamId) -> Option<String> {
        let initial = || {
            Some(
                self.registry()
                    .streams
                    .get(&id)?
                    .source
                    .as_ref()?
                    .server()
                    .to_string(),
            )
        };
        self.source(id)
            .map(|source| source.address.clone())
            .or_else(initial)
    }

    fn source_uuid(&self, id: StreamId) -> Option<Uuid> {
        Some(self.source(id)?.identity.as_ref()?.0).filter(is_unique)
    }

    /// Identifies a source that the stream has connected to. A MariaDB server has only its address.
    fn source_key(&self, id: StreamId) -> Option<(Uuid, Option<String>)> {
        let source = self.source(id)?;
        let (uuid, _) = source.identity.as_ref()?;
        let address = (!is_unique(uuid)).then(|| source.address.to_ascii_lowercase());
        Some((*uuid, address))
    }

    fn stream_alerts(&self, id: StreamId) -> Vec<Alert> {
        let (best, stream) = (
            self.best_copy(id).map(|(_, copy)| copy),
            self.registry().streams.get(&id),
        );
        let mut alerts = best.map(|copy| copy.alerts.clone()).unwrap_or_default();
        // A corrupt copy is silent in its group, so a new leader may not know of it.
        for (node, copy) in self.copies(id) {
            let is_its_corruption = |one: &&Alert| {
                one.kind == Kind::DiskCorrupt && configured(NodeId(one.node)) == node
            };
            if !alerts.iter().any(|one| is_its_corruption(&one)) {
                alerts.extend(copy.alerts.iter().find(is_its_corruption).cloned());
            }
        }
        alerts.retain_mut(|one| {
            one.node = configured(NodeId(one.node)).0;
            match one.kind {
                // A copy that is missing on a reachable node has failed or is being opened.
                Kind::NodeUnreachable => {
                    stream.is_none() || self.recent(NodeId(one.node)).is_none()
                }
                Kind::NoSource => stream.is_some() || self.is_default_used(),
                _ => true,
            }
        });
        for node in self.reports.keys() {
            if let Some(text) = self
                .recent(*node)
                .and_then(|last| last.report.failures.get(&id))
            {
                alerts.push(alert(
                    Kind::StreamFailed,
                    *node,
                    format!("Node {node}: {text}"),
                ));
            }
        }
        let voters = best
            .iter()
            .flat_map(|copy| &copy.voters)
            .copied()
            .map(configured)
            .collect();
        if let Some(zone) = self
            .quorum_zone(&voters)
            .filter(|_| stream.is_none_or(|one| one.is_in_place()))
        {
            alerts.push(alert(
                Kind::QuorumInOneZone,
                NodeId(0),
                format!("A quorum of the voters is in zone '{zone}'"),
            ));
        }
        if let Some(only) = voters.first()
            && stream.is_some_and(|stream| stream.copies == 1)
            && voters.len() == 1
            && self.members().len() >= 3
        {
            let text = format!("The only copy is on node {only}");
            alerts.push(alert(Kind::SingleCopy, NodeId(0), text));
        }
        let is_expected =
            stream.is_some_and(|one| one.is_founded) && self.now_ms > 2 * UNREACHABLE_AFTER_MS;
        if is_expected && best.is_none_or(|copy| copy.voters.is_empty()) {
            alerts.push(alert(
                Kind::NoLeader,
                NodeId(0),
                "No quorum: none of the stream's copies is running".to_owned(),
            ));
        }
        alerts
    }

    fn stream_overview(&self, id: StreamId, name: &str) -> StreamOverview {
        let (stream, source, leader) = (
            self.registry().streams.get(&id),
            self.source(id),
            self.leader(id),
        );
        let nodes = stream.map_or_else(
            || self.nodes().into_keys().collect(),
            |stream| stream.nodes(),
        );
        let details = self
            .best_copy(id)
            .map(|(_, copy)| copy.details)
            .unwrap_or_default();
        StreamOverview {
            name: name.to_owned(),
            id: id.0,
            state: match stream {
                Some(stream) if !stream.is_founded => StreamState::Creating,
                Some(stream) if !stream.is_in_place() => StreamState::Moving,
                Some(_) | None => StreamState::Ready,
            },
            nodes: nodes.iter().map(|node| node.0).collect(),
            serving: self
                .copies(id)
                .filter_map(|(node, copy)| copy.serving.then_some(node.0))
                .collect(),
            leader: leader.map(|node| node.0),
            source: self.source_address(id),
            source_state: leader
                .map(|_| source.map_or(SourceState::Unconfigured, |source| source.state)),
            lag_ms: source.and_then(|source| source.lag_ms),
            replicas: self.copies(id).map(|(_, copy)| copy.replicas).sum(),
            retained_bytes: self
                .best_copy(id)
                .map_or(0, |(_, copy)| copy.retained_bytes),
            quota_bytes: stream.and_then(|stream| stream.placement.quota_bytes),
            port: stream.and_then(|stream| stream.port),
            free_bytes: self
                .copies(id)
                .filter_map(|(_, copy)| copy.details.free_bytes)
                .min(),
            commits: details.commits,
            failover: details.failover,
            severity: None,
        }
    }

    /// Describes the voters that remain in the streams of an unreachable node, the worst first.
    fn quorum_margins(&self, down: NodeId) -> String {
        let mut lost = Vec::new();
        let mut at_risk = Vec::new();
        for (id, name) in self.names() {
            let voters: BTreeSet<_> = match (self.best_copy(id), self.registry().streams.get(&id)) {
                (Some((_, copy)), _) if !copy.voters.is_empty() => {
                    copy.voters.iter().copied().map(configured).collect()
                }
                (_, Some(stream)) => stream.members().map(configured).collect(),
                (_, None) => continue,
            };
            if !voters.contains(&down) {
                continue;
            }
            let up = self
                .copies(id)
                .filter(|(node, copy)| {
                    let is_corrupt = |alert: &Alert| {
                        alert.kind == Kind::DiskCorrupt && configured(NodeId(alert.node)) == *node
                    };
                    *node != down && voters.contains(node) && !copy.alerts.iter().any(is_corrupt)
                })
                .count();
            let text = format!("'{name}' ({up} of {} voters up)", voters.len());
            match up.checked_sub(voters.len() / 2 + 1) {
                None => lost.push(text),
                Some(0) => at_risk.push(text),
                Some(_) => {}
            }
        }
        let mut sentences = Vec::new();
        for (margin, names) in [
            ("Quorum is lost", lost),
            ("One more failure loses quorum", at_risk),
        ] {
            match names.len() {
                0 => {}
                1..=NAMES_MAX => sentences.push(format!("{margin} in {}", names.join(", "))),
                count => sentences.push(format!(
                    "{margin} in {} and {} more",
                    names[..NAMES_MAX].join(", "),
                    count - NAMES_MAX
                )),
            }
        }
        if sentences.is_empty() {
            return "Its streams can tolerate another failure".to_owned();
        }
        sentences.join(". ")
    }

    fn streams_on(&self, node: NodeId) -> u64 {
        self.registry()
            .streams
            .values()
            .filter(|stream| stream.has_copy_on(node))
            .count() as u64
    }

    fn node_overviews(&self) -> Vec<NodeOverview> {
        let (registry, leaders) = (self.registry(), self.leader_counts());
        let copies = |node| self.recent(node).map(|last| last.report.copies.values());
        let overview = |node: NodeId| NodeOverview {
            node: node.0,
            zone: registry.zones.get(&node).cloned(),
            reachable: self.is_reachable(node),
            drained: registry.drained.contains(&node),
            streams: self.streams_on(node),
            leaders: leaders.get(&node).copied().unwrap_or(0),
            replicas: copies(node).map(|all| all.map(|copy| copy.replicas).sum()),
            retained_bytes: copies(node).map(|all| all.map(|copy| copy.retained_bytes).sum()),
            free_bytes: copies(node)
                .and_then(|all| all.filter_map(|copy| copy.details.free_bytes).max()),
            admin: self
                .reports
                .get(&node)
                .map(|last| last.report.endpoints.admin.clone()),
        };
        self.nodes().into_keys().map(overview).collect()
    }
}

/// The MariaDB servers of different shards often have the same server ID.
fn is_unique(uuid: &Uuid) -> bool {
    uuid.as_mariadb().is_none()
}

fn alert(kind: Kind, node: NodeId, text: String) -> Alert {
    Alert {
        kind,
        node: node.0,
        for_ms: 0,
        text,
    }
}
