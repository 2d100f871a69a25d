//! Lists the tables of a snapshot, and rules out the ways in which it could be silently incomplete.

use kingbus_api::stream_position::Job;
use kingbus_base::invalid::InvalidValue;
use kingbus_rows::key::RowKey;
use kingbus_rows::sql;
use kingbus_schema::{Name, Selection, is_system_database};

use super::Rows;
use crate::snapshot::error::ReadError;
use crate::stream::StreamOptions;
use crate::table_cache::Scope;

/// Prepares a session to return values as they are stored, and to take no locks.
pub const SESSION: [&str; 2] = [
    "SET character_set_results = binary, time_zone = '+00:00', sql_mode = 'ALLOW_INVALID_DATES', \
      max_sort_length = 8192, lock_wait_timeout = 30",
    "SET SESSION TRANSACTION ISOLATION LEVEL READ COMMITTED, READ ONLY",
];

/// Lists the base tables, and those with a key. A join would take minutes on MySQL 5.7.
pub const LISTINGS: [&str; 2] = [
    "SELECT TABLE_SCHEMA, TABLE_NAME FROM information_schema.TABLES \
     WHERE TABLE_TYPE IN ('BASE TABLE', 'SYSTEM VERSIONED')",
    "SELECT TABLE_SCHEMA, TABLE_NAME FROM information_schema.COLUMNS WHERE COLUMN_KEY = 'PRI'",
];

/// The rows of one job, within the tables and columns of its stream.
#[derive(Debug)]
pub struct Target {
    pub(super) scope: Scope,
    tables: Selection,
    pub(super) from: Option<RowKey>,
    pub(super) to: Option<RowKey>,
}

impl Target {
    /// Returns the target of a job that has no stream yet.
    pub fn of(job: &Job, options: &StreamOptions) -> Result<Target, ReadError> {
        Target::new(job, &Scope::new(options))
    }

    pub(super) fn new(job: &Job, scope: &Scope) -> Result<Target, ReadError> {
        let tables = job.tables.parse::<Selection>().map_err(InvalidValue::new)?;
        let key = |text: &Option<String>| text.as_deref().map(str::parse).transpose();
        Ok(Target {
            scope: scope.clone(),
            tables: tables.for_source(scope.folds_case),
            from: key(&job.from)?,
            to: key(&job.to)?,
        })
    }

    /// Fails if the job is for one table, which its stream leaves out.
    pub(super) fn unless_excluded(self) -> Result<Target, ReadError> {
        match self
            .tables
            .single_table()
            .filter(|name| !self.scope.wants(name))
        {
            Some((database, table)) => Err(ReadError::Excluded {
                database: database.to_string(),
                table: table.to_string(),
            }),
            None => Ok(self),
        }
    }

    pub(super) fn wants(&self, name: &Name) -> bool {
        !is_system_database(&name.0)
            && self.scope.wants(name)
            && self.tables.wants(&name.0, &name.1)
    }

    /// Returns sets of statements, each with the tables that it stands for. A server hides the tables that an
    /// account cannot read, so its listing is complete only if it denies no statement of some set. A
    /// statement for a wildcard names a table that does not exist.
    pub fn probes(&self) -> Vec<Vec<(String, String)>> {
        let probe = |(shown, example): (String, Name)| {
            (
                format!("SELECT 1 FROM {} LIMIT 0", sql::table(&example)),
                shown,
            )
        };
        let mut all = [&self.tables, &self.scope.filter, &self.scope.privileges];
        all.sort_by_key(|selection| selection.is_all());
        all.iter()
            .map(|selection| selection.examples().into_iter().map(probe).collect())
            .collect()
    }

    /// Fails if the result of `SHOW GRANTS` has a partial revoke for a wanted database.
    pub fn check_revokes(&self, grants: &Rows) -> Result<(), ReadError> {
        let revokes = grants
            .iter()
            .flatten()
            .filter(|line| line.starts_with("REVOKE SELECT"));
        match revokes
            .filter_map(|line| line.split('`').nth(1))
            .find(|database| self.wants_some_of(database))
        {
            Some(database) => Err(ReadError::Revoked {
                database: database.to_string(),
            }),
            None => Ok(()),
        }
    }

    /// Fails if a field of `SHOW REPLICA STATUS` is a filter that may affect a wanted table.
    pub fn check_filter(&self, field: &str, rules: &str) -> Result<(), ReadError> {
        let field = field.to_ascii_lowercase();
        let is_harmless = |rule: &str| match (field.as_str(), rule.split_once('.')) {
            ("replicate_ignore_db", _) => !self.wants_some_of(rule),
            ("replicate_ignore_table", Some((database, table))) => {
                !self.wants(&(database.into(), table.into()))
            }
            ("replicate_wild_ignore_table", Some((database, _))) => {
                !database.contains('%') && !self.wants_some_of(&database.replace('\\', ""))
            }
            _ => rule.is_empty() || !field.starts_with("replicate_"),
        };
        match rules.is_empty() || rules.split(',').all(is_harmless) {
            true => Ok(()),
            false => Err(ReadError::Filtered {
                field,
                rules: rules.to_string(),
            }),
        }
    }

    /// Returns the wanted tables in the results of [`LISTINGS`], in order and starting at `first`, and
    /// those among them without a key.
    pub fn tables(&self, listings: &[Rows; 2], first: Option<&Name>) -> (Vec<Name>, Vec<Name>) {
        let [all, keyed] = listings.each_ref().map(|rows| {
            let names = rows
                .iter()
                .filter_map(|row| Some((row.first()?.clone(), row.get(1)?.clone())));
            let mut names: Vec<Name> = names
                .filter(|name| self.wants(name) && Some(name) >= first)
                .collect();
            names.sort();
            names
        });
        let keyless = all
            .iter()
            .filter(|name| keyed.binary_search(name).is_err())
            .cloned()
            .collect();
        (all, keyless)
    }

    /// Fails if a pattern that a user has just given matches none of these tables.
    pub fn check_spelling(&self, tables: &[Name]) -> Result<(), ReadError> {
        let patterns = if self.tables.is_all() {
            &self.scope.filter
        } else {
            &self.tables
        };
        patterns
            .unmatched_inclusion(tables)
            .map_or(Ok(()), |pattern| {
                Err(ReadError::NoMatch {
                    pattern: pattern.to_string(),
                })
            })
    }

    fn wants_some_of(&self, database: &str) -> bool {
        !is_system_database(database)
            && self.scope.wants_some_of(database)
            && self.tables.wants_some_of(database)
    }
}
