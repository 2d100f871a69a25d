//! Makes a server accept any dump that its source has written, whatever its own settings are.

use std::collections::BTreeSet;

use kingbus_base::checksum::crc32c;
use kingbus_base::sql::identifier;
use kingbus_binlog::gtid::GtidSet;
use kingbus_mysql::{LOAD_SETTINGS, Session, SessionError};
use kingbus_source::{Release, SESSION_SETUP};

use super::DATABASE_START;
use super::zeros::Zeros;

/// The values with which a server accepts every table, row and function that any server can have.
const GLOBALS: [(&str, &str); 3] = [
    ("max_allowed_packet", "1073741824"),
    ("log_bin_trust_function_creators", "ON"),
    ("innodb_force_primary_key", "OFF"),
];
const SESSION: [(&str, &str); 8] = [
    ("sql_require_primary_key", "OFF"),
    ("sql_generate_invisible_primary_key", "OFF"),
    ("restrict_fk_on_non_standard_key", "OFF"),
    ("innodb_strict_mode", "OFF"),
    ("explicit_defaults_for_timestamp", "ON"),
    ("enforce_storage_engine", ""),
    // The client is idle while the storage is unavailable.
    ("wait_timeout", "86400"),
    ("net_read_timeout", "86400"),
];

/// Follows the header of a dump, whose own mode would turn a date such as 2021-02-31 into zeros.
const SQL_MODE: &str = "SET SESSION sql_mode = 'NO_AUTO_VALUE_ON_ZERO,ALLOW_INVALID_DATES';\n";

const CREATE_TABLE: &str = "CREATE TABLE ";
const INSERT: &str = "INSERT INTO `";
const MYSQL_GTIDS: &str = "SET @@GLOBAL.GTID_PURGED=";
/// Since 5.7.36, this comment and the GTIDs follow the rows.
const LATE_GTIDS: &str = "-- GTID state at the end";
/// MariaDB rejects a row under this lock if its table has a sequence as a default.
const LOCK_TABLE: &str = "LOCK TABLES `";
const TABLESPACE: &str = "\n) /*!50100 TABLESPACE `";

/// A line is told by this many bytes.
const LINE_START_BYTES: usize = 32;

/// A longer statement is passed on as it is.
const HELD_BYTES_MAX: usize = 16 << 20;

/// What a load changes on its server.
pub struct LoadSettings {
    /// The statements that the client executes before the dump.
    pub prologue: String,
    pub filter: LoadFilter,
    /// The statements that undo the changes of global variables.
    resets: Vec<String>,
}

/// Stands between a dump and the client that loads it.
///
/// It drops the dump's GTIDs, because a server whose load is interrupted must not claim any. It also creates
/// the tablespaces, and activates the accounts before the views that need their definers.
#[derive(Default)]
pub struct LoadFilter {
    /// The start of a line or statement that has not been passed on.
    held: Vec<u8>,
    line: Line,
    is_after_header: bool,
    /// Whether an `INSERT` here is the tool's own.
    is_in_rows: bool,
    expects_late_gtids: bool,
    has_accounts: bool,
    /// The statements that activate the accounts, until they are passed on.
    activation: String,
    tablespaces: BTreeSet<String>,
    needs_datafile: bool,
}

#[derive(Clone, Copy, Default, PartialEq, Eq)]
enum Line {
    #[default]
    Undecided,
    Other,
    Rows(Zeros),
    Table,
    Gtids,
    Lock,
}

impl LoadSettings {
    /// The options of the client that loads a dump.
    pub const CLIENT_OPTIONS: [&str; 4] = [
        "--init-command=SET SESSION sql_log_bin = 0",
        "--default-character-set=utf8mb4",
        "--max-allowed-packet=1G",
        "--binary-mode",
    ];

