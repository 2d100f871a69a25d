//! Interleaves a table's existing rows with its changes.
//!
//! ```text
//! Snapshot ──Request──> query server: wait for the floor, GTIDs (low), read, GTIDs (high)
//!          <──Reply───
//! ```
//!
//! A reply takes effect between two transactions, once the stream has passed its high watermark. The
//! stream has then seen any DDL that could have affected the read. Live changes never wait for the server.

mod checks;
mod chunk;
pub mod error;
mod failures;
mod layout;
mod milestone;
mod window;

use std::collections::VecDeque;
use std::fmt::Display;
use std::sync::Arc;

use kingbus_api::refusal::Refusal;
use kingbus_api::sink_tables::TableSet;
use kingbus_api::stream_position::{Cursor, Job, Progress};
use kingbus_base::reader::Reader;
use kingbus_binlog::gtid::{Gtid, GtidSet};
use kingbus_binlog::scn::Scn;
use kingbus_rows::image::Cell;
use kingbus_rows::table_map::Table;
use kingbus_schema::{DdlKind, Name, TableEffect, exact_pattern};

pub use self::checks::{LISTINGS, SESSION, Target};
pub use self::chunk::Chunk;
use self::chunk::{ROWS_FIRST, read_row};
use self::failures::Failures;
pub use self::layout::Layout;
pub use self::milestone::Milestone;
use self::window::Window;
use crate::line::Lines;
use crate::snapshot::error::ReadError;
use crate::stream::OUT_BYTES;
use crate::table_cache::{SelectedTable, Tables};

/// One chunk is read while another is delivered.
const REPLIES_MAX: usize = 2;

/// After this many useless reads in a row, the stream ends.
const DISCARDS_MAX: u32 = 100;

/// More jobs than this are replaced by one for all tables.
const JOBS_MAX: usize = 64;

/// The last key is part of the position. Only a key with a prefix of a column can be longer.
const KEY_BYTES_MAX: usize = 8 << 10;

/// The result of a statement.
pub type Rows = Vec<Vec<String>>;

#[derive(Clone, Debug, Default)]
pub struct SnapshotOptions {
    /// The transactions before the start of the stream.
    pub executed: GtidSet,
    /// `None` until a snapshot is requested.
    pub progress: Option<Progress>,
    /// The XA mode to record in positions, unless it can never change.
    pub xa_at_commit: Option<bool>,
    pub rows_per_s_max: Option<u64>,
    /// Continue past `until` while there are rows to read.
    pub extends_until: bool,
    /// A failure suspends the snapshot instead of ending the stream.
    pub outlasts_failures: bool,
}

#[derive(Debug)]
pub struct Request {
    /// The server must have applied these transactions first.
    pub floor: GtidSet,
    pub target: Arc<Target>,
    pub read: Read,
    /// How long to wait first, after a failure.
    pub pause_ms: u64,
}

#[derive(Debug)]
pub enum Read {
    /// List the tables, starting at this one.
    Tables(Option<Name>),
    Layout(Name),
    Chunk {
        statement: String,
        limit: u64,
    },
}

#[derive(Debug)]
pub struct Reply {
    /// The server's GTID set before the read.
    pub low: GtidSet,
    /// A transaction by which the stream includes the server's GTID set after the read.
    pub high: Scn,
    pub unix_us: u64,
    pub found: Found,
}

#[derive(Debug)]
pub enum Found {
    Tables(Vec<Name>),
    Layout(Box<Layout>),
    Chunk(Chunk),
    /// The table does not exist.
    NoTable,
    /// The statement does not fit the table any more.
    Outdated,
}

#[derive(Debug)]
pub(crate) struct Snapshot {
    progress: Progress,
    /// Requests that are taken up after the current transaction.
    requests: VecDeque<(u64, Option<Job>)>,
    window: Window,
    target: Option<Arc<Target>>,
    /// The job's tables after the cursor's, once they are listed.
    tables: Option<VecDeque<Name>>,
    reading: Option<Reading>,
    replies: VecDeque<Reply>,
    /// Whether the reply to the outstanding request is still wanted.
    outstanding: Option<bool>,
    /// How much of the first reply has been written.
    written_bytes: usize,
    discards: u32,
    limit_max: u64,
    failures: Failures,
    rereads: Vec<Job>,
    /// Whether the first job is for a table that the stream excludes.
    skips_job: bool,
    /// Those of the last step.
    milestones: Vec<Milestone>,
}

