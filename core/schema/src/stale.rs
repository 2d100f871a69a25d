//! Decides which tables DDL makes stale for a consumer that only upserts and deletes rows, and that
//! reads a missing column as NULL. Whatever is not known to be harmless makes a table stale.

use kingbus_api::sink_tables::{StaleReason, TableSet};
use kingbus_base::sql::Token;

use super::charsets::is_same_name;
use super::column::position;
use super::definition::Scope;
use super::grammar::{Alteration, ColumnClause};
use super::history::State;
use super::indexes::IndexKind;
use super::widening::{has_same_schema, holds_all_values};
use super::{
    Column, Ddl, DdlKind, Definition, Family, History, Name, Statement, TableEffect, sql_mode,
};

/// A conversion to one of these engines keeps all rows.
const DURABLE_ENGINES: [&str; 3] = ["InnoDB", "MyISAM", "Aria"];

/// What it takes to tell whether DDL affects a consumer's copy.
#[derive(Clone, Copy)]
pub struct Consumer<'a> {
    /// Whether it receives a column.
    pub is_visible: &'a dyn Fn(&Name, &str) -> bool,
    /// Whether the bytes of a key depend on the exact types of its columns.
    pub has_typed_keys: bool,
    /// Whether a table that is named like a shadow table has the rows of its original when it replaces that.
    pub trusts_cutovers: bool,
}

/// A table that DDL changes, as a consumer sees it.
pub(crate) struct Altered<'a> {
    pub(crate) table: &'a Name,
    pub(crate) history: Option<&'a History>,
    pub(crate) consumer: Consumer<'a>,
    /// Whether the statement's `sql_mode` applies to the rows.
    pub(crate) may_be_strict: bool,
}

