//! Describes the stream, as its nodes report it.

use std::collections::BTreeMap;

use kingbus_api::failover::{CandidateStatus, CheckCode};
use kingbus_api::input::bare_host;
use kingbus_binlog::Flavor;
use kingbus_binlog::gtid::{GtidSet, Uuid};
use kingbus_log::state::failover_state::Server;
use kingbus_mysql::{Channel, Observation};

use crate::inspection::CHANNEL;

/// The state of the stream.
#[derive(Clone, Debug)]
pub struct Cluster {
    pub source: Server,
    /// Whether a failover or switchover is in progress.
    pub is_changing_source: bool,
    /// Whether it replicates from the source as a semi-sync replica.
    pub acknowledges: bool,
    /// Whether it has a retention limit, or an operator has chosen to do without one.
    pub has_retention_policy: bool,
    /// Includes `purged`.
    pub stored: GtidSet,
    pub purged: GtidSet,
    /// The stored transactions that the source has replaced with empty ones.
    pub abandoned: GtidSet,
    pub server_id: u32,
    pub server_uuid: Uuid,
    /// The MySQL ports of its nodes.
    pub nodes: Vec<Server>,
    /// Includes those whose ports are unknown.
    pub node_count: usize,
    /// Whether the source has `binlog_row_metadata = FULL`, if that is known.
    pub logs_column_names: Option<bool>,
    pub candidates: Vec<CandidateStatus>,
    /// The servers that a comparison has found to differ, by address, whether or not they are candidates.
    pub differing: BTreeMap<String, Uuid>,
    /// Whether it can record the comparison of a server that is no candidate.
    pub records_any_comparison: bool,
    /// Whether the source may differ from the former one. It need not be a candidate.
    pub is_source_doubted: bool,
}

impl Cluster {
    /// Returns the UUID under which a replica of this flavor knows the cluster.
    pub(crate) fn identity(&self, flavor: Flavor) -> Uuid {
        match flavor {
            Flavor::MySql => self.server_uuid,
            Flavor::MariaDb => Uuid::of_mariadb_server(self.server_id),
        }
    }

    pub(crate) fn candidate(&self, server: &Server) -> Option<&CandidateStatus> {
        let mut candidates = self.candidates.iter();
        candidates.find(|candidate| address(candidate) == *server)
    }

    /// Whether a server's GTIDs can be trusted to be this stream's. Unrelated MariaDB servers can have equal
    /// ones.
    pub(crate) fn knows(&self, server: &Server, seen: &Observation) -> bool {
        let leads_here = |channel: &Channel| {
            let mut known = self
                .candidates
                .iter()
                .map(address)
                .chain(self.nodes.iter().cloned())
                .chain([self.source.clone()]);
            self.is_upstream_of(seen, channel)
                || known.any(|server| {
                    bare_host(&server.host).eq_ignore_ascii_case(&channel.host)
                        && server.port == channel.port
                })
        };
        !seen.is_mariadb()
            || self.candidate(server).is_some()
            || seen.channels.iter().flatten().any(leads_here)
    }

    /// Whether a server's channel last connected to a node.
    pub(crate) fn is_upstream_of(&self, seen: &Observation, channel: &Channel) -> bool {
        channel.source_uuid == Some(self.identity(seen.release().flavor()))
    }

    /// Whether a server's channel delivers this stream, directly or through other servers.
    pub(crate) fn owns(&self, seen: &Observation, channel: &Channel) -> bool {
        let Some(uuid) = channel.source_uuid else {
            // It has not connected since it was last changed.
            return channel.name.is_empty() || channel.name == CHANNEL;
        };
        self.is_upstream_of(seen, channel)
            || !self.stored.of_uuid(uuid).is_empty()
            || self.stored.intersects(&channel.retrieved)
    }

    /// Whether the source was promoted although its rows were known to differ.
    pub fn doubts_source(&self) -> bool {
        self.is_source_doubted || self.known_difference(&self.source).is_some()
    }

    /// Describes how a comparison has found a server to differ. That is a blocker for a candidate, and a
    /// warning for the source.
    pub(crate) fn known_difference(&self, server: &Server) -> Option<&str> {
        let candidate = self.candidate(server)?;
        let mut checks = candidate.blockers.iter().chain(&candidate.warnings);
        Some(
            &checks
                .find(|check| check.code == CheckCode::RowsDiffer)?
                .text,
        )
    }

    /// Whether a server is known to differ, also under another address.
    pub(crate) fn differs(&self, server: &Server, seen: &Observation) -> bool {
        self.known_difference(server).is_some()
            || self.differing.values().any(|uuid| *uuid == seen.uuid)
    }

    /// Whether a server replicates from the nodes.
    pub fn feeds(&self, seen: &Observation) -> bool {
        self.channel_of(seen).is_some()
    }

    /// Returns the channel with which it does.
    pub fn channel_of<'a>(&self, seen: &'a Observation) -> Option<&'a Channel> {
        let mut channels = seen.channels.iter().flatten();
        channels.find(|channel| self.is_upstream_of(seen, channel))
    }

    /// Whether a server that is no candidate may have the rows of abandoned transactions. A replica of the
    /// new source gets the markers even if it does.
    pub(crate) fn may_hide_abandoned(&self, seen: &Observation) -> bool {
        seen.executed.emptied().intersects(&self.abandoned) && !self.feeds(seen)
    }

    /// Returns the text of a candidate's warning.
    pub(crate) fn warning(&self, server: &Server, code: CheckCode) -> Option<&str> {
        let mut warnings = self.candidate(server)?.warnings.iter();
        Some(&warnings.find(|check| check.code == code)?.text)
    }
}

pub(crate) fn address(candidate: &CandidateStatus) -> Server {
    Server {
        host: candidate.host.clone(),
        port: candidate.port,
    }
}
