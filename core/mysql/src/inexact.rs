//! Finds the values that SQL text cannot hold, and that a dump or an export therefore changes.

use std::fmt;

use kingbus_base::sql::identifier;

use crate::{Observation, Session, SessionError, is_user_database, printable};

/// `SHOW CREATE TABLE` prints a member outside the Basic Multilingual Plane as `?`.
const CANDIDATES: &str = "SELECT TABLE_SCHEMA, TABLE_NAME, COLUMN_NAME, DATA_TYPE FROM \
    information_schema.columns WHERE (DATA_TYPE = 'json' AND EXTRA NOT LIKE '% GENERATED%' OR DATA_TYPE IN \
    ('enum', 'set') AND CHARACTER_SET_NAME IN ('utf8mb4', 'utf16', 'utf16le', 'utf32', 'gb18030') AND \
    COLUMN_TYPE LIKE '%?%')";

const VIEWS: &str =
    "SELECT TABLE_SCHEMA, TABLE_NAME FROM information_schema.tables WHERE TABLE_TYPE = 'VIEW'";

const VERSIONED: &str = "SELECT TABLE_SCHEMA, TABLE_NAME FROM information_schema.tables \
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
    /// The old row versions of a system-versioned table.
    History,
}

impl Session<'_> {
    /// Checks the tables that `is_wanted` selects. It reads those with JSON columns, up to the first value
    /// that would change.
    pub fn inexact_columns(
        &mut self,
        seen: &Observation,
        keeps_history: bool,
        is_wanted: impl Fn(&str, &str) -> bool,
    ) -> Result<Vec<InexactColumn>, SessionError> {
        let mut found = Vec::new();
        let of_users = is_user_database("TABLE_SCHEMA");
        let mut candidates = self.rows(&format!("{CANDIDATES} AND {of_users}"))?;
        if !candidates.is_empty() {
            let views = std::collections::BTreeSet::from_iter(self.rows(VIEWS)?);
            candidates.retain(|row| row.len() == 4 && !views.contains(&row[..2]));
        }
        for row in candidates {
            let name = [0, 1, 2].map(|at| row[at].clone());
            if !is_wanted(&name[0], &name[1]) {
                continue;
            }
            let reason = if row[3] != "json" {
                Inexactness::Members
            } else if self.has_changed_document(&name)? {
                Inexactness::Json
            } else {
                continue;
            };
            found.push(InexactColumn { name, reason });
        }
        if seen.is_mariadb() && !keeps_history {
            for row in self.rows(&format!("{VERSIONED} AND {of_users}"))? {
                if let [database, table] = &row[..]
                    && is_wanted(database, table)
                {
                    found.push(InexactColumn {
                        name: [database.clone(), table.clone(), "row_end".to_owned()],
                        reason: Inexactness::History,
                    });
                }
            }
        }
        Ok(found)
    }

    /// A column that cannot be read counts as inexact, unless it has been dropped.
    fn has_changed_document(&mut self, name: &[String; 3]) -> Result<bool, SessionError> {
        match self.value(&changed_document(name)) {
            Ok(found) => Ok(found.is_some()),
            Err(SessionError::Rejected { code, .. }) => Ok(!DROPPED.contains(&code)),
            Err(error) => Err(error),
        }
    }
}

/// A number can keep its value and change its text, and a time the reverse.
fn changed_document(name: &[String; 3]) -> String {
    let [database, table, column] = name.each_ref().map(|part| identifier(part));
    let text = format!("CAST({column} AS CHAR)");
    let parsed = format!("CAST({text} AS JSON)");
    format!(
        "SELECT 1 FROM {database}.{table} WHERE {parsed} <> {column} OR \
         CAST(CAST({parsed} AS CHAR) AS BINARY) <> CAST({text} AS BINARY) LIMIT 1"
    )
}

impl InexactColumn {
    /// Whether one of these patterns names it. Each is `DATABASE.TABLE.COLUMN`, in which a part may be `*`.
    pub fn is_among(&self, patterns: &[String]) -> bool {
        patterns.iter().any(|pattern| {
            let parts = Vec::from_iter(pattern.trim().split('.'));
            let matches = |(part, name): (&&str, &String)| *part == "*" || part == name;
            pattern.trim() == self.name.join(".")
                || parts.len() == 3 && parts.iter().zip(&self.name).all(matches)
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
            Inexactness::History => "the history of a system-versioned table",
        };
        write!(f, "{} ({reason})", printable(&self.name.join(".")))
    }
}

#[test]
fn column_is_accepted_by_its_name_or_by_whole_wildcards() {
    let column = InexactColumn {
        name: ["shop", "orders", "doc"].map(str::to_owned),
        reason: Inexactness::Json,
    };
    for (pattern, is_accepted) in [
        (" shop.orders.doc", true),
        ("*.orders.*", true),
        ("shop.orders", false),
        ("shop.*.total", false),
    ] {
        assert_eq!(
            column.is_among(&[pattern.to_owned()]),
            is_accepted,
            "{pattern}"
        );
    }
}
