//! Checks that no timeout fires in a run without faults: the leader and all connections are stable,
//! no node raises an alert, and no transaction waits for a heartbeat to make progress
//! (docs/internals/raft.md). With three or more nodes, one slow disk affects only that node's
//! replicas.

use std::collections::BTreeMap;

use crate::engine::trace::Note;
use crate::oracles::{Violation, number};

/// By this time the cluster is bootstrapped and its source and replicas are connected.
pub(crate) const BEGUN_US: u64 = 8_000_000;

/// The maximum latency from a commit to a replica or to the acknowledgement, given that each hop
/// and each sync takes under 3 ms.
const LATENCY_US_MAX: u64 = 50_000;

/// Checks a run without faults.
#[derive(Debug, Default)]
pub struct Steady {
    is_due: bool,
    /// When the source committed each transaction.
    committed_us: BTreeMap<u64, u64>,
    /// The node whose disk is slow.
    pub slow: Option<usize>,
    wrong: Option<String>,
}

impl Steady {
    /// Creates the oracle. It is enabled only if `is_due` is true.
    pub fn new(is_due: bool) -> Steady {
        Steady {
            is_due,
            ..Steady::default()
        }
    }

    /// Records a trace event.
    pub fn note(&mut self, now_us: u64, note: &Note) {
        if !self.is_due || now_us < BEGUN_US {
            return;
        }
        let is_wrong = match *note {
            Note::Committed { transaction, .. } => {
                self.committed_us.insert(transaction, now_us).is_some()
            }
            Note::Acknowledged { before } => self.is_late(now_us, before - 1),
            Note::Leads { .. }
            | Note::Disconnect { .. }
            | Note::Serving { .. }
            | Note::ReplicaLost { .. } => true,
            _ => false,
        };
        if is_wrong {
            self.wrong
                .get_or_insert_with(|| format!("at {} ms: {note:?}", now_us / 1_000));
        }
    }

    /// Records that a replica received a transaction from this node.
    pub fn served(&mut self, now_us: u64, node: usize, transaction: u64) {
        if self.slow != Some(node) && self.is_late(now_us, transaction) {
            let (ms, node) = (now_us / 1_000, number(node));
            let text = || format!("at {ms} ms: node {node} serves transaction {transaction}");
            self.wrong.get_or_insert_with(text);
        }
    }

    fn is_late(&self, now_us: u64, transaction: u64) -> bool {
        let committed_us = self.committed_us.get(&transaction);
        committed_us.is_some_and(|us| us + LATENCY_US_MAX < now_us)
    }

    /// Fails if a node has an alert or a violation was recorded earlier.
    pub fn watch(&mut self, now_us: u64, alerts: &[String]) -> Result<(), Violation> {
        let found = alerts.first().filter(|_| self.is_due && now_us >= BEGUN_US);
        match self.wrong.as_ref().or(found) {
            Some(text) => Err(Violation::new("a_healthy_cluster_is_stable", text)),
            None => Ok(()),
        }
    }
}
