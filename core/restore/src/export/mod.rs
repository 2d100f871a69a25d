//! Writes tables of a restored server as SQL for the live source.
//!
//! The file only creates tables and inserts into them. Unlike a dump, it keeps every `FLOAT`, and it can give
//! a table another name.

mod names;

use std::fmt::Write as _;

use kingbus_base::reader::Reader;
use kingbus_base::sql::identifier;
use kingbus_cdc::snapshot::read_row;
use kingbus_mysql::{InexactColumn, LOAD_SETTINGS, has_empty_member};
use kingbus_rows::sql;
use kingbus_schema::Name;
use kingbus_source::Release;

pub use self::names::ExportedTable;
use crate::error::RestoreError;
use crate::server::Server;

/// With this, rows arrive as they are stored, and definitions in a form that any server reads.
const READING: &str = "SET SESSION character_set_results = NULL, time_zone = '+00:00', sql_mode = '', \
    sql_quote_show_create = ON, net_write_timeout = 3600";

/// Accepts every value that a table can have.
const SQL_MODE: &str =
    "SET sql_mode = 'NO_AUTO_VALUE_ON_ZERO,ALLOW_INVALID_DATES,NO_ENGINE_SUBSTITUTION';\n";

/// An `INSERT` takes no more rows once it is this long.
const INSERT_BYTES: usize = 512 << 10;

/// A longer value is assembled in a variable, because its literal can exceed `max_allowed_packet`.
const VALUE_BYTES_MAX: usize = 256 << 10;

/// By the version that has it, each variable with which a source can reject a table that it once had. Only a
/// change needs a privilege, so they are left alone unless a table needs it.
const KEYLESS_VARIABLES: [(u32, &str); 2] = [
    (80013, "sql_require_primary_key"),
    (80030, "sql_generate_invisible_primary_key"),
];
const FOREIGN_KEY_VARIABLE: (u32, &str) = (80400, "restrict_fk_on_non_standard_key");

/// The databases that have objects other than tables and triggers.
const OTHER_OBJECTS: &str = "SELECT TABLE_SCHEMA FROM information_schema.views UNION SELECT ROUTINE_SCHEMA \
    FROM information_schema.routines UNION SELECT EVENT_SCHEMA FROM information_schema.events";

/// The parts of the file, in order.
pub struct Export {
    pub start: String,
    pub tables: Vec<TableExport>,
    pub end: String,
    /// The databases that are wanted whole, and whose views, routines or events the file does not have.
    pub incomplete_databases: Vec<String>,
    pub inexact_columns: Vec<InexactColumn>,
}

/// Turns the result of `select` into `INSERT` statements.
pub struct TableExport {
    pub table: ExportedTable,
    /// Whether it has a column that a dump can round.
    pub has_floats: bool,
    /// Whether it has a column that any dump can change.
    pub may_be_inexact: bool,
    pub select: String,
    pub rows: u64,
    insert: String,
    columns: Vec<Literal>,
    /// The length of the statement that is open.
    open_bytes: usize,
}

/// How a column's value is written.
enum Literal {
    Number,
    Text,
    /// Bytes in this character set.
    Encoded(String),
}