    /// Sets the global variables, before the client connects. With `keeps_account`, the client's account
    /// keeps its password and its privileges. The session must stay open for [`reset`](Self::reset).
    pub fn apply(
        session: &mut Session<'_>,
        keeps_account: bool,
    ) -> Result<LoadSettings, SessionError> {
        let mut seen = session.identify()?;
        session.read_settings(&mut seen)?;
        let release = seen.release();
        let differs = |(name, value): &(&str, &str)| {
            seen.variables.get(*name).is_some_and(|now| now != value)
        };
        let mut prologue = format!("{SESSION_SETUP};\n");
        for (name, value) in SESSION.into_iter().filter(differs) {
            let is_read_only = name == "explicit_defaults_for_timestamp"
                && seen.is_mariadb()
                && release < Release([10, 10, 1]);
            if !is_read_only {
                let value = if value.is_empty() { "NULL" } else { value };
                prologue += &format!("SET SESSION {name} = {value};\n");
            }
        }
        let mut activation = String::new();
        for table in account_tables(release).iter().filter(|_| keeps_account) {
            prologue += &format!(
                "CREATE TEMPORARY TABLE mysql.own_{table} ENGINE = InnoDB AS SELECT * FROM mysql.{table} \
                 WHERE CAST(CONCAT(User, '@', Host) AS BINARY) = CAST(CURRENT_USER() AS BINARY);\n"
            );
            activation += &format!("REPLACE INTO mysql.{table} SELECT * FROM mysql.own_{table};\n");
        }
        let filter = LoadFilter {
            activation: activation + "FLUSH NO_WRITE_TO_BINLOG PRIVILEGES;\n",
            tablespaces: tablespaces(session, release)?,
            needs_datafile: release < Release([8, 0, 14]),
            ..LoadFilter::default()
        };
        let mut resets = Vec::new();
        for (name, value) in GLOBALS.into_iter().filter(differs) {
            session.execute(&format!("SET GLOBAL {name} = {value}"))?;
            let mut previous = seen.variable(name).to_owned();
            previous.retain(|c| c.is_ascii_alphanumeric());
            resets.push(format!("SET GLOBAL {name} = {previous}"));
        }
        Ok(LoadSettings {
            prologue,
            filter,
            resets,
        })
    }

    /// Gives the global variables their previous values.
    pub fn reset(&mut self, session: &mut Session<'_>) -> Result<(), SessionError> {
        while let Some(statement) = self.resets.pop() {
            session.execute(&statement)?;
        }
        Ok(())
    }
}

/// Returns the statement that gives a server without GTIDs those of its dump.
pub fn position_statement(release: Release, gtids: &GtidSet) -> String {
    if release.flavor().is_mariadb() {
        format!("SET GLOBAL gtid_slave_pos = '{}'", gtids.position())
    } else {
        format!(
            "SET GLOBAL gtid_purged = '{}'",
            gtids.to_string().replace('\n', "")
        )
    }
}

/// Returns the tables with an account's password and global privileges.
fn account_tables(release: Release) -> &'static [&'static str] {
    if release.flavor().is_mariadb() {
        &["global_priv"]
    } else if release.has_dynamic_privileges() {
        &["user", "global_grants"]
    } else {
        &["user"]
    }
}

fn tablespaces(
    session: &mut Session<'_>,
    release: Release,
) -> Result<BTreeSet<String>, SessionError> {
    if release.flavor().is_mariadb() {
        return Ok(BTreeSet::new());
    }
    let prefix = if release < Release([8, 0, 0]) {
        "sys_"
    } else {
        ""
    };
    let query = format!(
        "SELECT NAME FROM information_schema.innodb_{prefix}tablespaces WHERE SPACE_TYPE = 'General'"
    );
    Ok(session.rows(&query)?.into_iter().flatten().collect())
}

