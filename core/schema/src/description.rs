//! Describes a table to consumers, in DDL lines and in `GET /v1/schema`.

use kingbus_api::schema::{ColumnDescription, KnownTable, TableDescription};
use kingbus_api::sink_tables::TableSet;

use super::history::State;
use super::{Definition, History, Name, SourceTraits, fold_case, is_system_database};
use crate::Selection;
use crate::filter::Treatment;
use crate::provenance::Fact;

impl History {
    /// Whether a table, or one of its columns (in lower case), is known never to have existed.
    pub fn never_had(&self, name: &Name, column: Option<&str>) -> bool {
        let is_it = |table: &Name| self.key(table) == self.key(name);
        if self.now(name) == State::Absent {
            let database = (name.0.clone(), String::new());
            let was_dropped = |name| self.renames.since(name, Fact::Dropped).is_some();
            let later = self.renames.later_names(name, u64::MAX);
            if was_dropped(&database) || later.iter().any(was_dropped) {
                return false;
            }
            if column.is_none() {
                return later.len() == 1;
            }
        }
        column.is_some_and(|column| {
            self.lacks_column(name, column) && !self.may_have_had_column(is_it, column)
        })
    }

    /// Whether it has every selected table of a group.
    pub fn lists_all(&self, group: &TableSet, selection: &Selection) -> bool {
        let is_listed = |tables: &TableSet| {
            self.is_complete || (tables.database()).is_some_and(|name| self.knows_all_of(name))
        };
        selection.within(group).iter().all(is_listed)
    }

    /// Whether a table is known to have a key that identifies its selected rows, or not to exist.
    pub fn has_key_or_is_gone(&self, name: &Name, selection: &Selection) -> bool {
        let identifies = |column: &String| selection.treatment(name, column).identifies_rows();
        match self.now(name) {
            State::Absent => true,
            State::Unknown | State::Presumed(..) => false,
            State::Known(known) => {
                (known.key_names()).is_some_and(|key| !key.is_empty() && key.iter().all(identifies))
            }
        }
    }

    /// Whether a listed table may have had this column, among those whose present or former name `matches`.
    pub(crate) fn may_have_had_column(
        &self,
        matches: impl Fn(&Name) -> bool,
        column: &str,
    ) -> bool {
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

    /// A column also exists under its former names, and if it was dropped.
    fn lacks_column(&self, name: &Name, column: &str) -> bool {
        match self.now(name) {
            State::Absent => true,
            State::Unknown | State::Presumed(..) => false,
            State::Known(known) => {
                let former = self.renames.former_names(name, u64::MAX);
                let was_dropped = |table| {
                    self.renames
                        .since(table, Fact::DroppedColumn(column))
                        .is_some()
                        || self.renames.has_vanished(table, column)
                };
                !former.tables.iter().any(was_dropped)
                    && !former.renamed_columns().any(|(old, _)| old == column)
                    && known
                        .columns
                        .iter()
                        .all(|other| fold_case(&other.name) != column)
            }
        }
    }

    /// Returns the listed tables of a database that may exist at a transaction.
    pub fn tables_in(&self, database: &str, number: u64) -> impl Iterator<Item = &Name> {
        let tables = self.tables.range((database.to_owned(), String::new())..);
        tables
            .map_while(move |(name, _)| (name.0 == database).then_some(name))
            .filter(move |name| *self.state_at(name, number) != State::Absent)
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
        self.list_each(None, filter, privileges, source).collect()
    }

    /// The same, one at a time. With a transaction, they are those that are known to have existed after it.
    pub fn list_each(
        &self,
        after: Option<u64>,
        filter: Selection,
        privileges: Selection,
        source: SourceTraits,
    ) -> impl Iterator<Item = KnownTable> + Send {
        let mut tables: Vec<(&Name, Option<&Definition>)> = match after {
            None => self.definitions().collect(),
            Some(number) => {
                let all = self
                    .tables
                    .keys()
                    .map(|name| (name, self.at(name, number).0));
                all.filter(|(_, definition)| definition.is_some()).collect()
            }
        };
        let [filter, mut privileges] =
            [filter, privileges].map(|one| one.for_source(source.folds_case));
        privileges.follow_renames(&self.renames, u64::MAX);
        tables.retain(|((database, table), _)| {
            !is_system_database(database)
                && filter.wants(database, table)
                && !filter.omits_service_table(&(database.clone(), table.clone()))
                && privileges.permits(database, table)
        });
        tables
            .into_iter()
            .map(move |(name @ (database, table), known)| {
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
            })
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
    use crate::merge::tests::tracked;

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
