//! Stands between a dump tool and its server, so that every version of the tool gets a session of kingbus.
//!
//! The tools have no way to override a server's settings, print a `FLOAT` with six digits, convert all text
//! to Unicode, and take their lock whatever is running. Some read the GTIDs only after the rows.

use std::collections::BTreeMap;

use kingbus_base::sql::identifier;
use kingbus_binlog::gtid::GtidSet;
use kingbus_mysql::{
    InexactColumn, Io, Observation, Privilege, has_empty_member, is_user_database, on,
};
use kingbus_source::Release;

use super::Dump;
use crate::error::{Error, Problem};

const COM_QUERY: u8 = 3;

/// The tool reads nothing while the storage or the recipient keeps it waiting.
const SESSION: &str =
    "SET SESSION net_write_timeout = 86400, net_read_timeout = 86400, wait_timeout = 86400";

/// All writes wait while the lock is being requested.
const SHORT_LOCK_WAIT: &str = "SET SESSION lock_wait_timeout = 30";
const AFTER_LOCK: &str =
    "SET SESSION lock_wait_timeout = 86400, @kingbus_gtids = @@GLOBAL.gtid_executed";

const TOOLS_GTID_QUERY: &str = "SELECT @@GLOBAL.GTID_EXECUTED";
const OWN_GTID_QUERY: &str = "SELECT @kingbus_gtids";

const ROWS_QUERY_START: &str = "SELECT /*!40001 SQL_NO_CACHE */ ";

/// The applier's time is its lag.
const LONG_STATEMENT: &str = "SELECT ID FROM information_schema.processlist WHERE COMMAND IN ('Query', \
    'Execute', 'Fetch') AND TIME >= 1 AND USER NOT IN ('system user', 'event_scheduler') LIMIT 1";

/// The same for an account without `PROCESS`.
const LONG_THREAD: &str = "SELECT PROCESSLIST_ID FROM performance_schema.threads WHERE PROCESSLIST_COMMAND \
    IN ('Query', 'Execute', 'Fetch') AND PROCESSLIST_TIME >= 1 AND NAME NOT RLIKE 'slave|replica' LIMIT 1";

const TABLES_IN_USE: &str = "SHOW OPEN TABLES WHERE In_use > 0";

const LONG_STATEMENT_MS_MAX: u64 = 600_000;
const POLL_MS: u64 = 100;

/// `LONG_PASSWORD`, `LONG_FLAG`, `PROTOCOL_41`, `TRANSACTIONS`, `SECURE_CONNECTION` and `PLUGIN_AUTH`. None
/// changes the format of responses, which are passed on as they are.
const CAPABILITIES: u32 = 0x0008_a205;
const UTF8MB4_GENERAL_CI: u8 = 45;

/// The session of one run of the tool.
pub struct Relay {
    dump: Dump,
    seen: Observation,
    stage: Stage,
    inexact: Vec<InexactColumn>,
}

/// What the relay knows of a finished dump.
pub struct Relayed {
    /// The transactions in a dump of MySQL. MariaDB's tool needs no lock, and reports them itself.
    pub gtids: Option<GtidSet>,
    /// The columns whose values it has changed, and that were not accepted.
    pub inexact: Vec<InexactColumn>,
}

/// A row of `SHOW FULL COLUMNS`.
struct Column<'a> {
    name: &'a str,
    kind: &'a str,
    collation: &'a str,
    extra: &'a str,
}

enum Stage {
    Started,
    Flushing,
    /// The last command has taken the global read lock.
    Locked,
    /// MySQL had these GTIDs under the lock.
    Positioned(GtidSet),
}

impl Relay {
    /// The response to the tool's login. Only this user can reach the relay, so it needs no password.
    pub const LOGIN_OK: [u8; 7] = [0, 0, 0, 2, 0, 0, 0];

    pub fn start(io: &mut dyn Io, dump: Dump) -> Result<Relay, Error> {
        let mut session = on(io, &dump.donor);
        let mut seen = session.identify()?;
        session.read_settings(&mut seen)?;
        session.execute(SESSION)?;
        let inexact = session
            .inexact_definitions(&seen, dump.keeps_history(), |name| dump.must_keep(name))?;
        Ok(Relay {
            dump,
            seen,
            stage: Stage::Started,
            inexact,
        })
    }

    /// Returns the payload of `Protocol::HandshakeV10`.
    pub fn greeting(&self) -> Vec<u8> {
        let release = self.seen.release();
        let plugin = if release.flavor().is_mariadb() || release < Release([8, 0, 0]) {
            "mysql_native_password"
        } else {
            "caching_sha2_password"
        };
        let [a, b, c, d] = CAPABILITIES.to_le_bytes();
        let parts: [&[u8]; 8] = [
            b"\x0a",
            self.seen.version.as_bytes(),
            b"\0\x01\0\0\0no nonce\0",
            &[a, b, UTF8MB4_GENERAL_CI, 2, 0, c, d, 21],
            &[0; 10],
            b"is necessary\0",
            plugin.as_bytes(),
            b"\0",
        ];
        parts.concat()
    }

