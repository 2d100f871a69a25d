//! Checks progress on links that stay slow, in a run without faults: each transaction is
//! acknowledged within 1.5 times the time that its bytes and those before it need, the leader and
//! all connections are stable, and no node is reported unreachable (docs/internals/slow-links.md).
//!
//! A lone voter waits for no link. Its learners must stop serving once they lag by [`LAG_MS_MAX`], so they
//! may do so while their links need longer than that for an acknowledged transaction.

use std::collections::VecDeque;
use std::ops::Range;

use kingbus_api::alert::{AlertStatus, Kind};
use kingbus_base::types::NodeId;
use kingbus_log::members::Members;
use kingbus_node::config::LAG_MS_MAX;

use super::a_healthy_cluster_is_stable::BEGUN_US;
use crate::engine::trace::Note;
use crate::oracles::Violation;

/// Allows for the latency of the network and the disks.
const LATENCY_US_MAX: u64 = 100_000;

/// A health report is at most this old.
const REPORT_US: u64 = 1_000_000;

/// Checks a run whose only problem is the bandwidth between the nodes.
#[derive(Debug, Default)]
pub struct SlowCommits {
    /// The bandwidth, or 0 if the oracle is disabled.
    bytes_s: u64,
    /// The unacknowledged transactions and their deadlines.
    waiting: VecDeque<(u64, u64)>,
    /// When learners may be too far behind to serve.
    lagging_us: Range<u64>,
    wrong: Option<String>,
}

impl SlowCommits {
    /// Creates the oracle for links with this bandwidth. 0 disables it.
    pub fn new(kib_s: u64) -> SlowCommits {
        SlowCommits {
            bytes_s: kib_s << 10,
            ..SlowCommits::default()
        }
    }

    /// Records a trace event.
    pub fn note(&mut self, now_us: u64, note: &Note, members: &Members) {
        if self.bytes_s == 0 || now_us < BEGUN_US {
            return;
        }
        match *note {
            Note::Committed { transaction, len } => {
                let start_us = self
                    .waiting
                    .back()
                    .map_or(now_us, |(_, due_us)| now_us.max(*due_us));
                self.waiting
                    .push_back((transaction, start_us + len * 1_500_000 / self.bytes_s));
            }
            Note::Acknowledged { before } => {
                let stale_us = now_us + LAG_MS_MAX * 1_000 - REPORT_US;
                while let Some((_, due_us)) = self
                    .waiting
                    .pop_front_if(|(transaction, _)| *transaction < before)
                {
                    if due_us > stale_us && members.voters().count() == 1 {
                        self.lagging_us = stale_us..due_us + 2 * REPORT_US;
                    }
                }
            }
            Note::Serving { node, .. } | Note::ReplicaLost { node, .. }
                if self.may_lag(now_us, node, members) => {}
            Note::Leads { .. }
            | Note::Disconnect { .. }
            | Note::Serving { .. }
            | Note::ReplicaLost { .. } => {
                self.wrong
                    .get_or_insert_with(|| format!("at {} ms: {note:?}", now_us / 1_000));
            }
            _ => {}
        }
    }

    /// Checks the deadlines and a node's alerts.
    pub fn watch(
        &self,
        now_us: u64,
        alerts: &[AlertStatus],
        members: &Members,
    ) -> Result<(), Violation> {
        if self.bytes_s == 0 || now_us < BEGUN_US {
            return Ok(());
        }
        let late = self
            .waiting
            .front()
            .filter(|(_, due_us)| due_us + LATENCY_US_MAX < now_us);
        let late = late.map(|(transaction, due_us)| {
            format!("transaction {transaction} was due at {} ms", due_us / 1_000)
        });
        let expected = [Kind::SlowLink, Kind::CommitsBlocked, Kind::SourceLag];
        let is_lagging_learner = |alert: &AlertStatus| {
            alert.name == Kind::NotServing.name()
                && alert
                    .node
                    .is_some_and(|node| self.may_lag(now_us, node, members))
        };
        let unexpected = alerts
            .iter()
            .filter(|alert| !is_lagging_learner(alert))
            .find(|alert| !expected.iter().any(|kind| alert.name == kind.name()))
            .map(|alert| &alert.text);
        match self.wrong.as_ref().or(late.as_ref()).or(unexpected) {
            Some(text) => Err(Violation::new("a_slow_link_only_slows_commits", text)),
            None => Ok(()),
        }
    }

    fn may_lag(&self, now_us: u64, node: u64, members: &Members) -> bool {
        self.lagging_us.contains(&now_us) && !members.is_voter(NodeId(node))
    }
}
