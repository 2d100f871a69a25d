//! Sums up an undo, and decides whether it may go ahead.

mod caveats;
pub(crate) mod column;
pub(crate) mod column_name;
pub(crate) mod foreign_keys;
mod remedies;
pub(crate) mod removed_rows;
pub(crate) mod repeats;
pub(crate) mod table;
mod usage;

use std::collections::{BTreeMap, BTreeSet};

use kingbus_api::inspection::{TableChanges, TableFacts, UndoSource};
use kingbus_api::refusal::Refusal;
use kingbus_base::fingerprint::Fingerprint;
use kingbus_base::text::printable;
use kingbus_binlog::Flavor;
use kingbus_binlog::gtid::{Gtid, GtidSet, Tsid};
use kingbus_schema::Name;

use self::caveats::Caveats;
use self::column::Role;
use self::foreign_keys::{KeyChange, Schema};
use self::repeats::Repeats;
use self::table::Table;
use self::usage::Usage;
use crate::line::{Image, Note, NoteKind, Row};
use crate::scan::{malformed, stream_line, tagged};
use crate::{Obstacle, Options};

/// Beyond this many intervals, the target is only asked for the last GTID of each server.
const GTID_INTERVALS_MAX: usize = 1_000;

const OMITTED: &str = "left out, because only a tool writes there, or only statements in a database that \
    is not selected. To include such a table, give --tables with it alone.";

/// The facts of this many tables are asked for at a time.
const FACTS_TABLES_MAX: usize = 1_000;

/// Takes the lines of a scan, and then the facts of its tables.
#[derive(Debug, Default)]
pub struct Planner {
    tables: Vec<Usage>,
    facts: BTreeMap<Name, TableFacts>,
    repeats: Repeats,
    rows: u64,
    transactions: u64,
    /// The GTID and time of the first and the last of them.
    ends: [String; 2],
    has_replace: bool,
    gtids: GtidSet,
    last_gtids: BTreeMap<Tsid, u64>,
    unmatched_key: Option<String>,
    caveats: Caveats,
    /// The tables that only a backup can bring back.
    lost: BTreeSet<Name>,
    reversed: BTreeMap<Name, u64>,
    /// The GTID of the first transaction with selected rows or an obstacle.
    first_gtid: Option<String>,
    /// The first and the last transaction, once the scan has ended.
    range: Option<(u64, u64)>,
}

/// An undo that may go ahead.
#[derive(Debug)]
pub struct Plan {
    /// The affected rows, the warnings and the ignored obstacles.
    pub summary: String,
    pub changes: Vec<TableChanges>,
    pub rows: u64,
    /// The numbers of the first and the last transaction.
    pub range: (u64, u64),
    pub source: UndoSource,
    pub(crate) options: Options,
    /// By the index in the lines. `None` for rows that cannot be reversed.
    tables: Vec<Option<Table>>,
    pub(crate) repeats: Repeats,
    /// How many of the newest changes of each table an earlier run must have committed. Otherwise someone
    /// else has reversed one that is still to come.
    pub(crate) reversed: BTreeMap<Name, u64>,
    pub(crate) has_replace: bool,
    /// What the target must have executed.
    pub(crate) gtids: GtidSet,
    /// Whether the session runs in the application's time zone instead of UTC.
    pub(crate) uses_local_time: bool,
}

impl Planner {
    /// Takes a line of the scan. Returns whether the [`Script`](crate::Script) needs it.
    pub fn take(&mut self, line: &[u8]) -> Result<bool, Refusal> {
        match line.first() {
            Some(b'I' | b'U' | b'D') => self.count_row(line).ok_or_else(malformed)?,
            Some(b'G') => self.count_transaction(&String::from_utf8_lossy(&line[1..])),
            Some(b'T') => self
                .tables
                .push(Usage::new(tagged(line)?).ok_or_else(malformed)?),
            Some(b'O') => {
                let (obstacle, text): (_, String) = tagged(line)?;
                let gtid = text.split_once(": ").map(|(gtid, _)| gtid.to_owned());
                self.first_gtid = self.first_gtid.take().or(gtid);
                self.caveats.obstruct(obstacle, text);
            }
            Some(b'R') => self.has_replace = true,
            Some(b'K') => self.unmatched_key = Some(tagged(line)?),
            Some(b'E') => self.range = Some(tagged(line)?),
            _ => match serde_json::from_slice(line) {
                Ok(note) => self.take_note(note),
                Err(_) => drop(stream_line(line)?.ok_or_else(malformed)?),
            },
        }
        Ok(b"IUDRG".contains(&line[0]))
    }

