//! Checks that a row change consumer that saves the SCN of each complete transaction receives every
//! stored row exactly once, in order (docs/internals/changes.md).

use std::io::BufRead;

use kingbus_api::search::FoundTransaction;
use kingbus_binlog::gtid::Gtid;
use kingbus_binlog::scn::Scn;
use serde::Deserialize;

use crate::oracles::ingest::one_history::Stored;
use crate::oracles::{OneHistory, Violation};

/// The progress of a consumer.
#[derive(Debug, Default)]
pub struct ConsumerProgress {
    /// The SCN of its last complete transaction.
    pub scn: Scn,
    /// A later transaction that it has excluded from its request.
    pub excluded: Option<Gtid>,
    /// The number of rows received of the next transaction.
    rows: usize,
    /// An incomplete line.
    rest: Vec<u8>,
}

#[derive(Deserialize)]
struct Line<'a> {
    scn: Scn,
    gtid: Option<&'a str>,
    op: &'a str,
    keep: Option<usize>,
    #[serde(default)]
    last: bool,
}

impl ConsumerProgress {
    /// Creates a restarted consumer that resumes after `scn`.
    pub fn behind(scn: Scn) -> ConsumerProgress {
        ConsumerProgress {
            scn,
            ..ConsumerProgress::default()
        }
    }

    /// Checks the next bytes of the consumer's stream.
    pub fn feed(&mut self, mut bytes: &[u8], history: &OneHistory) -> Result<(), Violation> {
        while bytes
            .read_until(b'\n', &mut self.rest)
            .expect("memory can be read")
            > 0
        {
            if self.rest.ends_with(b"\n") {
                let text = std::mem::take(&mut self.rest);
                self.line(&text, history).map_err(wrong)?;
            }
        }
        Ok(())
    }

    fn line(&mut self, text: &[u8], history: &OneHistory) -> Result<(), String> {
        let line: Line<'_> = serde_json::from_slice(text).map_err(|error| error.to_string())?;
        let (had, number) = (self.scn.number(), line.scn.number());
        let is_heartbeat = line.op == "heartbeat";
        let passed = had + 1..number + u64::from(is_heartbeat);
        if passed.start > passed.end {
            return Err(format!("{} of transaction {number} after {had}", line.op));
        }
        for passed in passed {
            let recipe = stored(history, passed)?.recipe;
            if recipe.rows() > 0 && Some(recipe.gtid) != self.excluded {
                return Err(format!("the rows of transaction {passed} are missing"));
            }
        }
        self.rows = line
            .keep
            .unwrap_or(self.rows + usize::from(line.op == "insert"));
        if line.last {
            let due = stored(history, number)?.recipe;
            if (line.gtid, self.rows) != (Some(&*due.gtid.to_string()), due.rows()) {
                return Err(format!(
                    "{number} is {:?} with {} rows, expected {due:?}",
                    line.gtid, self.rows
                ));
            }
        }
        if line.last || is_heartbeat {
            self.scn = line.scn;
            self.rows = 0;
        }
        Ok(())
    }

    /// Checks a node's lookup of the consumer's last transaction.
    pub fn found(&self, found: &FoundTransaction, history: &OneHistory) -> Result<(), Violation> {
        let due = stored(history, self.scn.number()).map_err(wrong)?;
        let is = (found.scn.number(), found.gtid, found.bytes);
        if is == (self.scn.number(), due.recipe.gtid, due.bytes.len() as u64) {
            return Ok(());
        }
        Err(wrong(format!(
            "transaction {} is {}, but a lookup returns {is:?}",
            self.scn, due.recipe.gtid
        )))
    }

    /// Returns the consumer's last transaction, if it is in the store.
    pub fn last<'a>(&self, history: &'a OneHistory) -> Option<&'a Stored> {
        stored(history, self.scn.number()).ok()
    }
}

fn stored(history: &OneHistory, number: u64) -> Result<&Stored, String> {
    let at = number.checked_sub(history.purged().count() + 1);
    let found = at.and_then(|at| history.transactions().get(at as usize));
    found.ok_or_else(|| format!("the store has no transaction {number}"))
}

fn wrong(text: String) -> Violation {
    Violation::new("a_consumer_gets_every_row", text)
}
