//! Evaluates this node's alerts and builds its health report.

use kingbus_api::alert::{Alert, Kind};
use kingbus_api::report::Report;
use kingbus_api::states::{NodeRole, SourceState};
use kingbus_base::injected::{Bug, injected};
use kingbus_base::types::Tick;

use crate::Node;

/// Conditions that clear sooner than this, such as an election or a reconnect to the source, raise
/// no alert.
const ALERT_DELAY_MS: u64 = 2_000;

/// Maximum number of replicas in a report, and of alerts about replicas.
const REPLICAS_REPORTED_MAX: usize = 256;
const REPLICA_ALERTS_MAX: usize = 8;

/// Maximum length of a GTID set in an alert.
const SET_CHARS_MAX: usize = 200;

impl Node {
    /// Evaluates the alert conditions and records when each one started.
    pub(super) fn judge_health(&mut self) {
        let now = self.now;
        let mut before = std::mem::take(&mut self.health.found);
        let found = self.wrong().into_iter().map(|(kind, about, text)| {
            let key = (kind, about);
            let since = before.remove(&key).map_or(now, |(since, _)| since);
            (key, (since, text))
        });
        self.health.found = found.collect();
    }

    /// Returns this node's alerts whose condition has lasted long enough to be reported.
    pub(super) fn own_alerts(&self) -> Vec<Alert> {
        let found = self.health.found.iter();
        let holds = |since: Tick| {
            since.after_ms(ALERT_DELAY_MS) <= self.now || injected(Bug::AlertToldAtOnce)
        };
        let told = found.filter(|(_, (since, _))| holds(*since));
        let alerts = told.map(|((kind, _), (since, text))| Alert {
            kind: *kind,
            node: match kind.is_cluster_wide() {
                true => 0,
                false => self.config.id.0,
            },
            for_ms: self.ms_since(*since),
            text: text.clone(),
        });
        alerts.collect()
    }

    /// Returns the current alert conditions: the kind, the replica or candidate concerned (if any),
    /// and the text.
    fn wrong(&self) -> Vec<(Kind, String, String)> {
        let mut all = Vec::new();
        let mut add = |kind, text: String| all.push((kind, String::new(), text));
        let id = self.config.id;
        let corrupt = self.disk.corrupt.as_ref();
        let has_leader = self.raft.raft.leader_id != 0;
        if let Some(text) = corrupt {
            add(Kind::DiskCorrupt, format!("node {id}: {text}"));
        } else if self.disk.full {
            add(Kind::DiskFull, format!("the disk of node {id} is full"));
        } else if self.is_nearly_full() {
            add(
                Kind::DiskNearlyFull,
                format!("node {id}: {}", self.nearly_full()),
            );
        }
        for (kind, is_lost) in [(Kind::DataCorrupt, false), (Kind::DataLost, true)] {
            if let Some(text) = self.corruption(is_lost).filter(|_| corrupt.is_none()) {
                add(kind, format!("node {id}: {text}"));
            }
        }
        let outside = self.role() == NodeRole::Outside;
        if corrupt.is_none() && outside {
            let text = format!("node {id} is not a member of the cluster");
            add(Kind::NotAMember, text);
        }
        if corrupt.is_none() && !has_leader && !outside {
            add(
                Kind::NoLeader,
                format!("no node leads, as far as node {id} knows"),
            );
        }
        if corrupt.is_none() && has_leader && !outside {
            let has_binlog = self.applied.catalog.identity.is_some();
            if let Some(text) = self.freshness.refusal().filter(|_| has_binlog) {
                add(
                    Kind::NotServing,
                    format!("node {id} serves no replicas: {text}"),
                );
            }
        }
        if let Some(text) = self.kept_beyond_limits() {
            add(Kind::PurgeBlocked, text);
        }
        if let Some((_, text)) = self.stranger() {
            add(Kind::ClusterMismatch, text);
        }
        if let Some(text) = self.impostor() {
            add(Kind::IdentityMismatch, text);
        }
        if corrupt.is_none() && self.leads_with_all_applied() {
            for (kind, text) in self.wrong_with_source() {
                add(kind, text);
            }
            if let Some(text) = self.older_members() {
                add(Kind::OlderVersion, text);
            }
            if let Some(text) = &self.archive_error {
                add(Kind::NotArchived, format!("the archive is behind: {text}"));
            }
            if let Some(text) = self.lacks_successor() {
                add(Kind::FailoverBlocked, text);
            }
            all.extend(self.candidates_diverged());
        }
        all.extend(self.replicas_ahead());
        all
    }