/// The table that is being read.
#[derive(Debug)]
struct Reading {
    layout: Box<Layout>,
    selected: SelectedTable,
    /// The key after which the next request reads; `None` at the end of the table.
    after: Option<Vec<Vec<u8>>>,
    limit: u64,
}

impl Snapshot {
    pub(crate) fn new(options: SnapshotOptions) -> Snapshot {
        Snapshot {
            progress: Progress {
                xa_at_commit: options.xa_at_commit,
                ..options.progress.unwrap_or_default()
            },
            requests: VecDeque::new(),
            window: Window::new(options.executed),
            target: None,
            tables: None,
            reading: None,
            replies: VecDeque::new(),
            outstanding: None,
            written_bytes: 0,
            discards: 0,
            limit_max: options
                .rows_per_s_max
                .map_or(u64::MAX, |rate| rate.div_ceil(4)),
            failures: Failures::new(options.outlasts_failures),
            rereads: Vec::new(),
            skips_job: false,
            milestones: Vec::new(),
        }
    }

    pub(crate) fn is_active(&self) -> bool {
        !self.progress.jobs.is_empty() || !self.requests.is_empty() || !self.rereads.is_empty()
    }

    pub(crate) fn reread(&mut self, job: Job) {
        if self.rereads.len() >= JOBS_MAX {
            self.rereads = vec![Job::default()];
        } else {
            self.rereads.push(job);
        }
    }

    /// Returns the milestones of the last step.
    pub(crate) fn take_milestones(&mut self) -> Vec<Milestone> {
        std::mem::take(&mut self.milestones)
    }

    fn announce(&mut self, milestone: Milestone) {
        let job = self.progress.jobs.front().expect("one is being read");
        if job.from.is_none() && job.to.is_none() {
            self.milestones.push(milestone);
        }
    }

    /// Adds a consumer's request, unless it is already known.
    pub(crate) fn add(&mut self, id: u64, job: Option<Job>) {
        if id
            > self
                .requests
                .back()
                .map_or(self.progress.last_request, |(last, _)| *last)
        {
            self.requests.push_back((id, job));
        }
    }

    pub(crate) fn next_request(&mut self, tables: &Tables) -> Result<Option<Request>, Refusal> {
        self.failures.check()?;
        let is_free = self.outstanding.is_none()
            && self.requests.is_empty()
            && self.replies.len() < REPLIES_MAX;
        let Some(job) = self.progress.jobs.front().filter(|_| is_free) else {
            return Ok(None);
        };
        let table = || {
            self.progress
                .cursor
                .as_ref()
                .map(|cursor| cursor.table.clone())
        };
        let read = match &self.reading {
            Some(Reading {
                layout,
                after: Some(after),
                limit,
                ..
            }) => {
                let limit = self.limit_max.min(*limit);
                let statement = layout
                    .statement(after, limit)
                    .ok_or_else(|| failure("the position has a malformed key"))?;
                Read::Chunk { statement, limit }
            }
            None if self.replies.is_empty() => {
                self.window.raise_floor();
                self.tables
                    .as_ref()
                    .and(table())
                    .map_or_else(|| Read::Tables(table()), Read::Layout)
            }
            Some(_) | None => return Ok(None),
        };
        let target = match self.target.take() {
            Some(target) => target,
            None => match Target::new(job, &tables.scope).and_then(Target::unless_excluded) {
                Ok(target) => Arc::new(target),
                Err(_) if self.failures.are_outlasted() => {
                    self.skips_job = true;
                    return Ok(None);
                }
                Err(error) => return Err(failure(error)),
            },
        };
        (self.target, self.outstanding) = (Some(target.clone()), Some(true));
        Ok(Some(Request {
            floor: self.window.floor().clone(),
            target,
            read,
            pause_ms: self.failures.take_pause_ms(),
        }))
    }

    pub(crate) fn receive(&mut self, reply: Result<Reply, Refusal>) {
        match reply {
            _ if self.outstanding.take() != Some(true) => {}
            Err(refusal) => self.failures.add(refusal),
            Ok(reply) => {
                if let Some(reading) = &mut self.reading {
                    (reading.after, reading.limit) = match &reply.found {
                        Found::Chunk(chunk) if !chunk.ends_table() => {
                            (reading.last_key(chunk), chunk.next_limit())
                        }
                        _ => (None, reading.limit),
                    };
                }
                self.replies.push_back(reply);
            }
        }
    }

