//! Writes tables of a restored server as SQL for the live source.
//!
//! The file only creates tables and inserts into them. Unlike a dump, it keeps every `FLOAT`, and it can give
//! a table another name.

use std::fmt::{self, Write as _};
use std::str::FromStr;

use kingbus_api::schema::KnownTable;
use kingbus_base::invalid::InvalidValue;
use kingbus_base::reader::Reader;
use kingbus_base::sql::identifier;
use kingbus_cdc::snapshot::read_row;
use kingbus_rows::sql;
use kingbus_schema::{Name, fold_case};
use kingbus_source::Release;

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

const NAME_CHARS_MAX: usize = 64;

/// The databases that have objects other than tables and triggers.
const OTHER_OBJECTS: &str = "SELECT TABLE_SCHEMA FROM information_schema.views UNION SELECT ROUTINE_SCHEMA \
    FROM information_schema.routines UNION SELECT EVENT_SCHEMA FROM information_schema.events";

/// A table to export, as `DB.TABLE` or `DB.TABLE=NEW_NAME`, or all tables of a database, as `DB.*`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ExportedTable {
    /// The table's name is empty for all tables.
    pub name: Name,
    pub new_name: Option<String>,
}

/// The parts of the file, in order.
pub struct Export {
    pub start: String,
    pub tables: Vec<TableExport>,
    pub end: String,
    /// The databases that are wanted whole, and whose views, routines or events the file does not have.
    pub incomplete_databases: Vec<String>,
}

/// Turns the result of `select` into `INSERT` statements.
pub struct TableExport {
    pub table: ExportedTable,
    /// Whether it has a column that a dump can round.
    pub has_floats: bool,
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
                 SET NAMES utf8mb4;\nSET time_zone = '+00:00', foreign_key_checks = 0, @kingbus_exists = 0;\n\
                 {SQL_MODE}"
            ),
            tables: Vec::new(),
            end: String::new(),
            incomplete_databases: Vec::new(),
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
        for table in &expand(server, tables)? {
            let columns = columns(server, &table.name)?;
            let (database, new_name) = (&table.name.0, table.target());
            let _ = writeln!(
                export.start,
                "SET @kingbus_exists = @kingbus_exists OR EXISTS (SELECT 1 FROM information_schema.tables \
                 WHERE TABLE_SCHEMA = {} AND TABLE_NAME = {});",
                sql::text(database),
                sql::text(new_name)
            );
            definitions += &definition(server, table)?;
            export.tables.push(TableExport::new(table, columns));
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
            "SET SESSION {read_only} = 0, foreign_key_checks = 1, time_zone = DEFAULT, sql_mode = DEFAULT;"
        );
        Ok(export)
    }
}