    /// Returns the numbers of the first and the last transaction. Fails if the scan did not reach its end.
    pub fn range(&self) -> Result<(u64, u64), Refusal> {
        self.range.ok_or_else(|| {
            Refusal::unavailable("The node did not finish reading the binlog. Try again.")
        })
    }

    /// Returns the next tables whose facts are needed: changed or lost ones, and those that a key change
    /// cascades to.
    pub fn unknown_tables(&self) -> Vec<Name> {
        let changed = self.tables.iter().map(|table| &table.logged.name);
        let reached = self
            .tables
            .iter()
            .flat_map(|table| foreign_keys::cascade_of(table, &self.facts));
        let unknown = changed
            .chain(reached.map(|key| &key.child))
            .chain(self.lost.iter().filter(|name| !name.1.is_empty()))
            .filter(|name| !self.facts.contains_key(name));
        let distinct = BTreeSet::from_iter(unknown).into_iter();
        distinct.take(FACTS_TABLES_MAX).cloned().collect()
    }

    pub fn set_facts(&mut self, names: &[Name], facts: Vec<TableFacts>) {
        assert_eq!(names.len(), facts.len());
        self.facts.extend(names.iter().cloned().zip(facts));
    }

    /// Whether the checks need [`Detail::FullRows`](crate::Detail::FullRows): the inputs of a stored
    /// generated column, or the rest of a composite foreign key.
    pub fn needs_full_rows(&self) -> bool {
        let mut updated = self
            .tables
            .iter()
            .filter(|table| table.updates > 0 && !table.logged.key.is_empty());
        updated.any(|table| {
            let facts = &self.facts[&table.logged.name];
            let mut keys = facts
                .foreign_keys
                .iter()
                .flat_map(|key| [&key.child_columns, &key.parent_columns]);
            keys.any(|columns| columns.len() > 1 && table.updates_any(columns))
                || column::columns(&table.logged, facts)
                    .iter()
                    .any(|column| column.role == Role::Generated)
        })
    }

    /// Returns the plan, or everything that stands in its way and is not ignored.
    pub fn finish(mut self, options: Options, source: UndoSource) -> Result<Plan, Refusal> {
        assert!(self.unknown_tables().is_empty());
        let range = self.range()?;
        if let Some(text) = source.stale.as_ref().filter(|_| options.is_open_ended) {
            return Err(Refusal::rejected(format!(
                "This undo may be incomplete, because {} To undo only what is stored, add --until scn:{}.",
                printable(text),
                range.1
            )));
        }
        if options.ignores(Obstacle::Repeats) {
            self.reversed.clear();
        } else if options.is_resumed && !self.reversed.is_empty() {
            // `Apply` finds out whether they are its own.
            self.caveats.dismiss(Obstacle::Repeats);
        }
        let tables = self.review_tables(&options, &source);
        let changes = changes_by_name(&tables);
        let rows = changes.iter().map(TableChanges::rows).sum();
        let stale: String = source
            .stale
            .iter()
            .map(|text| format!("Warning: {}\n", printable(text)))
            .collect();
        self.check(&options, &tables, rows)
            .map_err(|refusal| Refusal::rejected(format!("{refusal}\n{stale}").trim_end()))?;

        let summary = self.describe(&changes, rows);
        for (tsid, last) in self.last_gtids {
            self.gtids.add_range(tsid, last, last);
        }
        self.repeats.flush();
        Ok(Plan {
            summary: summary + &stale + &self.caveats.summary(),
            uses_local_time: uses_local_time(&tables, &options),
            changes,
            rows,
            range,
            source,
            options,
            tables,
            repeats: self.repeats,
            reversed: self.reversed,
            has_replace: self.has_replace,
            gtids: self.gtids,
        })
    }

