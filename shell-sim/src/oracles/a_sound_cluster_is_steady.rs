//! Where nothing goes wrong, no time-out strikes: the leader stays, connections stay, no node has a finding,
//! and no transaction waits for a heartbeat to carry it on (docs/internals/raft.md). One slow disk of three
//! or more changes nothing of that, but for the replicas of its own node.

use std::collections::BTreeMap;

use super::{Violation, number};
use crate::trace::Note;

/// By then the cluster is founded, and has its source and its replicas.
const BEGUN_US: u64 = 8_000_000;

/// From a commit to a replica or to the acknowledgement, where each way and each sync takes under 3 ms.
const WAY_US_MAX: u64 = 50_000;

/// A run in which nothing goes wrong.
#[derive(Debug, Default)]
pub struct Steady {
    is_due: bool,
    /// When the source committed its transactions.
    committed_us: BTreeMap<u64, u64>,
    /// The node whose disk is slow.
    pub slow: Option<usize>,
    wrong: Option<String>,
}

impl Steady {
    /// It judges only where that `is_due`.
    pub fn new(is_due: bool) -> Steady {
        Steady {
            is_due,
            ..Steady::default()
        }
    }

    /// Something happens.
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

    /// A replica gets a transaction from this node.
    pub fn served(&mut self, now_us: u64, node: usize, transaction: u64) {
        if self.slow != Some(node) && self.is_late(now_us, transaction) {
            let (ms, node) = (now_us / 1_000, number(node));
            let text = || format!("at {ms} ms: node {node} serves transaction {transaction}");
            self.wrong.get_or_insert_with(text);
        }
    }

    fn is_late(&self, now_us: u64, transaction: u64) -> bool {
        let committed_us = self.committed_us.get(&transaction);
        committed_us.is_some_and(|us| us + WAY_US_MAX < now_us)
    }

    /// A node has these findings.
    pub fn watch(&mut self, now_us: u64, findings: &[String]) -> Result<(), Violation> {
        let found = findings
            .first()
            .filter(|_| self.is_due && now_us >= BEGUN_US);
        match self.wrong.as_ref().or(found) {
            Some(text) => Err(Violation::new("a_sound_cluster_is_steady", text)),
            None => Ok(()),
        }
    }
}