impl Export {
    /// Reads the definitions, and sets up the session for the rows.
    pub fn plan(server: &mut Server<'_>, tables: &[ExportedTable]) -> Result<Export, RestoreError> {
        let (sequences, expanded) = split_sequences(server, tables)?;
        let seen = server.seen.clone();
        let is_wanted = |[database, table, _]: &[String; 3]| {
            expanded
                .iter()
                .any(|one| one.name.0 == *database && one.name.1 == *table)
        };
        let inexact_columns = server.session().inexact_columns(&seen, false, is_wanted)?;
        server.execute(READING)?;
        let release = server.seen.release();
        let read_only = if release.flavor().is_mariadb() && release < Release([11, 1, 0]) {
            "tx_read_only"
        } else {
            "transaction_read_only"
        };
        let mut export = Export {
            start: format!(
                "-- Tables exported by kingbus restore. This file creates them, and fails if one exists.\n\
                 SET NAMES utf8mb4;\n{LOAD_SETTINGS};\nSET foreign_key_checks = 0, autocommit = 1;\n\
                 SET @kingbus_exists = 0;\n\
                 {SQL_MODE}"
            ),
            tables: Vec::new(),
            end: String::new(),
            incomplete_databases: Vec::new(),
            inexact_columns,
        };
        let mut definitions = String::new();
        let whole = Vec::from_iter(
            tables
                .iter()
                .filter(|table| table.is_database())
                .map(|table| &table.name.0),
        );
        if !whole.is_empty() {
            export.incomplete_databases = server.rows(OTHER_OBJECTS)?.concat();
            export
                .incomplete_databases
                .retain(|name| whole.contains(&name));
        }
        for sequence in &sequences {
            definitions += &sequence_definition(server, sequence)?;
        }
        for table in &expanded {
            let columns = columns(server, &table.name)?;
            let (database, new_name) = (&table.name.0, table.target());
            let _ = writeln!(
                export.start,
                "SET @kingbus_exists = @kingbus_exists OR EXISTS (SELECT 1 FROM information_schema.tables \
                 WHERE TABLE_SCHEMA = {} AND TABLE_NAME = {});",
                sql::text(database),
                sql::text(new_name)
            );
            let create = definition(server, table)?;
            let mut exported = TableExport::new(table, columns);
            exported.may_be_inexact |= create.contains(" GENERATED ALWAYS AS ");
            export.tables.push(exported);
            definitions += &create;
            if table.new_name.is_none() {
                export.end += &triggers(server, &table.name)?;
            }
        }
        let _ = writeln!(
            export.start,
            "{definitions}-- A client that continues after an error must not add rows to an existing table.\n\
             SET SESSION {read_only} = IF(@kingbus_exists, 1, 0);"
        );
        let _ = writeln!(
            export.end,
            "SET SESSION {read_only} = 0, foreign_key_checks = 1, time_zone = DEFAULT, sql_mode = DEFAULT, \
             div_precision_increment = DEFAULT, lc_time_names = DEFAULT, default_week_format = DEFAULT \
             /*!50700 , block_encryption_mode = DEFAULT */;"
        );
        Ok(export)
    }
}

impl TableExport {
    fn new(table: &ExportedTable, columns: Vec<[String; 4]>) -> TableExport {
        let (mut names, mut selected, mut literals) = (Vec::new(), Vec::new(), Vec::new());
        let has = |kinds: &[&str]| columns.iter().any(|[_, kind, ..]| kinds.contains(&&**kind));
        let (has_floats, may_be_inexact) = (
            has(&["float"]),
            has(&["float", "json", "enum", "set", "timestamp"]),
        );
        for [name, kind, charset, column_type] in columns {
            let name = identifier(&name);
            let (suffix, literal) = match &*kind {
                // A DOUBLE is printed with all its digits.
                "float" | "double" => (" * 1e0", Literal::Number),
                "enum" | "set" if has_empty_member(&column_type) => (" | 0", Literal::Number),
                "bit" => (" + 0", Literal::Number),
                "tinyint" | "smallint" | "mediumint" | "int" | "bigint" | "decimal" | "year" => {
                    ("", Literal::Number)
                }
                "date" | "time" | "datetime" | "timestamp" | "json" | "uuid" | "inet4"
                | "inet6" => ("", Literal::Text),
                _ if charset.is_empty() => ("", Literal::Encoded("binary".to_owned())),
                _ => ("", Literal::Encoded(charset)),
            };
            selected.push(format!("{name}{suffix}"));
            literals.push(literal);
            names.push(name);
        }
        let (database, name) = &table.name;
        TableExport {
            table: table.clone(),
            has_floats,
            may_be_inexact,
            select: format!(
                "SELECT {} FROM {}",
                selected.join(", "),
                qualified(database, name)
            ),
            rows: 0,
            insert: format!(
                "INSERT INTO {} ({}) VALUES\n",
                qualified(database, table.target()),
                names.join(", ")
            ),
            columns: literals,
            open_bytes: 0,
        }
    }

    /// Appends a row in the text protocol.
    pub fn put_row(&mut self, row: &[u8], out: &mut String) -> Result<(), RestoreError> {
        let mut cells = Vec::new();
        read_row(&mut Reader::new(row), self.columns.len(), &mut cells)
            .ok_or(RestoreError::MalformedRow)?;
        let is_large = |bytes: &&[u8]| bytes.len() > VALUE_BYTES_MAX;
        let mut has_variables = false;
        for (at, cell) in cells.iter().enumerate() {
            if let Some(bytes) = cell.value().filter(is_large) {
                self.end_statement(out);
                has_variables = true;
                let _ = writeln!(out, "SET @kingbus_{at} = x'';");
                for part in bytes.chunks(VALUE_BYTES_MAX) {
                    let part = hex::encode(part);
                    let _ = writeln!(out, "SET @kingbus_{at} = CONCAT(@kingbus_{at}, x'{part}');");
                }
                // CONCAT returns NULL for a value that is too long.
                let _ = writeln!(
                    out,
                    "SET sql_mode = IF(@kingbus_{at} IS NULL, 'Raise max_allowed_packet to {}', @@sql_mode);",
                    bytes.len()
                );
            }
        }
        let start = out.len();
        *out += if self.open_bytes == 0 {
            &self.insert
        } else {
            ",\n"
        };
        for (at, (cell, literal)) in cells.iter().zip(&self.columns).enumerate() {
            out.push(if at == 0 { '(' } else { ',' });
            match cell.value() {
                Some(bytes) if is_large(&bytes) => {
                    let _ = write!(out, "CONVERT(@kingbus_{at} USING {})", literal.charset());
                }
                Some(bytes) => literal.put(bytes, out),
                None => *out += "NULL",
            }
        }
        out.push(')');
        self.rows += 1;
        self.open_bytes += out.len() - start;
        if self.open_bytes >= INSERT_BYTES || has_variables {
            self.end_statement(out);
        }
        Ok(())
    }

