//! Divides the statements of an undo into transactions, and interprets the server's replies.

use std::collections::{BTreeMap, VecDeque};

use kingbus_base::fingerprint::Fingerprint;
use kingbus_base::text::printable;
use kingbus_schema::Name;

use super::{Event, Progress};
use crate::script::change::Change;
use crate::script::marks;
use crate::{Plan, Script, Statements};

const BATCH_BYTES_MAX: usize = 32 << 20;

/// `ER_WRONG_VALUE_FOR_VAR`, with which a check fails.
const CHECK_FAILED: u16 = 1231;

/// The errors for duplicate keys, missing parents and remaining children.
const CONFLICTS: [u16; 8] = [1062, 1216, 1217, 1451, 1452, 1586, 1761, 1762];

#[derive(Debug)]
pub struct Batches<'a> {
    plan: &'a Plan,
    script: Script<'a>,
    batch_size: usize,
    /// The rows that the script has taken and not yet written.
    waiting: VecDeque<Vec<u8>>,
    /// The latest rows of the batch.
    written: VecDeque<Vec<u8>>,
    bytes: usize,
    fingerprint: Fingerprint,
    progress: Progress,
    has_begun: bool,
    /// The part of [`Plan::reversed`] that the skipped changes do not explain.
    reversed: BTreeMap<Name, u64>,
}

/// Why the server has refused a statement.
#[derive(Debug, thiserror::Error)]
pub enum StatementError {
    #[error("Conflict: {0}. See `kingbus history`, and choose --on-conflict skip or overwrite.")]
    Conflict(String),
    #[error(
        "Conflict: {0}. A trigger may have written that row. Leave out the tables that triggers maintain, \
         with --tables '!DATABASE.TABLE'. Otherwise, choose --on-conflict skip or overwrite."
    )]
    TriggerConflict(String),
    #[error("Difference: {0}. To commit such rows and list them, add --ignore differences.")]
    Difference(String),
    #[error("{0}.")]
    Check(String),
    #[error("Cannot undo {row}: error {code}: {message}")]
    Server {
        row: String,
        code: u16,
        message: String,
    },
    #[error(
        "The session has lost its state. Connect to the server itself, and not through a proxy."
    )]
    LostSession,
}