impl Ddl<'_> {
    /// Returns what this DDL of transaction `number` makes stale. The history need not include the
    /// transaction.
    pub fn stale_tables(
        &self,
        statement: &Statement<'_>,
        history: Option<&History>,
        number: u64,
        consumer: Consumer<'_>,
    ) -> Vec<(TableSet, StaleReason)> {
        match self {
            Ddl::Unreadable => return vec![(TableSet::All, StaleReason::UnknownDdl)],
            Ddl::DropDatabase(name)
            | Ddl::Database {
                name,
                replaces: true,
                ..
            } => {
                return vec![(TableSet::Database(name.clone()), StaleReason::Dropped)];
            }
            Ddl::Repair(tables) => {
                let tables = tables.iter().cloned().map(TableSet::Table);
                return tables
                    .map(|table| (table, StaleReason::KeyChanged))
                    .collect();
            }
            _ => {}
        }
        let before = |table: &Name| match history {
            Some(history) => history.state_at(table, number.saturating_sub(1)),
            None => &State::Unknown,
        };
        let was_absent = |table: &Name| *before(table) == State::Absent;
        let mut stale = Vec::new();
        for effect in self.effects() {
            let table = &effect.table;
            let reason = match effect.kind {
                DdlKind::Drop | DdlKind::Replace if !was_absent(table) => {
                    Some(StaleReason::Dropped)
                }
                DdlKind::Drop => None,
                DdlKind::Create | DdlKind::Replace => {
                    self.has_query().then_some(StaleReason::Statement)
                }
                DdlKind::Alter if self.reorganizes_list() => Some(StaleReason::Partition),
                DdlKind::Alter => {
                    let altered = Altered {
                        table,
                        history,
                        consumer,
                        may_be_strict: true,
                    };
                    self.alter_reason(statement, &altered, before(table).known())
                }
                DdlKind::Rename => match self.cutover().zip(history) {
                    Some(((original, shadow), history))
                        if consumer.trusts_cutovers && original == table =>
                    {
                        history.cutover_reason(table, shadow, number, consumer)
                    }
                    Some(_) | None => rename_reason(&effect, was_absent),
                },
                DdlKind::Truncate => Some(StaleReason::Truncated),
                DdlKind::ExchangePartition
                | DdlKind::DropPartition
                | DdlKind::TruncatePartition
                | DdlKind::DiscardTablespace
                | DdlKind::ImportTablespace => Some(StaleReason::Partition),
            };
            stale.extend(reason.map(|reason| (TableSet::Table(effect.table), reason)));
        }
        stale
    }

    /// Returns the table in which this DDL changes the default of a key column. That changes the keys
    /// of a sink whose schemas have defaults.
    pub fn changed_key_default(
        &self,
        statement: &Statement<'_>,
        history: &History,
        number: u64,
    ) -> Option<Name> {
        let Ddl::Alter { table, .. } = self else {
            return None;
        };
        let before = history.state_at(table, number.saturating_sub(1)).known()?;
        let alteration = self.row_preserving_alteration(Some(before), statement)?;
        let after = before.alter(&alteration, &scope(statement, table))?;
        before
            .key_defaults()
            .ne(after.key_defaults())
            .then(|| table.clone())
    }

    fn has_query(&self) -> bool {
        let Ddl::Create { body, .. } = self else {
            return false;
        };
        let starts_rows =
            |pair: &[Token<'_>]| pair[0].is("VALUES") && pair[1] == Token::Symbol('(');
        body.contains(&["SELECT", "TABLE", "VALUES ROW"]) || body.0.windows(2).any(starts_rows)
    }

    /// The server silently deletes the rows whose values the new partitions do not list.
    fn reorganizes_list(&self) -> bool {
        let Ddl::Alter { clauses, .. } = self else {
            return false;
        };
        clauses.contains(&["REORGANIZE PARTITION"]) && clauses.contains(&["VALUES IN"])
    }

    pub(crate) fn alter_reason(
        &self,
        statement: &Statement<'_>,
        altered: &Altered<'_>,
        before: Option<&Definition>,
    ) -> Option<StaleReason> {
        let Some(alteration) = self.row_preserving_alteration(before, statement) else {
            return Some(StaleReason::KeyChanged);
        };
        let Some(before) = before.filter(|known| !known.is_partial) else {
            return reason_without_definition(&alteration, statement, &|column| {
                altered.is_visible(column)
            });
        };
        match before.alter(&alteration, &scope(statement, altered.table)) {
            Some(after) => altered.compare(before, &after, &alteration, statement),
            None => Some(StaleReason::KeyChanged),
        }
    }

    /// Returns `None` if the statement is not understood or may remove rows.
    pub(crate) fn row_preserving_alteration(
        &self,
        before: Option<&Definition>,
        statement: &Statement<'_>,
    ) -> Option<Alteration<'_>> {
        let clauses = match self {
            Ddl::Index { statement, .. } => return Alteration::index_statement(*statement),
            Ddl::Alter {
                clauses,
                ignores_errors: false,
                ..
            } => *clauses,
            _ => return None,
        };
        if statement.is_uncertain
            || clauses.contains(&["REPAIR PARTITION", "UNION"])
            || before.is_none() && clauses.contains(&["IF EXISTS"])
        {
            return None;
        }
        let has_column =
            |name: &str| before.is_some_and(|known| position(&known.columns, name).is_some());
        let is_durable = |engine| {
            DURABLE_ENGINES
                .iter()
                .any(|name| is_same_name(name, engine))
        };
        Alteration::alter_table(clauses, statement, &has_column)
            .filter(|alteration| alteration.engine.is_none_or(is_durable))
    }
}

fn scope<'a>(statement: &'a Statement<'_>, table: &'a Name) -> Scope<'a> {
    Scope {
        statement,
        table,
        database_charset: None,
        session_charset: None,
    }
}

fn rename_reason(effect: &TableEffect, was_absent: impl Fn(&Name) -> bool) -> Option<StaleReason> {
    match (&effect.from, &effect.to) {
        (None, None) => None,
        (Some(from), _) if *from == effect.table => None,
        _ if !was_absent(&effect.table) => Some(StaleReason::Renamed),
        (Some(from), _) if !was_absent(from) => Some(StaleReason::NotRead),
        // A view was renamed.
        _ => None,
    }
}

/// Any existing column or index may belong to the key.
fn reason_without_definition(
    alteration: &Alteration<'_>,
    statement: &Statement<'_>,
    is_visible: &dyn Fn(&str) -> bool,
) -> Option<StaleReason> {
    let keeps_key = alteration.columns.iter().all(|clause| clause.old.is_none())
        && alteration
            .indexes
            .iter()
            .all(|index| index.kind == IndexKind::Other)
        && alteration.dropped_columns.is_empty()
        && alteration.renamed_columns.is_empty()
        && alteration.dropped_indexes.is_empty()
        && alteration.dropped_constraints.is_empty()
        && !alteration.changes_collations(statement)
        && alteration.period.is_none();
    if !keeps_key {
        return Some(StaleReason::KeyChanged);
    }
    adds_values(alteration, is_visible).then_some(StaleReason::Altered)
}