impl LoadFilter {
    /// Takes the next bytes of the dump, and appends those for the client.
    pub fn take(&mut self, mut bytes: &[u8], out: &mut Vec<u8>) {
        while !bytes.is_empty() {
            let len = memchr::memchr(b'\n', bytes).map_or(bytes.len(), |at| at + 1);
            let len = match self.line {
                Line::Undecided => len.min(LINE_START_BYTES - self.held.len()),
                Line::Other | Line::Rows(_) | Line::Table | Line::Gtids | Line::Lock => len,
            };
            let (part, rest) = bytes.split_at(len);
            bytes = rest;
            let ends_line = part.ends_with(b"\n");
            match &mut self.line {
                Line::Other => out.extend_from_slice(part),
                Line::Rows(zeros) => zeros.take(part, out),
                Line::Undecided | Line::Table | Line::Gtids | Line::Lock => {
                    self.held.extend_from_slice(part)
                }
            }
            if self.line == Line::Undecided && (ends_line || self.held.len() == LINE_START_BYTES) {
                self.line = self.classify(out);
            }
            self.release(ends_line, out);
        }
    }

    /// Appends the rest, for a dump that has ended well.
    pub fn finish(&mut self, out: &mut Vec<u8>) {
        out.append(&mut self.held);
        out.push(b'\n');
        self.activate(out);
    }

    fn classify(&mut self, out: &mut Vec<u8>) -> Line {
        let starts = |text: &str| self.held.starts_with(text.as_bytes());
        if starts(CREATE_TABLE) {
            return Line::Table;
        }
        // The body of a routine, trigger or event can have such a line too.
        if starts(INSERT) && self.is_in_rows {
            let mut zeros = Zeros::default();
            zeros.take(&std::mem::take(&mut self.held), out);
            return Line::Rows(zeros);
        }
        if starts("DELIMITER ") {
            self.is_in_rows = !starts("DELIMITER ;;");
        }
        if starts(LOCK_TABLE) {
            return Line::Lock;
        }
        // Anywhere else, it is part of a routine or a comment.
        if starts(MYSQL_GTIDS) && (!self.is_after_header || self.expects_late_gtids) {
            return Line::Gtids;
        }
        self.expects_late_gtids |= starts(LATE_GTIDS);
        if let Some(database) = self.held.strip_prefix(DATABASE_START.as_bytes()) {
            self.is_in_rows = true;
            let follows_accounts = self.has_accounts;
            self.has_accounts |= database == b"`mysql`\n";
            if !std::mem::replace(&mut self.is_after_header, true) {
                out.extend(session().bytes());
            }
            if follows_accounts {
                self.activate(out);
            }
        }
        Line::Other
    }

    /// Passes on or drops what is held, as far as it is complete.
    fn release(&mut self, ends_line: bool, out: &mut Vec<u8>) {
        match self.line {
            Line::Undecided => return,
            Line::Other | Line::Rows(_) => {}
            Line::Table | Line::Gtids | Line::Lock if self.held.len() > HELD_BYTES_MAX => {
                self.line = Line::Other
            }
            Line::Table | Line::Gtids if !self.held.ends_with(b";\n") => return,
            Line::Table => self.create_tablespace(out),
            Line::Gtids => self.held.clear(),
            Line::Lock if !ends_line => return,
            Line::Lock if self.held.ends_with(b"` WRITE;\n") => self.held.clear(),
            Line::Lock => {}
        }
        out.append(&mut self.held);
        if ends_line {
            self.line = Line::Undecided;
        }
    }

    fn activate(&mut self, out: &mut Vec<u8>) {
        out.extend(std::mem::take(&mut self.activation).bytes());
    }

