//! Applies DDL to a table's definition as the server does. `None` means that the result cannot be
//! determined. A definition is [stored](super::stored).

use kingbus_base::fingerprint::Fingerprint;
use serde::{Deserialize, Serialize};

use super::Name;
use super::charsets::{fold_case, is_same_name};
use super::column::{Column, Family, StringType, position};
use super::foreign_keys::ForeignKeys;
use super::grammar::{Alteration, ColumnClause, Position, ROW_END};
use super::indexes::{Indexes, Rebuild};
use super::statement::sql_mode::{NO_ENGINE_SUBSTITUTION, OMITS_OPTIONS};
use super::statement::{Author, Statement};

/// MySQL's limit on columns per table.
const COLUMNS_MAX: usize = 4_096;

/// The column of a generated invisible primary key, and the first version that has them.
const GENERATED_KEY: &str = "my_row_id";
const GENERATED_KEY_SINCE: u32 = 80_030;

/// The metadata of a table that a table map omits with MINIMAL row metadata.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Definition {
    pub columns: Vec<Column>,
    /// The default for columns without their own.
    pub charset: Option<String>,
    pub(crate) indexes: Indexes,
    pub(crate) foreign_keys: ForeignKeys,
    /// A storage engine other than InnoDB was named.
    pub(crate) has_other_engine: bool,
    pub(crate) is_partitioned: bool,
    /// It derives from the first stored form, which has no attributes and no secondary indexes.
    pub(crate) is_partial: bool,
    /// It has or had a generated column. The stored forms before cluster version 5 lose this.
    #[serde(skip)]
    pub(crate) has_generated: bool,
    #[serde(skip)]
    pub(crate) lacks_defaults: bool,
}

/// What the result of DDL depends on, apart from the table's definition.
pub(crate) struct Scope<'a> {
    pub(crate) statement: &'a Statement<'a>,
    pub(crate) table: &'a Name,
    /// The character set of the table's database.
    pub(crate) database_charset: Option<&'a str>,
    /// `@@character_set_database`.
    pub(crate) session_charset: Option<&'a str>,
}

/// A column of the altered table, with its name before the statement if it existed.
type Slot<'a> = (&'a str, Column);

impl Definition {
    /// Returns the columns of the primary key in key order. As in a table map, it may be a unique
    /// key that the server uses in place of a declared one.
    pub fn key(&self) -> Vec<usize> {
        self.known_key().unwrap_or_default()
    }

    /// Returns their names in lower case, unless the key may be unknown.
    pub fn key_names(&self) -> Option<Vec<String>> {
        let key = self.known_key().filter(|_| !self.is_partial)?;
        Some(
            key.iter()
                .map(|at| fold_case(&self.columns[*at].name))
                .collect(),
        )
    }

    pub fn unique_keys(&self) -> usize {
        self.indexes.unique_count()
    }

    /// Hashes everything that affects how rows are decoded.
    pub fn fingerprint(&self) -> u64 {
        Fingerprint::of(&(&self.columns, self.key(), self.unique_keys()))
    }

    /// Whether a foreign key of this table has the action CASCADE or SET NULL.
    pub fn has_cascade(&self) -> bool {
        self.foreign_keys.has_cascade()
    }

    pub(crate) fn create(alteration: &Alteration<'_>, scope: &Scope<'_>) -> Option<Definition> {
        let Statement {
            author, sql_mode, ..
        } = *scope.statement;
        let is_abridged = author != Author::Client && sql_mode & OMITS_OPTIONS != 0;
        // The server's text also lacks the character set for a copy of a temporary table.
        let may_omit_options =
            is_abridged || author == Author::Either && scope.statement.may_use_temporary_table;
        let charset = scope.database_charset.filter(|_| !may_omit_options);
        let empty = Definition {
            charset: charset.map(str::to_owned),
            ..Definition::default()
        };
        let mut new = empty.alter(alteration, scope)?;
        // Any of them may have lost its `USING HASH`.
        if is_abridged && scope.statement.flavor.is_mariadb() {
            new.indexes.doubt_all();
            new.known_key()?;
        }
        Some(new)
    }

    /// Returns the result of `CREATE TABLE ... LIKE`.
    pub(crate) fn like(&self, statement: &Statement<'_>) -> Option<Definition> {
        let mut new = Definition {
            foreign_keys: ForeignKeys::default(),
            ..self.clone()
        };
        if statement.flavor.is_mariadb() {
            new.indexes
                .copy_as_mariadb(&new.columns, new.has_other_engine);
        }
        new.known_key()?;
        Some(new)
    }

