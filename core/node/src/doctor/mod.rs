//! Checks a cluster, its source and its candidates against the production checklist. The shell gathers
//! the [`Evidence`].

mod binlog_files;
mod cluster;
mod lockout;
mod servers;
mod service;

use kingbus_api::doctor::{Diagnosis, Verdict};
use kingbus_api::status::{SourceStatus, Status};
use kingbus_log::state::catalog::SourceDefinition;
use kingbus_log::state::failover_state::Server;
use kingbus_mysql::Observation;
use kingbus_source::Failure;

use self::service::Service;
use crate::members::stop_check::{CONFIRMATION_MS_MAX, report_since};

/// Everything that the checks look at.
#[derive(Debug)]
pub struct Evidence<'a> {
    pub status: &'a Status,
    /// The time from the start of the checks to the request for `status`. Older reports prove nothing.
    pub elapsed_ms: u64,
    /// The source's status as the leader reports it.
    pub replication: &'a SourceStatus,
    pub settings: NodeSettings,
    /// `None` if no source is configured.
    pub source: Option<SourceEvidence>,
    /// The candidates other than the source, or why they could not be observed.
    pub candidates: Vec<(Server, Result<Observation, Failure>)>,
    /// The names of the stored binlog files, if they could be listed.
    pub files: Option<Vec<String>>,
    /// Set if the query server's account can read passwords. It includes the remedy.
    pub password_warning: Option<String>,
    /// Each sink, with what will make its tables stale. The warnings include their remedies.
    pub sinks: Vec<(String, Vec<String>)>,
    /// Whether the cluster has other streams, although the operator has named none.
    pub skips_streams: bool,
    pub stream: StreamKind,
    /// Whether a stored password still needs the previous cluster secret, if one is configured.
    pub needs_previous_secret: Option<bool>,
}

/// Which of a cluster's streams is checked.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum StreamKind {
    Default,
    /// The default stream of a cluster whose sources are all in other streams.
    UnusedDefault,
    Named {
        quota_bytes: Option<u64>,
    },
}

/// The relevant parts of one node's configuration.
#[derive(Debug, Default)]
pub struct NodeSettings {
    pub has_admin_token: bool,
    pub has_monitor_token: bool,
    /// Whether other hosts can use the admin port without TLS.
    pub admin_allows_plaintext: bool,
    /// The same for the MySQL port.
    pub replicas_allow_plaintext: bool,
    pub is_data_in_memory: bool,
    pub has_archive: bool,
    /// Why this node could not archive if it were the leader.
    pub archive_error: Option<String>,
    /// Why the configuration file could not be reloaded now.
    pub config_error: Option<String>,
    /// Describes each certificate that is invalid or expires soon.
    pub certificate_warnings: Vec<String>,
}

/// What this node has found out about the source.
#[derive(Debug)]
pub struct SourceEvidence {
    pub definition: SourceDefinition,
    /// The result of the connection test. An error includes its remedy.
    pub connection: Result<(), Failure>,
    pub observed: Result<Observation, Failure>,
}

/// Whether the checks should wait for a later status, because a member may be about to report.
pub fn awaits_reports(status: &Status, elapsed_ms: u64) -> bool {
    let is_awaited =
        |id| !status.is_unreachable(id) && report_since(status, id, elapsed_ms).is_none();
    elapsed_ms < CONFIRMATION_MS_MAX && status.members.iter().any(|one| is_awaited(one.node))
}

