//! Tracks a table's indexes far enough to know its primary key. Without a declared one, the server
//! uses the first unique index on whole NOT NULL columns. These types are [stored](super::stored).

mod mariadb;
mod mysql;

use serde::{Deserialize, Serialize};

pub(crate) use self::mariadb::Rebuild;
use super::charsets::is_same_name;
use super::column::{Column, Family, StringType, position, text_bytes_max};
use super::grammar::{Alteration, IndexClause};

/// MySQL allows 64 indexes. The rest is room for those that may have been dropped.
const INDEXES_MAX: usize = 256;
const KEY_BYTES_MAX: u32 = 3_072;

/// The indexes of a table, with the unique ones in the server's order.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Indexes(Vec<Index>);

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
struct Index {
    name: String,
    /// The server may have appended a number to make the name unique.
    may_have_suffix: bool,
    kind: IndexKind,
    /// Empty for [`IndexKind::Other`].
    parts: Vec<KeyPart>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum IndexKind {
    Primary,
    Unique,
    /// A unique index that may have been dropped, shortened to a prefix, or skipped by `IF NOT EXISTS`.
    Doubtful,
    /// Records only that the name may be taken. The server adds and drops indexes for foreign keys
    /// on its own.
    Other,
    /// A unique index that MariaDB does not promote, because it is a hash or is not the first. The
    /// next ALTER decides that again.
    Hashed,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct KeyPart {
    pub(crate) column: String,
    /// In characters.
    pub(crate) prefix: Option<u32>,
}

impl Indexes {
    /// Applies an alteration, and makes the columns of the primary key NOT NULL. `origins` has the
    /// name by which the existing indexes refer to each of the new `columns`. Only MariaDB has
    /// a `rebuild`.
    pub(crate) fn alter(
        &mut self,
        alteration: &Alteration<'_>,
        origins: &[&str],
        columns: &mut [Column],
        rebuild: Option<Rebuild>,
    ) -> Option<()> {
        let before = self.unique_parts();
        if rebuild.is_some_and(|rebuild| rebuild.is_certain) {
            self.forget_hashes();
        }
        // `IF NOT EXISTS` sees the indexes that the same statement drops, also with their columns.
        let is_conditional = alteration
            .indexes
            .iter()
            .any(|clause| clause.kind == IndexKind::Doubtful);
        if alteration.has_conditional_key && self.may_skip_any(&alteration.indexes) {
            return None;
        }
        let keeps_names = alteration.dropped_indexes.is_empty()
            && alteration.dropped_constraints.is_empty()
            && alteration.dropped_columns.is_empty()
            && alteration.renamed_indexes.is_empty();
        if is_conditional && !keeps_names {
            return None;
        }
        for name in &alteration.dropped_indexes {
            self.doubt_namesakes(name);
            self.0.retain(|index| !index.is_named(name));
        }
        for name in &alteration.dropped_constraints {
            self.doubt_namesakes(name);
            self.0
                .retain(|index| index.kind == IndexKind::Other || !index.is_named(name));
        }
        self.rename(&alteration.renamed_indexes);
        self.0.retain_mut(|index| {
            index.parts.retain_mut(|part| {
                let at = origins
                    .iter()
                    .position(|origin| is_same_name(origin, &part.column));
                at.inspect(|at| part.column.clone_from(&columns[*at].name))
                    .is_some()
            });
            index.kind == IndexKind::Other || !index.parts.is_empty()
        });
        for clause in alteration.indexes.iter().take(INDEXES_MAX) {
            self.add(clause);
        }
        (self.0.len().max(alteration.indexes.len()) < INDEXES_MAX).then_some(())?;
        let nullable = self.nullable_before_primary(columns);
        self.normalize(columns)?;
        match rebuild {
            Some(rebuild) => self.arrange_as_mariadb(columns, rebuild, &nullable),
            None => self.arrange_as_mysql(columns, &nullable),
        }
        // If a statement only drops an index and adds it again, the server may keep the old order.
        let after = self.unique_parts();
        let drops =
            !alteration.dropped_indexes.is_empty() || !alteration.dropped_constraints.is_empty();
        if drops
            && before != after
            && before.len() == after.len()
            && before.iter().all(|parts| after.contains(parts))
        {
            self.doubt_all();
        }
        Some(())
    }

    /// Returns which unique indexes before the primary key are nullable. They still sort as such if
    /// that key then makes their columns NOT NULL.
    fn nullable_before_primary(&self, columns: &[Column]) -> Vec<bool> {
        self.0
            .iter()
            .filter(|index| index.kind != IndexKind::Other)
            .take_while(|index| index.kind != IndexKind::Primary)
            .map(|index| index.is_nullable(columns))
            .collect()
    }

    pub(crate) fn unique_parts(&self) -> Vec<Vec<KeyPart>> {
        let unique = self.0.iter().filter(|index| index.kind != IndexKind::Other);
        unique.map(|index| index.parts.clone()).collect()
    }

    /// Applies MariaDB's `CREATE TABLE ... LIKE`.
    pub(crate) fn copy_as_mariadb(&mut self, columns: &[Column], has_other_engine: bool) {
        self.forget_hashes();
        self.arrange_as_mariadb(columns, Rebuild::of_create(has_other_engine), &[]);
    }

    /// Whether the name of one of these unnamed indexes may be taken, also by another of them.
    fn may_skip_any(&self, clauses: &[IndexClause<'_>]) -> bool {
        let [clause] = clauses else {
            return true;
        };
        self.0.iter().any(|index| {
            index.kind == IndexKind::Primary && clause.kind == IndexKind::Primary
                || clause
                    .parts
                    .iter()
                    .flatten()
                    .any(|part| may_collide(&index.name, &part.column))
        })
    }

    fn forget_hashes(&mut self) {
        for index in &mut self.0 {
            if index.kind == IndexKind::Hashed {
                index.kind = IndexKind::Unique;
            }
        }
    }

    pub(crate) fn add(&mut self, clause: &IndexClause<'_>) {
        let name = if clause.kind == IndexKind::Primary {
            Some("PRIMARY")
        } else {
            clause.name
        };
        let first = clause.parts.first().and_then(Option::as_ref);
        let default_name = first.map_or("functional_index", |part| &part.column);
        let mut taken = self
            .0
            .iter()
            .map(|index| &*index.name)
            .chain(Some("PRIMARY"));
        let parts: Option<Vec<_>> = clause.parts.iter().cloned().collect();
        let parts = parts.filter(|_| clause.kind != IndexKind::Other);
        let may_be_taken = taken.any(|taken| may_collide(taken, name.unwrap_or(default_name)));
        let index = Index {
            name: name.unwrap_or(default_name).to_owned(),
            may_have_suffix: name.is_none() && may_be_taken,
            kind: match clause.kind {
                _ if parts.is_none() => IndexKind::Other,
                IndexKind::Doubtful if !may_be_taken => IndexKind::Unique,
                kind => kind,
            },
            parts: parts.unwrap_or_default(),
        };
        if !self.0.contains(&index) {
            self.0.push(index);
        }
    }

    pub(crate) fn unique_count(&self) -> usize {
        self.0
            .iter()
            .filter(|index| !matches!(index.kind, IndexKind::Primary | IndexKind::Other))
            .count()
    }

    /// Returns the columns of the declared primary key.
    pub(crate) fn declared_key(&self, columns: &[Column]) -> Option<Vec<usize>> {
        self.0
            .iter()
            .find(|index| index.kind == IndexKind::Primary)?
            .positions(columns)
    }

    /// Returns the columns of the unique index that the server uses if no primary key is declared:
    /// none if no index qualifies, and `None` if that cannot be determined.
    pub(crate) fn promoted_key(&self, columns: &[Column]) -> Option<Vec<usize>> {
        let all = self.0.iter();
        let all = all.filter(|index| !matches!(index.kind, IndexKind::Other | IndexKind::Hashed));
        // A prefix that covers a whole BLOB may rank higher on the server than here.
        let may_be_first = |index: &Index| {
            let mut parts = index.parts.iter();
            index.kind == IndexKind::Doubtful
                && parts.any(|part| {
                    let column = position(columns, &part.column).map(|at| &columns[at]);
                    part.prefix.is_some()
                        && column.and_then(|column| part.qualifies(column)) != Some(false)
                })
        };
        if all.clone().any(may_be_first) {
            return None;
        }
        for index in all {
            let key = index.positions(columns)?;
            let parts = index.parts.iter().zip(&key);
            let verdicts: Vec<_> = parts
                .map(|(part, at)| part.qualifies(&columns[*at]))
                .collect();
            if !verdicts.contains(&Some(false)) {
                return (index.kind == IndexKind::Unique && !verdicts.contains(&None))
                    .then_some(key);
            }
        }
        Some(Vec::new())
    }

    pub(crate) fn doubt_all(&mut self) {
        for index in &mut self.0 {
            if matches!(index.kind, IndexKind::Unique | IndexKind::Hashed) {
                index.kind = IndexKind::Doubtful;
            }
        }
    }

    /// Marks the unique indexes on a whole BLOB that compete with a later index. MySQL 5.7 ranks them as
    /// prefixes or not, depending on how and when the column was last declared.
    pub(crate) fn doubt_whole_blobs(&mut self, columns: &[Column]) {
        let candidates = self.0.iter_mut().filter(|index| {
            index.kind != IndexKind::Other
                && !index.is_nullable(columns)
                && !index.is_partial(columns)
        });
        for index in candidates.rev().skip(1) {
            let has_prefix = index.parts.iter().any(|part| part.prefix.is_some());
            if index.kind == IndexKind::Unique && has_prefix {
                index.kind = IndexKind::Doubtful;
            }
        }
    }

    /// Marks the unique indexes on a column.
    pub(crate) fn doubt_column(&mut self, name: &str) {
        for index in &mut self.0 {
            if matches!(index.kind, IndexKind::Unique | IndexKind::Hashed)
                && index
                    .parts
                    .iter()
                    .any(|part| is_same_name(&part.column, name))
            {
                index.kind = IndexKind::Doubtful;
            }
        }
    }

    /// Marks the unique indexes that a dropped name may or may not refer to.
    fn doubt_namesakes(&mut self, name: &str) {
        if self
            .0
            .iter()
            .any(|index| index.kind != IndexKind::Other && index.is_named(name))
        {
            return;
        }
        for index in &mut self.0 {
            if matches!(index.kind, IndexKind::Unique | IndexKind::Hashed)
                && index.may_have_suffix
                && may_collide(&index.name, name)
            {
                index.kind = IndexKind::Doubtful;
            }
        }
    }

    fn rename(&mut self, pairs: &[(&str, &str)]) {
        pairs.iter().for_each(|(old, _)| self.doubt_namesakes(old));
        for index in &mut self.0 {
            if let Some((_, new)) = pairs.iter().find(|(old, _)| index.is_named(old)) {
                index.name = (*new).to_owned();
            }
        }
        for (_, new) in pairs.iter().take(INDEXES_MAX) {
            self.add(&IndexClause {
                name: Some(new),
                kind: IndexKind::Other,
                parts: Vec::new(),
            });
        }
    }

    /// Makes the columns of the primary key NOT NULL, and removes prefixes that have no effect.
    fn normalize(&mut self, columns: &mut [Column]) -> Option<()> {
        for index in &mut self.0 {
            for part in &mut index.parts {
                let column = &mut columns[position(columns, &part.column)?];
                if index.kind == IndexKind::Primary {
                    column.nullable = Some(false);
                }
                part.prefix.take_if(|prefix| match column.string_type {
                    Some(StringType::Char(chars) | StringType::Varchar(chars)) => *prefix >= chars,
                    Some(StringType::Text(_)) | None => column.family != Family::Text,
                });
            }
        }
        Some(())
    }
}

impl Index {
    fn is_named(&self, name: &str) -> bool {
        !self.may_have_suffix && is_same_name(&self.name, name)
    }

    fn is_nullable(&self, columns: &[Column]) -> bool {
        self.parts_in(columns)
            .any(|(_, column)| column.nullable == Some(true))
    }

    fn is_partial(&self, columns: &[Column]) -> bool {
        self.parts_in(columns)
            .any(|(part, column)| part.is_partial(column))
    }

    fn parts_in<'a>(
        &'a self,
        columns: &'a [Column],
    ) -> impl Iterator<Item = (&'a KeyPart, &'a Column)> {
        self.parts
            .iter()
            .filter_map(|part| Some((part, &columns[position(columns, &part.column)?])))
    }

    fn positions(&self, columns: &[Column]) -> Option<Vec<usize>> {
        self.parts
            .iter()
            .map(|part| position(columns, &part.column))
            .collect()
    }
}

impl KeyPart {
    pub(crate) fn whole(column: &str) -> KeyPart {
        KeyPart {
            column: column.to_owned(),
            prefix: None,
        }
    }

    /// Whether it covers less than its column. A prefix can cover a whole TINYBLOB or TINYTEXT.
    fn is_partial(&self, column: &Column) -> bool {
        self.prefix.is_some_and(|chars| match column.string_type {
            Some(StringType::Text(size)) => {
                chars.saturating_mul(column.char_bytes_max().unwrap_or(1)) != text_bytes_max(size)
            }
            Some(StringType::Char(_) | StringType::Varchar(_)) | None => true,
        })
    }

    /// Whether an index with this part can take the place of the primary key, if that is known.
    fn qualifies(&self, column: &Column) -> Option<bool> {
        if column.attributes.is_virtual || column.nullable? {
            return Some(false);
        }
        let Some(prefix) = self.prefix else {
            // Only MariaDB accepts a whole column that is too long for a B-tree, and indexes its hash.
            let fits = match column.string_type {
                Some(StringType::Text(_)) => false,
                Some(StringType::Varchar(chars)) => {
                    chars.saturating_mul(column.char_bytes_max().unwrap_or(1)) <= KEY_BYTES_MAX
                }
                Some(StringType::Char(_)) | None => true,
            };
            return (column.family != Family::Geometry).then_some(fits);
        };
        Some(match column.string_type? {
            StringType::Text(size) => {
                prefix.saturating_mul(column.char_bytes_max()?) == text_bytes_max(size)
            }
            StringType::Char(_) | StringType::Varchar(_) => false,
        })
    }
}

/// Whether two names are equal apart from suffixes such as `_2`, for which the server may also have
/// shortened them.
fn may_collide(one: &str, other: &str) -> bool {
    const KEPT_BYTES: usize = 60;
    let [one, other] = [one, other].map(|name| {
        let mut stem = &name[..name.floor_char_boundary(KEPT_BYTES)];
        while let Some(shorter) = stem
            .trim_end_matches(|c: char| c.is_ascii_digit())
            .strip_suffix('_')
        {
            stem = shorter;
        }
        stem
    });
    is_same_name(one, other)
}
