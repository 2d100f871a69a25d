//! Follows the live changes that affect what a snapshot reads.

use kingbus_api::sink_tables::TableSet;
use kingbus_api::stream_position::Job;
use kingbus_binlog::gtid::Gtid;
use kingbus_rows::image::Cell;
use kingbus_rows::table_map::Table;
use kingbus_schema::{DdlKind, Name, TableEffect, exact_pattern};

use super::{Snapshot, Target, failure};
use crate::line::Lines;
use crate::table_cache::Tables;

/// The tables are listed again after DDL has added this many.
const ADDED_TABLES_MAX: usize = 4_096;

impl Snapshot {
    pub(crate) fn transaction_began(&mut self, gtid: Gtid) {
        assert_eq!(self.written_bytes, 0, "a chunk is being delivered");
        self.window.begin(gtid);
    }

    /// Records that the consumer's rows do not simply follow from the row images so far.
    pub(crate) fn distrust_images(&mut self) {
        self.row_floors.raise_all(self.window.delivered());
        self.window.raise_floor();
    }

    /// Takes note of an XA transaction whose rows are delivered before the query server shows them.
    pub(crate) fn saw_prepared_rows(&mut self) {
        if self.is_active() {
            self.failures.add(failure(
                "the source uses XA transactions. Resume with --xa committed, and request it again",
            ));
            self.drop_reads();
        }
    }

    pub(crate) fn row_changed(
        &mut self,
        logged: &Table,
        before: &[Cell<'_>],
        after: &[Cell<'_>],
        lines: &mut Lines,
    ) {
        if self.progress.jobs.is_empty() {
            return;
        }
        self.row_floors
            .raise(&logged.database, &logged.name, self.window.delivered());
        if self
            .current_table()
            .is_none_or(|(database, table)| *table != logged.name || *database != logged.database)
        {
            return;
        }
        if after.contains(&Cell::Absent) || before.contains(&Cell::Absent) {
            // The consumer cannot build the row from this image, and it may have moved to before the cursor.
            let has_changed = |at: &usize| after[*at] != Cell::Absent && after[*at] != before[*at];
            if !before.is_empty() && !after.is_empty() && logged.key.iter().any(has_changed) {
                self.void_rows(lines);
            }
            return self.window.raise_floor();
        }
        let Some(reading) = &self.reading else { return };
        if !reading.layout.has_key() {
            // An insert after the scan's view is simply one more row. Any other change may be in the
            // view too, or concern a row that has not been sent.
            if !reading.is_announced || !before.is_empty() {
                self.window.raise_floor();
            }
            return;
        }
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

    /// Records that the current transaction may have changed rows of these tables without row events.
    pub(crate) fn changed_without_rows(
        &mut self,
        tables: &TableSet,
        may_change_key: bool,
        lines: &mut Lines,
    ) {
        if self.progress.jobs.is_empty() {
            return;
        }
        let delivered = self.window.delivered();
        match tables {
            TableSet::Table((database, table)) => self.row_floors.raise(database, table, delivered),
            TableSet::Database(_) | TableSet::All => self.row_floors.raise_all(delivered),
        }
        if self
            .current_table()
            .is_some_and(|name| tables.contains(&TableSet::Table(name.clone())))
        {
            self.window.raise_floor();
            if may_change_key {
                self.void_rows(lines);
            }
        }
    }

    /// Takes note of DDL that may have changed any table.
    pub(crate) fn abandon_reads(&mut self) {
        self.row_floors.raise_all(self.window.delivered());
        self.ddl_floors.raise_all(self.window.delivered());
        self.drop_reads();
    }

    /// Takes note of DDL. It may put rows that have not been read under any name.
    pub(crate) fn table_changed(
        &mut self,
        effect: &TableEffect,
        tables: &Tables,
        lines: &mut Lines,
    ) {
        let name = &effect.table;
        if self.progress.jobs.is_empty() || !tables.scope.wants(name) {
            return;
        }
        for floors in [&mut self.row_floors, &mut self.ddl_floors] {
            floors.raise(&name.0, &name.1, self.window.delivered());
        }
        let wants = |job: &Job, name| {
            Target::new(job, &tables.scope).is_ok_and(|target| target.wants(name))
        };
        let is_affected = |job| {
            effect
                .from
                .iter()
                .chain([name])
                .any(|name| wants(job, name))
        };
        let has_new_rows = effect.from.is_some()
            || matches!(
                effect.kind,
                DdlKind::ExchangePartition | DdlKind::ImportTablespace
            );
        if self.current_table() == Some(name) {
            if has_new_rows {
                self.restart_table(lines);
            } else {
                self.drop_reads();
            }
        } else if self.current_table() < Some(name) && wants(&self.progress.jobs[0], name) {
            // A table that is created after the job has started gets all its rows from changes.
            if has_new_rows || !self.is_listed {
                self.add_table(name);
            }
        } else if has_new_rows && self.progress.jobs.iter().any(is_affected) {
            self.push_job(Job {
                tables: exact_pattern(name),
                ..Job::default()
            });
            lines.set_progress(&self.progress);
        }
    }

    /// Adds a table that the listing may lack.
    fn add_table(&mut self, name: &Name) {
        self.added_tables += usize::from(self.tables.insert(name.clone()));
        if self.added_tables > ADDED_TABLES_MAX {
            self.forget_tables();
        }
    }

    /// Restarts the table after a live change, unless none of it has been read.
    pub(super) fn void_rows(&mut self, lines: &mut Lines) {
        let cursor = self.progress.cursor.as_ref().expect("a table is current");
        if cursor.rows > 0 || !cursor.after.is_empty() {
            if !self.contention.restart() {
                self.fail_overtaken();
            }
            self.restart_table(lines);
        }
    }

    fn restart_table(&mut self, lines: &mut Lines) {
        let cursor = self.progress.cursor.as_mut().expect("a table is current");
        cursor.after.clear();
        cursor.rows = 0;
        self.drop_reads();
        lines.set_progress(&self.progress);
    }
}
