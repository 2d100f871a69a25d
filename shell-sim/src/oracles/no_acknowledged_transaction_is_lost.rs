//! Promise 1: what the source was told to be safe is on the disks of a majority at that time.

use std::collections::BTreeMap;

use kingbus_core::base::types::{Index, NodeId};
use kingbus_core::binlog::gtid::Gtid;

use super::Violation;
use super::configurations::Configurations;
use super::logs::{Copies, Logs};
use super::one_history::OneHistory;

/// What the source was told.
#[derive(Debug, Default)]
pub struct Acknowledged {
    /// Transactions that no node has applied yet, and what the disks had when they were acknowledged. They
    /// are judged when their entries are known.
    unapplied: BTreeMap<Gtid, Copies>,
}

impl Acknowledged {
    /// The source is told that a transaction is safe.
    pub(super) fn acknowledge(
        &mut self,
        transaction: &Gtid,
        (history, logs, members): (&OneHistory, &Logs, &Configurations),
    ) -> Result<(), Violation> {
        match history.place_of(transaction) {
            None => {
                let copies = logs.durable_and_unapplied();
                if copies.is_empty() {
                    return Err(wrong(transaction, "and not committed"));
                }
                self.unapplied.entry(*transaction).or_insert(copies);
                Ok(())
            }
            Some(None) => Ok(()),
            Some(Some(index)) => {
                let term = logs.committed_term(index.0).expect("it was applied");
                let copies = logs.durable_copies(index, term);
                is_on_a_majority(transaction, index, &copies, members)
            }
        }
    }

    /// An entry is applied, for the first time on any node.
    pub(super) fn applied(
        &mut self,
        (index, term): (Index, u64),
        history: &OneHistory,
        members: &Configurations,
    ) -> Result<(), Violation> {
        for (transaction, copies) in &self.unapplied {
            if history.place_of(transaction).is_some() {
                let copies = copies.get(&(index.0, term)).map_or(&[][..], Vec::as_slice);
                is_on_a_majority(transaction, index, copies, members)?;
            } else if copies.range((index.0 + 1, 0)..).next().is_none() {
                return Err(wrong(transaction, "and not committed"));
            }
        }
        self.unapplied
            .retain(|transaction, _| history.place_of(transaction).is_none());
        Ok(())
    }

    /// Whether all that was acknowledged is applied somewhere.
    pub(super) fn is_applied(&self) -> bool {
        self.unapplied.is_empty()
    }
}

fn is_on_a_majority(
    transaction: &Gtid,
    index: Index,
    copies: &[NodeId],
    members: &Configurations,
) -> Result<(), Violation> {
    if members.were_quorum(index, copies) {
        return Ok(());
    }
    let text = format!("and its entry {index} is durable only on {copies:?}");
    Err(wrong(transaction, &text))
}

fn wrong(transaction: &Gtid, text: &str) -> Violation {
    let text = format!("transaction {transaction} is acknowledged, {text}");
    Violation::new("no_acknowledged_transaction_is_lost", text)
}
