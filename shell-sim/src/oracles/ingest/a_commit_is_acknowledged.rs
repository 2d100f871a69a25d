//! Promise 1, conversely: checks that a transaction is acknowledged as soon as it is committed, if the
//! source has asked for that. A later acknowledgement would hide the omission, but a client waits for it.

use std::collections::{BTreeMap, VecDeque};

use kingbus_binlog::gtid::Gtid;
use kingbus_log::chunk::{Chunk, Part};

use crate::oracles::Violation;

/// The acknowledgements that a source has requested on one connection, and not received.
#[derive(Debug, Default)]
pub struct OwedAcks {
    /// The transactions that are in no chunk yet, each with its index in the source's history.
    requested: BTreeMap<Gtid, usize>,
    /// The others, as pairs of chunk and index.
    proposed: VecDeque<(u64, usize)>,
}

impl OwedAcks {
    pub fn requested(&mut self, gtid: Gtid, ordinal: usize) {
        self.requested.insert(gtid, ordinal);
    }

    pub fn proposed(&mut self, seq: u64, chunk: &Chunk) {
        if matches!(chunk.part, Part::Whole | Part::Last) {
            for one in &chunk.transactions {
                let ordinal = self.requested.remove(&one.gtid);
                self.proposed.extend(ordinal.map(|ordinal| (seq, ordinal)));
            }
        }
    }

    pub fn acknowledged(&mut self, before: usize) {
        self.proposed.retain(|(_, ordinal)| *ordinal >= before);
    }

    /// Checks a connection that has handled the commit of all chunks up to `seq`.
    pub fn committed(&self, seq: u64) -> Result<(), Violation> {
        match self.proposed.front().filter(|(needed, _)| *needed <= seq) {
            None => Ok(()),
            Some((_, ordinal)) => {
                let text =
                    format!("transaction {ordinal} is committed, and the source still waits");
                Err(Violation::new("a_commit_is_acknowledged", text))
            }
        }
    }
}
