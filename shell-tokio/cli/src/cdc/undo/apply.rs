//! Executes the actions of the core's [`Apply`].

use anyhow::{Result, anyhow};
use kingbus_sql_client::Reply;
use kingbus_undo::apply::{Action, Apply, Batches, Event, Progress, Witness};
use kingbus_undo::{Plan, SET_ROLLBACK, SET_STATEMENTS, Statement};
use serde_json::json;

use super::server::Server;
use super::spool::Spool;
use super::state_file::StateFile;
use crate::client::note;
use crate::terminal::output::done;
use crate::terminal::progress;
use crate::terminal::warning::{Warning, warn};

/// Statements are sent together up to this size, so that round trips do not limit the speed.
pub(super) const PACKET_BYTES: usize = 32 << 10;

pub(super) struct Applier<'a> {
    pub(super) plan: &'a Plan,
    pub(super) batches: Batches<'a>,
    pub(super) spool: Spool,
    pub(super) server: Server,
    pub(super) file: StateFile,
}

impl Applier<'_> {
    /// `confirm` gets a line about the saved progress, and returns whether to go ahead.
    pub(super) fn run(
        mut self,
        mut apply: Apply,
        confirm: impl Fn(&str) -> Result<bool>,
    ) -> Result<()> {
        self.check_target()?;
        while let Some(action) = apply.action() {
            if let Action::Confirm(committed) = action
                && !confirm(&self.resumption(committed))?
            {
                return Ok(());
            }
            let event = self
                .execute(action)
                .map_err(|error| self.interrupted(&apply, &error))?;
            apply
                .handle(event)
                .map_err(|error| self.file.unusable(&error))?;
        }
        Ok(())
    }

    fn check_target(&mut self) -> Result<()> {
        self.server.execute(&self.batches.session())?;
        self.flush()?;
        self.server.execute("ROLLBACK")?;
        self.server.prepare_observer(&self.batches.session())
    }

    fn execute(&mut self, action: Action<'_>) -> Result<Event> {
        match action {
            Action::Observe(doubt) => {
                self.server.prepare_observer(&doubt.session)?;
                let results = doubt
                    .witnesses
                    .iter()
                    .map(|witness| self.server.observe(&witness.query));
                let results = results.collect::<Result<_>>()?;
                self.server.prepare_observer(&self.batches.session())?;
                return Ok(Event::Observed(results));
            }
            Action::Skip(count) => return self.skip(count),
            Action::Verify => {
                let result = self.server.observe(&self.batches.last_change_query())?;
                return Ok(Event::Verified(result == "1"));
            }
            Action::Write(committed) => return self.write(committed),
            Action::Compare(nth) => return self.compare(nth),
            Action::Inspect => return Ok(Event::Inspected(self.server.state()?)),
            Action::Confirm(_) => {}
            Action::Save(journal) => self.file.write(journal)?,
            Action::Commit => drop(self.server.execute("COMMIT")?),
            Action::Report(progress) => report(progress)?,
            Action::Remove => self.file.remove(),
        }
        Ok(Event::Done)
    }

    fn skip(&mut self, count: u64) -> Result<Event> {
        while self.batches.processed() < count {
            self.batches.skip(self.spool.pop()?);
        }
        Ok(self.batches.skipped())
    }

    fn write(&mut self, committed: &Progress) -> Result<Event> {
        self.batches.begin(committed);
        let mut has_lines = true;
        while has_lines && !self.batches.is_full() {
            let line = self.spool.pop()?;
            has_lines = line.is_some();
            self.batches.take(line);
            if self.batches.has_output(PACKET_BYTES) {
                self.flush()?;
            }
        }
        self.batches.end();
        self.flush()?;

        let processed = self.batches.processed();
        let percent = processed * 100 / self.plan.rows;
        if committed.processed * 100 / self.plan.rows < percent {
            progress::report(&format!(
                "{processed} of {} row changes ({percent}%)",
                self.plan.rows
            ));
        }
        let queries = self.batches.state_queries();
        let results = queries
            .iter()
            .map(|query| self.server.execute(query))
            .collect::<Result<_>>()?;
        Ok(self.batches.written(results)?)
    }

    fn flush(&mut self) -> Result<()> {
        for section in self.batches.take_output().sections(PACKET_BYTES) {
            match section.set {
                Some(sql) if self.try_set(sql)? => {}
                Some(_) | None => self.send(section.packets)?,
            }
        }
        Ok(())
    }

    /// Returns false if the set has failed, and has been rolled back.
    fn try_set(&mut self, sql: &str) -> Result<bool> {
        let replies = self.server.execute_all(sql, SET_STATEMENTS)?;
        let Some((Reply::Error { code, message }, earlier)) = replies.split_last() else {
            return Ok(true);
        };
        // Without its own savepoint, the rollback would also take back the set before it.
        if earlier.is_empty() || self.server.execute(SET_ROLLBACK).is_err() {
            return Err(Batches::refused_set(*code, message).into());
        }
        Ok(false)
    }

    fn send(&mut self, packets: Vec<(&str, &[Statement])>) -> Result<()> {
        for (sql, statements) in packets {
            let replies = self.server.execute_all(sql, statements.len())?;
            for (statement, reply) in statements.iter().zip(replies) {
                match reply {
                    Reply::Done => {}
                    Reply::Rows { columns, rows } => {
                        for text in rows.iter().flatten() {
                            progress::show("");
                            note(&self.batches.listed(&columns.concat(), text));
                        }
                    }
                    Reply::Error { code, message } => {
                        return Err(self
                            .batches
                            .refused(statement.changes_before, code, &message)
                            .into());
                    }
                }
            }
        }
        Ok(())
    }

    fn compare(&mut self, nth: usize) -> Result<Event> {
        let (query, is_slow) = self.batches.witness(nth);
        // Without the lock, another session's write to a skipped row would look like one of this batch.
        let lock = if is_slow { "" } else { " LOCK IN SHARE MODE" };
        let after = self.server.execute(&format!("{query}{lock}"))?;
        let before = self.server.observe(&query)?;
        Ok(Event::Compared {
            witness: Witness {
                query,
                before,
                after,
            },
            is_slow,
        })
    }

    fn resumption(&self, committed: &Progress) -> String {
        match committed.processed {
            0 if !self.file.path.exists() => String::new(),
            0 => format!(
                "These are the transactions of an earlier run. To start again, delete {}.\n",
                self.file.path.display()
            ),
            count => format!(
                "Resuming after {count} row changes, according to {}.\n",
                self.file.path.display()
            ),
        }
    }

    fn interrupted(&self, apply: &Apply, error: &anyhow::Error) -> anyhow::Error {
        progress::show("");
        let (committed, is_in_doubt) = apply.committed();
        let mut text = format!(
            "{error:#}\n{committed} of {} row changes are committed.",
            self.plan.rows
        );
        if is_in_doubt {
            text += " The last batch may also have been committed.";
        }
        if !self.plan.is_transactional() {
            text += " Non-transactional tables may have more.";
        }
        anyhow!("{text} To resume, run the same command in this directory.")
    }
}

fn report(
    &Progress {
        processed,
        skipped,
        differences,
        dangling,
        ..
    }: &Progress,
) -> Result<()> {
    let undone = processed - skipped;
    let mut text = format!("Undid {undone} row change(s).");
    if skipped > 0 {
        text += &format!(" Skipped {skipped} because of conflicts.");
    }
    if differences > 0 {
        text += &format!(" {differences} row(s) differ from their old values.");
    }
    if dangling > 0 {
        text += &format!(" Listed {dangling} dangling reference(s).");
    }
    progress::show("");
    done(
        &text,
        json!({ "undone": undone, "skipped": skipped, "differences": differences, "dangling": dangling }),
    )?;
    if skipped + differences + dangling > 0 {
        let text = "The undo has finished, but is incomplete. Check the rows that it has listed.";
        warn(Warning::Incomplete(text.to_owned()));
    }
    Ok(())
}
