//! Answers what an operator asks first: who writes, whether commits are protected, whether failover is ready,
//! and how far back a restore reaches. An answer is `ok` only on current evidence.

mod commits;
mod failover;
mod restore;
mod writer;

use serde::{Deserialize, Serialize};

pub use self::restore::{ArchiveState, UsableBackups};
use crate::alert::{AlertStatus, Kind, Severity};
use crate::input::duration::span;
use crate::report::{NodeReport, Report};
use crate::status::{SourceStatus, Status};
use crate::string_enum::string_enum;

/// A health report is outdated after this long.
const REPORT_AGE_MS_MAX: u64 = 4_000;

/// The leader queries the source every 5 s.
const UNCONFIRMED_MS_MAX: u64 = 12_000;

/// What `kingbus status` and the web UI show first.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct Answers {
    /// Which server takes writes.
    pub writer: StatusAnswer,
    /// Whether commits survive the loss of the source.
    pub commits: StatusAnswer,
    /// Whether kingbus would replace the source.
    pub failover: StatusAnswer,
    /// How far back a restore reaches.
    pub restore: StatusAnswer,
}

/// One of the four answers. The wording may change in any version.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct StatusAnswer {
    /// `ok`, `notice` (not in use), `active` (changing), `warning` or `critical`.
    pub level: Level,
    /// The answer in a few words.
    pub summary: String,
    /// The reasons, as sentences.
    pub details: Vec<String>,
}

string_enum! {
    /// How much attention an answer needs.
    Level {
        Ok = "ok",
        /// The feature is not in use.
        Notice = "notice",
        /// The source is changing.
        Active = "active",
        Warning = "warning",
        Critical = "critical",
    }
}

impl Answers {
    pub fn of(status: &Status, archive: &ArchiveState) -> Answers {
        let evidence = Evidence::of(status);
        let ask = |answer: fn(&Evidence<'_>) -> StatusAnswer| {
            evidence
                .without_report()
                .unwrap_or_else(|| answer(&evidence))
        };
        Answers {
            writer: ask(writer::answer),
            commits: ask(commits::answer),
            failover: ask(failover::answer),
            restore: restore::answer(&evidence, archive),
        }
    }
}

/// A node's status, with what the leader says about the source.
struct Evidence<'a> {
    status: &'a Status,
    /// Whether the leader's report is current. Otherwise, `source` is this node's own view.
    has_leader: bool,
    source: &'a SourceStatus,
}

impl<'a> Evidence<'a> {
    fn of(status: &'a Status) -> Evidence<'a> {
        let mut nodes = status.nodes.iter();
        let leader = nodes.find(|node| Some(node.node) == status.leader);
        let reported = leader.and_then(|node| current_report(node)?.source.as_ref());
        Evidence {
            status,
            has_leader: reported.is_some(),
            source: reported.unwrap_or(&status.source),
        }
    }

    /// Returns the answer of a node that has a leader but no report from it, as just after a start.
    fn without_report(&self) -> Option<StatusAnswer> {
        let leader = self.status.leader?;
        let has_reported = |node: &NodeReport| node.node == leader && node.report.is_some();
        let text = format!("This node has no report from the leader, node {leader}, yet.");
        (!self.status.nodes.iter().any(has_reported))
            .then(|| StatusAnswer::new(Level::Warning, "Unknown").detail(text))
    }

    /// Returns the source's `HOST:PORT`. An import is recorded as a source with the port 0.
    fn address(&self) -> Option<String> {
        let port = self.source.port.filter(|port| *port != 0)?;
        Some(format!("{}:{port}", self.source.host.as_ref()?))
    }

    /// A source can be streaming while the cluster lags behind it, or while it answers no queries.
    fn unconfirmed(&self) -> Option<String> {
        let ms = self.source.confirmed_ms?;
        (ms > UNCONFIRMED_MS_MAX).then(|| {
            let age = span(ms / 1_000);
            format!("kingbus was last known to be caught up {age} ago.")
        })
    }

    /// Returns the most severe warning or critical alert of these kinds.
    fn alert(&self, kinds: &[Kind]) -> Option<&'a AlertStatus> {
        let raised = |severity| {
            self.status.alerts.iter().find(|alert| {
                alert.severity == severity && kinds.iter().any(|kind| kind.name() == alert.name)
            })
        };
        raised(Severity::Critical).or_else(|| raised(Severity::Warning))
    }
}

fn current_report(node: &NodeReport) -> Option<&Report> {
    let report = node.report.as_ref();
    report.filter(|_| node.silent_ms <= REPORT_AGE_MS_MAX)
}

impl StatusAnswer {
    fn new(level: Level, summary: impl Into<String>) -> StatusAnswer {
        StatusAnswer {
            level,
            summary: summary.into(),
            details: Vec::new(),
        }
    }

    fn detail(mut self, sentence: impl Into<String>) -> StatusAnswer {
        self.details.push(sentence.into());
        self
    }

    fn detail_if_any(mut self, sentence: Option<String>) -> StatusAnswer {
        self.details.extend(sentence);
        self
    }

    /// Makes the answer at least as severe as an alert that concerns it.
    fn with_alert(mut self, alert: Option<&AlertStatus>) -> StatusAnswer {
        let Some(alert) = alert else {
            return self;
        };
        if alert.severity == Severity::Critical {
            self.level = Level::Critical;
        } else if self.level != Level::Critical {
            self.level = Level::Warning;
        }
        self.detail(format!("See the alert {}.", alert.name))
    }
}
