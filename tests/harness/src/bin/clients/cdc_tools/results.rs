//! Judges the rows that a tool has delivered, and formats the outcomes.

use std::collections::{BTreeMap, BTreeSet};

use kingbus_harness::cdc_tools::Tool;
use kingbus_harness::mysqld::Version;

/// An after image, with the primary key first.
pub(crate) type Row = [String; 3];

/// From best to worst.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Outcome {
    Exact,
    Repeats,
    Fails,
}

/// What a tool must deliver.
pub(crate) struct Expected {
    /// The index of the first written image that it must stream. It may start earlier, as canal does.
    pub first: usize,
    /// Whether what precedes that image must add up to the table at that time.
    pub has_snapshot: bool,
}

impl Expected {
    pub(crate) fn judge(&self, written: &[Row], delivered: &[Row]) -> Outcome {
        let (earlier, wanted) = written.split_at(self.first);
        let Some(start) = delivered.iter().position(|row| *row == wanted[0]) else {
            return Outcome::Fails;
        };
        let (snapshot, streamed) = delivered.split_at(start);
        if self.has_snapshot && by_key(snapshot) != by_key(earlier) {
            return Outcome::Fails;
        }
        let mut seen: BTreeSet<&Row> = earlier.iter().collect();
        if !snapshot.iter().all(|row| seen.contains(row)) {
            Outcome::Fails
        } else if streamed == wanted {
            Outcome::Exact
        } else if streamed.iter().filter(|row| seen.insert(row)).eq(wanted) {
            Outcome::Repeats
        } else {
            Outcome::Fails
        }
    }
}

fn by_key(rows: &[Row]) -> BTreeMap<&String, &Row> {
    rows.iter().map(|row| (&row[0], row)).collect()
}

#[derive(Default)]
pub(crate) struct Results {
    scenarios: Vec<&'static str>,
    /// By scenario, tool, and whether it is the control.
    worst: BTreeMap<(&'static str, &'static str, bool), Outcome>,
}

impl Results {
    pub(crate) fn add(
        &mut self,
        scenario: &'static str,
        tool: Tool,
        is_control: bool,
        outcome: Outcome,
    ) {
        if !self.scenarios.contains(&scenario) {
            self.scenarios.push(scenario);
        }
        let worst = self
            .worst
            .entry((scenario, tool.name(), is_control))
            .or_insert(outcome);
        *worst = outcome.max(*worst);
    }

    pub(crate) fn table(&self, source: Version, tools: &[Tool]) -> String {
        let line = |first: &str, cell: &dyn Fn(Tool) -> String| {
            let cells: Vec<String> = tools.iter().copied().map(cell).collect();
            format!("| {first} | {} |\n", cells.join(" | "))
        };
        let source = source
            .package()
            .replace("mysql-", "MySQL ")
            .replace("mariadb-", "MariaDB ");
        let head = line(&source, &|tool| {
            format!("{} {}", tool.name(), tool.version())
        });
        let mut table = format!("\n{head}|---|{}\n", "---|".repeat(tools.len()));
        for scenario in &self.scenarios {
            table += &line(scenario, &|tool| self.cell(scenario, tool).to_owned());
        }
        table
    }

    fn cell(&self, scenario: &'static str, tool: Tool) -> &'static str {
        let outcome = |is_control| self.worst.get(&(scenario, tool.name(), is_control));
        match (outcome(false), outcome(true)) {
            (None, _) => "n/a",
            (_, Some(Outcome::Fails)) => "control fails",
            (Some(Outcome::Exact), _) => "works",
            (Some(Outcome::Repeats), Some(Outcome::Repeats)) => "repeats rows, as the control does",
            (Some(Outcome::Repeats), _) => "repeats rows",
            (Some(Outcome::Fails), _) => "**fails**",
        }
    }
}
