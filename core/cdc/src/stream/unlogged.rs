//! Tells the sink and the snapshot of rows that change without row events.

use std::collections::BTreeSet;

use kingbus_api::sink_tables::{StaleReason, TableSet};
use kingbus_base::injected::{Bug, injected};
use kingbus_rows::Decimals;
use kingbus_rows::image::flags;
use kingbus_rows::table_map::Table;
use kingbus_schema::{Consumer, Ddl, History, Name, Statement};

use super::cascades::Cascades;
use super::decoder::Decoder;
use crate::StreamOptions;
use crate::event::Event;

/// The flag of a rows event whose cascades are logged too. MySQL has it since 9.6.
const USE_SQL_FOREIGN_KEY: u16 = 0x10;

/// Only a stream that can have a snapshot has one.
#[derive(Debug, Default)]
pub(super) struct Unlogged {
    pub(super) cascades: Cascades,
    source_logs_cascades: bool,
    misses_cascades: bool,
    has_typed_keys: bool,
    trusts_cutovers: bool,
    /// The selected tables with row events in the current transaction.
    written: Vec<Name>,
    /// What the current transaction has made stale so far, with the name of the reason.
    reported: BTreeSet<(TableSet, &'static str)>,
}

impl Unlogged {
    pub(super) fn new(options: &StreamOptions) -> Unlogged {
        Unlogged {
            source_logs_cascades: options.source.logs_cascades,
            misses_cascades: options.misses_cascades,
            trusts_cutovers: options.trusts_cutovers,
            has_typed_keys: options.with_schema
                || options.is_debezium_compatible
                || options.decimals != Decimals::String,
            ..Unlogged::default()
        }
    }

    /// Whether the cascades of a rows event are missing. It may be older than the source's setting.
    fn lacks_cascades(&self, body: &[u8]) -> bool {
        let is_flagged = flags(body).is_some_and(|flags| flags & USE_SQL_FOREIGN_KEY != 0);
        (!self.source_logs_cascades || !is_flagged) && !injected(Bug::CascadeUnnoticed)
    }

    pub(super) fn note_write(&mut self, table: &Table) {
        let is_same = |(database, name): &Name| *name == table.name && *database == table.database;
        if !self.written.iter().rev().any(is_same) {
            self.written
                .push((table.database.clone(), table.name.clone()));
        }
    }

    pub(super) fn transaction_ended(&mut self) {
        self.cascades.transaction_ended();
        self.written.clear();
        self.reported.clear();
    }
}

impl Decoder {
    pub(super) fn is_parent(&self, body: &[u8]) -> bool {
        self.unlogged
            .as_ref()
            .is_some_and(|unlogged| unlogged.cascades.is_parent(body))
    }

    pub(super) fn forget_cascades(&mut self) {
        if let Some(unlogged) = &mut self.unlogged {
            unlogged.cascades.clear();
        }
    }

    pub(super) fn report_cascades(&mut self, event_kind: u8, body: &[u8]) {
        let Some(unlogged) = &self.unlogged else {
            return;
        };
        if !unlogged.lacks_cascades(body) {
            return;
        }
        let triggered = unlogged.cascades.triggered_by(event_kind, body);
        let history = self.schema.history();
        if history.is_none_or(History::lacks_foreign_keys) {
            self.set_misses_cascades(true);
        }
        for cascade in triggered {
            self.report_write(
                TableSet::Table(cascade.table),
                StaleReason::Cascade,
                cascade.may_change_key,
            );
        }
    }

    /// Once foreign keys are known, reports the tables that earlier cascades may have changed.
    pub(super) fn report_missed_cascades(&mut self) {
        let misses_cascades = self
            .unlogged
            .as_ref()
            .is_some_and(|unlogged| unlogged.misses_cascades);
        let Some(history) = self.schema.history().filter(|history| {
            misses_cascades && history.is_read() && !history.lacks_foreign_keys()
        }) else {
            return;
        };
        if self
            .snapshot
            .as_ref()
            .is_some_and(|snapshot| snapshot.is_inside_chunk())
        {
            return;
        }
        let mut rekeyed = Vec::new();
        if self.tables.style.has_defaults() {
            rekeyed.extend(history.tables_with_key_defaults().cloned());
        }
        for child in Vec::from_iter(history.possible_children().cloned()) {
            self.report_write(TableSet::Table(child), StaleReason::Cascade, false);
        }
        for table in rekeyed {
            self.report_stale(TableSet::Table(table), StaleReason::KeyChanged);
        }
        self.set_misses_cascades(false);
    }

    /// Keys without their defaults are reported together with missed cascades, once there is a history.
    pub(super) fn note_missing_defaults(&mut self) {
        if self.tables.style.has_defaults() && self.schema.history().is_none() {
            self.set_misses_cascades(true);
        }
    }

