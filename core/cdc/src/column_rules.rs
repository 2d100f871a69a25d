//! Combines the column rules of a request and a token, and keeps them in step with renames.

use std::collections::BTreeSet;
use std::sync::Arc;

use kingbus_api::schema::TableDescription;
use kingbus_base::injected::{Bug, injected};
use kingbus_base::sql::Token;
use kingbus_rows::table_map::{Column, Table};
use kingbus_schema::filter::{TableRules, Treatment, column_pattern};
use kingbus_schema::{
    Ddl, Definition, History, Name, Renames, SchemaFollower, Selection, Statement, fold_case,
};

use crate::StreamOptions;
use crate::error::TableError;
use crate::snapshot::Layout;
use crate::table_cache::Scope;

/// The renames in the schema history, and those that the stream has seen itself.
#[derive(Clone, Debug, Default)]
pub(crate) struct SeenRenames {
    renames: Renames,
    schema_revision: Option<u64>,
    /// Without a history, renames from before the start of the stream are unknown.
    lacks_history: bool,
    history: Option<Arc<History>>,
    /// Whether the stream has started without a history, which its spelling check needs.
    awaits_spelling: bool,
    typo: Option<String>,
}

impl SeenRenames {
    pub(crate) fn new(options: &StreamOptions) -> SeenRenames {
        SeenRenames {
            renames: options.renames.clone(),
            awaits_spelling: options.history.is_none(),
            ..SeenRenames::default()
        }
    }
}

/// A sink's column rules, with the renames that its stream knows of. The default is no rules.
#[derive(Clone, Debug, Default)]
pub struct ColumnRules {
    selection: Box<Selection>,
    lacks_history: bool,
    history: Option<Arc<History>>,
}

impl ColumnRules {
    pub fn of(&self, table: &Name) -> Option<TableRules> {
        let definition = self
            .history
            .as_ref()
            .and_then(|history| history.last_definition(table, u64::MAX));
        let columns = definition.map(|(_, known)| {
            Vec::from_iter(known.columns.iter().map(|column| fold_case(&column.name)))
        });
        let mut rules = self.selection.table_rules(table, columns.as_deref())?;
        rules.may_hide_renamed |= self.lacks_history;
        Some(rules)
    }

    /// Returns the columns of a table that are known to be neither excluded nor masked.
    pub fn visible_columns(&self, table: &Name) -> Vec<String> {
        let history = self.history.as_ref();
        let definition = history.and_then(|history| history.last_definition(table, u64::MAX));
        let columns = definition.into_iter().flat_map(|(_, known)| &known.columns);
        columns
            .map(|column| column.name.clone())
            .filter(|name| self.selection.was_always_visible(table, name))
            .collect()
    }
}

impl Scope {
    /// Returns `None` unless the stream is that of a sink with column rules.
    pub(crate) fn sink_rules(&self) -> Option<ColumnRules> {
        (self.is_sink && self.filter.has_column_rules()).then(|| ColumnRules {
            selection: Box::new(self.filter.clone()),
            lacks_history: self.seen.lacks_history,
            history: self.seen.history.clone(),
        })
    }

    pub(crate) fn wants_column(&self, name: &Name, column: &str) -> bool {
        *self.treatment(name, column) != Treatment::Exclude
    }

    /// Whether any column rule may apply to a table.
    pub(crate) fn may_exclude_columns(&self, name: &Name) -> bool {
        self.has_rules_for(name)
            || self.filter.may_inherit_by_name(name)
            || self.privileges.may_inherit_by_name(name)
    }

