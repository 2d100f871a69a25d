//! Runs one seed's DDL and DML on the source, and records the tables after each step.

use std::panic::resume_unwind;

use kingbus_harness::mysqld::{Server, Version};
use mysql::Conn;
use mysql::prelude::Queryable;

use super::generator::Generator;
use super::source::{Class, Column, Name, Table, Tables, quote, quote_table, read_tables};

/// How often a rejected statement is replaced by another from the same rule.
pub(crate) const ATTEMPTS_MAX: usize = 30;
const TABLES_MAX: usize = 3;

pub(crate) const RULES: &str = "create create copy alter alter alter alter_many alter_many alter_many \
    alter_keys alter_keys alter_keys partition rename remove other";
const SQL_MODES: [&str; 6] = [
    "ANSI_QUOTES",
    "ANSI",
    "NO_BACKSLASH_ESCAPES",
    "REAL_AS_FLOAT",
    "TRADITIONAL",
    "MAXDB",
];
const CLIENT_CHARSETS: [&str; 6] = ["latin1", "utf8", "cp1251", "sjis", "gbk", "binary"];

/// Some seeds start with these, because random tables are rarely alike enough for an exchange.
const EXCHANGE: [&str; 3] = [
    "CREATE TABLE t (a INT KEY, b JSON) PARTITION BY HASH (a)",
    "CREATE TABLE u (a INT KEY, b JSON)",
    "ALTER TABLE t EXCHANGE PARTITION p0 WITH TABLE u /*!50705 WITHOUT VALIDATION */",
];

/// Unwinds a workload that has hit a bug of the server.
pub(crate) struct SourceCrashed;

/// The source's tables after a step.
pub(crate) struct Checkpoint {
    /// The number in the GTID of the last transaction.
    pub transaction: u64,
    pub statements: Vec<String>,
    pub tables: Tables,
}

pub(crate) struct Workload {
    pub generator: Generator,
    version: Version,
    /// Runs DDL under changing session settings.
    pub ddl: Conn,
    pub dml: Conn,
    tables: Tables,
    /// Those that succeeded since the last checkpoint.
    pub statements: Vec<String>,
    checkpoints: Vec<Checkpoint>,
    /// The seed ends at the last checkpoint.
    has_broken_table: bool,
}

impl Workload {
    pub(crate) fn start(source: &Server, seed: u64, folds_case: bool) -> Workload {
        let [ddl, dml] = [(); 2].map(|()| {
            let mut sql = source.connect();
            // Cascades are not logged, so foreign keys must not act.
            let settings =
                "SET NAMES utf8mb4, sql_mode = '', time_zone = '+00:00', foreign_key_checks = 0";
            sql.query_drop(settings).expect(settings);
            if source.version().is_mariadb() {
                // It can loop forever, as in an UPDATE of a CHAR(0) key.
                sql.query_drop("SET max_statement_time = 30")
                    .expect("a limit");
            }
            sql
        });
        let mut workload = Workload {
            generator: Generator::new(seed, source.version(), folds_case),
            version: source.version(),
            ddl,
            dml,
            tables: Tables::new(),
            statements: Vec::new(),
            checkpoints: Vec::new(),
            has_broken_table: false,
        };
        for database in workload.generator.databases.clone() {
            let charset = workload.generator.derive("charset_option");
            let charset = workload.generator.pick(&["", &charset]);
            // MariaDB refuses some of the options.
            let create = format!("CREATE DATABASE {database}");
            assert!(workload.run_ddl(format!("{create} {charset}")) || workload.run_ddl(create));
            assert!(workload.run_ddl(format!("USE {database}")));
        }
        if seed % 16 < 2 {
            for statement in EXCHANGE {
                assert!(workload.run_ddl(statement.to_owned()));
                workload.after_ddl();
            }
        }
        workload
    }

    /// Runs one DDL statement, and then changes rows in the tables that it has changed.
    pub(crate) fn step(&mut self) {
        let rule = match self.tables.len() {
            _ if self.has_broken_table => return,
            0 => "create",
            1..=TABLES_MAX => self.generator.pick(&RULES.split(' ').collect::<Vec<_>>()),
            _ => "remove",
        };
        let encoding = self.vary_session();
        let is_accepted = (0..ATTEMPTS_MAX).any(|_| {
            let text = self.generator.statement(rule, &self.tables);
            match encoding {
                Some(charset) => self.run_encoded(text, charset),
                None => self.run_ddl(text),
            }
        });
        if is_accepted {
            self.after_ddl();
        }
    }

    fn after_ddl(&mut self) {
        // MariaDB can leave a table's old definition behind when an ALTER also renames it.
        let renames = self.version.is_mariadb()
            && self
                .statements
                .last()
                .is_some_and(|last| last.to_uppercase().contains("RENAME"));
        let tables = read_tables(&mut self.dml, &self.generator.databases, &self.tables);
        let Some(tables) = tables.filter(|tables| !renames || tables.len() <= self.tables.len())
        else {
            eprintln!("the source has a broken table after {:?}", self.statements);
            self.has_broken_table = true;
            return;
        };
        let before = std::mem::replace(&mut self.tables, tables.clone());
        self.checkpoint();
        for (name, table) in &tables {
            let is_same = before
                .get(name)
                .is_some_and(|old| old.columns == table.columns && old.key == table.key);
            if !is_same || self.generator.one_in(4) {
                self.change_rows(name, table);
            }
        }
    }