    fn set_misses_cascades(&mut self, misses: bool) {
        if let (Some(unlogged), Some(recorder)) = (&mut self.unlogged, &mut self.lines.recorder)
            && unlogged.misses_cascades != misses
        {
            unlogged.misses_cascades = misses;
            recorder.push(Event::MissesCascades(misses));
        }
    }

    /// Reports a statement-format write. Through triggers and functions, it can change any table in the
    /// databases that it has accessed. Only MySQL lists those, and not always.
    pub(super) fn report_statement(&mut self, databases: Vec<String>) {
        if databases.is_empty() || databases.iter().any(String::is_empty) {
            return self.report_write(TableSet::All, StaleReason::Statement, true);
        }
        for database in databases {
            // The list lacks the databases that only a cascade has reached.
            if let Some(history) = self.schema.history().filter(|_| self.unlogged.is_some()) {
                let children = history.cascades_from_database(&database, self.scn().number());
                for child in children.into_iter().filter(|child| child.0 != database) {
                    self.report_write(TableSet::Table(child), StaleReason::Cascade, true);
                }
            }
            self.report_write(TableSet::Database(database), StaleReason::Statement, true);
        }
    }

    /// Reports a checksum or heartbeat tool's write in statement format. Its table has no triggers.
    pub(super) fn report_tool_statement(&mut self, table: Name) {
        self.report_write(TableSet::Table(table), StaleReason::Statement, true);
    }

    pub(super) fn report_ddl(&mut self, ddl: &Ddl<'_>, statement: &Statement<'_>) {
        self.forget_cascades();
        if is_analyzed_write(statement) {
            self.report_statement(Vec::new());
        }
        if self.lines.recorder.is_none() {
            return;
        }
        if self.tables.style.has_defaults()
            && let Some(history) = self.schema.history()
            && let Some(table) = ddl.changed_key_default(statement, history, self.scn().number())
        {
            self.report_stale(TableSet::Table(table), StaleReason::KeyChanged);
        }
        let is_visible = |name: &Name, column: &str| self.tables.scope.wants_column(name, column);
        let consumer = Consumer {
            is_visible: &is_visible,
            has_typed_keys: self.unlogged.as_ref().is_none_or(|own| own.has_typed_keys),
            trusts_cutovers: self
                .unlogged
                .as_ref()
                .is_some_and(|own| own.trusts_cutovers),
        };
        for (tables, reason) in ddl.stale_tables(
            statement,
            self.schema.history(),
            self.scn().number(),
            consumer,
        ) {
            // In Kafka, only a table's own markers can remove the rows of a dropped database.
            if let (TableSet::Database(database), Some(history)) = (&tables, self.schema.history())
            {
                for name in Vec::from_iter(
                    history
                        .tables_in(database, self.scn().number() - 1)
                        .cloned(),
                ) {
                    self.report_stale(TableSet::Table(name), reason);
                }
            }
            self.report_stale(tables, reason);
        }
    }

    /// Handles a rollback that keeps only this many of the transaction's lines.
    pub(super) fn roll_back(&mut self, kept: u64, out: &mut Vec<u8>) {
        if kept >= self.lines.count() {
            return;
        }
        let written = self
            .unlogged
            .as_ref()
            .map(|unlogged| unlogged.written.clone());
        for name in written.unwrap_or_default() {
            self.report_stale(TableSet::Table(name), StaleReason::Rollback);
        }
        self.lines.rollback(out, kept);
    }

    fn report_write(&mut self, tables: TableSet, reason: StaleReason, may_change_key: bool) {
        if let Some(snapshot) = &mut self.snapshot {
            snapshot.changed_without_rows(&tables, may_change_key, &mut self.lines);
        }
        self.report_stale(tables, reason);
    }

    fn report_stale(&mut self, tables: TableSet, reason: StaleReason) {
        let scn = self.scn();
        let (Some(unlogged), Some(recorder)) = (&mut self.unlogged, &mut self.lines.recorder)
        else {
            return;
        };
        let scope = &self.tables.scope;
        if scope.privileges.overlaps(&tables)
            && unlogged.reported.insert((tables.clone(), reason.as_str()))
        {
            for tables in scope.filter.within(&tables) {
                recorder.push(Event::Stale {
                    scn,
                    tables,
                    reason,
                });
            }
        }
    }
}

/// MariaDB executes the statement after ANALYZE, and logs it with that prefix.
fn is_analyzed_write(statement: &Statement<'_>) -> bool {
    let mut tokens = statement.scan();
    let starts_with_analyze = tokens.next().is_some_and(|first| first.is("ANALYZE"));
    starts_with_analyze
        && tokens
            .next()
            .is_some_and(|second| !second.is("TABLE") && !second.is("TABLES"))
}
