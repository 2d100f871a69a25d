//! Describes a table to consumers, in DDL lines and in `GET /v1/schema`.

use kingbus_api::schema::{ColumnDescription, KnownTable, TableDescription};

use super::history::State;
use super::{Definition, History, Name, SourceTraits, fold_case, is_system_database};
use crate::Selection;

impl History {
    /// Whether a table, or one of its columns (in lower case), is known not to exist.
    pub(crate) fn lacks(&self, name: &Name, column: Option<&str>) -> bool {
        match self.now(name) {
            State::Absent => true,
            State::Unknown | State::Presumed(..) => false,
            State::Known(known) => column.is_some_and(|column| {
                known
                    .columns
                    .iter()
                    .all(|other| fold_case(&other.name) != column)
            }),
        }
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
        let [filter, privileges] =
            [filter, privileges].map(|one| one.for_source(source.folds_case));
        let selected = self.definitions().filter(|((database, table), _)| {
            !is_system_database(database)
                && filter.wants(database, table)
                && privileges.permits(database, table)
        });
        let tables = selected.map(|((database, table), known)| {
            let is_visible = |column: &str| !privileges.excludes_column(database, table, column);
            let definition = known.map(|known| known.describe(is_visible));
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
    /// Describes the columns whose names are wanted.
    pub fn describe(&self, is_wanted: impl Fn(&str) -> bool) -> TableDescription {
        let columns = self.columns.iter().filter(|column| is_wanted(&column.name));
        let columns = columns.map(|column| ColumnDescription {
            name: column.name.clone(),
            column_type: column.column_type.clone(),
            nullable: column.nullable,
        });
        let key = self.key().into_iter().map(|at| &self.columns[at].name);
        let key: Option<_> = key
            .map(|name| is_wanted(name).then(|| name.clone()))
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
