//! Describes a table to consumers, in DDL lines and in `GET /v1/schema`.

use kingbus_api::schema::{ColumnDescription, KnownTable, TableDescription};

use super::history::State;
use super::{Definition, History, Name, SourceTraits, is_system_database};
use crate::Selection;
use crate::filter::Treatment;

impl History {
    /// Whether a table, or one of its columns (in lower case), is known not to exist. A column also exists
    /// under its former names, and those of its table.
    pub(crate) fn lacks(&self, name: &Name, column: Option<&str>) -> bool {
        let Some(column) = column else {
            return self.now(name) == State::Absent;
        };
        self.lacks_column(name, column)
            && !self.may_have_column(|table| self.key(table) == self.key(name), column)
    }

    /// Whether a listed table may have this column, among those whose present or former name `matches`.
    pub(crate) fn may_have_column(&self, matches: impl Fn(&Name) -> bool, column: &str) -> bool {
        let has_matched = |table: &Name| {
            self.renames.affect(table)
                && self
                    .renames
                    .former_names(table, u64::MAX)
                    .tables
                    .iter()
                    .any(&matches)
        };
        self.tables.keys().any(|table| {
            (matches(table) || has_matched(table)) && !self.lacks_column(table, column)
        })
    }

    fn lacks_column(&self, name: &Name, column: &str) -> bool {
        match self.now(name) {
            State::Absent => true,
            State::Unknown | State::Presumed(..) => false,
            State::Known(known) => {
                let former = self.renames.former_names(name, u64::MAX);
                known
                    .columns
                    .iter()
                    .all(|other| !former.of_column(&other.name).contains(column))
            }
        }
    }

    /// Returns the listed tables of a database that may exist at a transaction.
    pub fn tables_in(&self, database: &str, number: u64) -> impl Iterator<Item = &Name> {
        self.tables
            .keys()
            .filter(move |name| name.0 == database && *self.state_at(name, number) != State::Absent)
    }

    /// Returns the tables that have a cascading foreign key at a transaction.
    pub fn cascading_at(&self, number: u64) -> impl Iterator<Item = &Name> {
        self.tables
            .keys()
            .filter(move |name| self.at(name, number).0.is_some_and(Definition::has_cascade))
    }

    /// Returns the selected tables outside the system databases.
    pub fn list(
        &self,
        filter: Selection,
        privileges: Selection,
        source: SourceTraits,
    ) -> Vec<KnownTable> {
        self.select(self.definitions(), filter, privileges, source)
    }

    /// The same for the tables that are known to have existed after transaction `number`.
    pub fn list_at(
        &self,
        number: u64,
        filter: Selection,
        privileges: Selection,
        source: SourceTraits,
    ) -> Vec<KnownTable> {
        let all = self
            .tables
            .keys()
            .map(|name| (name, self.at(name, number).0));
        let known = all.filter(|(_, definition)| definition.is_some());
        self.select(known, filter, privileges, source)
    }

    fn select<'a>(
        &self,
        tables: impl Iterator<Item = (&'a Name, Option<&'a Definition>)>,
        filter: Selection,
        privileges: Selection,
        source: SourceTraits,
    ) -> Vec<KnownTable> {
        let [filter, mut privileges] =
            [filter, privileges].map(|one| one.for_source(source.folds_case));
        privileges.follow_renames(&self.renames, u64::MAX);
        let selected = tables.filter(|((database, table), _)| {
            !is_system_database(database)
                && filter.wants(database, table)
                && !filter.omits_service_table(&(database.clone(), table.clone()))
                && privileges.permits(database, table)
        });
        let tables = selected.map(|(name @ (database, table), known)| {
            let definition =
                known.map(|known| known.describe(|column| privileges.treatment(name, column)));
            let columns = definition.iter().flat_map(|definition| &definition.columns);
            KnownTable {
                database: database.clone(),
                table: table.clone(),
                columns: columns.map(|column| column.name.clone()).collect(),
                definition,
                unlogged_cascades: !source.logs_cascades
                    && known.is_some_and(Definition::has_cascade),
            }
        });
        tables.collect()
    }
}

impl Definition {
    /// Describes the columns as a consumer receives them.
    pub fn describe<'a>(&self, treatment: impl Fn(&str) -> &'a Treatment) -> TableDescription {
        let columns = self.columns.iter().filter_map(|column| {
            let column_type = match treatment(&column.name) {
                Treatment::Include => column.column_type.clone(),
                Treatment::Hash(_) => Some("char(64)".to_owned()),
                Treatment::Constant(_) => Some("text".to_owned()),
                Treatment::Exclude => return None,
            };
            Some(ColumnDescription {
                name: column.name.clone(),
                column_type,
                nullable: column.nullable,
            })
        });
        let key = self.key().into_iter().map(|at| &self.columns[at].name);
        let key: Option<_> = key
            .map(|name| treatment(name).identifies_rows().then(|| name.clone()))
            .collect();
        TableDescription {
            columns: columns.collect(),
            primary_key: key.unwrap_or_default(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::merge::tests::{ddl, tracked};

    #[test]
    fn column_pattern_still_matches_after_its_table_is_renamed() {
        let mut history = tracked(&[("t", "a INT, secret INT")]);
        ddl(&mut history, 12, "RENAME TABLE t TO u");
        let selection = "!d.t"
            .parse::<Selection>()
            .and_then(|tables| tables.without_columns("d.t.secret,d.t.typo"));
        let unmatched = selection
            .expect("valid")
            .unmatched_exclusions(&history, &Selection::default());
        assert_eq!(unmatched, ["d.t", "d.t.typo"]);
    }

    #[test]
    fn column_that_no_table_of_a_pattern_has_is_unmatched() {
        let history = tracked(&[("t", "a INT"), ("u", "email TEXT")]);
        let masks =
            Selection::default().with_masks("d.*.email,d.*.emial,*.t.email,d.*.later*", "k");
        let unmatched = masks.expect("valid").unmatched_wildcards(&history);
        assert_eq!(unmatched, ["d.*.emial", "*.t.email"]);
    }

    #[test]
    fn listing_has_only_what_the_token_may_read() {
        let history = tracked(&[
            ("t", "a INT, secret INT, PRIMARY KEY (a, secret)"),
            ("secrets", "a INT"),
        ]);
        let privileges = "d.t"
            .parse::<Selection>()
            .and_then(|tables| tables.without_columns("d.t.secret"));
        let listed = history.list(
            Selection::default(),
            privileges.expect("valid"),
            SourceTraits::default(),
        );
        let text = serde_json::to_string(&listed).expect("JSON");
        assert!(
            listed[0].columns == ["a"] && !text.contains("secret"),
            "{text}"
        );
    }
}