impl Altered<'_> {
    fn compare(
        &self,
        before: &Definition,
        after: &Definition,
        alteration: &Alteration<'_>,
        statement: &Statement<'_>,
    ) -> Option<StaleReason> {
        if !self.keeps_key(before, after) {
            return Some(StaleReason::KeyChanged);
        }
        // An expression can depend on a hidden column, a collation or a display width, and be part of the
        // key.
        let mut redefined = alteration.columns.iter().filter_map(|clause| clause.old);
        if before.has_generated
            && (alteration.changes_collations(statement)
                || redefined.any(|column| self.may_be_input(column)))
        {
            return Some(StaleReason::KeyChanged);
        }
        let is_strict = self.may_be_strict
            && statement.sql_mode & sql_mode::STRICT != 0
            && !before.has_other_engine
            && !after.has_other_engine;
        let key = self.record_key(before);
        let mut is_altered = adds_values(alteration, &|column| self.is_visible(column));
        for column in &before.columns {
            if self.is_visible(&column.name) && !is_kept(column, after, alteration, is_strict) {
                if key.contains(&column) {
                    return Some(StaleReason::KeyChanged);
                }
                is_altered = true;
            }
        }
        // A hidden column that takes the name of another one hides that name.
        is_altered |= alteration
            .renames()
            .any(|(_, new)| position(&before.columns, new).is_some());
        is_altered.then_some(StaleReason::Altered)
    }

    /// Whether records have the same key, as long as its columns keep their values.
    pub(crate) fn keeps_key(&self, before: &Definition, after: &Definition) -> bool {
        let [old, new] = [before, after].map(|table| self.record_key(table));
        let is_same = |(old, new): (&&Column, &&Column)| {
            old.name == new.name && (!self.consumer.has_typed_keys || has_same_schema(old, new))
        };
        old.len() == new.len() && old.iter().zip(&new).all(is_same)
    }

    /// Records have no key if a part of it is hidden.
    fn record_key<'a>(&self, table: &'a Definition) -> Vec<&'a Column> {
        let columns = Vec::from_iter(table.key().into_iter().map(|at| &table.columns[at]));
        if !columns.iter().all(|column| self.is_visible(&column.name)) {
            return Vec::new();
        }
        columns
    }

    fn is_visible(&self, column: &str) -> bool {
        (self.consumer.is_visible)(self.table, column)
    }

    fn may_be_input(&self, column: &str) -> bool {
        let history = self.history.filter(|history| !history.lacks_lineage);
        history.is_none_or(|history| {
            history
                .renames
                .former_names(self.table, u64::MAX)
                .is_input(column)
        })
    }
}

fn adds_values(alteration: &Alteration<'_>, is_visible: &dyn Fn(&str) -> bool) -> bool {
    let is_null = |clause: &ColumnClause<'_>| {
        clause.nullable == Some(true)
            && !clause.has_default
            && !alteration
                .defaults
                .iter()
                .any(|(name, _)| is_same_name(name, clause.name))
            && !clause.is_generated
            && !clause.attributes.is_auto_increment
    };
    let mut added = alteration
        .columns
        .iter()
        .filter(|clause| clause.old.is_none());
    added.any(|clause| is_visible(clause.name) && !is_null(clause))
}

/// Whether a column keeps its name and all of its values.
fn is_kept(old: &Column, after: &Definition, alteration: &Alteration<'_>, is_strict: bool) -> bool {
    let is_it = |name: &str| is_same_name(name, &old.name);
    let Some(new) = after.columns.iter().find(|new| new.name == old.name) else {
        return false;
    };
    if alteration.dropped_columns.iter().copied().any(is_it)
        || alteration.renames().any(|(from, _)| is_it(from))
    {
        return false;
    }
    let is_converted = alteration.converts.is_some() && has_charset(old);
    match alteration
        .columns
        .iter()
        .find(|clause| clause.old.is_some_and(is_it))
    {
        Some(clause) => !clause.is_generated && holds_all_values(old, new, is_strict),
        None if is_converted => holds_all_values(old, new, is_strict),
        None => old.nullable == new.nullable,
    }
}

fn has_charset(column: &Column) -> bool {
    matches!(column.family, Family::Text | Family::Enum | Family::Set)
}