    pub(crate) fn finish(mut self) -> Vec<Checkpoint> {
        for database in self.generator.databases.clone() {
            if let Err(error) = self.ddl.query_drop(format!("DROP DATABASE {database}")) {
                // MySQL 5.7 cannot drop a table whose definition it has corrupted.
                eprintln!("the source cannot drop {database}: {error}");
                resume_unwind(Box::new(SourceCrashed));
            }
        }
        if !self.has_broken_table {
            self.tables.clear();
            self.checkpoint();
        }
        self.checkpoints
    }

    /// Chooses the settings for DDL. Returns the character set to send it in, if not UTF-8.
    pub(crate) fn vary_session(&mut self) -> Option<&'static str> {
        let g = &mut self.generator;
        let mode = if g.one_in(3) { g.pick(&SQL_MODES) } else { "" };
        let mode = if mode == "MAXDB" && self.version > Version::V5_7 {
            ""
        } else {
            mode
        };
        g.has_ansi_quotes = mode.starts_with("ANSI");
        let other = g.pick(&CLIENT_CHARSETS);
        let (client, connection, encoding) = match g.one_in(3) {
            true => g.pick(&[
                (other, other, Some(other)),
                ("utf8mb4", other, None),
                ("latin1", "latin1", None),
            ]),
            false => ("utf8mb4", "utf8mb4", None),
        };
        let settings = format!(
            "SET sql_mode = '{mode}', character_set_client = {client}, \
             character_set_connection = {connection}, \
             explicit_defaults_for_timestamp = {} /*!80030 , sql_generate_invisible_primary_key = {} */",
            g.one_in(2),
            g.one_in(4),
        );
        assert!(self.run_ddl(settings));
        encoding
    }

    fn change_rows(&mut self, name: &Name, definition: &Table) {
        let (g, table) = (&mut self.generator, quote_table(name));
        let mut image = g.pick(&["'FULL'", "MINIMAL", "NOBLOB"]);
        // Only the other columns can tell its rows apart.
        if definition.has_ambiguous_key() {
            image = "'FULL'";
        }
        let settings = format!(
            "SET binlog_row_image = {image} /*!80020 , binlog_row_value_options = '{}', \
             binlog_transaction_compression = {}, GLOBAL binlog_row_metadata = {} */",
            g.pick(&["", "PARTIAL_JSON", "PARTIAL_JSON"]),
            g.one_in(4),
            g.pick(&["'FULL'", "MINIMAL", "MINIMAL"]),
        );
        let script = g.pick(&[
            "+; +; ?; ?",
            "BEGIN; +; +; ?; ?; COMMIT",
            "BEGIN; +; SAVEPOINT a; ?; SAVEPOINT `b c`; +; ROLLBACK TO A; ?; COMMIT",
            "XA START 'x'; +; ?; XA END 'x'; XA PREPARE 'x'; XA COMMIT 'x'; ?",
            "+; XA START 'x'; +; ?; XA END 'x'; XA PREPARE 'x'; XA ROLLBACK 'x'; ?",
            "XA START 'x', 'y'; +; ?; XA END 'x', 'y'; XA COMMIT 'x', 'y' ONE PHASE",
        ]);
        if self.version.is_mariadb() {
            let settings = format!(
                "SET GLOBAL binlog_row_metadata = {}, GLOBAL log_bin_compress = {}, \
                 GLOBAL log_bin_compress_min_len = 10",
                g.pick(&["'FULL'", "MINIMAL", "NO_LOG"]),
                g.one_in(4)
            );
            assert!(self.run_dml(settings));
        }
        assert!(self.run_dml(settings));
        let columns: Vec<_> = definition
            .columns
            .iter()
            .filter(|column| !column.is_generated)
            .collect();
        for step in script.split("; ").filter(|_| !columns.is_empty()) {
            let statement = match step {
                "+" => self.insert(&table, &columns),
                "?" => self.change(&table, &columns),
                control => control.to_owned(),
            };
            self.run_dml(statement);
        }
        self.check_rows(name);
        // The server rejects many alterations of a table that has rows.
        if !self.generator.one_in(3) {
            self.run_dml(format!("DELETE FROM {table}"));
            self.check_rows(name);
        }
    }

    pub(crate) fn insert(&mut self, table: &str, columns: &[&Column]) -> String {
        let names: Vec<_> = columns.iter().map(|column| quote(&column.name)).collect();
        let values: Vec<_> = columns.iter().map(|column| self.value(column)).collect();
        let verb = self.generator.pick(&["INSERT", "INSERT IGNORE", "REPLACE"]);
        format!(
            "{verb} INTO {table} ({}) VALUES ({})",
            names.join(", "),
            values.join(", ")
        )
    }

    pub(crate) fn change(&mut self, table: &str, columns: &[&Column]) -> String {
        let g = &mut self.generator;
        if g.one_in(5) {
            return format!("DELETE FROM {table} LIMIT 1");
        }
        let (changed, limit) = (g.pick(columns), g.pick(&[1, 9]));
        let mut assignments = Vec::new();
        for column in columns
            .iter()
            .filter(|column| column.class == Class::Json && **column != changed)
        {
            let (name, path, value) = (
                quote(&column.name),
                g.derive("json_path"),
                g.derive("json_scalar"),
            );
            assignments.push(match g.pick(&["JSON_SET", "JSON_REPLACE", "JSON_REMOVE"]) {
                "JSON_REMOVE" => format!("{name} = JSON_REMOVE({name}, {path})"),
                function => format!("{name} = {function}({name}, {path}, {value})"),
            });
        }
        assignments.push(format!(
            "{} = {}",
            quote(&changed.name),
            self.value(changed)
        ));
        format!(
            "UPDATE {table} SET {} LIMIT {limit}",
            assignments.join(", ")
        )
    }

    fn value(&mut self, column: &Column) -> String {
        if column.nullable && self.generator.one_in(8) {
            return "NULL".to_owned();
        }
        self.generator.derive(match column.class {
            Class::Integer | Class::Float | Class::Double | Class::Decimal => "number_value",
            Class::Date => "date_value",
            Class::Time => "time_value",
            Class::Text => "text_value",
            Class::Identifier => &column.column_type,
            Class::Binary => "binary_value",
            Class::Member => "member_value",
            Class::Json => "json_value",
            Class::Vector => "vector_value",
            Class::Geometry => return format!("ST_GeomFromText('{}')", shape(&column.column_type)),
        })
    }

    pub(crate) fn run_ddl(&mut self, statement: String) -> bool {
        is_accepted(&mut self.ddl, &statement)
            .then(|| self.statements.push(statement))
            .is_some()
    }

    pub(crate) fn run_dml(&mut self, statement: String) -> bool {
        is_accepted(&mut self.dml, &statement)
            .then(|| self.statements.push(statement))
            .is_some()
    }

    /// The client library sends only UTF-8, so the server converts the statement.
    pub(crate) fn run_encoded(&mut self, statement: String, charset: &str) -> bool {
        let pieces = statement.split('\\').map(|piece| {
            let hex: String = piece.bytes().map(|byte| format!("{byte:02x}")).collect();
            format!(", CONVERT(_utf8mb4 x'{hex}' USING {charset})")
        });
        // Unlike a client, the server would give a backslash two bytes in sjis.
        let convert = format!(
            "SET @ddl = CONCAT_WS(_{charset} x'5c'{})",
            pieces.collect::<String>()
        );
        let mut steps = [&convert, "PREPARE ddl FROM @ddl", "EXECUTE ddl"].into_iter();
        steps
            .all(|step| is_accepted(&mut self.ddl, step))
            .then(|| self.statements.push(statement))
            .is_some()
    }

    fn check_rows(&mut self, name: &Name) {
        self.tables
            .get_mut(name)
            .expect("a table")
            .read_rows(&mut self.dml, name);
        self.checkpoint();
    }

    fn checkpoint(&mut self) {
        let executed: Vec<String> = self
            .dml
            .query(self.version.translate("SELECT @@GLOBAL.gtid_executed"))
            .expect("GTIDs");
        self.checkpoints.push(Checkpoint {
            transaction: last_number(&executed[0]),
            statements: std::mem::take(&mut self.statements),
            tables: self.tables.clone(),
        });
    }
}

/// Returns the number at the end of a GTID or a GTID set.
pub(crate) fn last_number(gtids: &str) -> u64 {
    gtids
        .rsplit([':', '-'])
        .next()
        .and_then(|number| number.parse().ok())
        .expect(gtids)
}

fn is_accepted(sql: &mut Conn, statement: &str) -> bool {
    match sql.query_drop(statement) {
        Ok(()) => true,
        Err(mysql::Error::MySqlError(_)) => false,
        Err(error) => {
            eprintln!("the source crashed at {statement}: {error}");
            resume_unwind(Box::new(SourceCrashed))
        }
    }
}

fn shape(column_type: &str) -> &'static str {
    match column_type {
        "linestring" => "LINESTRING(0 0, 1 2)",
        "polygon" => "POLYGON((0 0, 1 0, 0 1, 0 0))",
        "multipoint" => "MULTIPOINT(0 0, 1 2)",
        "multilinestring" => "MULTILINESTRING((0 0, 1 2))",
        "multipolygon" => "MULTIPOLYGON(((0 0, 1 0, 0 1, 0 0)))",
        "geomcollection" => "GEOMETRYCOLLECTION(POINT(1 2))",
        _ => "POINT(1.5 -2)",
    }
}