    pub fn end_statement(&mut self, out: &mut String) {
        if std::mem::take(&mut self.open_bytes) > 0 {
            *out += ";\n";
        }
    }
}

impl Literal {
    fn charset(&self) -> &str {
        match self {
            Literal::Number | Literal::Text => "utf8mb4",
            Literal::Encoded(charset) => charset,
        }
    }

    fn put(&self, bytes: &[u8], out: &mut String) {
        let is_unicode = |charset: &str| {
            charset.starts_with("utf8")
                || bytes.is_ascii() && ["latin1", "ascii"].contains(&charset)
        };
        match (self, str::from_utf8(bytes)) {
            // An integer has no negative zero.
            (Literal::Number, Ok("-0")) => *out += "-0e0",
            (Literal::Number, _) => *out += &String::from_utf8_lossy(bytes),
            (Literal::Text, _) => *out += &sql::text(&String::from_utf8_lossy(bytes)),
            (Literal::Encoded(charset), Ok(text)) if is_unicode(charset) => {
                *out += &sql::text(text)
            }
            (Literal::Encoded(charset), _) => {
                let _ = write!(out, "_{charset} x'{}'", hex::encode(bytes));
            }
        }
    }
}

/// Returns MariaDB's sequences, which a table's default can use, and the tables.
fn split_sequences(
    server: &mut Server<'_>,
    wanted: &[ExportedTable],
) -> Result<(Vec<ExportedTable>, Vec<ExportedTable>), RestoreError> {
    let query = "SELECT TABLE_SCHEMA, TABLE_NAME FROM information_schema.tables WHERE TABLE_TYPE = \
        'SEQUENCE'";
    let sequences = if server.seen.is_mariadb() {
        server.rows(query)?
    } else {
        Vec::new()
    };
    let is_sequence =
        |one: &ExportedTable| sequences.contains(&vec![one.name.0.clone(), one.name.1.clone()]);
    Ok(expand(server, wanted)?.into_iter().partition(is_sequence))
}

fn sequence_definition(
    server: &mut Server<'_>,
    sequence: &ExportedTable,
) -> Result<String, RestoreError> {
    let (database, name) = &sequence.name;
    let (old, new) = (
        qualified(database, name),
        qualified(database, sequence.target()),
    );
    let create = shown(server, &format!("SHOW CREATE SEQUENCE {old}"))?;
    let options = create.rsplit_once('`').map_or("", |(_, options)| options);
    let state = server.rows(&format!(
        "SELECT next_not_cached_value, cycle_count FROM {old}"
    ))?;
    let Ok([next, cycles]) = <[String; 2]>::try_from(state.concat()) else {
        return Err(RestoreError::MalformedRow);
    };
    Ok(format!(
        "{}CREATE SEQUENCE {new}{options};\nDO SETVAL({new}, {next}, 0, {cycles});\n",
        create_database(server, database)?
    ))
}

fn create_database(server: &mut Server<'_>, database: &str) -> Result<String, RestoreError> {
    let query = format!(
        "SHOW CREATE DATABASE IF NOT EXISTS {}",
        identifier(database)
    );
    Ok(shown(server, &query)? + ";\n")
}

/// Returns the definition in the result of a `SHOW CREATE`.
fn shown(server: &mut Server<'_>, query: &str) -> Result<String, RestoreError> {
    let row = server.rows(query)?.concat();
    Ok(row.into_iter().nth(1).unwrap_or_default())
}

/// Returns the statements that make any source accept a table with this body.
fn relaxations(body: &str) -> String {
    let mut variables = Vec::new();
    if !body.contains("\n  PRIMARY KEY ") {
        variables.extend(KEYLESS_VARIABLES);
    }
    variables.extend(
        body.contains(" FOREIGN KEY ")
            .then_some(FOREIGN_KEY_VARIABLE),
    );
    let relax = |(version, name)| {
        format!(
            "SET @kingbus_sql = IF(FALSE /*!{version} OR @@{name} */, 'SET {name} = OFF', 'DO 0');\n\
             PREPARE kingbus FROM @kingbus_sql; EXECUTE kingbus;\n"
        )
    };
    variables.into_iter().map(relax).collect()
}