    /// Takes a command of the tool, which has read the response to its last one. Returns what to send
    /// instead.
    pub fn command(&mut self, io: &mut dyn Io, payload: &[u8]) -> Result<Vec<u8>, Error> {
        if let Stage::Locked = self.stage {
            self.stage = Stage::Positioned(self.read_position(io)?);
        }
        let query = payload.strip_prefix(&[COM_QUERY]).map(str::from_utf8);
        let Some(Ok(query)) = query else {
            return Ok(payload.to_vec());
        };
        let mut replacement = None;
        if query.starts_with("FLUSH ") && query.contains("TABLES") {
            self.await_long_statements(io)?;
            on(io, &self.dump.donor).execute(SHORT_LOCK_WAIT)?;
            let is_lock = query.ends_with("READ LOCK");
            self.stage = if is_lock {
                Stage::Locked
            } else {
                Stage::Flushing
            };
        } else if query.eq_ignore_ascii_case(TOOLS_GTID_QUERY) && self.gtids().is_some() {
            replacement = Some(OWN_GTID_QUERY.to_owned());
        } else if let Some((list, table, rest)) = parse_rows_query(query) {
            let columns =
                on(io, &self.dump.donor).rows(&format!("SHOW FULL COLUMNS FROM {table}"))?;
            let columns = Vec::from_iter(columns.iter().filter_map(|row| Column::of(row)));
            self.check_values(io, table, &columns)?;
            replacement = exact_list(list, &columns)
                .map(|list| format!("{ROWS_QUERY_START}{list} FROM {table}{rest}"));
        }
        Ok([
            &[COM_QUERY],
            replacement.as_deref().unwrap_or(query).as_bytes(),
        ]
        .concat())
    }

    pub fn finish(self) -> Relayed {
        Relayed {
            gtids: self.gtids().cloned(),
            inexact: self.inexact,
        }
    }

    fn gtids(&self) -> Option<&GtidSet> {
        match &self.stage {
            Stage::Positioned(gtids) if !self.seen.is_mariadb() => Some(gtids),
            Stage::Started | Stage::Flushing | Stage::Locked | Stage::Positioned(_) => None,
        }
    }

    /// Only the tool's own snapshot has the values that are in the dump.
    fn check_values(
        &mut self,
        io: &mut dyn Io,
        table: &str,
        columns: &[Column<'_>],
    ) -> Result<(), Error> {
        let is_document =
            |column: &&Column<'_>| column.kind == "json" && !column.extra.contains(" GENERATED");
        let documents = Vec::from_iter(columns.iter().filter(is_document));
        let has_generated =
            (columns.iter()).any(|column| column.extra.contains("STORED GENERATED"));
        if documents.is_empty() && !has_generated {
            return Ok(());
        }
        let mut session = on(io, &self.dump.donor);
        let of_users = is_user_database("DATABASE()");
        let Some(database) =
            session.value(&format!("SELECT DATABASE() FROM DUAL WHERE {of_users}"))?
        else {
            return Ok(());
        };
        let table = unquoted(table);
        let names = documents
            .iter()
            .map(|column| [database.clone(), table.clone(), column.name.to_owned()]);
        let found = session.inexact_documents(names.filter(|name| self.dump.must_keep(name)))?;
        self.inexact.extend(found);
        if has_generated {
            let must_keep = |name: &_| self.dump.must_keep(name);
            let found = session.recomputed_columns(&database, &table, must_keep)?;
            self.inexact.extend(found);
        }
        Ok(())
    }

    fn read_position(&self, io: &mut dyn Io) -> Result<GtidSet, Error> {
        let mut session = on(io, &self.dump.donor);
        if self.seen.is_mariadb() {
            session.execute("SET SESSION lock_wait_timeout = 86400")?;
            return Ok(GtidSet::new());
        }
        session.execute(AFTER_LOCK)?;
        Ok(session.gtids("gtid_executed")?)
    }

    /// A flush waits for the statements that use a table, and all later ones on that table wait with it. They
    /// do so even after the flush has been killed.
    fn await_long_statements(&self, io: &mut dyn Io) -> Result<(), Error> {
        let query = if self.seen.has(Privilege::Process) {
            LONG_STATEMENT
        } else {
            LONG_THREAD
        };
        let began_ms = io.now_ms();
        while let Some(id) = on(io, &self.dump.donor).value(query)?
            && on(io, &self.dump.donor).value(TABLES_IN_USE)?.is_some()
        {
            if io.now_ms() - began_ms > LONG_STATEMENT_MS_MAX {
                return Err(Problem::LongStatement(id).of(&self.dump.donor));
            }
            io.progress(&format!("Waiting for a long statement in session {id}"));
            io.sleep(POLL_MS);
        }
        Ok(())
    }
}

/// Splits the tool's query for a table's rows into the select list, the table and what follows.
fn parse_rows_query(query: &str) -> Option<(&str, &str, &str)> {
    let (list, from) = split_unquoted(query.strip_prefix(ROWS_QUERY_START)?, " FROM ")?;
    let table = split_unquoted(from, " ").map_or(from, |(table, _)| table);
    Some((list, table, &from[table.len()..]))
}

fn unquoted(name: &str) -> String {
    let inner = name
        .strip_prefix('`')
        .and_then(|name| name.strip_suffix('`'));
    inner.unwrap_or(name).replace("``", "`")
}

fn split_unquoted<'a>(text: &'a str, separator: &str) -> Option<(&'a str, &'a str)> {
    let mut is_quoted = false;
    let (at, _) = text.char_indices().find(|(at, c)| {
        is_quoted ^= *c == '`';
        !is_quoted && text[*at..].starts_with(separator)
    })?;
    Some((&text[..at], &text[at + separator.len()..]))
}

