//! Executes an undo in batches, and resumes one that was interrupted.
//!
//! The reply to a COMMIT can be lost. Before each one, the state file therefore gets a witness: a query whose
//! result inside the transaction differs from that outside it. The next run asks it again.

use std::io::{self, ErrorKind, Write};
use std::path::{Path, PathBuf};

use anyhow::{Context as _, Result, anyhow, bail};
use kingbus_api::inspection::TableFacts;
use kingbus_base::text::printable;
use kingbus_platform::config::new_source::NewSource;
use kingbus_platform::os;
use kingbus_platform::secret::{Keys, Secret};
use kingbus_schema::Name;
use kingbus_sql_client::error::SqlError;
use kingbus_sql_client::logins::Logins;
use kingbus_sql_client::{Options, SqlClient};
use kingbus_undo::{Change, OnConflict, Plan, Script};
use serde::{Deserialize, Serialize};
use tempfile::NamedTempFile;
use tokio::runtime::Runtime;

use super::MALFORMED;
use super::spool::Spool;
use crate::client::note;
use crate::terminal::progress;

const BATCH_BYTES_MAX: usize = 32 << 20;
const DUPLICATE_KEY: u16 = 1062;

pub(super) struct Server {
    writer: SqlClient,
    /// Sees the rows as they were before the writer's transaction.
    observer: SqlClient,
    runtime: Runtime,
}

pub(super) struct Journal {
    file: PathBuf,
    state: State,
}

#[derive(Default, Serialize, Deserialize)]
struct State {
    /// A hash of the options that select the rows.
    request: u64,
    range: Option<(u64, u64)>,
    rows: u64,
    committed: Counts,
    in_doubt: Option<(Counts, Witness)>,
}

#[derive(Clone, Copy, Default, Serialize, Deserialize)]
struct Counts {
    processed: u64,
    skipped: u64,
}

#[derive(Serialize, Deserialize)]
struct Witness {
    query: String,
    before: String,
    after: String,
}

impl Server {
    pub(super) fn connect(server: NewSource) -> Result<Server> {
        let keys = Keys::new(&Secret::new(hex::encode(os::random::<[u8; 32]>())));
        let server = server.apply(None, &keys)?;
        let runtime = tokio::runtime::Builder::new_current_thread()
            .enable_all()
            .build();
        let runtime = runtime.context("cannot start the async runtime")?;
        let connect = || {
            runtime.block_on(SqlClient::connect(
                &server,
                &keys,
                &Logins::default(),
                Options::default(),
            ))
        };
        Ok(Server {
            writer: connect()?,
            observer: connect()?,
            runtime,
        })
    }

    pub(super) fn add_facts(&mut self, facts: &mut TableFacts, name: &Name) -> Result<()> {
        kingbus_undo::add_facts(
            facts,
            name,
            self.runtime.block_on(
                self.writer
                    .rows_of_each(kingbus_undo::statements_for_facts(name)),
            )?,
        );
        Ok(())
    }

    /// Makes sure that no earlier run can still commit, and that this is not a replica.
    pub(super) fn lock(&mut self) -> Result<()> {
        if self.execute("SELECT @@read_only")? != "0" {
            bail!("The server is read-only. Apply the undo on the source.");
        }
        match self
            .execute("SELECT GET_LOCK('kingbus_undo', 10)")?
            .as_str()
        {
            "1" => Ok(()),
            _ => Err(anyhow!(
                "Another `kingbus undo` is running on this server, or its session has not ended."
            )),
        }
    }

    /// Returns the number of skipped row changes.
    pub(super) fn apply(
        &mut self,
        script: &Script,
        mut spool: Spool,
        mut journal: Journal,
        batch_size: usize,
        on_conflict: OnConflict,
    ) -> Result<u64> {
        let (mut to_pass, total) = (journal.state.committed.processed, journal.state.rows);
        while journal.state.committed.processed < total {
            let (mut lines, mut bytes) = (Vec::new(), 0);
            while lines.len() < batch_size
                && bytes < BATCH_BYTES_MAX
                && let Some(line) = spool.pop()?
            {
                match line {
                    [b'G', ..] => {}
                    _ if to_pass > 0 => to_pass -= 1,
                    _ => {
                        bytes += line.len();
                        lines.push(line.to_vec());
                    }
                }
            }
            let changes: Vec<_> = lines
                .iter()
                .map(|line| script.change(line))
                .collect::<Option<_>>()
                .context(MALFORMED)?;
            let before = journal.state.committed.processed;
            self.apply_batch(&changes, &mut journal, on_conflict)
                .map_err(|error| {
                    progress::show("");
                    anyhow!(
                        "{error:#}\n{before} of {total} row changes are committed. \
                         Non-transactional tables may have more. To resume, run the same command \
                         in this directory."
                    )
                })?;
            let after = journal.state.committed.processed;
            if before * 100 / total < after * 100 / total {
                progress::report(&format!(
                    "{after} of {total} row changes ({}%)",
                    after * 100 / total
                ));
            }
        }
        progress::show("");
        // If it stays, another run finds nothing left to do.
        let _ = std::fs::remove_file(&journal.file);
        Ok(journal.state.committed.skipped)
    }

