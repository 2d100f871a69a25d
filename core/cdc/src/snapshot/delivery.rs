//! Applies replies between transactions: starts tables, writes their rows, and ends them.

use kingbus_api::refusal::Refusal;
use kingbus_api::stream_position::Cursor;
use kingbus_base::reader::Reader;
use kingbus_binlog::scn::Scn;
use kingbus_schema::SchemaFollower;

use super::chunk::read_row;
use super::contention::{Contention, Hold};
use super::error::ReadError;
use super::plan::Plan;
use super::{Found, Layout, Milestone, Reading, Snapshot, failure};
use crate::line::Lines;
use crate::stream::OUT_BYTES;
use crate::table_cache::{SelectedTable, Tables};

impl Snapshot {
    pub(super) fn apply_metadata(
        &mut self,
        found: Found,
        tables: &Tables,
        schema: &SchemaFollower,
        lines: &mut Lines,
        out: &mut Vec<u8>,
    ) {
        match found {
            Found::Tables(names) => {
                if self.progress.cursor.is_none() {
                    self.announce(Milestone::JobStarted(self.progress.jobs[0].clone()));
                }
                // The next target has the renames up to here.
                self.target = None;
                self.tables.extend(names);
                self.is_listed = true;
                self.next_table(lines, out);
            }
            // The key was renamed after the job began.
            Found::Layout(layout) if !tables.scope.may_read_by_key(&layout.table) => {
                self.target = None;
                self.discard();
            }
            Found::Layout(layout) => {
                let name = (layout.table.database.clone(), layout.table.name.clone());
                if let Some(error) = tables.scope.displaced(&name) {
                    return self.failures.add(failure(error));
                }
                // It has turned out to be an excluded table under another name.
                if !tables.scope.wants(&name) {
                    return self.next_table(lines, out);
                }
                let number = Scn(lines.transaction.scn).number();
                if let Err(error) = tables.check_layout(&layout, schema, number) {
                    return self.failures.add(failure(error));
                }
                let selected = tables.prepare_read(layout.table.clone(), schema, number);
                self.start_table(layout, selected, lines, out);
            }
            Found::NoTable => self.next_table(lines, out),
            Found::Chunk(_) | Found::Outdated | Found::Interrupted(_) => {
                unreachable!("no rows were requested")
            }
        }
    }

    pub(super) fn apply_rows(&mut self, lines: &mut Lines, out: &mut Vec<u8>) {
        let reading = self.reading.as_ref().expect("a reply is due");
        let reply = reading.plan.reply().expect("it is due");
        let is_overtaken = !self.window.accepts(&reply.watermarks.low);
        match &reply.found {
            Found::Chunk(_) if is_overtaken && reading.plan.continues_scan() => {
                self.void_rows(lines)
            }
            Found::Chunk(_) if is_overtaken => {
                self.rewind();
                self.discard();
            }
            Found::Chunk(_) if !reading.is_announced => self.announce_table(lines, out),
            Found::Chunk(_) => {
                if let Err(error) = self.write(lines, out) {
                    self.failures.add(failure(error));
                    self.written_bytes = 0;
                    self.drop_reads();
                    lines.end(out);
                }
            }
            Found::Outdated => {
                self.drop_reads();
                self.discard();
            }
            Found::Interrupted(text) => {
                if !self.contention.interrupt() {
                    self.failures.add(Refusal::unavailable(text));
                }
                self.drop_reads();
            }
            Found::Tables(_) | Found::Layout(_) | Found::NoTable => {
                unreachable!("rows were requested")
            }
        }
    }

    fn discard(&mut self) {
        if !self.contention.discard() {
            self.fail_overtaken();
        }
    }

    pub(super) fn fail_overtaken(&mut self) {
        self.failures.add(Refusal::unavailable(format!(
            "The snapshot makes no progress at {}, because cascades, statement-format writes, partial row \
             images or writes to a table without a key keep overtaking it. Resume it when the table is \
             less busy.",
            self.progress
        )));
    }

