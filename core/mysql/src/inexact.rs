//! Finds the values that SQL text cannot hold, and that a dump or an export therefore changes.

use std::collections::BTreeSet;
use std::fmt;

use kingbus_base::sql::identifier;

use crate::generated::{LOAD_SETTINGS, session_dependent};
use crate::{Observation, Session, SessionError, is_user_database, printable};

const COLUMNS: &str =
    "SELECT TABLE_SCHEMA, TABLE_NAME, COLUMN_NAME FROM information_schema.columns";

const IS_DOCUMENT: &str = "DATA_TYPE = 'json' AND EXTRA NOT LIKE '% GENERATED%'";

/// `SHOW CREATE TABLE` prints a member outside the Basic Multilingual Plane as `?`.
const HAS_LOST_MEMBER: &str = "DATA_TYPE IN ('enum', 'set') AND CHARACTER_SET_NAME IN ('utf8mb4', 'utf16', \
    'utf16le', 'utf32', 'gb18030') AND COLUMN_TYPE LIKE '%?%'";

/// `SHOW CREATE TABLE` prints it with six digits.
const HAS_FLOAT_DEFAULT: &str = "DATA_TYPE = 'float' AND NUMERIC_SCALE IS NULL AND COLUMN_DEFAULT <> '0' AND \
    COLUMN_DEFAULT RLIKE '^-?[0-9.]+(e[-+]?[0-9]+)?$' AND EXTRA NOT LIKE '%DEFAULT_GENERATED%'";

const IS_STORED_GENERATED: &str = "EXTRA LIKE '%STORED GENERATED%'";

const VIEWS: &str =
    "SELECT TABLE_SCHEMA, TABLE_NAME FROM information_schema.tables WHERE TABLE_TYPE = 'VIEW'";

const VERSIONED: &str = "SELECT TABLE_SCHEMA, TABLE_NAME, 'row_end' FROM information_schema.tables \
    WHERE TABLE_TYPE = 'SYSTEM VERSIONED'";

/// The errors for a missing database, column and table.
const DROPPED: [u16; 3] = [1049, 1054, 1146];

/// A message names this many columns.
const NAMES_MAX: usize = 10;

/// A column whose values do not survive as text.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct InexactColumn {
    /// The database, the table and the column.
    pub name: [String; 3],
    pub reason: Inexactness,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Inexactness {
    /// JSON text has no decimals or times, and MySQL does not parse doubles exactly.
    Json,
    Members,
    FloatDefault,
    /// A load computes stored generated columns again, with its own settings.
    Generated,
    /// The old row versions of a system-versioned table.
    History,
}

impl Session<'_> {
    /// Checks the tables that `is_wanted` selects. It reads those with JSON columns, or with generated ones
    /// that depend on the session, up to the first value that would change.
    pub fn inexact_columns(
        &mut self,
        seen: &Observation,
        keeps_history: bool,
        is_wanted: impl Fn(&[String; 3]) -> bool,
    ) -> Result<Vec<InexactColumn>, SessionError> {
        let mut found = self.inexact_definitions(seen, keeps_history, &is_wanted)?;
        let generated = self.columns_where(IS_STORED_GENERATED)?;
        let wanted = generated.iter().filter(|name| is_wanted(name));
        for (database, table) in
            BTreeSet::from_iter(wanted.map(|[database, table, _]| (database, table)))
        {
            found.extend(self.recomputed_columns(database, table, &is_wanted)?);
        }
        let documents = self.columns_where(IS_DOCUMENT)?;
        found.extend(self.inexact_documents(documents.into_iter().filter(is_wanted))?);
        Ok(found)
    }

    /// The part of [`inexact_columns`](Self::inexact_columns) that does not depend on the rows.
    pub fn inexact_definitions(
        &mut self,
        seen: &Observation,
        keeps_history: bool,
        is_wanted: impl Fn(&[String; 3]) -> bool,
    ) -> Result<Vec<InexactColumn>, SessionError> {
        let mut found = Vec::new();
        for name in self.columns_where(HAS_LOST_MEMBER)? {
            let reason = Inexactness::Members;
            found.push(InexactColumn { name, reason });
        }
        if seen.is_mariadb() && !keeps_history {
            let of_users = is_user_database("TABLE_SCHEMA");
            let rows = self.rows(&format!("{VERSIONED} AND {of_users}"))?;
            for name in rows.into_iter().filter_map(|row| row.try_into().ok()) {
                let reason = Inexactness::History;
                found.push(InexactColumn { name, reason });
            }
        }
        found.retain(|column| is_wanted(&column.name));
        for name in self.columns_where(HAS_FLOAT_DEFAULT)? {
            if is_wanted(&name) && self.has_rounded_default(&name)? {
                let reason = Inexactness::FloatDefault;
                found.push(InexactColumn { name, reason });
            }
        }
        Ok(found)
    }

    /// `DEFAULT()` needs a row, and is NULL for one of an outer join. `LIMIT` turns that row into a real one,
    /// in a temporary table that has the same default.
    fn has_rounded_default(&mut self, name: &[String; 3]) -> Result<bool, SessionError> {
        let [database, table, column] = name.each_ref().map(|part| identifier(part));
        let query = format!(
            "SELECT DEFAULT(d.{column}), DEFAULT(d.{column}) + 0e0 FROM (SELECT t.{column} FROM \
             (SELECT 1) AS one LEFT JOIN {database}.{table} AS t ON TRUE LIMIT 1) AS d"
        );
        match self.rows(&query) {
            Ok(rows) => Ok(!matches!(&rows.concat()[..], [shown, exact]
                if shown.parse::<f32>().is_ok_and(|shown| exact.parse() == Ok(shown)))),
            Err(SessionError::Rejected { code, .. }) => Ok(!DROPPED.contains(&code)),
            Err(error) => Err(error),
        }
    }

    /// Returns the stored generated columns that would get another value. It can leave the session with the
    /// settings of a load.
    pub fn recomputed_columns(
        &mut self,
        database: &str,
        name: &str,
        is_wanted: impl Fn(&[String; 3]) -> bool,
    ) -> Result<Vec<InexactColumn>, SessionError> {
        let table = format!("{}.{}", identifier(database), identifier(name));
        let create = match self.rows(&format!("SHOW CREATE TABLE {table}")) {
            Err(SessionError::Rejected { code, .. }) if DROPPED.contains(&code) => {
                return Ok(Vec::new());
            }
            rows => rows?.concat().into_iter().nth(1).unwrap_or_default(),
        };
        let mut found = Vec::new();
        for (column, is_unchanged) in session_dependent(&create) {
            let name = [database.to_owned(), name.to_owned(), column];
            if !is_wanted(&name) {
                continue;
            }
            self.execute(LOAD_SETTINGS)?;
            let query = format!("SELECT 1 FROM {table} WHERE NOT ({is_unchanged}) LIMIT 1");
            let reason = Inexactness::Generated;
            found.extend(
                self.finds_row(&query)?
                    .then_some(InexactColumn { name, reason }),
            );
        }
        Ok(found)
    }

    /// A query that fails counts as finding one, unless its table or column has been dropped.
    fn finds_row(&mut self, query: &str) -> Result<bool, SessionError> {
        match self.value(query) {
            Ok(row) => Ok(row.is_some()),
            Err(SessionError::Rejected { code, .. }) => Ok(!DROPPED.contains(&code)),
            Err(error) => Err(error),
        }
    }

    /// Reads these JSON columns. One that cannot be read counts as inexact, unless it has been dropped.
    pub fn inexact_documents(
        &mut self,
        columns: impl Iterator<Item = [String; 3]>,
    ) -> Result<Vec<InexactColumn>, SessionError> {
        let mut found = Vec::new();
        for name in columns {
            let is_inexact = self.finds_row(&changed_document(&name))?;
            let reason = Inexactness::Json;
            found.extend(is_inexact.then_some(InexactColumn { name, reason }));
        }
        Ok(found)
    }

    /// Returns columns of the users' tables.
    fn columns_where(&mut self, condition: &str) -> Result<Vec<[String; 3]>, SessionError> {
        let of_users = is_user_database("TABLE_SCHEMA");
        let rows = self.rows(&format!("{COLUMNS} WHERE {condition} AND {of_users}"))?;
        let mut names = Vec::<[String; 3]>::new();
        names.extend(rows.into_iter().flat_map(<[String; 3]>::try_from));
        if !names.is_empty() {
            let views = BTreeSet::from_iter(self.rows(VIEWS)?);
            names.retain(|name| !views.contains(&name[..2]));
        }
        Ok(names)
    }
}