    /// Whether the text of DDL on a table cannot reveal anything that is hidden.
    pub(crate) fn may_read_ddl(&self, name: &Name, statement: &Statement<'_>) -> bool {
        let is_hidden = |token: Token<'_>| match &token {
            Token::Name(word) => *self.treatment(name, word) != Treatment::Include,
            Token::Word(word) => *self.treatment(name, word) != Treatment::Include,
            _ => false,
        };
        self.privileges.permits(&name.0, &name.1)
            && self.check_table(name).is_ok()
            && !self.has_rules_for(name)
            && !(self.may_exclude_columns(name) && statement.scan().any(is_hidden))
    }

    /// Fails if a pattern is misspelled, or if a sink's table is an excluded one under another name. That may
    /// also be wanted, so leaving it out could lose rows.
    pub(crate) fn check_table(&self, name: &Name) -> Result<(), TableError> {
        if let Some(text) = &self.seen.typo {
            return Err(TableError::Misspelled(text.clone()));
        }
        if self.is_sink
            && let Some(excluded) = self.filter.excluded_relative(name)
        {
            return Err(TableError::relative_of_excluded(name, &excluded));
        }
        Ok(())
    }

    /// Returns the error for a table that a token has lost to an excluded one, if the stream asks for it.
    pub(crate) fn displaced(&self, name: &Name) -> Option<TableError> {
        let excluded = self.privileges.displaced_by(name)?;
        (self.filter.wants(&name.0, &name.1))
            .then(|| TableError::relative_of_excluded(name, &excluded))
    }

    /// Returns the selections whose exclusions follow data to other names.
    pub(crate) fn hiding_selections(&self) -> impl Iterator<Item = &Selection> {
        let follows_filter = self.is_sink || self.filter.has_column_rules();
        let both = [
            follows_filter.then_some(&self.filter),
            (!self.is_sink).then_some(&self.privileges),
        ];
        both.into_iter()
            .flatten()
            .filter(|one| one.has_exclusions())
    }

    fn has_rules_for(&self, (database, table): &Name) -> bool {
        self.filter.may_exclude_columns(database, table)
            || self.privileges.may_exclude_columns(database, table)
    }

    pub(crate) fn treatment(&self, name: &Name, column: &str) -> &Treatment {
        self.filter
            .treatment(name, column)
            .max(self.privileges.treatment(name, column))
    }

    /// Whether a column could get the value of one with a stricter rule, if they were in another order.
    pub(crate) fn may_expose(&self, name: &Name, logged: &Table) -> bool {
        let columns = logged.columns[..logged.width()].iter();
        let treatments = columns.map(|column| self.treatment(name, &column.name));
        // A constant shows no value.
        let shown = treatments.clone().min().filter(|one| one.identifies_rows());
        shown.is_some() && shown < treatments.max()
    }

    pub(crate) fn describe(&self, name: &Name, definition: &Definition) -> TableDescription {
        definition.describe(|column| self.treatment(name, column))
    }

    /// Finds a column unless it is hidden or masked, since its default and members reveal values.
    pub(crate) fn unmasked<'a>(
        &self,
        name: &Name,
        definition: &'a Definition,
        column: &str,
    ) -> Option<&'a kingbus_schema::Column> {
        let found = definition.columns.iter().find(|other| other.name == column);
        found.filter(|_| *self.treatment(name, column) == Treatment::Include)
    }

    /// Whether a snapshot may read a table in the order of its key. A reader would learn a masked key from
    /// the order of the rows, its position and key ranges. A sink's destination has only the order.
    pub(crate) fn may_read_by_key(&self, table: &Table) -> bool {
        let name = (table.database.clone(), table.name.clone());
        table.key.iter().all(|at| {
            let column = &table.columns[*at].name;
            *self.privileges.treatment(&name, column) == Treatment::Include
                && self.filter.treatment(&name, column).identifies_rows()
        })
    }

    /// Fails if one of a table's columns may be a hidden one under a new name.
    pub(crate) fn check_columns(&self, name: &Name, columns: &[Column]) -> Result<(), TableError> {
        if !self.seen.lacks_history {
            return Ok(());
        }
        let columns: Vec<_> = columns.iter().map(|column| &*column.name).collect();
        if self.privileges.misses_hidden_column(name, &columns)
            || self.is_unattended && self.filter.misses_hidden_column(name, &columns)
        {
            return Err(TableError::HiddenColumnMissing {
                database: name.0.clone(),
                table: name.1.clone(),
            });
        }
        Ok(())
    }

    /// Fails if one of a table's columns may have the values of a hidden one that has vanished.
    pub(crate) fn check_vanished(&self, name: &Name, columns: &[Column]) -> Result<(), TableError> {
        if !self.may_exclude_columns(name) {
            return Ok(());
        }
        let is_exposed = |(_, vanished): &(Name, String)| {
            let hidden = self.filter.treatment_of_vanished(name, vanished);
            let hidden = hidden.max(self.privileges.treatment_of_vanished(name, vanished));
            let mut treatments = columns
                .iter()
                .map(|column| self.treatment(name, &column.name));
            treatments.any(|shown| shown.identifies_rows() && shown < hidden)
        };
        let vanished = self.seen.renames.vanished_columns(name);
        let patterns =
            BTreeSet::from_iter(vanished.into_iter().filter(is_exposed).map(|(_, column)| {
                // A token must not learn the name of a column that is excluded for it.
                let is_named = *self.privileges.treatment(name, &column) != Treatment::Exclude;
                column_pattern(name, is_named.then_some(&column))
            }));
        if patterns.is_empty() {
            return Ok(());
        }
        Err(TableError::HiddenColumnVanished {
            table: format!("{}.{}", name.0, name.1),
            pattern: Vec::from_iter(patterns).join(","),
        })
    }

    /// Fails if a table may be a hidden one under another name, and no read has shown its definition.
    pub(crate) fn check_origin(
        &self,
        name: &Name,
        has_lookalike: bool,
        schema: &SchemaFollower,
        number: u64,
    ) -> Result<(), TableError> {
        if let Some(history) = schema.history()
            && self.hiding_selections().any(|one| !one.names_table(name))
            && history.has_no_definition(name, number)
            && (has_lookalike || history.is_unlogged(name, number))
        {
            // A sink knows more about an exact copy.
            self.check_table(name)?;
            return Err(TableError::UnknownOrigin {
                table: format!("{}.{}", name.0, name.1),
            });
        }
        Ok(())
    }

    /// Returns the databases that would show if unlogged DDL had replaced a table with a hidden one that
    /// `fits` its rows.
    pub(crate) fn lookalike_databases(
        &self,
        name: &Name,
        schema: &SchemaFollower,
        fits: impl Fn(&Definition) -> bool,
    ) -> BTreeSet<String> {
        let Some(history) = schema.history() else {
            return BTreeSet::new();
        };
        self.hiding_selections()
            .flat_map(|one| one.lookalike_databases(name, history, &fits))
            .collect()
    }

    /// Applies the rules as of transaction `number`.
    pub(crate) fn follow_schema(&mut self, schema: &SchemaFollower, number: u64) {
        if !self.has_exclusions() {
            return;
        }
        self.seen.lacks_history = schema.history().is_none();
        if let Some(history) = schema.history()
            && self.seen.schema_revision != Some(schema.revision())
        {
            self.seen.schema_revision = Some(schema.revision());
            self.seen.renames.extend(history.renames());
            self.seen.history = schema.shared_history();
            if std::mem::take(&mut self.seen.awaits_spelling) {
                let enforced = [Some(&self.privileges), self.is_sink.then_some(&self.filter)];
                let mut enforced = enforced.into_iter().flatten();
                self.seen.typo = enforced.find_map(|one| one.clone().revealing_typo(history));
            }
        }
        self.apply_renames(number);
    }

    pub(crate) fn follow_ddl(&mut self, ddl: &Ddl<'_>, statement: &Statement<'_>, number: u64) {
        if !self.has_exclusions() {
            return;
        }
        self.seen.renames.follow(number, ddl);
        let before = self.seen.history.clone().unwrap_or_default();
        if number > before.until {
            self.seen
                .renames
                .follow_tables(number, ddl, statement, &before);
        }
        self.apply_renames(number);
    }

    /// Takes note of a table on the query server, where unlogged DDL may have added an expression.
    pub(crate) fn follow_layout(
        &mut self,
        name: &Name,
        layout: &Layout,
        schema: &SchemaFollower,
        number: u64,
    ) {
        self.seen.renames.note_expressions(name, &layout.ddl);
        self.apply_renames(number);
        self.follow_columns(name, &layout.all_columns, schema, number);
    }

    /// Takes note of a table's columns in a table map or on the query server. After unlogged DDL, their
    /// names differ from the history's.
    pub(crate) fn follow_columns(
        &mut self,
        name: &Name,
        columns: &[Column],
        schema: &SchemaFollower,
        number: u64,
    ) {
        let columns: Vec<_> = columns.iter().map(|column| &*column.name).collect();
        let Some(history) = schema.history().filter(|_| self.has_exclusions()) else {
            return;
        };
        let earlier = history.last_definition(name, number);
        let renames = &mut self.seen.renames;
        renames.note_unlogged_table(number, name, &columns, history);
        if let Some((_, earlier)) = earlier {
            renames.note_replacement(number, name, (earlier, &columns), history);
        }
        self.apply_renames(number);
        if let Some((since, earlier)) = earlier
            && self.may_exclude_columns(name)
        {
            let vanished = self.seen.renames.infer(number, name, earlier, &columns);
            // The history has its own record of what the source has lost. A query server may continue
            // without the column, so a confirmation lasts until the table's next definition.
            self.seen
                .renames
                .note_vanished(since, name, since, &vanished);
            self.apply_renames(number);
        }
    }

    fn apply_renames(&mut self, number: u64) {
        if injected(Bug::RenamesIgnored) {
            return;
        }
        self.filter.follow_renames(&self.seen.renames, number);
        // A sink's privileges leave out only the `mysql` database. It would skip a supposed copy unnoticed.
        if !self.is_sink {
            self.privileges.follow_renames(&self.seen.renames, number);
        }
    }

    pub(crate) fn has_column_rules(&self) -> bool {
        self.filter.has_column_rules() || self.privileges.has_column_rules()
    }

    fn has_exclusions(&self) -> bool {
        self.filter.has_exclusions() || self.privileges.has_exclusions()
    }
}