    pub(crate) fn alter(
        &self,
        alteration: &Alteration<'_>,
        scope: &Scope<'_>,
    ) -> Option<Definition> {
        (alteration.columns.len() <= COLUMNS_MAX).then_some(())?;
        // MariaDB rearranges the implicit columns of a system-versioned table.
        let is_implicit = |last: &Column| last.name == ROW_END && last.attributes.is_invisible;
        (!self.columns.last().is_some_and(is_implicit)).then_some(())?;
        let is_mariadb = scope.statement.flavor.is_mariadb();
        let convert_default = if is_mariadb {
            scope.database_charset
        } else {
            scope.session_charset
        };
        let converts = alteration
            .converts
            .as_ref()
            .map(|to| to.resolve(convert_default));
        let charset = alteration
            .charset
            .as_ref()
            .map(|to| to.resolve(scope.database_charset));
        let is_other_engine =
            |name| !is_same_name(name, "InnoDB") && !is_same_name(name, "innobase");
        let mut new = Definition {
            columns: Vec::new(),
            charset: match (charset, converts) {
                (Some(one), Some(other)) if one != other => return None,
                (charset, converts) => charset.or(converts).unwrap_or_else(|| self.charset.clone()),
            },
            indexes: self.indexes.clone(),
            foreign_keys: self.foreign_keys.clone(),
            has_other_engine: alteration
                .engine
                .map_or(self.has_other_engine, is_other_engine),
            is_partitioned: alteration.is_partitioned.unwrap_or(self.is_partitioned),
            is_partial: self.is_partial,
            lacks_defaults: self.lacks_defaults,
            has_generated: self.has_generated
                || alteration.columns.iter().any(|clause| clause.is_generated),
        };
        let mut slots =
            self.altered_columns(alteration, new.charset.as_deref(), scope.statement)?;
        let is_dropped = alteration
            .dropped_columns
            .iter()
            .any(|name| is_same_name(name, GENERATED_KEY));
        if let Some(at @ 1..) = slots
            .iter()
            .position(|(origin, _)| is_same_name(origin, GENERATED_KEY))
            && !is_dropped
            && self.keeps_generated_key_first(&new, scope.statement)?
        {
            slots[..=at].rotate_right(1);
        }
        // The server can also move another column that takes the name of that key.
        let takes_name = |(origin, column): &Slot<'_>| {
            is_same_name(&column.name, GENERATED_KEY) && !is_same_name(origin, GENERATED_KEY)
        };
        if slots.iter().any(takes_name) && self.keeps_generated_key_first(&new, scope.statement)? {
            return None;
        }
        for clause in alteration
            .columns
            .iter()
            .filter(|clause| self.may_shorten_indexes(clause))
        {
            new.indexes.doubt_column(clause.old.unwrap_or(clause.name));
        }
        let origins: Vec<&str>;
        (origins, new.columns) = slots.into_iter().unzip();
        for name in alteration.period.into_iter().flatten() {
            let at = position(&new.columns, name)?;
            new.columns[at].nullable = Some(false);
        }
        let rebuild = is_mariadb.then(|| self.rebuild(alteration, &origins, &new, scope));
        new.indexes
            .alter(alteration, &origins, &mut new.columns, rebuild)?;
        if !is_mariadb
            && scope.statement.is_before(80_000)
            && scope.statement.author != Author::Server
        {
            new.indexes.doubt_whole_blobs(&new.columns);
        }
        // Other engines parse foreign keys and ignore them. But the server may have substituted InnoDB,
        // now or earlier, and only a read can tell.
        let is_engine_certain =
            alteration.engine.is_some() && scope.statement.sql_mode & NO_ENGINE_SUBSTITUTION != 0;
        if !new.has_other_engine || !is_engine_certain {
            let may_be_ignored = new.has_other_engine && scope.statement.author != Author::Server;
            new.foreign_keys.alter(alteration, scope, may_be_ignored)?;
        }
        new.known_key()?;
        (1..=COLUMNS_MAX)
            .contains(&new.columns.len())
            .then_some(new)
    }

    /// Works out what MariaDB does with the indexes when this table becomes `new`.
    fn rebuild(
        &self,
        alteration: &Alteration<'_>,
        origins: &[&str],
        new: &Definition,
        scope: &Scope<'_>,
    ) -> Rebuild {
        if self.columns.is_empty() {
            let is_memory = alteration
                .engine
                .is_some_and(|name| is_same_name(name, "MEMORY"));
            return match scope.statement.author {
                Author::Server => Rebuild::of_shown(is_memory),
                Author::Client | Author::Either => Rebuild::of_create(new.has_other_engine),
            };
        }
        let is_declared = self.indexes.declared_key(&self.columns).is_some();
        let breaks_key = self.key().into_iter().any(|old| {
            let name = &self.columns[old].name;
            let at = origins.iter().position(|origin| is_same_name(origin, name));
            at.is_none_or(|at| !is_declared && new.columns[at].nullable != Some(false))
        });
        // That does not count if the key itself is dropped.
        let keeps_indexes =
            alteration.dropped_indexes.is_empty() && alteration.dropped_constraints.is_empty();
        let breaks_key = (keeps_indexes || !breaks_key).then_some(breaks_key);
        Rebuild::of_alter(alteration, breaks_key, new.has_other_engine)
    }

    /// Existing columns are dropped or changed in place. Then new and moved columns are positioned
    /// in clause order.
    fn altered_columns<'a>(
        &'a self,
        alteration: &Alteration<'a>,
        charset: Option<&str>,
        statement: &Statement<'_>,
    ) -> Option<Vec<Slot<'a>>> {
        let converts = alteration.converts.is_some();
        let mut kept: Vec<_> = self.columns.iter().cloned().map(Some).collect();
        for name in &alteration.dropped_columns {
            kept[position(&self.columns, name)?].take()?;
        }
        for (old, new) in &alteration.renamed_columns {
            kept[position(&self.columns, old)?].as_mut()?.name = (*new).to_owned();
        }
        for (name, is_invisible) in &alteration.visibility {
            kept[position(&self.columns, name)?]
                .as_mut()?
                .attributes
                .is_invisible = *is_invisible;
        }
        if converts {
            kept.iter_mut()
                .flatten()
                .for_each(|column| column.convert(charset));
        }
        for clause in &alteration.columns {
            if let Some(old) = clause.old {
                *kept[position(&self.columns, old)?].as_mut()? =
                    declared(clause, charset, converts, statement);
            }
        }
        let slots = self.columns.iter().zip(kept);
        let mut slots: Vec<_> = slots
            .filter_map(|(old, new)| Some((&*old.name, new?)))
            .collect();
        let find = |slots: &[Slot<'_>], name| {
            slots
                .iter()
                .position(|(_, column)| is_same_name(&column.name, name))
        };
        for clause in &alteration.columns {
            let slot = match (clause.old, clause.position) {
                (Some(_), None) => continue,
                (Some(_), Some(_)) => slots.remove(find(&slots, clause.name)?),
                // A new column inherits the indexes of a dropped one with the same name.
                (None, _) => (clause.name, declared(clause, charset, converts, statement)),
            };
            // MariaDB skips an `ADD IF NOT EXISTS` of a name that an earlier clause has added.
            (!statement.flavor.is_mariadb() || find(&slots, clause.name).is_none()).then_some(())?;
            let at = match clause.position {
                Some(Position::First) => 0,
                Some(Position::After(name)) => find(&slots, name)? + 1,
                None => slots.len(),
            };
            slots.insert(at, slot);
        }
        for (name, default) in &alteration.defaults {
            let by_origin = slots
                .iter()
                .position(|(origin, _)| is_same_name(origin, name));
            if let Some(at) = by_origin.or_else(|| find(&slots, name)) {
                slots[at].1.default = default.clone().map(Box::new);
            }
        }
        Some(slots)
    }

    /// Whether the server keeps the first column in place despite a `FIRST`. It recognizes a
    /// generated invisible primary key by its looks, even if a client declared it.
    fn keeps_generated_key_first(
        &self,
        new: &Definition,
        statement: &Statement<'_>,
    ) -> Option<bool> {
        let Some(first) = self.columns.first() else {
            return Some(false);
        };
        let may_be_generated = is_same_name(&first.name, GENERATED_KEY)
            && (first.family, first.unsigned) == (Family::Int(8), true)
            && (first.attributes.is_invisible || self.is_partial)
            && self.key().first() == Some(&0)
            && !statement.is_before(GENERATED_KEY_SINCE);
        let is_ordinary = |table: &Definition| {
            !(table.has_other_engine || table.is_partitioned || table.is_partial)
        };
        let is_generated = first.attributes.is_auto_increment
            && self.indexes.declared_key(&self.columns) == Some(vec![0])
            && is_ordinary(self)
            && is_ordinary(new);
        (!may_be_generated || is_generated).then_some(may_be_generated)
    }

    /// Whether the server may keep the old key length as a prefix: if a string column replaces an ENUM
    /// or SET, or inherits the indexes of a dropped column.
    fn may_shorten_indexes(&self, clause: &ColumnClause<'_>) -> bool {
        let has_members = |at: usize| matches!(self.columns[at].family, Family::Enum | Family::Set);
        clause.data_type.family == Family::Text
            && clause
                .old
                .and_then(|old| position(&self.columns, old))
                .is_none_or(has_members)
    }

    fn known_key(&self) -> Option<Vec<usize>> {
        match self.indexes.declared_key(&self.columns) {
            Some(key) => Some(key),
            None if self.is_partial => Some(Vec::new()),
            None => self.indexes.promoted_key(&self.columns),
        }
    }
}

/// Builds the column of a clause. CONVERT TO overrides its own character set, unless that is binary.
fn declared(
    clause: &ColumnClause<'_>,
    table_charset: Option<&str>,
    converts: bool,
    statement: &Statement<'_>,
) -> Column {
    let own = clause
        .data_type
        .charset
        .as_deref()
        .filter(|own| !converts || *own == "binary");
    let mut column = Column::new(clause, own.or(table_charset), statement);
    // Whether the conversion also enlarges a redefined TEXT column depends on the server's version.
    if converts && clause.old.is_some() && matches!(column.string_type, Some(StringType::Text(_))) {
        column.set_string_type(None);
    }
    column
}