    fn apply_batch(
        &mut self,
        changes: &[Change<'_>],
        journal: &mut Journal,
        on_conflict: OnConflict,
    ) -> Result<()> {
        let mut counts = journal.state.committed;
        for change in changes {
            let label = || text(|out| change.put_label(out));
            counts.processed += 1;
            match self.reverse(change).or_else(|error| {
                let code = error.downcast_ref().and_then(SqlError::code);
                if code == Some(DUPLICATE_KEY)
                    && on_conflict == OnConflict::Stop
                    && change.is_delete()
                {
                    return Ok(false);
                }
                let error = format!("{error:#}");
                Err(anyhow!("Cannot undo {}: {}", label(), printable(&error)))
            })? {
                true => {}
                false if on_conflict == OnConflict::Stop => {
                    bail!(
                        "Conflict: {} has changed since, or is already restored. See `kingbus history`, \
                         and choose --on-conflict skip or overwrite.",
                        label()
                    );
                }
                false => {
                    progress::show("");
                    note(&format!("Skipped {}", label()));
                    counts.skipped += 1;
                }
            }
        }
        // A batch without a witness has no net effect, so it can be repeated.
        journal.state.in_doubt = self.witness(changes)?.map(|witness| (counts, witness));
        journal.save()?;
        self.execute("COMMIT")
            .context("The last batch may also have been committed")?;
        (journal.state.committed, journal.state.in_doubt) = (counts, None);
        journal.save()
    }

    /// Returns false at a conflict.
    fn reverse(&mut self, change: &Change<'_>) -> Result<bool> {
        let mut overwrite = Vec::new();
        if change.put_overwrite(&mut overwrite) {
            self.execute(&String::from_utf8_lossy(&overwrite))?;
        }
        self.execute(&text(|out| change.put_statement(out)))?;
        Ok(self.execute(&format!(
            "SELECT {}",
            text(|out| change.put_is_skipped(out, "ROW_COUNT()"))
        ))? == "0")
    }

    fn witness(&mut self, changes: &[Change<'_>]) -> Result<Option<Witness>> {
        for change in changes.iter().rev() {
            let query = text(|out| change.put_count(out));
            let (before, after) = (self.observe(&query)?, self.execute(&query)?);
            if before != after {
                return Ok(Some(Witness {
                    query,
                    before,
                    after,
                }));
            }
        }
        Ok(None)
    }

    fn prepare(&mut self, script: &Script) -> Result<()> {
        self.execute(&script.session())?;
        let others = [
            "SET autocommit = 1",
            "SET SESSION TRANSACTION ISOLATION LEVEL READ COMMITTED",
        ];
        [&*script.session()]
            .into_iter()
            .chain(others)
            .try_for_each(|statement| self.observe(statement).map(drop))
    }

    /// Returns the statement's only value, if it has one.
    fn execute(&mut self, statement: &str) -> Result<String> {
        Ok(self
            .runtime
            .block_on(self.writer.rows(statement))?
            .concat()
            .concat())
    }

    fn observe(&mut self, statement: &str) -> Result<String> {
        Ok(self
            .runtime
            .block_on(self.observer.rows(statement))?
            .concat()
            .concat())
    }
}

impl Journal {
    pub(super) fn open(file: PathBuf, request: u64) -> Result<Journal> {
        let state = match std::fs::read(&file) {
            Err(error) if error.kind() == ErrorKind::NotFound => Some(State {
                request,
                ..State::default()
            }),
            Err(error) => bail!("cannot read {}: {error}", file.display()),
            Ok(json) => serde_json::from_slice(&json)
                .ok()
                .filter(|state: &State| state.request == request),
        };
        let state = state.with_context(|| {
            format!(
                "{} is not the state of this undo. Give another --state-file.",
                file.display()
            )
        })?;
        Ok(Journal { file, state })
    }

    /// Returns the transactions that the interrupted run has selected.
    pub(super) fn range(&self) -> Option<(u64, u64)> {
        self.state.range
    }

    /// Prepares the sessions, finds out how far an earlier run has come, and returns a line about that.
    pub(super) fn resume(
        &mut self,
        plan: &Plan,
        script: &Script,
        server: &mut Server,
    ) -> Result<String> {
        server.prepare(script)?;
        let (file, state) = (self.file.display(), &mut self.state);
        if state.range.is_none() {
            (state.range, state.rows) = (Some(plan.range()?), plan.rows());
            return Ok(String::new());
        }
        let unclear = |why| {
            anyhow!(
                "Cannot resume, because {why}. Delete {file}, and start again with --on-conflict skip."
            )
        };
        if state.rows != plan.rows() {
            return Err(unclear("the undo now has other rows"));
        }
        if let Some((
            counts,
            Witness {
                query,
                before,
                after,
            },
        )) = state.in_doubt.take()
        {
            match server.observe(&query)? {
                now if now == after => state.committed = counts,
                now if now == before => {}
                _ => return Err(unclear("the rows of the last batch have changed again")),
            }
        }
        Ok(format!(
            "Resuming after {} row changes, according to {file}.\n",
            state.committed.processed
        ))
    }

    fn save(&self) -> Result<()> {
        let write = || -> io::Result<()> {
            let file = std::path::absolute(&self.file)?;
            let directory = file.parent().unwrap_or(Path::new("/"));
            let mut new = NamedTempFile::new_in(directory)?;
            new.write_all(&serde_json::to_vec(&self.state)?)?;
            new.as_file().sync_data()?;
            new.persist(&file)?;
            std::fs::File::open(directory)?.sync_all()
        };
        write().map_err(|error| {
            anyhow!(
                "cannot write {}: {error}. Give another --state-file",
                self.file.display()
            )
        })
    }
}

fn text(put: impl FnOnce(&mut Vec<u8>)) -> String {
    let mut out = Vec::new();
    put(&mut out);
    String::from_utf8_lossy(&out).into_owned()
}