impl TableExport {
    fn new(table: &ExportedTable, columns: Vec<[String; 3]>) -> TableExport {
        let (mut names, mut selected, mut literals) = (Vec::new(), Vec::new(), Vec::new());
        let has_floats = columns.iter().any(|[_, kind, _]| kind == "float");
        for [name, kind, charset] in columns {
            let name = identifier(&name);
            let (suffix, literal) = match &*kind {
                // A DOUBLE is printed with all its digits.
                "float" | "double" => (" + 0e0", Literal::Number),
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
        let start = out.len();
        *out += if self.open_bytes == 0 {
            &self.insert
        } else {
            ",\n"
        };
        for (at, (cell, literal)) in cells.iter().zip(&self.columns).enumerate() {
            out.push(if at == 0 { '(' } else { ',' });
            match cell.value() {
                Some(bytes) => literal.put(bytes, out),
                None => *out += "NULL",
            }
        }
        out.push(')');
        self.rows += 1;
        self.open_bytes += out.len() - start;
        if self.open_bytes >= INSERT_BYTES {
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
    fn put(&self, bytes: &[u8], out: &mut String) {
        let is_unicode = |charset: &str| {
            charset.starts_with("utf8")
                || bytes.is_ascii() && ["latin1", "ascii"].contains(&charset)
        };
        match (self, str::from_utf8(bytes)) {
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

/// Returns the name, type and character set of each column that is not generated.
fn columns(server: &mut Server<'_>, name: &Name) -> Result<Vec<[String; 3]>, RestoreError> {
    let rows = server.rows(&format!(
        "SELECT COLUMN_NAME, DATA_TYPE, CHARACTER_SET_NAME FROM information_schema.columns \
         WHERE TABLE_SCHEMA = {} AND TABLE_NAME = {} AND COALESCE(GENERATION_EXPRESSION, '') = '' \
         ORDER BY ORDINAL_POSITION",
        sql::text(&name.0),
        sql::text(&name.1)
    ))?;
    let columns: Vec<[String; 3]> = rows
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
    let mut shown = |query: String| {
        let row = server.rows(&query)?.concat();
        Ok::<_, RestoreError>(row.into_iter().nth(1).unwrap_or_default())
    };
    let create_database = shown(format!(
        "SHOW CREATE DATABASE IF NOT EXISTS {}",
        identifier(database)
    ))?;
    let create = shown(format!("SHOW CREATE TABLE {}", qualified(database, name)))?;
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
        "{create_database};\nCREATE TABLE {target} (\n{body};\n"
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

impl ExportedTable {
    /// Parses a list that is separated by commas. Names may be in backticks.
    pub fn parse_list(text: &str) -> Result<Vec<ExportedTable>, InvalidValue> {
        let mut tables = Vec::<ExportedTable>::new();
        for item in split_unquoted(text, ',').filter(|item| !item.trim().is_empty()) {
            let table: ExportedTable = item.parse()?;
            if tables
                .iter()
                .any(|one| one.name.0 == table.name.0 && one.target() == table.target())
            {
                return Err(InvalidValue::new(format!("{table} would be created twice")));
            }
            tables.push(table);
        }
        if tables.is_empty() {
            return Err(InvalidValue::new("name at least one table"));
        }
        Ok(tables)
    }

    /// Whether the schema history has it among these tables.
    pub fn is_among(&self, known: &[KnownTable]) -> bool {
        let (database, table) = &self.name;
        known.iter().any(|one| {
            fold_case(&one.database) == fold_case(database)
                && (self.is_database() || fold_case(&one.table) == fold_case(table))
        })
    }

    fn is_database(&self) -> bool {
        self.name.1.is_empty()
    }

    fn target(&self) -> &str {
        self.new_name.as_ref().unwrap_or(&self.name.1)
    }
}

impl FromStr for ExportedTable {
    type Err = InvalidValue;

    fn from_str(text: &str) -> Result<ExportedTable, InvalidValue> {
        if let Some(database) = text
            .trim()
            .strip_suffix(".*")
            .filter(|name| split_unquoted(name, '.').count() == 1)
            .and_then(unquoted)
        {
            return Ok(ExportedTable {
                name: (database, String::new()),
                new_name: None,
            });
        }
        let names = |text| Vec::from_iter(split_unquoted(text, '.').map(unquoted));
        let parts = Vec::from_iter(split_unquoted(text, '=').map(names));
        let (name, new_name) = match &Vec::from_iter(parts.iter().map(Vec::as_slice))[..] {
            [[Some(database), Some(table)]] => ((database.clone(), table.clone()), None),
            [[Some(database), Some(table)], [Some(new)]] => (
                (database.clone(), table.clone()),
                Some(new.clone()).filter(|new| new != table),
            ),
            _ => {
                let text = text.trim();
                return Err(InvalidValue::new(format!(
                    "'{text}' is not DB.TABLE, DB.TABLE=NEW_NAME or DB.*"
                )));
            }
        };
        Ok(ExportedTable { name, new_name })
    }
}

fn split_unquoted(text: &str, separator: char) -> impl Iterator<Item = &str> {
    let mut is_quoted = false;
    text.split(move |c| {
        is_quoted ^= c == '`';
        c == separator && !is_quoted
    })
}

/// Returns `None` for a pattern, and for what cannot be a name.
fn unquoted(text: &str) -> Option<String> {
    let text = text.trim();
    let name = match text.strip_prefix('`') {
        Some(quoted) => quoted.strip_suffix('`')?.replace("``", "`"),
        None if text.contains(['*', '`']) => return None,
        None => text.to_owned(),
    };
    (1..=NAME_CHARS_MAX)
        .contains(&name.chars().count())
        .then_some(name)
}

impl fmt::Display for ExportedTable {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let table = if self.is_database() {
            "*"
        } else {
            self.target()
        };
        write!(f, "{}.{table}", self.name.0)
    }
}

#[test]
fn list_of_tables_has_exact_names() {
    let parsed = |text| {
        let tables = ExportedTable::parse_list(text).ok()?;
        Some(Vec::from_iter(tables.iter().map(ToString::to_string)).join("|"))
    };
    for (text, expected) in [
        ("shop.orders", Some("shop.orders")),
        (
            " my-shop.a = old , `s.1`.`a,``b`,",
            Some("my-shop.old|s.1.a,`b"),
        ),
        ("orders", None),
        ("shop.*", Some("shop.*")),
        ("shop.a*", None),
        ("shop.a.*", None),
        ("shop.a=", None),
        ("shop.a=shop.b", None),
        ("shop.a,shop.b=a", None),
        ("", None),
    ] {
        assert_eq!(parsed(text).as_deref(), expected, "{text}");
    }
}