    /// Creates the general tablespace that the held table is in, unless it exists.
    fn create_tablespace(&mut self, out: &mut Vec<u8>) {
        let table = String::from_utf8_lossy(&self.held);
        let Some((name, options)) = table
            .split_once(TABLESPACE)
            .and_then(|(_, rest)| rest.split_once("` */"))
        else {
            return;
        };
        let name = name.replace("``", "`");
        if name.starts_with("innodb_") || name == "mysql" || !self.tablespaces.insert(name.clone())
        {
            return;
        }
        let options = options.split(" COMMENT=").next().unwrap_or_default();
        let mut statement = format!("CREATE TABLESPACE {}", identifier(&name));
        if self.needs_datafile {
            statement += &format!(
                " ADD DATAFILE 'tablespace_{:08x}.ibd'",
                crc32c(name.as_bytes())
            );
        }
        let block_kib = options.split_once(" KEY_BLOCK_SIZE=");
        let block_kib = block_kib.and_then(|(_, rest)| rest.split([' ', ';']).next()?.parse().ok());
        if let Some(kib) = block_kib.or(options.contains(" ROW_FORMAT=COMPRESSED").then_some(8_u8))
        {
            statement += &format!(" FILE_BLOCK_SIZE = {kib}K");
        }
        if options.contains(" ENCRYPTION='Y'") {
            statement += " ENCRYPTION = 'Y'";
        }
        out.extend(statement.bytes().chain(*b";\n"));
    }
}

fn session() -> String {
    format!("{SQL_MODE}{LOAD_SETTINGS};\n")
}

#[cfg(test)]
mod tests {
    use super::*;

    fn filtered(dump: &str) -> String {
        let [small, whole] = [3, dump.len()].map(|chunk_bytes| {
            let mut filter = LoadFilter {
                activation: "ACTIVATE;\n".to_owned(),
                tablespaces: ["old".to_owned()].into(),
                ..LoadFilter::default()
            };
            let mut out = Vec::new();
            for part in dump.as_bytes().chunks(chunk_bytes) {
                filter.take(part, &mut out);
            }
            filter.finish(&mut out);
            String::from_utf8(out).expect("it is text")
        });
        assert_eq!(small, whole);
        whole
    }

    #[test]
    fn gtids_are_dropped_only_where_the_tool_writes_them() {
        let gtids = format!("{MYSQL_GTIDS}/*!80000 '+'*/ 'a:1-5,\nb:1';\n");
        let data = format!("{DATABASE_START}`d`\n{gtids}{LATE_GTIDS}\n");
        let settings = session();
        assert_eq!(
            filtered(&format!("{gtids}{data}{gtids}")),
            format!("{settings}{data}\nACTIVATE;\n")
        );
    }

    #[test]
    fn negative_zero_gets_an_exponent_only_as_a_value() {
        let start = format!("{DATABASE_START}`d`\n");
        let rows = |zero| {
            format!("{INSERT}(-0,` VALUES ({zero},-0.5,'\\',-0,\\\\',{zero}),(1e-0,{zero});\n")
        };
        let routine = format!("DELIMITER ;;\n{}DELIMITER ;\n", rows("-0"));
        let settings = session();
        assert_eq!(
            filtered(&format!("{start}{routine}{}", rows("-0"))),
            format!("{settings}{start}{routine}{}\nACTIVATE;\n", rows("-0e0"))
        );
    }

    #[test]
    fn accounts_are_activated_once_after_their_database() {
        let [a, mysql, z] =
            ["a", "mysql", "z"].map(|name| format!("{DATABASE_START}`{name}`\nDO 1;\n"));
        let settings = session();
        assert_eq!(
            filtered(&format!("{a}{mysql}{z}{mysql}{a}")),
            format!("{settings}{a}{mysql}ACTIVATE;\n{z}{mysql}{a}\n")
        );
    }

    #[test]
    fn missing_tablespace_is_created_before_its_first_table() {
        let [old, system, cold] = ["old", "innodb_system", "co``ld"].map(|name| {
            format!("CREATE TABLE `t` (\n  `a` int{TABLESPACE}{name}` */ KEY_BLOCK_SIZE=4;\n")
        });
        assert_eq!(
            filtered(&format!("{old}{system}{cold}{cold}")),
            format!(
                "{old}{system}CREATE TABLESPACE `co``ld` FILE_BLOCK_SIZE = 4K;\n{cold}{cold}\nACTIVATE;\n"
            )
        );
    }
}
