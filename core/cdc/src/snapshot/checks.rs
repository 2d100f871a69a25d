//! Lists the tables of a snapshot, and rules out the ways in which it could be silently incomplete.

use std::collections::VecDeque;

use kingbus_api::stream_position::Job;
use kingbus_base::invalid::InvalidValue;
use kingbus_rows::key::RowKey;
use kingbus_rows::sql;
use kingbus_schema::{Name, Selection, fold_case, is_system_database, service_tables};

use super::Rows;
use crate::StreamOptions;
use crate::snapshot::error::ReadError;
use crate::table_cache::Scope;

/// The rows of one job, within the tables and columns of its stream.
#[derive(Debug)]
pub struct Target {
    pub(super) scope: Scope,
    tables: Selection,
    pub from: Option<RowKey>,
    pub to: Option<RowKey>,
    pub(super) needs_keys: bool,
}

impl Target {
    /// Returns the target of a job that has no stream yet.
    pub fn of(job: &Job, options: &StreamOptions) -> Result<Target, ReadError> {
        Ok(Target::new(job, &Scope::new(options))?.needing_keys(options.rows_only))
    }

    pub(super) fn needing_keys(self, needs_keys: bool) -> Target {
        Target { needs_keys, ..self }
    }

    pub(super) fn new(job: &Job, scope: &Scope) -> Result<Target, ReadError> {
        let tables = job.tables.parse::<Selection>().map_err(InvalidValue::new)?;
        let key = |text: &Option<String>| text.as_deref().map(str::parse).transpose();
        Ok(Target {
            scope: scope.clone(),
            tables: tables.for_source(scope.folds_case),
            from: key(&job.from)?,
            to: key(&job.to)?,
            needs_keys: false,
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

    pub(super) fn is_one_table(&self) -> bool {
        self.tables.single_table().is_some()
    }

    pub(super) fn wants(&self, name: &Name) -> bool {
        !is_system_database(&name.0)
            && self.scope.wants(name)
            && self.tables.wants(&name.0, &name.1)
    }

    /// Returns SQL that spares the server opening tables which cannot be wanted. It ignores case, so it may
    /// let more through.
    pub fn listing_condition(&self) -> String {
        let mut condition = String::new();
        for selection in [&self.tables, &self.scope.filter] {
            for (column, names) in ["TABLE_SCHEMA", "TABLE_NAME"]
                .iter()
                .zip(selection.literal_names())
            {
                // Servers fold the case of other letters in different ways.
                if let Some(names) = names.filter(|names| names.iter().all(|name| name.is_ascii()))
                {
                    let names = names
                        .iter()
                        .map(|name| sql::text(&name.to_ascii_lowercase()));
                    let list = Vec::from_iter(names).join(", ");
                    condition += &format!(" AND LOWER({column}) IN ({list})");
                }
            }
        }
        condition
    }

    /// Returns sets of patterns, each with a table to probe. A server hides the tables that an account
    /// cannot read, so its listing is complete only if it denies no table of some set. The table for a
    /// wildcard does not exist.
    pub fn probes(&self) -> VecDeque<VecDeque<(String, Name)>> {
        let mut all = [&self.tables, &self.scope.filter, &self.scope.privileges];
        all.sort_by_key(|selection| selection.is_all());
        all.iter()
            .map(|selection| selection.examples().into_iter().collect())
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
            ("replicate_wild_ignore_table", Some((database, table))) => {
                let name = (database.replace('\\', ""), table.replace('\\', ""));
                if service_tables::is_service_filter(&field, rule) {
                    return !self.wants(&name);
                }
                !database.contains('%') && !self.wants_some_of(&name.0)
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

    /// Returns the wanted tables of a listing, in order, and named as in the binlog. With
    /// `lower_case_table_names = 2`, only the listing keeps their case.
    pub fn tables(&self, listing: &Rows) -> Vec<Name> {
        let as_logged = |name: &String| {
            if self.scope.folds_case == Some(true) {
                fold_case(name)
            } else {
                name.clone()
            }
        };
        let names = listing
            .iter()
            .filter_map(|row| Some((as_logged(row.first()?), as_logged(row.get(1)?))));
        // The snapshot fails at such a table, because it would be incomplete without it.
        let is_displaced = |name: &Name| {
            self.tables.wants(&name.0, &name.1) && self.scope.displaced(name).is_some()
        };
        let mut names = Vec::from_iter(names.filter(|name| self.wants(name) || is_displaced(name)));
        names.sort();
        names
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

#[test]
fn listed_tables_have_the_case_of_their_row_events() {
    let listing = vec![vec!["Shop".to_owned(), "Orders".to_owned()]];
    for (folds_case, database, table) in [(false, "Shop", "Orders"), (true, "shop", "orders")] {
        let mut options = StreamOptions::default();
        options.source.folds_case = Some(folds_case);
        let target = Target::of(&Job::default(), &options).expect("valid");
        assert_eq!(target.tables(&listing), [(database.into(), table.into())]);
    }
}

#[test]
fn filters_of_managed_replicas_do_not_block_a_snapshot() {
    let target = Target::of(&Job::default(), &StreamOptions::default()).expect("valid");
    for (field, rules) in [
        (
            "Replicate_Ignore_Table",
            "mysql.plugin,mysql.rds_monitor,innodb_memcache.cache_policies",
        ),
        (
            "Replicate_Wild_Ignore_Table",
            r"mysql.\_\_%,information_schema.%,sys.%,innodb\_memcache.config\_options",
        ),
    ] {
        assert!(target.check_filter(field, rules).is_ok(), "{rules}");
        assert!(
            target
                .check_filter(field, &format!("{rules},shop.t"))
                .is_err()
        );
    }
}

#[test]
fn listing_is_limited_to_the_names_without_wildcards() {
    let condition = |tables: &str| {
        let options = StreamOptions {
            filter: tables.parse().expect("patterns"),
            ..StreamOptions::default()
        };
        let target = Target::of(&Job::default(), &options).expect("valid");
        target.listing_condition()
    };
    let shop = format!(" AND LOWER(TABLE_SCHEMA) IN ({})", sql::text("shop"));
    let orders = format!(" AND LOWER(TABLE_NAME) IN ({})", sql::text("orders"));
    assert_eq!(condition("Shop.Orders"), shop.clone() + &orders);
    assert_eq!(condition("shop.orders,shop.b*,!x.y"), shop);
    assert_eq!(condition("*.orders,café.orders"), orders);
    assert_eq!(condition("!shop.orders"), "");
}
