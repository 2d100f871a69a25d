//! Interleaves a table's existing rows with its changes.
//!
//! ```text
//! Snapshot ──Request──> Reader: wait for the floor, GTIDs (low), read, GTIDs (high)
//!          <──Reply───
//! ```
//!
//! A reply takes effect between two transactions, once the stream has passed its high watermark. The
//! stream has then seen any DDL that could have affected the read. Live changes wait for the server only
//! if they keep making its replies useless.

mod checks;
mod chunk;
mod contention;
mod delivery;
pub mod error;
mod failures;
mod floors;
mod jobs;
mod layout;
mod milestone;
mod plan;
pub mod reader;
mod request;
mod tracking;
mod window;

use std::collections::{BTreeSet, VecDeque};
use std::fmt::Display;
use std::sync::Arc;

use kingbus_api::refusal::Refusal;
use kingbus_api::stream_position::{Job, Progress};
use kingbus_binlog::gtid::GtidSet;
use kingbus_binlog::scn::Scn;
use kingbus_schema::{Name, SchemaFollower};

pub use self::checks::Target;
pub use self::chunk::{Chunk, read_row};
use self::contention::{Contention, Hold};
use self::failures::Failures;
use self::floors::Floors;
pub use self::layout::Layout;
pub use self::milestone::Milestone;
use self::plan::Plan;
pub use self::reader::Reader;
pub use self::request::{Delay, Found, READERS_MAX, Read, Reply, Request, Select, Watermarks};
use self::window::Window;
use crate::line::Lines;
pub use crate::options::SnapshotOptions;
use crate::table_cache::{SelectedTable, Tables};

/// The result of a statement.
pub type Rows = Vec<Vec<String>>;

#[derive(Debug, Default)]
pub(crate) struct Snapshot {
    progress: Progress,
    /// These are taken up after the current transaction.
    requests: VecDeque<(u64, Option<Job>)>,
    rereads: Vec<Job>,
    /// Whether the first job is for a table that the stream excludes.
    skips_job: bool,
    target: Option<Arc<Target>>,
    /// The job's tables after the cursor's, and how many DDL has added.
    tables: BTreeSet<Name>,
    added_tables: usize,
    is_listed: bool,
    /// What a read of a table's rows or definition must reflect. They are valid from the job's listing on.
    row_floors: Floors,
    ddl_floors: Floors,
    window: Window,
    readers: [Option<Outstanding>; READERS_MAX],
    /// The listing or description that comes before `reading`.
    metadata: Option<Reply>,
    reading: Option<Reading>,
    /// How much of the first chunk has been written.
    written_bytes: usize,
    contention: Contention,
    failures: Failures,
    /// Whether a parallel read of this job has failed, perhaps for lack of connections or memory.
    was_refused: bool,
    /// Those of the last step.
    milestones: Vec<Milestone>,
    limit_max: u64,
    is_rate_limited: bool,
    needs_keys: bool,
    pauses: bool,
    /// Live changes continue meanwhile.
    is_paused: bool,
}

#[derive(Clone, Copy, Debug)]
struct Outstanding {
    is_wanted: bool,
    is_urgent: bool,
}

/// The table that is being read.
#[derive(Debug)]
struct Reading {
    layout: Box<Layout>,
    selected: SelectedTable,
    plan: Plan,
    is_announced: bool,
}

impl Snapshot {
    pub(crate) fn new(options: SnapshotOptions) -> Snapshot {
        let paced_rows = options.rows_per_s_max.map(|rate| rate.div_ceil(4));
        Snapshot {
            progress: Progress {
                xa_at_commit: options.xa_at_commit,
                ..options.progress.unwrap_or_default()
            },
            window: Window::new(options.executed),
            failures: Failures::new(options.retries_failures),
            limit_max: paced_rows.or(options.chunk_rows_max).unwrap_or(u64::MAX),
            is_rate_limited: paced_rows.is_some(),
            needs_keys: options.needs_keys,
            pauses: options.pauses,
            ..Snapshot::default()
        }
    }

    pub(crate) fn is_active(&self) -> bool {
        !self.progress.jobs.is_empty() || !self.requests.is_empty() || !self.rereads.is_empty()
    }

    pub(crate) fn is_inside_chunk(&self) -> bool {
        self.written_bytes > 0
    }

    /// Returns the milestones of the last step.
    pub(crate) fn take_milestones(&mut self) -> Vec<Milestone> {
        self.is_paused = self.pauses && self.milestones.iter().any(Milestone::pauses);
        std::mem::take(&mut self.milestones)
    }

    pub(crate) fn resume(&mut self) {
        self.is_paused = false;
    }

    pub(crate) fn next_request(&mut self, tables: &Tables) -> Result<Option<Request>, Refusal> {
        let request = self.plan_request(tables);
        self.failures.check()?;
        Ok(request)
    }

    fn plan_request(&mut self, tables: &Tables) -> Option<Request> {
        if self.is_paused || self.has_job_update() {
            return None;
        }
        let target = self.target(tables)?;
        let reader = self.readers.iter().position(Option::is_none)?;
        let is_urgent = self.reading.is_some() && self.contention.hold() != Hold::Nothing;
        let (read, floor) = match &mut self.reading {
            Some(Reading { layout, plan, .. }) => {
                let may_split = !self.is_rate_limited && !self.was_refused && !is_urgent;
                let floor = self.window.floor();
                match plan.request(layout, reader, floor, may_split) {
                    Ok(read) => (read?, floor.clone()),
                    Err(error) => {
                        self.failures.add(failure(error));
                        return None;
                    }
                }
            }
            None if reader == 0 && self.metadata.is_none() => self.plan_metadata(),
            None => return None,
        };
        self.readers[reader] = Some(Outstanding {
            is_wanted: true,
            is_urgent,
        });
        Some(Request {
            reader,
            floor,
            target,
            read,
            pause_ms: self.failures.take_pause_ms(),
            is_urgent,
        })
    }

