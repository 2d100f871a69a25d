//! Commits an undo in batches, each exactly once, however often it is interrupted.
//!
//! ```text
//! [Observe] → [Skip] → [Verify] → Confirm → Save
//!   ┌────────────────────────────────────────┘
//! Write → Compare… → Save → Commit → Inspect → Save → Report → Remove
//!   ↑                                           │
//!   └───────────────────────────────────────────┘
//! ```
//!
//! The reply to a COMMIT can be lost. Before each one, the journal therefore gets witnesses: queries whose
//! results inside the transaction differ from those outside it. The next run asks them again.
//!
//! The caller holds a lock on the server from before it reads the journal, so no earlier run can still
//! commit. If an action fails, the caller ends its sessions, which rolls back the open batch.

mod batches;
mod journal;
#[cfg(test)]
mod tests;

pub use self::batches::{Batches, StatementError};
pub use self::journal::{Doubt, Journal, Progress, Witness};
use crate::{Plan, ServerState};

/// With several witnesses, a later write to one row cannot fake the outcome.
const WITNESSES: usize = 4;

#[derive(Debug)]
pub struct Apply {
    journal: Journal,
    server: ServerState,
    state: State,
}

/// What an undo consists of.
#[derive(Clone, Copy, Debug)]
pub struct Selection {
    request: u64,
    range: (u64, u64),
    rows: u64,
    transactions: u64,
    /// False if a batch that failed may have left rows that nothing can recognize.
    is_resumable: bool,
}

#[derive(Debug)]
enum State {
    Observing,
    Skipping,
    Verifying,
    Confirming,
    Writing,
    /// With the changes that have not been tried as witnesses, the next one last.
    Comparing(Doubt, Vec<usize>),
    SavingDoubt(Progress),
    Committing(Progress),
    Inspecting,
    SavingProgress,
    Reporting,
    Removing,
    Ended,
}

