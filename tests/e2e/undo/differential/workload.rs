//! Writes the initial rows, the mistake and the later changes.
//!
//! The mistake is first rehearsed row by row and rolled back. Snapshots of the rehearsal give the order of
//! its row changes and the cascades of each one, without reading the binlog.

use kingbus_fixtures::rng::Rng;
use mysql::prelude::Queryable;

use super::schema::{AUDIT, one_in};
use super::session::Session;
use super::snapshot::{Change, Snapshot};
use super::statements::{Generator, Part, Statement};

const ATTEMPTS_MAX: usize = 100;

/// A row change of the mistake.
pub(crate) struct Step {
    pub change: Change,
    pub cascades: Vec<Change>,
    pub is_checked: bool,
    pub is_replace: bool,
    pub before: Snapshot,
}

pub(crate) struct Workload<'a> {
    pub rng: &'a mut Rng,
    pub session: &'a mut Session,
    pub serial: u64,
    pub steps: Vec<Step>,
}

impl Workload<'_> {
    pub(crate) fn populate(&mut self) {
        let tables = 1..self.session.schema.tables.len();
        self.tick();
        self.session.run("BEGIN");
        for table in tables.clone().flat_map(|table| [table; 7]) {
            for statement in self.generator(Some(table)).insert() {
                self.session.try_run(&statement.sql);
            }
        }
        for table in tables {
            let statement = self.generator(Some(table)).update_reference();
            self.session.try_run(&statement.sql);
        }
        self.session.run("COMMIT");
    }

    pub(crate) fn make_mistake(&mut self) {
        let transcript = self.session.transcript.clone();
        self.session.run("BEGIN");
        let script = self.rehearse_mistake();
        let rehearsed = self.session.snapshot();
        self.session.run("ROLLBACK");
        self.session.transcript = transcript;
        self.session.run("BEGIN /* the mistake */");
        for sql in script {
            self.session.run(&sql);
        }
        self.session.run("COMMIT /* end of the mistake */");
        self.session.run("SET foreign_key_checks = 1");
        assert!(rehearsed.changes_to(&self.session.snapshot()).is_empty());
    }

    pub(crate) fn write_later(&mut self) {
        let keeps_keys = one_in(self.rng, 5);
        for _ in 0..*self.rng.pick(&[0, 2, 5, 9]) {
            self.tick();
            let inserts = one_in(self.rng, 4);
            let mut generator = self.generator(None);
            let statements = if keeps_keys {
                vec![generator.update_values()]
            } else if inserts {
                generator.insert()
            } else {
                generator.any()
            };
            for statement in statements {
                self.session.try_run(&statement.sql);
            }
        }
    }

    fn rehearse_mistake(&mut self) -> Vec<String> {
        let mut script = Vec::new();
        let steps_min = *self.rng.pick(&[1, 3, 6, 10]);
        let checks: &[bool] =
            [&[true][..], &[false], &[true, false]][self.rng.weighted(&[8, 1, 1])];
        for _ in 0..ATTEMPTS_MAX {
            let is_checked = *self.rng.pick(checks);
            let settings = format!("{}, foreign_key_checks = {is_checked}", self.clock());
            self.session.run(&settings);
            let statements = self.generator(None).any().into_iter();
            let accepted: Vec<_> = statements
                .filter(|statement| self.rehearse(statement, is_checked))
                .collect();
            if accepted.is_empty() {
                continue;
            }
            script.push(settings);
            script.extend(accepted.into_iter().map(|statement| statement.sql));
            if self.steps.len() >= steps_min {
                break;
            }
            if one_in(self.rng, 2) {
                script.push("COMMIT AND CHAIN".to_owned());
            }
        }
        script
    }

    /// Records the steps of a statement, unless the server rejects it or its parts have another effect.
    fn rehearse(&mut self, statement: &Statement, is_checked: bool) -> bool {
        self.session.run("SAVEPOINT rehearsal");
        if !self.session.try_run(&statement.sql) {
            return false;
        }
        let whole = self.session.snapshot();
        self.session.run("ROLLBACK TO rehearsal");
        let mut parts = &statement.parts[..];
        // MySQL 9.7 can replace a parent that it would refuse to delete. Such a REPLACE is one step.
        if !parts.iter().all(|part| self.session.try_run(&part.sql)) {
            parts = &parts[parts.len() - 1..];
        }
        self.session.run("ROLLBACK TO rehearsal");
        let mut steps = Vec::new();
        for part in parts {
            steps.extend(self.observe(statement.table, part, is_checked));
        }
        if steps.is_empty() || !whole.changes_to(&self.session.snapshot()).is_empty() {
            self.session.run("ROLLBACK TO rehearsal");
            return false;
        }
        self.steps.extend(steps);
        true
    }

    fn observe(&mut self, table: usize, part: &Part, is_checked: bool) -> Vec<Step> {
        let query = format!("SELECT rid FROM t{table} WHERE {}", part.condition);
        let rids: Vec<String> = self.session.connection.query(query).expect("the rows");
        let before = self.session.snapshot();
        self.session.try_run(&part.sql);
        let is_direct =
            |change: &Change| change.before.iter().all(|row| rids.contains(&row["rid"]));
        let changes = before.changes_to(&self.session.snapshot());
        let (mut direct, mut cascades): (Vec<_>, Vec<_>) = changes.into_iter().partition(is_direct);
        direct.sort_by_key(|change| change.table == AUDIT);
        // A REPLACE that updates a row also changes its `rid`.
        if part.sql.starts_with("REPLACE") && direct.len() > 1 && !rids.is_empty() {
            direct[0].after = direct.remove(1).after;
        }
        let step = |change| Step {
            change,
            cascades: std::mem::take(&mut cascades),
            is_checked,
            is_replace: part.sql.starts_with("REPLACE"),
            before: before.clone(),
        };
        direct.into_iter().map(step).collect()
    }

    fn generator(&mut self, table: Option<usize>) -> Generator<'_> {
        self.serial += 1;
        let step = self
            .steps
            .get(self.rng.below(self.steps.len() as u64) as usize);
        let target = step
            .map(|step| &step.change)
            .filter(|change| change.table != AUDIT);
        let keys = &self.session.schema.foreign_keys;
        let random_table = match target {
            Some(target) if one_in(self.rng, 3) => target.table,
            _ if !keys.is_empty() && one_in(self.rng, 2) => self.rng.pick(keys).parent,
            _ => self.session.schema.pick_table(self.rng),
        };
        Generator {
            rng: self.rng,
            snapshot: self.session.snapshot(),
            schema: &self.session.schema,
            table: table.unwrap_or(random_table),
            serial: self.serial,
            target,
        }
    }

    fn tick(&mut self) {
        self.session.run(&self.clock());
    }

    /// Returns a statement that makes `NOW()` and the triggers repeatable.
    fn clock(&self) -> String {
        format!(
            "SET timestamp = {}, @mark = {}",
            1_790_000_000 + self.serial,
            self.serial
        )
    }
}
