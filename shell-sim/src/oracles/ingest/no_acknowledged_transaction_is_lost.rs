//! Promise 1: checks that a transaction is durable on a quorum when it is acknowledged to the
//! source.

use std::collections::BTreeMap;

use kingbus_base::types::{Index, NodeId};
use kingbus_binlog::gtid::{Gtid, GtidSet};

use super::one_history::OneHistory;
use crate::oracles::Violation;
use crate::oracles::configurations::Configurations;
use crate::oracles::logs::{Copies, Logs};

/// Tracks transactions acknowledged to the source.
#[derive(Debug, Default)]
pub(crate) struct Acknowledged {
    /// Acknowledged transactions that no node has applied yet, each with the entries that were
    /// durable at the time. They are checked once their entries are known.
    unapplied: BTreeMap<Gtid, Copies>,
}

impl Acknowledged {
    /// Checks a transaction that is acknowledged to the source.
    pub(crate) fn acknowledge(
        &mut self,
        transaction: &Gtid,
        (history, logs, members): (&OneHistory, &Logs, &Configurations),
    ) -> Result<(), Violation> {
        match history.entry_of(transaction) {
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
                is_on_a_quorum(transaction, index, &copies, members)
            }
        }
    }

    /// Checks the pending transactions when the first node applies an entry.
    pub(crate) fn applied(
        &mut self,
        (index, term): (Index, u64),
        history: &OneHistory,
        members: &Configurations,
    ) -> Result<(), Violation> {
        for (transaction, copies) in &self.unapplied {
            if history.entry_of(transaction).is_some() {
                let copies = copies.get(&(index.0, term)).map_or(&[][..], Vec::as_slice);
                is_on_a_quorum(transaction, index, copies, members)?;
            } else if copies.range((index.0 + 1, 0)..).next().is_none() {
                return Err(wrong(transaction, "and not committed"));
            }
        }
        self.unapplied
            .retain(|transaction, _| history.entry_of(transaction).is_none());
        Ok(())
    }

    /// Whether every acknowledged transaction has been applied on some node.
    pub(crate) fn is_applied(&self) -> bool {
        self.unapplied.is_empty()
    }
}

/// Checks the GTIDs that a dump request excludes. The source treats them as acknowledged, so they must be
/// committed, unless it has `purged` them.
pub fn check_dump_request(
    excluded: &GtidSet,
    purged: &GtidSet,
    history: &OneHistory,
) -> Result<(), Violation> {
    match excluded
        .minus(history.executed())
        .minus(purged)
        .ranges()
        .next()
    {
        Some((tsid, gno, _)) => Err(wrong(
            &Gtid { tsid, gno },
            "by a dump request, and not committed",
        )),
        None => Ok(()),
    }
}

fn is_on_a_quorum(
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
