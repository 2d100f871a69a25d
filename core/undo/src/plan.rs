//! Sums up an undo, and decides whether it may go ahead.

use std::collections::{BTreeMap, BTreeSet};

use kingbus_api::inspection::{TableChanges, TableFacts};
use kingbus_api::refusal::Refusal;
use kingbus_base::text::printable;
use kingbus_rows::sql;
use kingbus_schema::{Name, fold_case};

use super::script::{Script, fields};
use super::{LoggedTable, Obstacle, OnConflict};
use crate::scan::{malformed, stream_line, tagged};

/// How many cases of each obstacle are listed.
const CASES_MAX: usize = 5;

/// By quoted table and constraint: each quoted column, with the index of the column that it refers to.
pub(crate) type Children = BTreeMap<(String, String), BTreeMap<String, usize>>;

#[derive(Debug, Default)]
pub struct Plan {
    tables: Vec<PlannedTable>,
    transactions: u64,
    unmatched_key: Option<String>,
    /// The number of cases, and the first ones.
    obstacles: BTreeMap<Obstacle, (usize, Vec<String>)>,
    /// Each text with the tables that it applies to.
    warnings: BTreeMap<&'static str, BTreeSet<String>>,
    /// The first and the last transaction, once the scan has ended.
    range: Option<(u64, u64)>,
}

#[derive(Debug)]
pub(crate) struct PlannedTable {
    pub(crate) logged: LoggedTable,
    pub(crate) changes: TableChanges,
    /// Whether an update has changed each column.
    updated: Vec<bool>,
    pub(crate) facts: TableFacts,
}

impl Plan {
    /// Takes a line of the scan. Returns whether the [`Script`] needs it.
    pub fn take(&mut self, line: &[u8]) -> Result<bool, Refusal> {
        match line.first() {
            Some(b'I' | b'U' | b'D') => self.count(line).ok_or_else(malformed)?,
            Some(b'G') => self.transactions += 1,
            Some(b'T') => {
                let logged: LoggedTable = tagged(line)?;
                logged
                    .key
                    .iter()
                    .all(|at| *at < logged.columns.len())
                    .then_some(())
                    .ok_or_else(malformed)?;
                let (database, table) = logged.name.clone();
                let changes = TableChanges {
                    database,
                    table,
                    ..TableChanges::default()
                };
                self.tables.push(PlannedTable {
                    updated: vec![false; logged.columns.len()],
                    logged,
                    changes,
                    facts: TableFacts::default(),
                });
            }
            Some(b'O') => tagged(line).map(|(obstacle, text)| self.obstruct(obstacle, text))?,
            Some(b'K') => self.unmatched_key = Some(tagged(line)?),
            Some(b'E') => self.range = Some(tagged(line)?),
            _ => drop(stream_line(line)?.ok_or_else(malformed)?),
        }
        Ok(b"IUDG".contains(&line[0]))
    }

    /// Returns the numbers of the first and the last transaction. Fails if the scan did not reach its end.
    pub fn range(&self) -> Result<(u64, u64), Refusal> {
        self.range.ok_or_else(|| {
            Refusal::unavailable("The node did not finish reading the binlog. Try again.")
        })
    }

    /// Returns the tables whose facts are needed.
    pub fn tables(&self) -> BTreeSet<Name> {
        self.tables
            .iter()
            .map(|table| table.logged.name.clone())
            .collect()
    }

    pub fn changes(&self) -> Vec<&TableChanges> {
        self.tables.iter().map(|table| &table.changes).collect()
    }

    pub fn rows(&self) -> u64 {
        self.tables.iter().map(|table| table.changes.rows()).sum()
    }

    pub fn set_facts(&mut self, name: &Name, facts: &TableFacts) {
        let mut obstacles = Vec::new();
        for table in self
            .tables
            .iter_mut()
            .filter(|table| table.logged.name == *name)
        {
            table.facts = facts.clone();
            obstacles.extend(table.obstacles());
            for text in table.warnings() {
                self.warnings
                    .entry(text)
                    .or_default()
                    .insert(format!("{}.{}", name.0, name.1));
            }
        }
        for (obstacle, text) in obstacles {
            self.obstruct(obstacle, format!("{}.{}: {text}", name.0, name.1));
        }
    }