    pub(crate) fn transaction_began(&mut self, gtid: Gtid) {
        self.window.begin(gtid);
    }

    /// Takes note that the consumer's rows do not simply follow from the row images so far.
    pub(crate) fn distrust_images(&mut self) {
        self.window.raise_floor();
    }

    /// Takes note of an XA transaction whose rows are delivered before the query server shows them.
    pub(crate) fn saw_prepared_rows(&mut self) {
        if self.is_active() {
            self.failures.add(failure(
                "the source uses XA transactions. Resume with --xa committed, and request it again",
            ));
            self.abandon_reads();
        }
    }

    pub(crate) fn row_changed(
        &mut self,
        logged: &Table,
        before: &[Cell<'_>],
        after: &[Cell<'_>],
        lines: &mut Lines,
    ) {
        let is_current = |cursor: &&mut Cursor| {
            cursor.table.1 == logged.name && cursor.table.0 == logged.database
        };
        let Some(cursor) = self.progress.cursor.as_mut().filter(is_current) else {
            return;
        };
        if after.contains(&Cell::Absent) || before.contains(&Cell::Absent) {
            // The consumer cannot build the row from this image, and it may have moved to before the cursor.
            let has_changed = |at: &usize| after[*at] != Cell::Absent && after[*at] != before[*at];
            if !before.is_empty() && !after.is_empty() && logged.key.iter().any(has_changed) {
                (cursor.after, cursor.rows) = (Vec::new(), 0);
                self.abandon_reads();
                lines.set_progress(&self.progress);
            }
            return self.window.raise_floor();
        }
        let Some(reading) = &self.reading else { return };
        for image in [before, after]
            .into_iter()
            .filter(|image| !image.is_empty())
        {
            match reading.layout.key_of_logged(logged, image) {
                Some(key) => self.window.change(key),
                None => self.window.raise_floor(),
            }
        }
    }

    /// Takes note that the current transaction may have changed rows of these tables without row events.
    pub(crate) fn changed_without_rows(
        &mut self,
        tables: &TableSet,
        may_change_key: bool,
        lines: &mut Lines,
    ) {
        let Some(cursor) = &mut self.progress.cursor else {
            return;
        };
        if !tables.contains(&TableSet::Table(cursor.table.clone())) {
            return;
        }
        self.window.raise_floor();
        if may_change_key {
            cursor.after.clear();
            cursor.rows = 0;
            self.abandon_reads();
            lines.set_progress(&self.progress);
        }
    }

    /// Takes note of DDL. It may put rows that have not been read under any name.
    pub(crate) fn table_changed(
        &mut self,
        effect: &TableEffect,
        tables: &Tables,
        lines: &mut Lines,
    ) {
        let wants = |job: &Job, name| {
            Target::new(job, &tables.scope).is_ok_and(|target| target.wants(name))
        };
        let has_new_rows = effect.from.is_some()
            || matches!(
                effect.kind,
                DdlKind::ExchangePartition | DdlKind::ImportTablespace
            );
        let Progress { jobs, cursor, .. } = &mut self.progress;
        let (name, Some(job)) = (&effect.table, jobs.front()) else {
            return;
        };
        match cursor {
            Some(cursor) if cursor.table == *name => {
                if has_new_rows {
                    (cursor.after, cursor.rows) = (Vec::new(), 0);
                }
            }
            // The listing may lack it, and its first rows precede the start of the job.
            None if wants(job, name) => {}
            _ if !has_new_rows || !tables.scope.wants(name) => return,
            _ if wants(job, name) && cursor.as_ref().is_none_or(|cursor| cursor.table < *name) => {
                self.tables = None
            }
            _ if jobs.iter().any(|job| {
                effect
                    .from
                    .iter()
                    .chain([name])
                    .any(|name| wants(job, name))
            }) =>
            {
                self.push_job(Job {
                    tables: exact_pattern(name),
                    ..Job::default()
                });
            }
            _ => return,
        }
        self.abandon_reads();
        lines.set_progress(&self.progress);
    }

    /// Describes the table again, and continues at the cursor.
    pub(crate) fn abandon_reads(&mut self) {
        (self.reading, self.outstanding) = (None, self.outstanding.map(|_| false));
        self.replies.clear();
    }

    /// Whether [`step`](Self::step) has work after this transaction.
    pub(crate) fn is_due(&self, delivered: Scn) -> bool {
        let has_passed = |reply: &Reply| reply.high.number() <= delivered.number();
        !self.requests.is_empty()
            || !self.rereads.is_empty()
            || self.skips_job
            || self.failures.is_suspension_due()
            || self.replies.front().is_some_and(has_passed)
    }

    pub(crate) fn step(&mut self, tables: &mut Tables, lines: &mut Lines, out: &mut Vec<u8>) {
        self.milestones.clear();
        if self.written_bytes == 0 && self.update_jobs(tables) {
            return lines.set_progress(&self.progress);
        }
        let reply = self.replies.pop_front().expect("one is due");
        match reply.found {
            Found::Tables(names) => {
                if self.progress.cursor.is_none() {
                    self.announce(Milestone::JobStarted(self.progress.jobs[0].clone()));
                }
                self.tables = Some(names.into());
                self.next_table(lines, out);
            }
            Found::Layout(layout) => self.start_table(layout, tables, lines, out),
            Found::NoTable => self.next_table(lines, out),
            Found::Outdated => self.discard(),
            Found::Chunk(_) if self.written_bytes == 0 && !self.window.open(&reply.low) => {
                self.discard()
            }
            Found::Chunk(ref chunk) => match self.write(chunk, reply.unix_us, lines, out) {
                Ok(()) if self.written_bytes > 0 => self.replies.push_front(reply),
                Ok(()) => {}
                Err(text) => {
                    self.failures.add(failure(&text));
                    self.written_bytes = 0;
                    self.abandon_reads();
                    lines.end(out);
                }
            },
        }
    }

    /// Returns false if only a reply is due.
    fn update_jobs(&mut self, tables: &mut Tables) -> bool {
        if self.failures.is_suspension_due() {
            self.milestones.push(self.failures.suspend());
            self.abandon_reads();
        } else if std::mem::take(&mut self.skips_job) {
            self.progress.jobs.pop_front();
            self.progress.cursor = None;
            self.milestones.extend(self.failures.resume());
        } else if let Some((id, job)) = self.requests.pop_front() {
            self.take_request(id, job, tables);
        } else if !self.rereads.is_empty() {
            for job in std::mem::take(&mut self.rereads) {
                self.push_job(job);
            }
        } else {
            return false;
        }
        true
    }

    fn take_request(&mut self, id: u64, job: Option<Job>, tables: &mut Tables) {
        self.progress.last_request = id;
        if let Some(job) = job {
            tables.widen(&job.tables);
            return self.push_job(job);
        }
        let jobs = self.progress.jobs.drain(..).collect();
        self.milestones.push(Milestone::Cancelled(jobs));
        self.milestones.extend(self.failures.resume());
        (self.progress.cursor, self.tables, self.target) = (None, None, None);
        self.abandon_reads();
    }

    fn push_job(&mut self, job: Job) {
        let jobs = &mut self.progress.jobs;
        if jobs.len() >= JOBS_MAX {
            jobs.truncate(1);
            jobs.push_back(Job::default());
        } else if !jobs.iter().skip(1).any(|queued| *queued == job) {
            jobs.push_back(job);
        }
    }

    fn discard(&mut self) {
        self.abandon_reads();
        self.discards += 1;
        if self.discards >= DISCARDS_MAX {
            self.failures.add(Refusal::unavailable(format!(
                "The snapshot makes no progress at {}, because bulk changes, XA transactions or partial row \
                 images keep overtaking it. Use a query server with less lag, or resume later.",
                self.progress
            )));
        }
    }

    fn start_table(
        &mut self,
        layout: Box<Layout>,
        tables: &Tables,
        lines: &mut Lines,
        out: &mut Vec<u8>,
    ) {
        let cursor = self
            .progress
            .cursor
            .as_mut()
            .expect("its table was described");
        if std::mem::replace(&mut cursor.key_order, layout.key_order) != layout.key_order {
            (cursor.after, cursor.rows) = (Vec::new(), 0);
        }
        cursor.rows_estimated = layout.rows_estimated;
        let (selected, after) = (
            tables.prepare(layout.table.clone(), None),
            Some(cursor.after.clone()),
        );
        if cursor.after.is_empty() {
            let table = cursor.table.clone();
            self.announce(Milestone::TableStarted {
                table,
                has_key: true,
            });
        }
        self.reading = Some(Reading {
            layout,
            selected,
            after,
            limit: ROWS_FIRST,
        });
        self.window.raise_floor();
        lines.set_progress(&self.progress);
        lines.snapshot_state(out, self.progress.cursor.as_ref());
    }

    /// Moves on to the next table or job, and ends the lines of a chunk.
    fn next_table(&mut self, lines: &mut Lines, out: &mut Vec<u8>) {
        self.abandon_reads();
        let next = self.tables.as_mut().and_then(VecDeque::pop_front);
        let resumed = self
            .progress
            .cursor
            .take()
            .filter(|cursor| Some(&cursor.table) == next.as_ref());
        self.progress.cursor = resumed.or(next.map(|table| Cursor {
            table,
            ..Cursor::default()
        }));
        if self.progress.cursor.is_none() {
            self.milestones.extend(self.failures.resume());
            self.announce(Milestone::JobEnded(self.progress.jobs[0].clone()));
            self.progress.jobs.pop_front();
            (self.tables, self.target) = (None, None);
        }
        lines.set_progress(&self.progress);
        lines.end(out);
        if !self.is_active() {
            lines.snapshot_state(out, None);
        }
    }

    /// Writes one batch of a chunk's rows. `written_bytes` is 0 again after the last one.
    fn write(
        &mut self,
        chunk: &Chunk,
        unix_us: u64,
        lines: &mut Lines,
        out: &mut Vec<u8>,
    ) -> Result<(), ReadError> {
        let (reading, cursor) = self
            .reading
            .as_ref()
            .zip(self.progress.cursor.as_mut())
            .expect("it was requested");
        if self.written_bytes == 0 {
            lines.begin_reads(unix_us);
        }
        let (mut r, mut cells) = (Reader::new(&chunk.bytes[self.written_bytes..]), Vec::new());
        while !r.is_empty() {
            read_row(&mut r, reading.layout.table.columns.len(), &mut cells)
                .ok_or(ReadError::MalformedRow)?;
            if !self
                .window
                .has_overtaken(|| reading.layout.key_of_selected(&cells))
            {
                lines
                    .row(out, &reading.selected, &[], &cells)
                    .map_err(ReadError::Row)?;
            }
            if out.len() >= OUT_BYTES {
                self.written_bytes = chunk.bytes.len() - r.len();
                return Ok(());
            }
        }
        (self.written_bytes, self.discards) = (0, 0);
        if chunk.ends_table() {
            let table = cursor.table.clone();
            self.milestones.extend(self.failures.resume());
            self.announce(Milestone::TableEnded(table));
            self.next_table(lines, out);
            return Ok(());
        }
        let (database, table) = &cursor.table;
        cursor.after = reading
            .last_key(chunk)
            .ok_or_else(|| ReadError::KeyTooLong {
                database: database.to_string(),
                table: table.to_string(),
            })?;
        cursor.rows = cursor.rows.saturating_add(chunk.rows());
        self.milestones.extend(self.failures.resume());
        lines.set_progress(&self.progress);
        lines.end(out);
        Ok(())
    }
}

impl Reading {
    fn last_key(&self, chunk: &Chunk) -> Option<Vec<Vec<u8>>> {
        let (table, mut cells) = (&self.layout.table, Vec::new());
        read_row(
            &mut Reader::new(&chunk.bytes[chunk.last..]),
            table.columns.len(),
            &mut cells,
        )?;
        let key: Vec<_> = table
            .key
            .iter()
            .map(|at| Some(cells[*at].value()?.to_vec()))
            .collect::<Option<_>>()?;
        (key.iter().map(Vec::len).sum::<usize>() <= KEY_BYTES_MAX).then_some(key)
    }
}

/// Returns the error for a snapshot that would fail again.
pub fn failure(cause: impl Display) -> Refusal {
    Refusal::rejected(format!(
        "Cannot take the snapshot: {}.",
        cause.to_string().trim_end_matches('.')
    ))
}