    fn target(&mut self, tables: &Tables) -> Option<Arc<Target>> {
        let job = self.progress.jobs.front()?;
        if self.target.is_none() {
            match Target::new(job, &tables.scope).and_then(Target::unless_excluded) {
                Ok(target) => self.target = Some(Arc::new(target.needing_keys(self.needs_keys))),
                Err(_) if self.failures.are_retried() => self.skips_job = true,
                Err(error) => self.failures.add(failure(error)),
            }
        }
        self.target.clone()
    }

    fn plan_metadata(&mut self) -> (Read, GtidSet) {
        if let Some(name) = self.current_table().filter(|_| self.is_listed) {
            let floor = self.ddl_floors.of(&name.0, &name.1);
            return (Read::Layout(name.clone()), floor.clone());
        }
        let delivered = self.window.delivered();
        self.row_floors.raise_all(delivered);
        self.ddl_floors.raise_all(delivered);
        (
            Read::Tables(self.current_table().cloned()),
            delivered.clone(),
        )
    }

    pub(crate) fn receive(&mut self, reader: usize, reply: Result<Reply, Refusal>) {
        let outstanding = self.readers[reader].take().expect("it was requested");
        if !outstanding.is_wanted {
            return;
        }
        match (reply, &mut self.reading) {
            (Err(refusal), _) => self.failures.add(refusal),
            (Ok(reply), None) => self.metadata = Some(reply),
            (Ok(reply), Some(Reading { layout, plan, .. })) => {
                if let Err(error) = plan.receive(layout, reader, reply) {
                    self.failures.add(failure(error));
                }
            }
        }
    }

    /// Records that a read is being retried. Returns whether the consumer should be told now.
    pub(crate) fn delay(&mut self, reader: usize, delay: &Delay) -> bool {
        let is_wanted = self.readers[reader].is_some_and(|read| read.is_wanted);
        if self.written_bytes > 0 || reader > 0 && !is_wanted {
            return false;
        }
        if delay.is_lag {
            return true;
        }
        self.contention.release();
        let is_parallel = |reading: &Reading| reader > 0 || reading.plan.is_parallel();
        if self.reading.as_ref().is_some_and(is_parallel) {
            self.was_refused = true;
            self.rewind();
            return false;
        }
        true
    }

    /// Whether the next transaction must wait for a reply.
    pub(crate) fn holds_stream(&self) -> bool {
        let Some(Reading { plan, .. }) = &self.reading else {
            return false;
        };
        // Only an urgent request has a limit on its wait for a lagging server.
        let is_limited = plan.continues_scan() || self.readers[0].is_none_or(|read| read.is_urgent);
        !self.is_paused && self.has_priority() && is_limited && plan.reply().is_none()
    }

    /// Whether the next chunk goes before the transactions that it does not reflect. Otherwise it follows
    /// all that the node had when it was read, so that a snapshot never starves live changes.
    fn has_priority(&self) -> bool {
        match &self.reading {
            Some(reading) if reading.plan.continues_scan() => {
                self.contention.hold() == Hold::Table || self.window.is_nearly_full()
            }
            Some(_) => self.contention.hold() != Hold::Nothing,
            None => false,
        }
    }

    /// Whether [`step`](Self::step) has work after this transaction.
    pub(crate) fn is_due(&self, delivered: Scn) -> bool {
        let reply = match &self.reading {
            Some(reading) => reading.plan.reply(),
            None => self.metadata.as_ref(),
        };
        let has_passed = |Reply { watermarks, .. }: &Reply| {
            watermarks.scn.number() <= delivered.number()
                || self.has_priority() && self.window.delivered().contains_set(&watermarks.high)
        };
        !self.is_paused && (self.has_job_update() || reply.is_some_and(has_passed))
    }

    /// Returns the table that the next [`step`](Self::step) starts, if it starts one.
    pub(crate) fn described_table(&self) -> Option<(&Name, &Layout)> {
        let Found::Layout(layout) = &self.metadata.as_ref()?.found else {
            return None;
        };
        Some((self.current_table()?, layout))
    }

    pub(crate) fn step(
        &mut self,
        tables: &mut Tables,
        schema: &SchemaFollower,
        lines: &mut Lines,
        out: &mut Vec<u8>,
    ) {
        self.milestones.clear();
        if self.written_bytes == 0 && self.has_job_update() {
            self.update_jobs(tables);
            lines.set_progress(&self.progress);
        } else if let Some(reply) = self.metadata.take() {
            self.apply_metadata(reply.found, tables, schema, lines, out);
        } else {
            self.apply_rows(lines, out);
        }
        assert!(self.milestones.is_empty() || self.written_bytes == 0);
    }

    fn current_table(&self) -> Option<&Name> {
        self.progress.job_cursor().map(|cursor| &cursor.table)
    }

    /// Describes the table again, and continues at the cursor.
    fn drop_reads(&mut self) {
        self.reading = None;
        self.metadata = None;
        self.rewind();
    }

    /// Requests again what has not been delivered.
    fn rewind(&mut self) {
        assert_eq!(self.written_bytes, 0, "a chunk is being delivered");
        if let Some(reading) = &mut self.reading {
            reading.plan.rewind();
        }
        for outstanding in self.readers.iter_mut().flatten() {
            outstanding.is_wanted = false;
        }
    }
}

/// Returns the error for a snapshot that would fail again.
pub fn failure(cause: impl Display) -> Refusal {
    Refusal::rejected(format!(
        "Cannot take the snapshot: {}.",
        cause.to_string().trim_end_matches('.')
    ))
}
