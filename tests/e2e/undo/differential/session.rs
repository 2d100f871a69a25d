//! Sets up a seed's settings and database, and keeps the transcript that a failure prints.

use kingbus_fixtures::rng::Rng;
use kingbus_harness::mysqld::Server;
use mysql::Conn;
use mysql::prelude::Queryable;

use super::schema::Schema;
use super::snapshot::Snapshot;

const SQL_MODES: &[&str] = &[
    "DEFAULT",
    "''",
    "'ANSI,TRADITIONAL'",
    "'NO_BACKSLASH_ESCAPES,NO_AUTO_VALUE_ON_ZERO,PAD_CHAR_TO_FULL_LENGTH'",
];

const GLOBALS: [(&str, &[&str]); 7] = [
    ("sql_mode", SQL_MODES),
    (
        "transaction_isolation",
        &["'REPEATABLE-READ'", "'READ-COMMITTED'", "'SERIALIZABLE'"],
    ),
    ("autocommit", &["1", "1", "0"]),
    (
        "completion_type",
        &["'NO_CHAIN'", "'NO_CHAIN'", "'CHAIN'", "'RELEASE'"],
    ),
    ("auto_increment_increment", &["1", "7"]),
    ("character_set_server", &["utf8mb4", "latin1"]),
    ("binlog_row_metadata", &["DEFAULT", "'FULL'"]),
];

/// The application's connection. It also reads all snapshots, so that their values are comparable.
pub(crate) struct Session {
    pub connection: Conn,
    pub schema: Schema,
    pub transcript: Vec<String>,
    /// The session's time zone, if an undo needs it and cannot guess it.
    pub unusual_time_zone: Option<&'static str>,
}

impl Session {
    /// Returns `None` if the server rejects the schema, as MariaDB does with a few foreign keys.
    pub(crate) fn start(server: &Server, rng: &mut Rng, database: &str) -> Option<Session> {
        let global_zone = *rng.pick(&["+00:00", "+08:00", "-07:00"]);
        let zone = *rng.pick(&[global_zone, global_zone, global_zone, "+00:00", "+05:30"]);
        let schema = Schema::generate(rng);
        let mut columns = schema.tables.iter().flat_map(|table| &table.columns);
        // MariaDB does not log the generated values that would reveal UTC.
        let is_guessed =
            zone == global_zone || (zone == "+00:00" && !server.version().is_mariadb());
        let needs_zone = !is_guessed && columns.any(|(name, _)| *name == "due_day");
        let mut session = Session {
            connection: server.connect(),
            schema,
            transcript: Vec::new(),
            unusual_time_zone: needs_zone.then_some(zone),
        };
        for (name, values) in GLOBALS {
            session.run(&format!("SET GLOBAL {name} = {}", rng.pick(values)));
        }
        session.run(&format!("SET GLOBAL time_zone = '{global_zone}'"));
        session.connection = server.connect();
        session.run("SET NAMES utf8mb4, autocommit = 1, completion_type = 'NO_CHAIN'");
        session.run(&format!(
            "SET time_zone = '{zone}', sql_mode = {}",
            rng.pick(SQL_MODES)
        ));
        session.try_run("SET restrict_fk_on_non_standard_key = OFF");
        session.run(&format!("CREATE DATABASE {database}"));
        session.run(&format!("USE {database}"));
        session.run("SET foreign_key_checks = 0");
        for statement in session.schema.statements() {
            if !session.try_run(&statement) {
                return None;
            }
        }
        session.run("SET foreign_key_checks = 1");
        Some(session)
    }

    pub(crate) fn run(&mut self, sql: &str) {
        self.transcript.push(format!("{sql};"));
        if let Err(error) = self.connection.query_drop(sql) {
            panic!("{}\n{error}", self.transcript.join("\n"));
        }
    }

    /// Returns whether the server accepted the statement.
    pub(crate) fn try_run(&mut self, sql: &str) -> bool {
        let is_accepted = self.connection.query_drop(sql).is_ok();
        if is_accepted {
            self.transcript.push(format!("{sql};"));
        }
        is_accepted
    }

    pub(crate) fn snapshot(&mut self) -> Snapshot {
        Snapshot::read(&mut self.connection, &self.schema)
    }

    pub(crate) fn drop_triggers(&mut self) {
        for table in 0..self.schema.tables.len() {
            if self.schema.tables[table].trigger.take().is_some() {
                self.run(&format!("DROP TRIGGER on_t{table}"));
            }
        }
    }
}
