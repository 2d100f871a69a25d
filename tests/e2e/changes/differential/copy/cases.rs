//! Plays the cases of `cases.txt`, which random DDL would hardly ever produce.

use kingbus_harness::mysqld::{Server, Version};
use rand::seq::SliceRandom;

use super::super::generator::Generator;
use super::writes::{log_settings, transaction};

const CASES_PER_ROUND: usize = 5;

/// A case takes three rounds: its databases are created, then changed, and then dropped.
#[derive(Default)]
pub(crate) struct Cases {
    /// Setups and their actions. None is repeated before all have been played.
    remaining: Vec<(String, &'static str)>,
    prepared: Vec<Prepared>,
    played: Vec<usize>,
    last_number: usize,
}

struct Prepared {
    /// The number in the names of its databases.
    number: usize,
    action: &'static str,
    has_foreign_key: bool,
}

impl Cases {
    /// Returns whether the round may rightly make all tables stale. MySQL does not list the databases of a
    /// statement that writes to the parent of a foreign key, and MariaDB never does.
    pub(crate) fn play_round(&mut self, source: &Server, generator: &mut Generator) -> bool {
        for number in self.played.drain(..) {
            run(
                source,
                number,
                "SET foreign_key_checks = 0; DROP DATABASE inside; DROP DATABASE outside",
            );
        }
        // On MariaDB, one statement makes all tables stale, so most rounds have none.
        let format = if generator.one_in(5) {
            generator.pick(&["STATEMENT", "MIXED"])
        } else {
            "ROW"
        };
        let allows_statements = format != "ROW" || !source.version().is_mariadb();
        let is_due = |case: &mut Prepared| allows_statements || !case.action.contains("STATEMENT");
        let mut is_blind = source.version().is_mariadb() && format != "ROW";
        for case in self.prepared.extract_if(.., is_due) {
            let Prepared { number, action, .. } = case;
            is_blind |= case.has_foreign_key && (format != "ROW" || action.contains("STATEMENT"));
            let is_dml = ["INSERT", "UPDATE", "DELETE", "REPLACE"]
                .iter()
                .any(|verb| action.starts_with(verb));
            let script = if is_dml {
                transaction(generator).replace('?', action)
            } else {
                action.to_owned()
            };
            let settings = format!(
                "{}, binlog_format = {format}, foreign_key_checks = {}",
                log_settings(generator, source.version()),
                !generator.one_in(8)
            );
            run(source, number, &format!("USE inside; {settings}; {script}"));
            self.played.push(number);
        }
        for _ in 0..CASES_PER_ROUND {
            if self.remaining.is_empty() {
                self.remaining = parse(source.version());
                self.remaining.shuffle(&mut generator.rng);
            }
            let (setup, action) = self.remaining.pop().expect("a case");
            self.last_number += 1;
            let script =
                format!("CREATE DATABASE inside; CREATE DATABASE outside; USE inside; {setup}");
            run(source, self.last_number, &script);
            self.prepared.push(Prepared {
                number: self.last_number,
                action,
                has_foreign_key: setup.contains("FOREIGN KEY"),
            });
        }
        is_blind
    }
}

fn parse(version: Version) -> Vec<(String, &'static str)> {
    let mut cases = Vec::new();
    for paragraph in include_str!("cases.txt").split("\n\n") {
        let mut setup = String::new();
        for line in paragraph.lines() {
            match line.split_once(' ') {
                Some((">", action)) => cases.push((setup.clone(), action)),
                Some(("M>", action)) if version.is_mariadb() => cases.push((setup.clone(), action)),
                Some(("M>" | "#", _)) => {}
                _ => setup += line,
            }
        }
    }
    cases
}

fn run(source: &Server, number: usize, script: &str) {
    let script = script
        .replace("inside", &format!("inside{number}"))
        .replace("outside", &format!("outside{number}"));
    eprintln!("{script}");
    source.run(&Vec::from_iter(script.split_terminator(';')));
}