/// Whether an `ENUM` or `SET` has the member `''`. Only the number then tells some of its values apart.
pub fn has_empty_member(column_type: &str) -> bool {
    ["(''", ",''"]
        .iter()
        .any(|start| column_type.contains(start))
}

/// A number can keep its value and change its text, and a time the reverse.
fn changed_document(name: &[String; 3]) -> String {
    let [database, table, column] = name.each_ref().map(|part| identifier(part));
    let text = format!("CAST({column} AS CHAR CHARACTER SET utf8mb4)");
    let parsed = format!("CAST({text} AS JSON)");
    format!(
        "SELECT 1 FROM {database}.{table} WHERE {parsed} <> {column} OR \
         CAST(CAST({parsed} AS CHAR CHARACTER SET utf8mb4) AS BINARY) <> CAST({text} AS BINARY) LIMIT 1"
    )
}

impl InexactColumn {
    /// Whether one of these patterns names a column. Each is `DATABASE.TABLE.COLUMN`, in which a part may be
    /// `*`.
    pub fn is_among(name: &[String; 3], patterns: &[String]) -> bool {
        patterns.iter().any(|pattern| {
            let parts = Vec::from_iter(pattern.trim().split('.'));
            let matches = |(part, name): (&&str, &String)| *part == "*" || part == name;
            pattern.trim() == name.join(".")
                || parts.len() == 3 && parts.iter().zip(name).all(matches)
        })
    }

    /// Describes some columns for a message.
    pub fn list(columns: &[InexactColumn]) -> String {
        let mut texts = Vec::from_iter(columns.iter().take(NAMES_MAX).map(ToString::to_string));
        if columns.len() > NAMES_MAX {
            texts.push(format!("and {} more", columns.len() - NAMES_MAX));
        }
        texts.join(", ")
    }
}

impl fmt::Display for InexactColumn {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let reason = match self.reason {
            Inexactness::Json => "numbers or times in JSON",
            Inexactness::Members => "ENUM or SET members such as emoji",
            Inexactness::FloatDefault => "a FLOAT default with more than six digits",
            Inexactness::Generated => {
                "generated in another time zone than UTC, or with other settings"
            }
            Inexactness::History => "the history of a system-versioned table",
        };
        write!(f, "{} ({reason})", printable(&self.name.join(".")))
    }
}

#[test]
fn column_is_accepted_by_its_name_or_by_whole_wildcards() {
    let name = ["shop", "orders", "doc"].map(str::to_owned);
    for (pattern, is_accepted) in [
        (" shop.orders.doc", true),
        ("*.orders.*", true),
        ("shop.orders", false),
        ("shop.*.total", false),
    ] {
        assert_eq!(
            InexactColumn::is_among(&name, &[pattern.to_owned()]),
            is_accepted,
            "{pattern}"
        );
    }
}