/// Runs all checks.
pub fn diagnose(evidence: &Evidence<'_>) -> Vec<Diagnosis> {
    let mut report = Report::default();
    report.subject("cluster");
    cluster::check_cluster(&mut report, evidence);
    if let Some(text) = &evidence.password_warning {
        report.warn("query-server", text, "");
    }
    if let Some(is_needed) = evidence.needs_previous_secret {
        if is_needed {
            let text =
                "Stored passwords are still encrypted only with the previous cluster secret.";
            let fix = "Keep cluster.previous_secret. They are encrypted again once the stream has a leader.";
            report.fail("secret", text, fix);
        }
        report.otherwise_ok(
            "secret",
            "No stored password needs cluster.previous_secret.",
        );
    }
    let seen = evidence
        .source
        .as_ref()
        .and_then(|source| source.observed.as_ref().ok());
    binlog_files::check_names(&mut report, evidence, seen);
    if evidence.skips_streams {
        let text = "The named streams are not checked. Run `kingbus doctor --all-streams`.";
        report.skip("streams", text);
    }
    for (name, warnings) in &evidence.sinks {
        report.subject(format!("sink {name}"));
        for text in warnings {
            report.warn("stale-tables", text, "");
        }
        report.otherwise_ok(
            "stale-tables",
            "No setting or foreign key makes its tables stale.",
        );
    }
    report.subject(format!("node {}", evidence.status.node));
    cluster::check_node(&mut report, &evidence.settings);
    let Some(source) = &evidence.source else {
        if evidence.stream == StreamKind::UnusedDefault {
            return report.all;
        }
        report.subject("source");
        let fix = "Run `kingbus source set`.";
        report.fail("connection", "No source is configured.", fix);
        return report.all;
    };
    report.subject(format!("source {}", source.definition.server()));
    let failover = evidence.replication.failover_state.as_ref();
    let follows = failover.is_some_and(|status| status.after_ms.is_some() && !status.promotes);
    servers::check_source(
        &mut report,
        source,
        evidence.replication,
        !evidence.candidates.is_empty() && !follows,
    );
    let commits_wait =
        source.definition.semi_sync.is_on() && seen.is_some_and(|seen| seen.semi_sync().is_some());
    if commits_wait && let Some(seen) = seen {
        lockout::check_server(
            &mut report,
            source.definition.port,
            seen,
            "kingbus source set",
        );
    }
    report.subject("failover");
    servers::check_failover(
        &mut report,
        failover,
        evidence.candidates.len(),
        seen.and_then(Service::of),
    );
    for (server, observed) in &evidence.candidates {
        report.subject(format!("candidate {server}"));
        let mut all = failover.into_iter().flat_map(|status| &status.candidates);
        let status = all.find(|one| one.host == server.host && one.port == server.port);
        servers::check_candidate(&mut report, status, observed);
        if commits_wait && let Ok(seen) = observed {
            let host = &server.host;
            let command = format!(
                "kingbus candidates remove {server}; kingbus candidates add {host} --user USER"
            );
            lockout::check_server(&mut report, server.port, seen, &command);
        }
    }
    report.all
}

/// Collects the results. An empty `fix` means that the text includes it.
#[derive(Default)]
struct Report {
    subject: String,
    all: Vec<Diagnosis>,
}

impl Report {
    fn subject(&mut self, subject: impl Into<String>) {
        self.subject = subject.into();
    }

    fn warn(&mut self, check: &str, text: impl Into<String>, fix: &str) {
        self.add(check, Verdict::Warning, text, fix);
    }

    fn fail(&mut self, check: &str, text: impl Into<String>, fix: &str) {
        self.add(check, Verdict::Failed, text, fix);
    }

    fn skip(&mut self, check: &str, text: impl Into<String>) {
        self.add(check, Verdict::Skipped, text, "");
    }

    /// Ends a check, which has passed unless it has added a result.
    fn otherwise_ok(&mut self, check: &str, text: impl Into<String>) {
        let is_same = |one: &Diagnosis| one.subject == self.subject && one.check == check;
        if !self.all.iter().any(is_same) {
            self.add(check, Verdict::Ok, text, "");
        }
    }

    fn add(&mut self, check: &str, verdict: Verdict, text: impl Into<String>, fix: &str) {
        self.all.push(Diagnosis {
            subject: self.subject.clone(),
            check: check.to_owned(),
            verdict,
            text: text.into(),
            fix: (!fix.is_empty()).then(|| fix.to_owned()),
        });
    }
}

#[cfg(test)]
mod tests;