    fn start_table(
        &mut self,
        layout: Box<Layout>,
        selected: SelectedTable,
        lines: &mut Lines,
        out: &mut Vec<u8>,
    ) {
        let cursor = self.progress.cursor.as_mut().expect("it was described");
        let is_scan = layout.needs_scan || layout.can_scan && self.contention.hold() == Hold::Table;
        if is_scan || cursor.key_order != layout.key_order || cursor.after.is_empty() {
            cursor.after.clear();
            cursor.rows = 0;
        } else if cursor.after.len() != layout.table.key.len() {
            return self.failures.add(failure(ReadError::MalformedKey));
        }
        cursor.key_order = layout.key_order;
        cursor.rows_estimated = layout.rows_estimated;
        self.window
            .reset(self.row_floors.of(&cursor.table.0, &cursor.table.1));
        let has_key = layout.has_key();
        self.reading = Some(Reading {
            selected,
            layout,
            plan: Plan::new(cursor.after.clone(), is_scan, self.limit_max),
            is_announced: false,
        });
        // Without a key, the copy must be emptied exactly where the stream reaches the scan's view.
        if has_key {
            self.announce_table(lines, out);
        }
    }

    fn announce_table(&mut self, lines: &mut Lines, out: &mut Vec<u8>) {
        let reading = self.reading.as_mut().expect("it was described");
        let cursor = self.progress.cursor.as_ref().expect("it was described");
        reading.is_announced = true;
        lines.set_progress(&self.progress);
        lines.snapshot_state(out, Some(cursor));
        if cursor.after.is_empty() {
            let table = cursor.table.clone();
            let has_key = reading.layout.has_key();
            self.announce(Milestone::TableStarted { table, has_key });
        }
    }

    fn announce(&mut self, milestone: Milestone) {
        let job = self.progress.jobs.front().expect("one is being read");
        if job.from.is_none() && job.to.is_none() {
            self.milestones.push(milestone);
        }
    }

    /// Moves on to the next table or job, and ends the lines of a chunk.
    fn next_table(&mut self, lines: &mut Lines, out: &mut Vec<u8>) {
        self.drop_reads();
        self.contention = Contention::default();
        match self.tables.pop_first() {
            Some(table) if self.current_table() == Some(&table) => {}
            Some(table) => {
                self.progress.cursor = Some(Cursor {
                    table,
                    ..Cursor::default()
                })
            }
            None => {
                self.announce(Milestone::JobEnded(self.progress.jobs[0].clone()));
                self.end_job();
            }
        }
        lines.set_progress(&self.progress);
        lines.end(out);
        if !self.is_active() {
            lines.snapshot_state(out, None);
        }
    }

    /// Writes one batch of a chunk's rows. `written_bytes` is 0 again after the last one.
    fn write(&mut self, lines: &mut Lines, out: &mut Vec<u8>) -> Result<(), ReadError> {
        let Reading {
            layout,
            selected,
            plan,
            ..
        } = self.reading.as_mut().expect("a reply is due");
        let cursor = self.progress.cursor.as_mut().expect("it is being read");
        let reply = plan.reply().expect("it is due");
        let low = &reply.watermarks.low;
        let Found::Chunk(chunk) = &reply.found else {
            unreachable!("a chunk is due");
        };
        if self.written_bytes == 0 {
            lines.begin_reads(chunk.unix_us);
        }
        let mut rows = Reader::new(&chunk.bytes[self.written_bytes..]);
        let mut cells = Vec::new();
        while !rows.is_empty() {
            read_row(&mut rows, layout.table.columns.len(), &mut cells)
                .ok_or(ReadError::MalformedRow)?;
            if !self
                .window
                .has_overtaken(low, || layout.key_of_selected(&cells))
            {
                lines
                    .row(out, selected, &[], &cells)
                    .map_err(ReadError::Row)?;
            }
            if out.len() >= OUT_BYTES {
                self.written_bytes = chunk.bytes.len() - rows.len();
                return Ok(());
            }
        }
        self.written_bytes = 0;
        if !plan.is_scan() && chunk.rows() > 0 {
            cursor.after = layout.last_key(chunk)?;
        }
        cursor.rows = cursor.rows.saturating_add(chunk.rows());
        self.window.expect(low);
        self.contention.progress();
        self.milestones.extend(self.failures.resume());
        if plan.advance() {
            let table = cursor.table.clone();
            self.announce(Milestone::TableEnded(table));
            self.next_table(lines, out);
            return Ok(());
        }
        self.window.forget_reflected(plan.oldest_floor());
        lines.set_progress(&self.progress);
        lines.end(out);
        Ok(())
    }
}