    /// Returns the script, or everything that stands in its way and is not ignored.
    pub fn script(&self, on_conflict: OnConflict, ignored: &[Obstacle]) -> Result<Script, Refusal> {
        self.range()?;
        if self
            .obstacles
            .keys()
            .any(|obstacle| !ignored.contains(obstacle) || self.rows() == 0)
        {
            let names: Vec<_> = self
                .obstacles
                .keys()
                .map(|obstacle| obstacle.name())
                .collect();
            let rest = format!(
                "To undo {} row change(s) anyway, add --ignore {}.",
                self.rows(),
                names.join(",")
            );
            let text = format!(
                "This cannot be undone completely.\n{}{}",
                self.obstacles_text(),
                if self.rows() > 0 {
                    &rest
                } else {
                    "No row change is left to undo."
                }
            );
            return Err(Refusal::rejected(text.trim_end()));
        }
        if self.rows() == 0 {
            return Err(Refusal::rejected(
                "Nothing to undo: no row change matches. `kingbus top` lists recent transactions. The rows \
                 of an XA transaction belong to the GTID of its commit.",
            ));
        }
        if let Some(key) = &self.unmatched_key {
            return Err(Refusal::rejected(format!(
                "No selected row change has the key {key:?}. Check it with `kingbus history`, or omit it."
            )));
        }
        Ok(Script::new(
            &self.tables,
            on_conflict,
            ignored,
            &self.summary(),
        ))
    }

    /// Describes the affected rows, the warnings and the ignored obstacles.
    pub fn summary(&self) -> String {
        let mut text = format!(
            "Undo of {} row change(s) in {} transaction(s):\n",
            self.rows(),
            self.transactions
        );
        for TableChanges {
            database,
            table,
            inserts,
            updates,
            deletes,
        } in self.changes()
        {
            text += &format!(
                "  {}.{}: reverses {inserts} insert(s), {updates} update(s), {deletes} delete(s)\n",
                printable(database),
                printable(table)
            );
        }
        for (warning, tables) in &self.warnings {
            text += &format!(
                "Warning for {}: {warning}\n",
                printable(&Vec::from_iter(tables.iter().map(String::as_str)).join(", "))
            );
        }
        if !self.obstacles.is_empty() {
            text += &format!(
                "This undo is INCOMPLETE, because the following is ignored.\n{}",
                self.obstacles_text()
            );
        }
        text
    }

    fn count(&mut self, line: &[u8]) -> Option<()> {
        let (index, values) = fields(line)?;
        let table = self.tables.get_mut(index)?;
        match line[0] {
            b'I' => table.changes.inserts += 1,
            b'D' => table.changes.deletes += 1,
            _ => {
                table.changes.updates += 1;
                for (updated, after) in table.updated.iter_mut().zip(values.skip(1).step_by(2)) {
                    *updated |= !after.is_empty();
                }
            }
        }
        Some(())
    }

    fn obstruct(&mut self, obstacle: Obstacle, text: String) {
        let (count, cases) = self.obstacles.entry(obstacle).or_default();
        *count += 1;
        cases.extend((*count <= CASES_MAX).then_some(text));
    }

    fn obstacles_text(&self) -> String {
        let mut text = String::new();
        for (obstacle, (count, cases)) in &self.obstacles {
            text += match obstacle {
                Obstacle::Ddl => {
                    "DDL and TRUNCATE log no rows; recover from a backup with `kingbus restore`"
                }
                Obstacle::Statements => {
                    "Statement-format writes log no rows; use `kingbus restore`"
                }
                Obstacle::Unreadable => "Some rows cannot be reversed from the binlog",
                Obstacle::Cascades => {
                    "The source did not log the rows that foreign key cascades changed"
                }
                Obstacle::Triggers => "Triggers would fire again",
                Obstacle::ChangedTables => "Table definitions changed after these transactions",
            };
            text += ":\n";
            text.extend(cases.iter().map(|case| format!("  {}\n", printable(case))));
            text.extend(
                (*count > CASES_MAX).then(|| format!("  and {} more\n", count - CASES_MAX)),
            );
        }
        text
    }
}