impl Column<'_> {
    fn of(row: &[String]) -> Option<Column<'_>> {
        let [name, kind, collation, _, _, _, extra, ..] = row else {
            return None;
        };
        Some(Column {
            name,
            kind,
            collation,
            extra,
        })
    }

    /// Returns what to select, if the column's own text could change its value.
    fn exact_expression(&self) -> Option<String> {
        let name = identifier(self.name);
        let is_unicode = ["utf8", "latin1_"]
            .iter()
            .any(|start| self.collation.starts_with(start));
        match self.kind.split(['(', ' ']).next()? {
            // A DOUBLE is printed with all its digits. So is a FLOAT with a fixed number of decimals.
            "float" if !self.kind.contains('(') => Some(format!("{name} * 1e0")),
            "enum" | "set" => {
                has_empty_member(self.kind).then(|| format!("CAST({name} AS UNSIGNED)"))
            }
            // Several codes of the other character sets map to one Unicode character, or to none.
            _ if !is_unicode && self.collation.contains('_') => {
                Some(format!("CONVERT({name} USING binary)"))
            }
            _ => None,
        }
    }
}

/// Returns a select list whose results load as the same values. Returns `None` if the tool's own does.
fn exact_list(list: &str, columns: &[Column<'_>]) -> Option<String> {
    let exact = BTreeMap::from_iter(
        columns
            .iter()
            .filter_map(|one| Some((identifier(one.name), one.exact_expression()?))),
    );
    if exact.is_empty() {
        return None;
    }
    let mut items = Vec::new();
    let mut rest = Some(list);
    while let Some(text) = rest {
        let split = split_unquoted(text, ",");
        rest = split.map(|(_, rest)| rest);
        match split.map_or(text, |(item, _)| item).trim() {
            "*" => {
                let visible = columns
                    .iter()
                    .filter(|one| !one.extra.contains("INVISIBLE"));
                items.extend(visible.map(|one| identifier(one.name)));
            }
            item => items.push(item.to_owned()),
        }
    }
    for item in &mut items {
        if let Some(expression) = exact.get(item) {
            *item = format!("{expression} AS {item}");
        }
    }
    Some(items.join(", "))
}

#[test]
fn values_are_read_exactly_in_each_tools_query() {
    let columns = [
        ["id", "int", "", ""],
        ["a, FROM `b", "float unsigned", "", ""],
        ["fixed", "float(7,2)", "", ""],
        ["hidden", "float", "", "INVISIBLE"],
        ["kanji", "varchar(9)", "cp932_japanese_ci", ""],
        ["text", "text", "utf8mb4_bin", ""],
        ["blank", "set('','a b')", "gbk_bin", ""],
        ["plain", "enum('a')", "gbk_bin", ""],
    ];
    let columns = columns.map(|[name, kind, collation, extra]| Column {
        name,
        kind,
        collation,
        extra,
    });
    let odd = "`a, FROM ``b`";
    for (query, expected) in [
        (
            "* FROM `my t`".to_owned(),
            format!(
                "`id`, {odd} * 1e0 AS {odd}, `fixed`, CONVERT(`kanji` USING binary) AS `kanji`, `text`, \
                 CAST(`blank` AS UNSIGNED) AS `blank`, `plain`|`my t`|"
            ),
        ),
        (
            format!("{odd}, `hidden`, row_start FROM `t` FOR SYSTEM_TIME ALL"),
            format!(
                "{odd} * 1e0 AS {odd}, `hidden` * 1e0 AS `hidden`, row_start|`t`| FOR SYSTEM_TIME ALL"
            ),
        ),
    ] {
        let query = format!("{ROWS_QUERY_START}{query}");
        let (list, table, rest) = parse_rows_query(&query).expect("it reads rows");
        let list = exact_list(list, &columns).expect("it has floats");
        assert_eq!(format!("{list}|{table}|{rest}"), expected);
    }
    assert_eq!(exact_list("*", &columns[..1]), None);
}