    /// Describes the corrupt ranges that have no intact copy if `is_lost`, and the other ones
    /// otherwise.
    fn corruption(&self, is_lost: bool) -> Option<String> {
        let mut all = self.maintenance.flaws.status();
        all.retain(|corruption| corruption.lost == is_lost);
        let (first, others) = all.split_first()?;
        let (mut text, mut gtids) = (first.to_string(), first.gtids.clone());
        others.iter().for_each(|other| gtids.union(&other.gtids));
        if !others.is_empty() {
            text += &format!(", and {} more", others.len());
        }
        if !gtids.is_empty() {
            text += &format!(
                ". These transactions cannot be read: {}",
                truncate_gtids(gtids.to_string())
            );
        }
        Some(text)
    }

    fn wrong_with_source(&self) -> Vec<(Kind, String)> {
        let status = self.source_status();
        let place = match (&status.host, status.port) {
            (Some(host), Some(port)) => format!("{host}:{port}"),
            _ => return vec![(Kind::NoSource, "the cluster follows no source".to_owned())],
        };
        let error = status.error.as_deref().unwrap_or("it does not answer yet");
        // Connection errors already start with the source's address.
        let own = error
            .strip_prefix(&place)
            .and_then(|rest| rest.strip_prefix(": "));
        let error = own.unwrap_or(error);
        let kind = match status.state {
            SourceState::Streaming => return self.wrong_with_stream(&place),
            SourceState::Paused => {
                let text = format!("the source {place} is not followed: an operator paused");
                return vec![(Kind::SourcePaused, text)];
            }
            _ if status.refused => Kind::SourceRefused,
            _ => Kind::SourceLost,
        };
        let text = format!("the source {place} is not followed: {error}");
        vec![(kind, text)]
    }

    fn older_members(&self) -> Option<String> {
        let supported_version = self.config.supported_version;
        let older = self.members().iter().filter(|member| {
            let known = self.version_known_by(member.id);
            known.is_some_and(|known| known < supported_version)
        });
        let older: Vec<String> = older.map(|member| member.id.to_string()).collect();
        (!older.is_empty()).then(|| format!("an older program runs on node {}", older.join(", ")))
    }

    fn candidates_diverged(&self) -> Vec<(Kind, String, String)> {
        let found = self.diverged_candidates().map(|(server, gtids)| {
            let gtids = truncate_gtids(gtids);
            let text = format!(
                "{server} has transactions that the store lacks, and lacks others: {gtids}"
            );
            (Kind::CandidateDiverged, server.to_string(), text)
        });
        found.collect()
    }

    /// Returns alerts for replicas that have been sent everything and have errant GTIDs.
    fn replicas_ahead(&self) -> Vec<(Kind, String, String)> {
        let ahead = self.replicas_with_more().take(REPLICA_ALERTS_MAX);
        let found = ahead.map(|(client, gtids)| {
            let gtids = truncate_gtids(gtids.to_string());
            let text =
                format!("the replica {client} has transactions that the store lacks: {gtids}");
            (Kind::ErrantGtids, client, text)
        });
        found.collect()
    }

    /// Builds the health report that is sent to the other nodes.
    pub(super) fn report(&self) -> Report {
        let (now, log_bytes) = (self.now, self.applied.log_bytes);
        let corrupt = self.disk.corrupt.is_some();
        let kept_bytes = self.kept_bytes();
        let free_bytes = self.disk.free_bytes;
        let retain_bytes = self.limits().bytes.unwrap_or(u64::MAX);
        let full_in_s = free_bytes
            .filter(|free| retain_bytes.saturating_sub(kept_bytes) > *free)
            .and_then(|free| self.health.growth.seconds_until_grown(now, log_bytes, free));
        let leads = !corrupt && self.is_leader();
        Report {
            role: self.role(),
            serving: self.freshness.serves(),
            term: self.term(),
            applied: self.applied.index.0,
            log_bytes,
            transactions: self.applied.executed.count(),
            behind_ms: match leads {
                true => 0,
                false => self.ms_since(self.freshness.caught_up().unwrap_or(Tick(0))),
            },
            disk: self.disk_status().state,
            checked: !corrupt && self.is_checked(),
            kept_bytes,
            free_bytes,
            full_in_s,
            program: env!("CARGO_PKG_VERSION").to_owned(),
            unix_s: self.own_unix_s(),
            source: leads.then(|| self.source_status()),
            replicas: self.replica_reports(REPLICAS_REPORTED_MAX),
            alerts: self.own_alerts(),
        }
    }
}

/// Truncates a GTID set to fit into an alert.
fn truncate_gtids(mut gtids: String) -> String {
    if gtids.len() > SET_CHARS_MAX {
        gtids.truncate(SET_CHARS_MAX);
        gtids.push_str(" ... and more");
    }
    gtids
}