/// What the caller does next. Unless it names another event, the answer is [`Event::Done`].
#[derive(Debug)]
pub enum Action<'a> {
    /// Ask the witnesses outside any transaction. Answer with [`Event::Observed`].
    Observe(&'a Doubt),
    /// Pass over this many changes. Answer with [`Event::Skipped`].
    Skip(u64),
    /// Ask whether the last of them has been reversed. Answer with [`Event::Verified`].
    Verify,
    /// Ask whether to go ahead from here.
    Confirm(&'a Progress),
    /// Execute and check the next batch without committing it. Answer with [`Event::Written`].
    Write(&'a Progress),
    /// Try this change of the batch as a witness. Answer with [`Event::Compared`].
    Compare(usize),
    /// Replace the state file atomically and durably.
    Save(&'a Journal),
    Commit,
    /// Answer with [`Event::Inspected`].
    Inspect,
    /// Tell the user that the undo is complete.
    Report(&'a Progress),
    /// Delete the state file.
    Remove,
}

#[derive(Debug)]
pub enum Event {
    Done,
    Observed(Vec<String>),
    Skipped {
        processed: u64,
        fingerprint: u64,
        /// Whether any of the remaining changes has already been reversed.
        has_repeats: bool,
    },
    Verified(bool),
    Written {
        progress: Progress,
        session: String,
        /// How many of its changes can be tried as witnesses.
        candidates: usize,
    },
    Compared {
        witness: Witness,
        /// Whether the query may scan a table.
        is_slow: bool,
    },
    Inspected(ServerState),
}

/// Why saved progress cannot be used.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub enum ResumeError {
    #[error("the progress was made on another server, {0}")]
    OtherServer(String),
    #[error("the server no longer has the batches that were committed")]
    LostBatches,
    #[error("the undo now has other rows, or is of another stream")]
    OtherRows,
    #[error("the rows of the last batch do not show whether it was committed")]
    UnknownOutcome,
    #[error("a non-transactional table without a key may have a part of the last batch")]
    NotTransactional,
    #[error(
        "another transaction has since reversed some of the remaining changes of a table without a key, \
         and they would be reversed twice"
    )]
    Repeats,
}

impl Selection {
    pub fn of(plan: &Plan, request: u64) -> Selection {
        Selection {
            request,
            range: plan.range,
            rows: plan.rows,
            transactions: plan.fingerprint(),
            is_resumable: plan
                .tables()
                .all(|table| table.has_key() || table.is_transactional()),
        }
    }
}

impl Apply {
    pub fn new(
        selection: Selection,
        server: ServerState,
        saved: Option<Journal>,
    ) -> Result<Apply, ResumeError> {
        assert!(selection.rows > 0);
        if let Some(saved) = &saved {
            check(saved, &selection, &server)?;
        }
        let journal = Journal {
            request: selection.request,
            range: selection.range,
            rows: selection.rows,
            transactions: Some(selection.transactions),
            ..saved.unwrap_or_default()
        };
        let state = if journal.doubt.is_some() {
            State::Observing
        } else if journal.has_progress() {
            State::Skipping
        } else {
            State::Confirming
        };
        Ok(Apply {
            journal,
            server,
            state,
        })
    }

    /// Returns `None` once the undo is complete.
    pub fn action(&self) -> Option<Action<'_>> {
        let Journal {
            committed, doubt, ..
        } = &self.journal;
        Some(match &self.state {
            State::Observing => Action::Observe(doubt.as_ref().expect("a batch is in doubt")),
            State::Skipping => Action::Skip(committed.processed),
            State::Verifying => Action::Verify,
            State::Confirming => Action::Confirm(committed),
            State::Writing => Action::Write(committed),
            State::Comparing(_, untried) => Action::Compare(untried[untried.len() - 1]),
            State::SavingDoubt(_) | State::SavingProgress => Action::Save(&self.journal),
            State::Committing(_) => Action::Commit,
            State::Inspecting => Action::Inspect,
            State::Reporting => Action::Report(committed),
            State::Removing => Action::Remove,
            State::Ended => return None,
        })
    }

    /// Takes the result of the current action.
    pub fn handle(&mut self, event: Event) -> Result<(), ResumeError> {
        self.state = match (std::mem::replace(&mut self.state, State::Ended), event) {
            (State::Observing, Event::Observed(results)) => self.observed(&results)?,
            (
                State::Skipping,
                Event::Skipped {
                    processed,
                    fingerprint,
                    has_repeats,
                },
            ) => self.skipped(processed, fingerprint, has_repeats)?,
            (State::Verifying, Event::Verified(true)) => State::Confirming,
            (State::Verifying, Event::Verified(false)) => return Err(ResumeError::LostBatches),
            (State::Confirming, Event::Done) => self.confirmed(),
            (
                State::Writing,
                Event::Written {
                    progress,
                    session,
                    candidates,
                },
            ) => self.written(
                Doubt {
                    progress,
                    session,
                    witnesses: Vec::new(),
                },
                candidates,
            ),
            (State::Comparing(doubt, untried), Event::Compared { witness, is_slow }) => {
                self.compared(doubt, untried, witness, is_slow)
            }
            (State::SavingDoubt(progress), Event::Done) => State::Committing(progress),
            (State::Committing(progress), Event::Done) => {
                self.journal.committed = progress;
                self.journal.doubt = None;
                State::Inspecting
            }
            (State::Inspecting, Event::Inspected(server)) => {
                self.journal.server = Some(server);
                State::SavingProgress
            }
            (State::SavingProgress, Event::Done) => self.next_batch(),
            (State::Reporting, Event::Done) => State::Removing,
            (State::Removing, Event::Done) => State::Ended,
            (state, event) => panic!("{event:?} while {state:?}"),
        };
        Ok(())
    }

    /// Returns how many row changes are committed if the current action fails, and whether the next batch may
    /// be too.
    pub fn committed(&self) -> (u64, bool) {
        (
            self.journal.committed.processed,
            matches!(self.state, State::Observing | State::Committing(_)),
        )
    }

    fn observed(&mut self, results: &[String]) -> Result<State, ResumeError> {
        let doubt = self.journal.doubt.take().expect("a batch is in doubt");
        if doubt
            .is_committed(results)
            .ok_or(ResumeError::UnknownOutcome)?
        {
            self.journal.committed = doubt.progress;
        }
        Ok(State::Skipping)
    }

    fn skipped(
        &self,
        processed: u64,
        fingerprint: u64,
        has_repeats: bool,
    ) -> Result<State, ResumeError> {
        let committed = &self.journal.committed;
        if processed != committed.processed
            || committed
                .fingerprint
                .is_some_and(|saved| saved != fingerprint)
        {
            return Err(ResumeError::OtherRows);
        }
        if has_repeats {
            return Err(ResumeError::Repeats);
        }
        // Only the rows can tell whether a journal of version 1.0 belongs to this server.
        if self.journal.server.is_none() && processed > 0 {
            return Ok(State::Verifying);
        }
        Ok(State::Confirming)
    }

    fn confirmed(&mut self) -> State {
        self.journal.server = Some(self.server.clone());
        // Even if the first batch fails, the next run must select the same range.
        State::SavingProgress
    }

    fn next_batch(&self) -> State {
        assert!(self.journal.doubt.is_none());
        if self.journal.committed.processed < self.journal.rows {
            State::Writing
        } else {
            State::Reporting
        }
    }

    fn written(&self, doubt: Doubt, candidates: usize) -> State {
        let committed = &self.journal.committed;
        assert!((committed.processed + 1..=self.journal.rows).contains(&doubt.progress.processed));
        assert!((committed.skipped..=doubt.progress.processed).contains(&doubt.progress.skipped));
        assert!(candidates > 0);
        // Rows that are far apart are less likely to be written together again.
        let mut untried: Vec<usize> = (0..candidates).collect();
        untried.sort_by_key(|nth| nth % candidates.div_ceil(WITNESSES));
        State::Comparing(doubt, untried)
    }

    fn compared(
        &mut self,
        mut doubt: Doubt,
        mut untried: Vec<usize>,
        witness: Witness,
        is_slow: bool,
    ) -> State {
        untried.pop();
        if witness.before != witness.after {
            doubt.witnesses.push(witness);
        }
        let wanted = if is_slow { 1 } else { WITNESSES };
        if doubt.witnesses.len() < wanted && !untried.is_empty() {
            return State::Comparing(doubt, untried);
        }
        // A batch that went as planned and has no witness has no net effect, so it can be repeated.
        let is_repeatable = doubt.witnesses.is_empty()
            && doubt.progress.differences == self.journal.committed.differences;
        let progress = doubt.progress.clone();
        self.journal.doubt = (!is_repeatable).then_some(doubt);
        State::SavingDoubt(progress)
    }
}

fn check(saved: &Journal, selection: &Selection, server: &ServerState) -> Result<(), ResumeError> {
    assert_eq!(saved.request, selection.request);
    if let Some(earlier) = &saved.server
        && saved.has_progress()
    {
        if earlier.identity != server.identity {
            return Err(ResumeError::OtherServer(earlier.identity.clone()));
        }
        if !server.includes(earlier) {
            return Err(ResumeError::LostBatches);
        }
    }
    if saved.rows != selection.rows
        || saved
            .transactions
            .is_some_and(|hash| hash != selection.transactions)
    {
        return Err(ResumeError::OtherRows);
    }
    if !selection.is_resumable && saved.committed.processed < saved.rows {
        return Err(ResumeError::NotTransactional);
    }
    Ok(())
}
