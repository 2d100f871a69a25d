//! Collects the obstacles and warnings of an undo, and describes them.

use std::collections::{BTreeMap, BTreeSet};

use kingbus_api::refusal::Refusal;
use kingbus_base::text::printable;
use kingbus_schema::Name;

use crate::{Obstacle, Options};

/// How many cases of each obstacle are listed.
const CASES_MAX: usize = 5;

#[derive(Debug, Default)]
pub(super) struct Caveats {
    /// The number of cases, and the first ones.
    obstacles: BTreeMap<Obstacle, (usize, Vec<String>)>,
    /// Each text with the tables that it applies to.
    warnings: BTreeMap<&'static str, BTreeSet<String>>,
}

impl Caveats {
    pub(super) fn obstruct(&mut self, obstacle: Obstacle, text: String) {
        let (count, cases) = self.obstacles.entry(obstacle).or_default();
        if !cases.contains(&text) {
            *count += 1;
            cases.extend((*count <= CASES_MAX).then_some(text));
        }
    }

    pub(super) fn dismiss(&mut self, obstacle: Obstacle) {
        self.obstacles.remove(&obstacle);
    }

    pub(super) fn warn(&mut self, (database, table): &Name, text: &'static str) {
        self.warnings
            .entry(text)
            .or_default()
            .insert(format!("{database}.{table}"));
    }

    /// Whether some selected changes cannot be reversed from the binlog.
    fn is_incomplete(&self) -> bool {
        let losses = [
            Obstacle::Ddl,
            Obstacle::Statements,
            Obstacle::Unreadable,
            Obstacle::Cascades,
        ];
        losses.iter().any(|loss| self.obstacles.contains_key(loss))
    }

    /// Fails with all obstacles, unless they are ignored and some rows are left. `restore` says how to get
    /// what the binlog does not have.
    pub(super) fn check(&self, options: &Options, rows: u64, restore: &str) -> Result<(), Refusal> {
        if self
            .obstacles
            .keys()
            .all(|obstacle| options.ignores(*obstacle) && rows > 0)
        {
            return Ok(());
        }
        let names: Vec<_> = self
            .obstacles
            .keys()
            .map(|obstacle| obstacle.name())
            .collect();
        let mut text = self.obstacles_text();
        if self.is_incomplete() {
            text = format!("This cannot be undone completely.\n{text}{restore}");
        }
        if rows > 0 {
            let names = names.join(",");
            text += &format!("To undo {rows} row change(s) anyway, add --ignore {names}.");
        } else if !self.is_incomplete() {
            text += "No row change is left to undo.";
        }
        Err(Refusal::rejected(text.trim_end()))
    }

    /// Describes the warnings, and the obstacles as ignored.
    pub(super) fn summary(&self) -> String {
        let mut text = String::new();
        for (warning, tables) in &self.warnings {
            let tables: Vec<_> = tables.iter().map(|table| printable(table)).collect();
            text += &format!("Warning for {}: {warning}\n", tables.join(", "));
        }
        if self.is_incomplete() {
            text += "This undo is INCOMPLETE, because the following is ignored.\n";
        } else if !self.obstacles.is_empty() {
            text += "The following is ignored. Each restored row is still read back.\n";
        }
        text + &self.obstacles_text()
    }

    fn obstacles_text(&self) -> String {
        let mut text = String::new();
        for (obstacle, (count, cases)) in &self.obstacles {
            text += heading(*obstacle);
            text += ":\n";
            text.extend(cases.iter().map(|case| format!("  {}\n", printable(case))));
            if *count > CASES_MAX {
                text += &format!("  and {} more\n", count - CASES_MAX);
            }
        }
        text
    }
}

fn heading(obstacle: Obstacle) -> &'static str {
    match obstacle {
        Obstacle::Ddl => "DDL and TRUNCATE log no rows",
        Obstacle::Statements => "Statement-format writes log no rows",
        Obstacle::Unreadable => "Some rows cannot be reversed from the binlog",
        Obstacle::Cascades => "The source did not log the rows that foreign key cascades changed",
        Obstacle::Triggers => {
            "Triggers would fire again, and may change rows that are not selected. Leave out any table that \
             they maintain, with --tables '!DATABASE.TABLE'"
        }
        Obstacle::ChangedTables => "Table definitions changed after these transactions",
        Obstacle::Repeats => {
            "The table has no key, so changes that a later transaction has already reversed would be \
             reversed twice. Resume an interrupted undo in its own directory, or leave the table out with \
             --tables '!DATABASE.TABLE'"
        }
        Obstacle::Reruns => {
            "A script cannot always tell that it has run before, and would reverse these changes again. Use \
             --apply, which checks the binlog, or make sure that the script runs only once"
        }
        // Only the SQL finds these.
        Obstacle::Differences | Obstacle::OtherServer | Obstacle::ReadOnly => obstacle.name(),
    }
}
