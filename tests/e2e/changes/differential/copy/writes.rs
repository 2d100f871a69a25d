//! Runs a round's random DDL and DML. Unlike in the stream's test, tables keep their rows.

use kingbus_harness::mysqld::{Server, Version};
use mysql::prelude::Queryable;

use super::super::generator::Generator;
use super::super::source::{Name, Table, Tables, quote_table};
use super::super::workload::{ATTEMPTS_MAX, RULES, Workload};

const TABLES_MIN: usize = 8;

pub(crate) const FULL_IMAGES: &str =
    "SET binlog_row_image = 'FULL' /*!80020 , binlog_row_value_options = '' */";

impl Workload {
    /// Runs at most one statement for each table, because one reason to be stale would hide another.
    /// Returns the tables that got one.
    pub(super) fn alter_each(&mut self, tables: &Tables) -> Vec<Name> {
        let mut own = tables.clone();
        own.retain(|name, _| self.owns(name));
        let rules: Vec<_> = RULES
            .split(' ')
            .filter(|rule| !["create", "other"].contains(rule))
            .collect();
        let mut altered = Vec::new();
        for (name, table) in &own {
            let rule = self.generator.pick(&rules);
            if matches!(rule, "rename" | "copy") {
                self.define(rule, &own);
            } else if self.define(rule, &[(name.clone(), table.clone())].into()) {
                altered.push(name.clone());
            }
        }
        for _ in own.len()..TABLES_MIN {
            self.define("create", &own);
        }
        altered
    }

    pub(super) fn owns(&self, name: &Name) -> bool {
        self.generator.databases.contains(&name.0)
    }

    /// Runs a few random writes with these session settings.
    pub(super) fn write(&mut self, name: &Name, table: &Table, settings: String) {
        let columns: Vec<_> = table
            .columns
            .iter()
            .filter(|column| !column.is_generated)
            .collect();
        if columns.is_empty() {
            return;
        }
        assert!(self.run_dml(settings));
        let name = quote_table(name);
        for step in format!("+; {}; +", transaction(&mut self.generator)).split("; ") {
            let statement = match step {
                "+" => self.insert(&name, &columns),
                "?" => self.change(&name, &columns),
                control => control.to_owned(),
            };
            self.run_dml(statement);
        }
        self.print_statements();
    }

    pub(super) fn reconnect(&mut self, source: &Server) {
        for sql in [&mut self.ddl, &mut self.dml] {
            *sql = source.connect();
            sql.select_db(&self.generator.databases[0])
                .expect("it exists");
            let settings =
                "SET NAMES utf8mb4, sql_mode = '', time_zone = '+00:00', foreign_key_checks = 0";
            sql.query_drop(settings).expect(settings);
        }
    }

    fn define(&mut self, rule: &str, tables: &Tables) -> bool {
        let encoding = self.vary_session();
        // The server logs its own text for a generated key or a query. That can have other ENUM members, and
        // the replica would drift.
        assert!(self.run_ddl(
            "SET @unused = 0 /*!80030 , sql_generate_invisible_primary_key = OFF */".to_owned()
        ));
        let is_accepted = (0..ATTEMPTS_MAX).any(|_| {
            let text = self.generator.statement(rule, tables);
            let unquoted = text.to_lowercase().replace("`select`", "");
            match encoding {
                _ if unquoted.contains("select") => false,
                Some(charset) => self.run_encoded(text, charset),
                None => self.run_ddl(text),
            }
        });
        self.print_statements();
        is_accepted
    }

    fn print_statements(&mut self) {
        eprintln!("{:?}", std::mem::take(&mut self.statements));
    }
}

/// Returns a script that commits one of its `?`.
pub(crate) fn transaction(generator: &mut Generator) -> &'static str {
    generator.pick(&[
        "?",
        "BEGIN; ?; COMMIT",
        "BEGIN; ?; SAVEPOINT a; ?; ROLLBACK TO a; COMMIT",
        "XA START 'x'; ?; XA END 'x'; XA PREPARE 'x'; XA COMMIT 'x'",
        "XA START 'x'; ?; XA END 'x'; XA PREPARE 'x'; XA ROLLBACK 'x'; ?",
        "XA START 'x'; ?; XA END 'x'; XA COMMIT 'x' ONE PHASE",
    ])
}

/// Returns a statement that sets how rows are logged.
pub(crate) fn log_settings(generator: &mut Generator, version: Version) -> String {
    let image = if generator.one_in(5) {
        generator.pick(&["MINIMAL", "NOBLOB"])
    } else {
        "FULL"
    };
    let metadata = generator.pick(&["FULL", "MINIMAL"]);
    let compresses = generator.one_in(3);
    let json = generator.pick(&["", "PARTIAL_JSON"]);
    let others = match version {
        Version::V5_7 => return format!("SET binlog_row_image = '{image}'"),
        Version::V8_0 | Version::V8_4 | Version::V9_6 | Version::V9_7 => {
            format!(
                "binlog_transaction_compression = {compresses}, binlog_row_value_options = '{json}'"
            )
        }
        Version::Maria10_11 | Version::Maria11_8 => {
            format!(
                "@@GLOBAL.log_bin_compress = {compresses}, @@GLOBAL.log_bin_compress_min_len = 10"
            )
        }
    };
    format!(
        "SET binlog_row_image = '{image}', @@GLOBAL.binlog_row_metadata = '{metadata}', {others}"
    )
}
