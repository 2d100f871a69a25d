//! Describes the stream, as its nodes report it.

use kingbus_api::failover::{CandidateStatus, CheckCode};
use kingbus_binlog::Flavor;
use kingbus_binlog::gtid::{GtidSet, Uuid};
use kingbus_log::state::failover_state::Server;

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
    pub server_id: u32,
    pub server_uuid: Uuid,
    /// The MySQL ports of its nodes.
    pub nodes: Vec<Server>,
    /// Includes those whose ports are unknown.
    pub node_count: usize,
    /// Whether the source has `binlog_row_metadata = FULL`, if that is known.
    pub logs_column_names: Option<bool>,
    pub candidates: Vec<CandidateStatus>,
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

    /// Whether the source was promoted although its rows were known to differ.
    pub fn doubts_source(&self) -> bool {
        self.known_difference(&self.source).is_some()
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