    fn take_note(&mut self, note: Note) {
        match note.op {
            NoteKind::Omitted => self.caveats.warn(&note.table, OMITTED),
            NoteKind::Lost => drop(self.lost.insert(note.table)),
            NoteKind::Reversed => drop(self.reversed.insert(note.table, note.newest)),
        }
    }

    fn count_row(&mut self, line: &[u8]) -> Option<()> {
        let row = Row::parse(line)?;
        let table = self.tables.get_mut(row.table)?;
        self.rows += 1;
        table.count(&row, line, self.rows)?;
        let token = |image| row.token(table.id, &table.logged.key, image);
        let old = token(Image::Old);
        let new = if row.changes_any(&table.logged.key) {
            token(Image::New)
        } else {
            old
        };
        self.repeats.add(old, new);
        Some(())
    }

    fn count_transaction(&mut self, text: &str) {
        self.transactions += 1;
        text.clone_into(&mut self.ends[usize::from(self.transactions > 1)]);
        let Some(Ok(gtid)) = text.split(',').next().map(str::parse) else {
            return;
        };
        self.first_gtid
            .get_or_insert_with(|| Gtid::to_string(&gtid));
        if self.gtids.intervals() < GTID_INTERVALS_MAX {
            self.gtids.add(gtid);
        }
        self.last_gtids.insert(gtid.tsid, gtid.gno);
    }

    fn review_tables(&mut self, options: &Options, source: &UndoSource) -> Vec<Option<Table>> {
        let would_see_earlier_run = source.server.is_some()
            && source.stale.is_none()
            && !options.ignores(Obstacle::OtherServer);
        let schema = Schema::new(&self.tables, &self.facts);
        let mut tables = Vec::new();
        for usage in &self.tables {
            let table = Table::new(usage, &schema, options);
            let name = &usage.logged.name;
            let case = |text: &str| format!("{}.{}: {text}", name.0, name.1);
            if let Some(error) = table.unreadable() {
                self.caveats
                    .obstruct(Obstacle::Unreadable, case(&error.to_string()));
                self.lost.insert(name.clone());
                tables.push(None);
                continue;
            }
            self.lost.extend(table.cascade_victims().cloned());
            for (obstacle, text) in table.obstacles() {
                if obstacle == Obstacle::Cascades {
                    self.lost.insert(name.clone());
                }
                self.caveats.obstruct(obstacle, case(&text));
            }
            if !table.has_key() && !options.ignores(Obstacle::Repeats) {
                if options.is_script {
                    self.caveats
                        .obstruct(Obstacle::Reruns, case("it has no key"));
                } else if !would_see_earlier_run {
                    let text = "an earlier undo cannot be ruled out, because the stored binlog may lack \
                        the server's newest transactions";
                    self.caveats.obstruct(Obstacle::Repeats, case(text));
                }
            }
            for text in table.warnings(self.gtids.flavor() == Some(Flavor::MariaDb)) {
                self.caveats.warn(name, text);
            }
            tables.push(Some(table));
        }
        tables
    }

    fn describe(&self, changes: &[TableChanges], rows: u64) -> String {
        let mut summary = format!(
            "Undo of {rows} row change(s) in {} transaction(s):\n",
            self.transactions
        );
        for table in changes {
            summary += &format!(
                "  {}.{}: reverses {} insert(s), {} update(s), {} delete(s)\n",
                printable(&table.database),
                printable(&table.table),
                table.inserts,
                table.updates,
                table.deletes
            );
        }
        summary += &match &self.ends {
            [only, last] if last.is_empty() => format!("Transaction: {}\n", printable(only)),
            [first, last] => format!("First: {}\nLast: {}\n", printable(first), printable(last)),
        };
        summary
    }

