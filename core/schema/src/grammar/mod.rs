//! Parses the DDL of one table into an [`Alteration`].
//!
//! The grammar is the union of those of MySQL 5.7 to 9.7 and MariaDB. A token that no rule accepts fails the
//! parse. Only parenthesized expressions and partition definitions are passed over, because they
//! cannot define a column or a key.

mod column;
mod data_type;
mod index;
mod mariadb;
mod options;

pub(crate) use column::{ColumnClause, Position};
pub(crate) use data_type::{DataType, Shape};
pub(crate) use index::{CASCADES, ForeignKeyClause, IndexClause};
pub(crate) use mariadb::{ROW_END, SEQUENCE};
pub(crate) use options::{CharsetOption, database_charset};

use super::ColumnDefault;
use super::charsets::{fold_case, is_same_name};
use super::cursor::Cursor;
use super::statement::Statement;

/// What a statement changes. CREATE TABLE is an alteration of a table without columns. Clauses refer
/// to existing columns by their names before the statement, except in `AFTER` and in new indexes.
#[derive(Default)]
pub(crate) struct Alteration<'a> {
    pub(crate) columns: Vec<ColumnClause<'a>>,
    pub(crate) dropped_columns: Vec<&'a str>,
    pub(crate) renamed_columns: Vec<(&'a str, &'a str)>,
    /// The columns with a `SET DEFAULT` or `DROP DEFAULT` clause, which may be new in this statement.
    pub(crate) defaults: Vec<(&'a str, Option<ColumnDefault>)>,
    /// Columns, and whether each becomes invisible.
    pub(crate) visibility: Vec<(&'a str, bool)>,
    pub(crate) indexes: Vec<IndexClause<'a>>,
    pub(crate) dropped_indexes: Vec<&'a str>,
    pub(crate) renamed_indexes: Vec<(&'a str, &'a str)>,
    pub(crate) foreign_keys: Vec<ForeignKeyClause<'a>>,
    pub(crate) dropped_foreign_keys: Vec<&'a str>,
    /// Each is a unique key, a foreign key or a check.
    pub(crate) dropped_constraints: Vec<&'a str>,
    pub(crate) charset: Option<CharsetOption>,
    /// It sets the table's character set or collation. Not every collation names a `charset`.
    sets_collation: bool,
    /// The character set of CONVERT TO.
    pub(crate) converts: Option<CharsetOption>,
    pub(crate) engine: Option<&'a str>,
    pub(crate) is_partitioned: Option<bool>,
    /// It is an operation on partitions, such as adding one.
    pub(crate) maintains_partitions: bool,
    /// One of `indexes` inherits `IF [NOT] EXISTS` from its column, so MariaDB skips it if its name is taken.
    pub(crate) has_conditional_key: bool,
    is_versioned: bool,
    /// The declared end of a system-versioned table's period.
    row_end: Option<&'a str>,
    /// The start and end columns of a new application-time period.
    pub(crate) period: Option<[&'a str; 2]>,
    /// The positions in `indexes` of the keys that end with a period `WITHOUT OVERLAPS`.
    period_keys: Vec<usize>,
}

/// Clauses of ALTER TABLE that have no arguments and leave the definition as it is.
const NEUTRAL_CLAUSES: [&str; 6] = [
    "FORCE",
    "ENABLE KEYS",
    "DISABLE KEYS",
    "WITH VALIDATION",
    "WITHOUT VALIDATION",
    "UPGRADE PARTITIONING",
];

impl<'a> Alteration<'a> {
    pub(crate) fn of_partitions() -> Alteration<'a> {
        Alteration {
            maintains_partitions: true,
            ..Alteration::default()
        }
    }

    /// Parses the part of CREATE TABLE after the name. It fails on a query, which can add columns.
    pub(crate) fn create_table(mut at: Cursor<'a>, statement: &Statement<'_>) -> Option<Self> {
        let mut alteration = Alteration::default();
        alteration.elements(at.group()?, statement)?;
        while alteration.table_option(&mut at)? {
            at.symbol(',');
        }
        if alteration.is_versioned {
            alteration.add_versioning(statement)?;
        }
        alteration.complete_period_keys()?;
        alteration.partitioning(&mut at)?;
        at.end().map(|()| alteration)
    }

    /// Parses the part of ALTER TABLE after the name.
    pub(crate) fn alter_table(
        mut at: Cursor<'a>,
        statement: &Statement<'_>,
        has_column: &dyn Fn(&str) -> bool,
    ) -> Option<Self> {
        let mut alteration = Alteration::default();
        loop {
            if !mariadb::skip_ineffective(&mut at, has_column)? {
                let is_conditional = mariadb::is_conditional_column(at);
                let earlier_indexes = alteration.indexes.len();
                alteration.clause(&mut at, statement)?;
                alteration.has_conditional_key |=
                    is_conditional && alteration.indexes.len() > earlier_indexes;
            }
            if !at.symbol(',') {
                break;
            }
        }
        (!alteration.is_versioned).then_some(())?;
        alteration.complete_period_keys()?;
        alteration.partitioning(&mut at)?;
        at.end().map(|()| alteration)
    }

    /// Returns the old and the new name of each column whose name changes in more than case.
    pub(crate) fn renames(&self) -> impl Iterator<Item = (&'a str, &'a str)> {
        let changed = self
            .columns
            .iter()
            .filter_map(|clause| Some((clause.old?, clause.name)));
        changed
            .chain(self.renamed_columns.iter().copied())
            .filter(|(old, new)| !is_same_name(old, new))
    }

    /// Whether the strings in a generated column's expression can get another collation. On MariaDB,
    /// its literals have that of the table.
    pub(crate) fn changes_collations(&self, statement: &Statement<'_>) -> bool {
        self.converts.is_some() || self.sets_collation && statement.flavor.is_mariadb()
    }

    /// Applies the renames to a list of column names in lower case.
    pub(crate) fn rename_all(&self, columns: &mut [String]) {
        for column in columns {
            if let Some((_, new)) = self.renames().find(|(old, _)| is_same_name(old, column)) {
                *column = fold_case(new);
            }
        }
    }

    fn clause(&mut self, at: &mut Cursor<'a>, statement: &Statement<'_>) -> Option<()> {
        if at.take_any(&NEUTRAL_CLAUSES) {
            return Some(());
        }
        if options::partition_maintenance(at)? {
            self.maintains_partitions = true;
            return Some(());
        }
        if at.take_any(&["ADD COLUMN", "ADD"]) {
            at.take("IF NOT EXISTS");
            match at.group() {
                Some(list) => self.elements(list, statement)?,
                None => self.element(at, statement)?,
            }
        } else if at.take_any(&["CHANGE COLUMN", "CHANGE"]) {
            at.take("IF EXISTS");
            let old = at.unqualified()?;
            self.column(Some(old), at.unqualified()?, at, statement)?;
        } else if at.take_any(&["MODIFY COLUMN", "MODIFY"]) {
            at.take("IF EXISTS");
            let name = at.unqualified()?;
            self.column(Some(name), name, at, statement)?;
        } else if at.take("DROP") {
            self.drop_clause(at)?;
        } else if at.take("RENAME") {
            self.rename_clause(at)?;
        } else if at.take("ALTER") {
            self.alter_clause(at)?;
        } else if at.take("CONVERT TO") {
            while at.take("COLLATE DEFAULT") || options::charset(at, &mut self.converts)? {}
        } else if at.take("ORDER BY") {
            while at.unqualified().is_some() {
                at.take_any(&["ASC", "DESC"]);
                if !at.symbol(',') {
                    break;
                }
            }
        } else if at.take_any(&["ALGORITHM", "LOCK"]) {
            at.value()?;
        } else {
            while self.table_option(at)? {}
        }
        Some(())
    }

    fn elements(&mut self, list: Cursor<'a>, statement: &Statement<'_>) -> Option<()> {
        list.list().try_for_each(|mut element| {
            self.element(&mut element, statement)?;
            element.end()
        })
    }

    /// Parses a column, an index or a constraint.
    fn element(&mut self, at: &mut Cursor<'a>, statement: &Statement<'_>) -> Option<()> {
        match at.sees(&index::KEYWORDS) {
            true => self.constraint(at),
            false if at.sees(&["PERIOD FOR SYSTEM_TIME"]) => self.system_period(at),
            false if at.take("PERIOD FOR") => self.application_period(at),
            false if at.sees(&["VECTOR KEY", "VECTOR INDEX"]) => self.constraint(at),
            false if at.sees(&["SELECT", "TABLE", "LIKE"]) => None,
            false => self.column(None, at.unqualified()?, at, statement),
        }
    }

    fn drop_clause(&mut self, at: &mut Cursor<'a>) -> Option<()> {
        if at.take("PRIMARY KEY") {
            self.dropped_indexes.push("PRIMARY");
        } else if at.take_any(&["INDEX", "KEY"]) {
            at.take("IF EXISTS");
            self.dropped_indexes.push(at.unqualified()?);
        } else if at.take("FOREIGN KEY") {
            self.dropped_foreign_keys.push(at.unqualified()?);
        } else if at.take("CONSTRAINT") {
            self.dropped_constraints.push(at.name()?);
        } else if at.take("CHECK") {
            at.name()?;
        } else {
            at.take("COLUMN");
            at.take("IF EXISTS");
            self.dropped_columns.push(at.unqualified()?);
            at.take_any(&["RESTRICT", "CASCADE"]);
        }
        Some(())
    }

    fn rename_clause(&mut self, at: &mut Cursor<'a>) -> Option<()> {
        let renamed = if at.take("COLUMN") {
            at.take("IF EXISTS");
            &mut self.renamed_columns
        } else if at.take_any(&["INDEX", "KEY"]) {
            &mut self.renamed_indexes
        } else {
            // `Ddl` has the table's new name.
            let _ = at.take_any(&["TO", "AS"]) || at.symbol('=');
            return at.unqualified().map(drop);
        };
        let old = at.unqualified()?;
        at.require(&["TO"])?;
        renamed.push((old, at.unqualified()?));
        Some(())
    }

    fn alter_clause(&mut self, at: &mut Cursor<'a>) -> Option<()> {
        if at.take_any(&["INDEX", "CHECK", "CONSTRAINT"]) {
            at.name()?;
            return at.require(&[
                "VISIBLE",
                "INVISIBLE",
                "ENFORCED",
                "NOT ENFORCED",
                "IGNORED",
                "NOT IGNORED",
            ]);
        }
        at.take("COLUMN");
        at.take("IF EXISTS");
        let name = at.unqualified()?;
        if at.take("SET DEFAULT") {
            self.defaults.push((name, column::default_value(at)?));
            Some(())
        } else if at.take("DROP DEFAULT") {
            self.defaults.push((name, None));
            Some(())
        } else {
            self.visibility.push((name, at.sees(&["SET INVISIBLE"])));
            at.require(&["SET VISIBLE", "SET INVISIBLE"])
        }
    }
}