impl<'a> Batches<'a> {
    /// The first output checks the target. It needs the [`session`](Self::session), and writes nothing.
    pub fn new(plan: &'a Plan, batch_size: usize) -> Batches<'a> {
        let mut script = Script::new(plan);
        script.put_guards();
        script.use_sets();
        Batches {
            plan,
            script,
            batch_size,
            waiting: VecDeque::new(),
            written: VecDeque::new(),
            bytes: 0,
            fingerprint: Fingerprint::default(),
            progress: Progress::default(),
            has_begun: false,
            reversed: plan.reversed.clone(),
        }
    }

    /// Returns the statement that prepares a session.
    pub fn session(&self) -> String {
        self.script.setup()
    }

    /// Whether the output has this size, and taking it would not cut a set short.
    pub fn has_output(&mut self, bytes: usize) -> bool {
        self.script.output().text.len() >= bytes && self.script.set_len() <= 1
    }

    pub fn take_output(&mut self) -> Statements {
        self.script.end_set();
        std::mem::take(self.script.output())
    }

    pub fn processed(&self) -> u64 {
        self.script.changes()
    }

    /// Takes the next line, newest first, or `None` after the last.
    pub fn take(&mut self, line: Option<&[u8]>) {
        let before = self.processed();
        match line {
            Some(line) if self.script.take(line) => self.waiting.push_back(line.to_vec()),
            Some(_) => {}
            None => self.script.end_changes(),
        }
        for line in self
            .waiting
            .drain(..(self.script.changes() - before) as usize)
        {
            self.fingerprint.add(&String::from_utf8_lossy(&line));
            if self.bytes > 2 * BATCH_BYTES_MAX {
                self.written.pop_front();
            }
            self.bytes += line.len();
            self.written.push_back(line);
        }
    }

    /// Like [`take`](Self::take), for a line that an earlier run has committed.
    pub fn skip(&mut self, line: Option<&[u8]>) {
        let before = self.processed();
        self.take(line);
        self.script.end_transaction();
        self.script.output().clear();
        if !self.reversed.is_empty() {
            let skipped = (self.processed() - before) as usize;
            for nth in self.written.len().saturating_sub(skipped)..self.written.len() {
                let name = self.change(nth).table.usage.logged.name.clone();
                if let Some(count) = self.reversed.get_mut(&name) {
                    *count = count.saturating_sub(1);
                }
            }
        }
        self.written.drain(..self.written.len().saturating_sub(1));
    }

    /// Returns a query for whether the last skipped change has been reversed.
    pub fn last_change_query(&self) -> String {
        self.change(self.written.len() - 1).is_restored_query()
    }

    pub fn skipped(&self) -> Event {
        Event::Skipped {
            processed: self.processed(),
            fingerprint: self.fingerprint.value(),
            has_repeats: self.reversed.values().any(|count| *count > 0),
        }
    }

    pub fn begin(&mut self, committed: &Progress) {
        assert_eq!(committed.processed, self.processed());
        if !self.has_begun {
            self.has_begun = true;
            self.script.put_step();
            self.script.put_marks(&committed.marks);
        }
        self.progress = committed.clone();
        self.written.clear();
        self.bytes = 0;
    }

    /// Whether the batch should end. The last one ends only with the lines, and so has the final checks.
    pub fn is_full(&self) -> bool {
        (self.written.len() >= self.batch_size || self.bytes >= BATCH_BYTES_MAX)
            && self.script.can_commit()
            && self.processed() < self.plan.rows
    }

    /// Writes the last statements of the batch.
    pub fn end(&mut self) {
        self.script.end_transaction();
    }

    /// Counts a row that a statement has listed under this heading, and returns a line for the user.
    pub fn listed(&mut self, heading: &str, text: &str) -> String {
        let (count, start) = match heading {
            "skipped" => (&mut self.progress.skipped, "Skipped"),
            "differs" => (&mut self.progress.differences, "Differs:"),
            _ => (&mut self.progress.dangling, "Dangling:"),
        };
        *count += 1;
        format!("{start} {}", printable(text))
    }

    /// Explains the error of a set that cannot be rolled back alone, as after a deadlock.
    pub fn refused_set(code: u16, message: &str) -> StatementError {
        match code {
            CHECK_FAILED => StatementError::LostSession,
            _ => StatementError::Check(format!(
                "The server returned error {code}: {}",
                printable(message)
            )),
        }
    }

    /// Explains the error of a statement that came after this many row changes.
    pub fn refused(&self, changes_before: u64, code: u16, message: &str) -> StatementError {
        let message = printable(message).into_owned();
        let has_triggers = self.plan.tables().any(|table| table.may_fire_triggers);
        let conflict = if has_triggers && self.plan.changes.len() > 1 {
            StatementError::TriggerConflict
        } else {
            StatementError::Conflict
        };
        if code == CHECK_FAILED
            && let Some(text) = message.rsplit('\'').nth(1)
        {
            return match text.split_once(": ") {
                Some(("Conflict", rest)) => conflict(rest.to_owned()),
                Some(("Difference", rest)) => StatementError::Difference(rest.to_owned()),
                _ => StatementError::Check(text.to_owned()),
            };
        }
        let row = match self
            .written
            .len()
            .checked_sub((self.processed() - changes_before) as usize)
        {
            Some(nth) if nth < self.written.len() => self.change(nth).label(),
            _ => {
                return StatementError::Check(format!(
                    "A check failed with error {code}: {message}"
                ));
            }
        };
        if CONFLICTS.contains(&code) {
            return conflict(format!("{row}: {message}"));
        }
        StatementError::Server { row, code, message }
    }

    /// Returns the queries for the session's state, after all statements of the batch have been executed.
    pub fn state_queries(&self) -> Vec<String> {
        let marks = marks::variables(self.plan).filter(|_| self.progress.skipped > 0);
        let expressions = [self.script.is_live().to_owned()].into_iter().chain(marks);
        expressions
            .map(|expression| format!("SELECT {expression}"))
            .collect()
    }

    /// Takes the results of those queries.
    pub fn written(&self, mut results: Vec<String>) -> Result<Event, StatementError> {
        if results.remove(0) != "1" {
            return Err(StatementError::LostSession);
        }
        Ok(Event::Written {
            progress: Progress {
                processed: self.processed(),
                fingerprint: Some(self.fingerprint.value()),
                marks: results,
                ..self.progress
            },
            session: self.session(),
            candidates: self.written.len(),
        })
    }

    /// Returns a query whose result a change of the batch alters, and whether it may scan a table.
    pub fn witness(&self, nth: usize) -> (String, bool) {
        let change = self.change(nth);
        (change.witness(), !change.table.has_key())
    }

    fn change(&self, nth: usize) -> Change<'_> {
        Change::parse(self.plan, &self.written[nth]).expect("the script has parsed it")
    }
}