    fn check(&self, options: &Options, tables: &[Option<Table>], rows: u64) -> Result<(), Refusal> {
        let tables = || tables.iter().flatten();
        let position = self.first_gtid.as_deref().unwrap_or("POSITION");
        let restore = remedies::restore(position, &self.lost, &self.facts)
            + &remedies::undo_rest(tables(), &self.lost);
        self.caveats.check(options, rows, &restore)?;
        if rows == 0 {
            return Err(Refusal::rejected(format!(
                "Nothing to undo: no row change matches. `kingbus top` lists recent transactions and their \
                 connections. The rows of an XA transaction belong to the GTID of its commit.\n{}",
                self.caveats.summary().trim_end()
            )));
        }
        if self.gtids.flavor() == Some(Flavor::MySql)
            && !options.commits_each_change
            && let Some(advice) = remedies::separate_engines(tables())
        {
            return Err(Refusal::rejected(advice));
        }
        if let Some(name) = options
            .exempt_columns
            .iter()
            .find(|name| !tables().any(|table| table.exempts(name)))
        {
            return Err(Refusal::rejected(format!(
                "No changed table has the column {} outside of its key. A table without a key cannot have \
                 exempt columns.",
                printable(&name.to_string())
            )));
        }
        if let Some(key) = &self.unmatched_key {
            return Err(Refusal::rejected(format!(
                "No selected row change has the key {key:?}. Check it with `kingbus history`, or omit it."
            )));
        }
        Ok(())
    }
}

impl Plan {
    /// Returns a changed table whose triggers no account may see, unless triggers are ignored.
    pub fn table_with_hidden_triggers(&self) -> Option<&Name> {
        let hidden = self.tables().find(|table| !table.facts.sees_triggers)?;
        (!self.options.ignores(Obstacle::Triggers)).then_some(&hidden.usage.logged.name)
    }

    pub fn is_transactional(&self) -> bool {
        self.tables().all(Table::is_transactional)
    }

    /// Whether the SQL for a row is the same whatever rows come before and after it.
    pub fn has_independent_rows(&self) -> bool {
        !self.has_replace
            && self.tables().all(|table| {
                let mut children = table.children.iter();
                table.cascaded.is_empty()
                    && !table.is_unchecked
                    && !table.may_fire_triggers
                    && children.all(|children| children.key_change == KeyChange::Nothing)
            })
    }

    /// Returns a hash of the transactions.
    pub(crate) fn fingerprint(&self) -> u64 {
        Fingerprint::of(&self.gtids.to_string())
    }

    pub(crate) fn tables(&self) -> impl Iterator<Item = &Table> {
        self.tables.iter().flatten()
    }

    /// Parses a line that the planner has taken. Returns `None` unless it is a row that will be reversed.
    pub(crate) fn row<'a>(&self, line: &'a [u8]) -> Option<(&Table, Row<'a>)> {
        let row = Row::parse(line)?;
        Some((self.tables[row.table].as_ref()?, row))
    }
}

fn uses_local_time(tables: &[Option<Table>], options: &Options) -> bool {
    options.time_zone.is_some() || tables.iter().flatten().any(Table::needs_local_time)
}

fn changes_by_name(tables: &[Option<Table>]) -> Vec<TableChanges> {
    let mut all: Vec<TableChanges> = Vec::new();
    let mut positions = BTreeMap::new();
    for Table { usage, .. } in tables.iter().flatten() {
        let at = *positions.entry(&usage.logged.name).or_insert(all.len());
        if at == all.len() {
            let (database, table) = usage.logged.name.clone();
            all.push(TableChanges {
                database,
                table,
                ..TableChanges::default()
            });
        }
        all[at].inserts += usage.inserts;
        all[at].updates += usage.updates;
        all[at].deletes += usage.deletes;
    }
    all
}