/// Replaces each database with those of its tables that are not named on their own.
fn expand(
    server: &mut Server<'_>,
    wanted: &[ExportedTable],
) -> Result<Vec<ExportedTable>, RestoreError> {
    let mut tables = Vec::new();
    for table in wanted {
        if !table.is_database() {
            tables.push(table.clone());
            continue;
        }
        let database = &table.name.0;
        let names = server.rows(&format!(
            "SELECT TABLE_NAME FROM information_schema.tables WHERE TABLE_SCHEMA = {} AND TABLE_TYPE <> \
             'VIEW' ORDER BY 1",
            sql::text(database)
        ))?;
        if names.is_empty() {
            return Err(RestoreError::NoTable(format!(
                "in {}",
                identifier(database)
            )));
        }
        let names = names
            .concat()
            .into_iter()
            .map(|name| (database.clone(), name));
        let others = names.filter(|name| !wanted.iter().any(|one| one.name == *name));
        tables.extend(others.map(|name| ExportedTable {
            name,
            new_name: None,
        }));
    }
    Ok(tables)
}

/// Returns the name, data type, character set and full type of each column that is not generated.
fn columns(server: &mut Server<'_>, name: &Name) -> Result<Vec<[String; 4]>, RestoreError> {
    let rows = server.rows(&format!(
        "SELECT COLUMN_NAME, DATA_TYPE, CHARACTER_SET_NAME, COLUMN_TYPE FROM information_schema.columns \
         WHERE TABLE_SCHEMA = {} AND TABLE_NAME = {} AND COALESCE(GENERATION_EXPRESSION, '') = '' \
         ORDER BY ORDINAL_POSITION",
        sql::text(&name.0),
        sql::text(&name.1)
    ))?;
    let columns: Vec<[String; 4]> = rows
        .into_iter()
        .filter_map(|row| row.try_into().ok())
        .collect();
    if columns.is_empty() {
        return Err(RestoreError::NoTable(qualified(&name.0, &name.1)));
    }
    Ok(columns)
}

fn definition(server: &mut Server<'_>, table: &ExportedTable) -> Result<String, RestoreError> {
    let (database, name) = &table.name;
    let create_database = create_database(server, database)?;
    let create = shown(
        server,
        &format!("SHOW CREATE TABLE {}", qualified(database, name)),
    )?;
    let body = create
        .strip_prefix("CREATE TABLE ")
        .and_then(|rest| rest.split_once(" (\n"));
    let (_, body) = body.ok_or_else(|| RestoreError::NoTable(qualified(database, name)))?;
    let body = match table.new_name {
        Some(_) => without_constraints(body),
        None => body.to_owned(),
    };
    let target = qualified(database, table.target());
    Ok(format!(
        "{create_database}{}CREATE TABLE {target} (\n{body};\n",
        relaxations(&body)
    ))
}

/// A copy beside the original cannot share its constraints' names, and must not restrict its parents.
fn without_constraints(body: &str) -> String {
    let lines = body
        .lines()
        .filter(|line| !line.starts_with("  CONSTRAINT "));
    Vec::from_iter(lines).join("\n").replace(",\n)", "\n)")
}

/// They follow the rows, for which they must not fire.
fn triggers(server: &mut Server<'_>, (database, table): &Name) -> Result<String, RestoreError> {
    let names = server.rows(&format!(
        "SELECT TRIGGER_NAME FROM information_schema.triggers WHERE EVENT_OBJECT_SCHEMA = {} AND \
         EVENT_OBJECT_TABLE = {} ORDER BY ACTION_ORDER",
        sql::text(database),
        sql::text(table)
    ))?;
    let mut out = String::new();
    for name in names.concat() {
        server.execute("SET SESSION character_set_results = utf8mb4")?;
        let row = server
            .rows(&format!(
                "SHOW CREATE TRIGGER {}",
                qualified(database, &name)
            ))?
            .concat();
        server.execute(READING)?;
        if let [_, mode, statement, ..] = &row[..] {
            let _ = writeln!(
                out,
                "USE {};\nSET sql_mode = {};\nDELIMITER ;;\n{statement}\n;;\nDELIMITER ;",
                identifier(database),
                sql::text(mode)
            );
        }
    }
    Ok(out)
}

fn qualified(database: &str, table: &str) -> String {
    format!("{}.{}", identifier(database), identifier(table))
}