impl PlannedTable {
    /// Returns the trigger events of the statements that reverse the changes.
    pub(crate) fn events(&self) -> Vec<&'static str> {
        let TableChanges {
            inserts,
            updates,
            deletes,
            ..
        } = self.changes;
        [
            (inserts, "DELETE"),
            (updates, "UPDATE"),
            (deletes, "INSERT"),
        ]
        .into_iter()
        .filter_map(|(count, event)| (count > 0).then_some(event))
        .collect()
    }

    pub(crate) fn updated_columns(&self) -> impl Iterator<Item = &str> {
        self.logged
            .columns
            .iter()
            .zip(&self.updated)
            .filter_map(|((name, _), updated)| updated.then_some(&**name))
    }

    /// Returns a column's `EXTRA` in lower case, if the server has the column.
    pub(crate) fn extra(&self, column: &str) -> Option<String> {
        let is_it = |row: &&Vec<String>| {
            row.first()
                .is_some_and(|name| fold_case(name) == fold_case(column))
        };
        Some(
            self.facts
                .columns
                .iter()
                .find(is_it)?
                .get(1)?
                .to_lowercase(),
        )
    }

    /// Returns the foreign keys through which a delete cascades.
    pub(crate) fn children(&self) -> Children {
        let mut all = Children::new();
        for row in &self.facts.references {
            if let [
                table,
                referenced,
                on_delete,
                _,
                database,
                constraint,
                column,
            ] = &row[..]
                && cascades(on_delete)
                && let Some(at) = self
                    .logged
                    .columns
                    .iter()
                    .position(|(name, _)| fold_case(name) == fold_case(referenced))
            {
                let child = sql::table(&(database.clone(), table.clone()));
                all.entry((child, constraint.clone()))
                    .or_default()
                    .insert(sql::identifier(column), at);
            }
        }
        all
    }

    fn obstacles(&self) -> BTreeSet<(Obstacle, String)> {
        let mut all = BTreeSet::new();
        for (name, _) in self
            .logged
            .columns
            .iter()
            .filter(|_| !self.facts.columns.is_empty())
        {
            all.extend(self.extra(name).is_none().then(|| {
                (
                    Obstacle::ChangedTables,
                    format!("the column {name} is gone"),
                )
            }));
        }
        for row in &self.facts.triggers {
            if let [name, event] = &row[..]
                && self.events().contains(&event.as_str())
            {
                all.insert((
                    Obstacle::Triggers,
                    format!("the trigger {name}, on {event}"),
                ));
            }
        }
        for row in self
            .facts
            .references
            .iter()
            .filter(|_| !self.facts.logs_cascades)
        {
            let [child, column, on_delete, on_update, ..] = &row[..] else {
                continue;
            };
            // An ON UPDATE CASCADE reverses itself.
            let is_updated = self
                .updated_columns()
                .any(|name| fold_case(name) == fold_case(column));
            if self.changes.deletes > 0 && cascades(on_delete) {
                all.insert((
                    Obstacle::Cascades,
                    format!("{child} has ON DELETE {on_delete}"),
                ));
            } else if is_updated && on_update == "SET NULL" {
                all.insert((
                    Obstacle::Cascades,
                    format!("{child} has ON UPDATE {on_update}"),
                ));
            }
        }
        all
    }

    fn warnings(&self) -> impl Iterator<Item = &'static str> {
        let (facts, is_seen) = (&self.facts, !self.facts.columns.is_empty());

        let all = [
            (
                !is_seen,
                "the table is missing, or no account can see it, so generated columns, triggers and \
                 cascades are unknown. The SQL stops if there are any. Use --host to check now.",
            ),
            (
                is_seen && !facts.sees_triggers,
                "triggers are unknown, because no account that kingbus has used has the TRIGGER privilege. \
                 The SQL checks for them again, and needs that privilege.",
            ),
            (
                is_seen && !["InnoDB", "ROCKSDB"].contains(&facts.engine.as_str()),
                "the storage engine cannot roll back after a conflict.",
            ),
            (
                self.logged.key.is_empty() && self.changes.deletes > 0,
                "there is no primary key, so a second run would insert the rows again.",
            ),
            (
                self.changes.inserts > 0 && !self.children().is_empty(),
                "an inserted row that others now refer to is a conflict. To overwrite it would cascade.",
            ),
        ];
        all.into_iter()
            .filter_map(|(applies, text)| applies.then_some(text))
    }
}

fn cascades(rule: &str) -> bool {
    matches!(rule, "CASCADE" | "SET NULL")
}
