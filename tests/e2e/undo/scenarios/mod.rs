//! Runs the scenarios of this directory on real servers, as a script and with `--apply`.
//!
//! Scenarios are separated by empty lines, and an indented line continues the one before it.
//!
//! | line | meaning |
//! |---|---|
//! | `#` | the title |
//! | `on` | the servers: `mysql`, `mariadb`, `logged` or `unlogged` cascades |
//! | `sql`, `mistake` | statements for one session, separated by semicolons |
//! | `undo` | options with which the undo must succeed |
//! | `fail` | options with which it must fail and change nothing |
//! | `says` | a part of its output |
//! | `restored` | all tables are as before the mistake |
//! | `rows` | a table, and its sorted rows |

use std::collections::BTreeMap;

use kingbus_harness::cdc::Stage;
use kingbus_harness::matrix::Versions;
use kingbus_harness::mysqld::Version;

use super::{apply, rows_of, run_script};

const FILES: [&str; 3] = [
    include_str!("conflicts.txt"),
    include_str!("foreign_keys.txt"),
    include_str!("values.txt"),
];

/// A zone whose daylight saving time ends on 2020-11-01 at 06:00 UTC.
const TIME_ZONE: [&str; 4] = [
    "INSERT INTO mysql.time_zone VALUES (1, 'N')",
    "INSERT INTO mysql.time_zone_name VALUES ('Eastern', 1)",
    "INSERT INTO mysql.time_zone_transition_type VALUES (1, 0, -18000, 0, 'EST'), (1, 1, -14400, 1, 'EDT')",
    "INSERT INTO mysql.time_zone_transition VALUES (1, 1583650800, 1), (1, 1604210400, 0)",
];

#[test]
fn hold_on_8_4() {
    run_all(Version::V8_4);
}

#[test]
fn hold_on_9_6() {
    run_all(Version::V9_6);
}

#[test]
fn slow_hold_on_9_7() {
    run_all(Version::V9_7);
}

#[test]
fn hold_on_mariadb_11_8() {
    run_all(Version::Maria11_8);
}

#[test]
fn slow_older_servers_agree() {
    [Version::V5_7, Version::V8_0, Version::Maria10_11]
        .into_iter()
        .for_each(run_all);
}

fn run_all(version: Version) {
    let flags = ["--default-time-zone=+08:00", "--max-allowed-packet=1M"];
    let stage = Stage::start("undo-scenarios", 1, Versions::all(version), &flags);
    stage.run(&[&["SET sql_log_bin = 0"], &TIME_ZONE[..]].concat());
    let mut failures = Vec::new();
    for scenario in FILES.join("\n").replace("\n  ", " ").split("\n\n") {
        for is_applied in [false, true] {
            let mut run = Run {
                stage: &stage,
                is_applied,
                mistake: String::new(),
                before: BTreeMap::new(),
                output: String::new(),
            };
            let mut lines = scenario
                .lines()
                .take_while(|line| applies(line, stage.source.version()));
            if let Some(line) = lines.find(|line| !run.holds(line)) {
                let title = scenario.lines().next().unwrap_or_default();
                let tables = format!("{:?}", run.tables());
                failures.push(format!(
                    "{title} (--apply: {is_applied})\n{line}\n{:.2000}{tables:.500}",
                    run.output
                ));
            }
        }
    }
    assert!(
        failures.is_empty(),
        "{version:?}\n{}",
        failures.join("\n\n")
    );
}

fn applies(line: &str, version: Version) -> bool {
    match line.strip_prefix("on ") {
        None => true,
        Some("mysql") => !version.is_mariadb(),
        Some("mariadb") => version.is_mariadb(),
        Some("logged") => version >= Version::V9_6,
        Some("unlogged") => version < Version::V9_6,
        Some(other) => panic!("unknown servers: {other}"),
    }
}

struct Run<'a> {
    stage: &'a Stage,
    is_applied: bool,
    mistake: String,
    before: BTreeMap<String, String>,
    output: String,
}

impl Run<'_> {
    fn holds(&mut self, line: &str) -> bool {
        let (keyword, rest) = line.split_once(' ').unwrap_or((line, ""));
        let statements: Vec<_> = ["USE d"].into_iter().chain(rest.split(';')).collect();
        match keyword {
            "#" => self.stage.source.run(&[
                "SET foreign_key_checks = 0",
                "DROP DATABASE IF EXISTS d",
                "CREATE DATABASE d",
            ]),
            "on" => {}
            "sql" => self.stage.source.run(&statements),
            "mistake" => {
                self.before = self.tables();
                self.mistake = self.stage.run(&statements);
            }
            "undo" => return self.undo(rest),
            "fail" => {
                let before = self.tables();
                return !self.undo(rest) && self.tables() == before;
            }
            "says" => return self.output.contains(rest),
            "restored" => return self.tables() == self.before,
            "rows" => {
                let (table, rows) = rest.split_once(' ').unwrap_or((rest, ""));
                return self.tables()[table] == rows;
            }
            _ => panic!("unknown keyword: {line}"),
        }
        true
    }

    fn undo(&mut self, options: &str) -> bool {
        let options = options
            .split_whitespace()
            .filter(|option| self.is_applied || !option.starts_with("--batch"));
        let arguments: Vec<_> = [self.mistake.as_str()].into_iter().chain(options).collect();
        let is_done;
        (self.output, is_done) = if self.is_applied {
            apply(self.stage, self.stage.source.port(), &arguments)
        } else {
            self.stage.node().command(
                &[&["undo", "--ignore=reruns"], &arguments[..]].concat(),
                None,
            )
        };
        if self.is_applied || !is_done {
            return is_done;
        }
        let (script, summary) = self.output.rsplit_once("\nUndo of").expect("a summary");
        self.output = run_script(&self.stage.source, "root", script) + summary;
        !self.output.contains("ERROR")
    }

    fn tables(&self) -> BTreeMap<String, String> {
        let names = self
            .stage
            .source
            .rows::<String>("SHOW TABLES FROM d")
            .into_iter();
        names
            .map(|name| (name.clone(), rows_of(&self.stage.source, &name)))
            .collect()
    }
}
