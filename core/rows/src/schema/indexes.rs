//! Tracks a table's indexes far enough to know its primary key. Without a declared one, the server
//! uses the first unique index on whole NOT NULL columns. These types are [stored](super::stored).

use kingbus_binlog::Flavor;
use serde::{Deserialize, Serialize};

use super::charsets::is_same_name;
use super::column::{Column, Family, StringType, position, text_bytes_max};
use super::grammar::{Alteration, IndexClause};

/// MySQL allows 64 indexes. The rest is room for those that may have been dropped.
const INDEXES_MAX: usize = 256;
const KEY_BYTES_MAX: u32 = 3_072;

/// The indexes of a table, with the unique ones in the server's order.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Indexes(Vec<Index>);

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
    /// A unique index with `USING HASH`, which MariaDB does not promote. The next ALTER may make it a B-tree.
    Hashed,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct KeyPart {
    pub(super) column: String,
    /// In characters.
    pub(super) prefix: Option<u32>,
}

impl Indexes {
    /// Applies an alteration, and makes the columns of the primary key NOT NULL. `origins` has the
    /// name by which the existing indexes refer to each of the new `columns`.
    pub(super) fn alter(
        &mut self,
        alteration: &Alteration<'_>,
        origins: &[&str],
        columns: &mut [Column],
        flavor: Flavor,
    ) -> Option<()> {
        self.doubt_hashed();
        // `IF NOT EXISTS` sees the indexes that the same statement drops.
        let is_conditional = alteration
            .indexes
            .iter()
            .any(|clause| clause.kind == IndexKind::Doubtful);
        (!is_conditional || alteration.dropped_indexes.is_empty()).then_some(())?;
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
        let unique = self.0.iter().filter(|index| index.kind != IndexKind::Other);
        let later: Vec<Index> = unique.skip(1).cloned().collect();
        for clause in alteration.indexes.iter().take(INDEXES_MAX) {
            self.add(clause);
        }
        (self.0.len().max(alteration.indexes.len()) < INDEXES_MAX).then_some(())?;
        let has_rivals = self.unique_count() > 1;
        for index in &mut self.0 {
            index.kind = match (flavor, index.kind) {
                (Flavor::MySql, IndexKind::Hashed) => IndexKind::Unique,
                (Flavor::MariaDb, IndexKind::Unique)
                    if has_rivals && index.covers_blob(columns) =>
                {
                    IndexKind::Doubtful
                }
                (_, kind) => kind,
            };
        }
        self.sort(columns)?;
        // MariaDB promotes only the first one, and does not always sort the existing ones again.
        if let Some(first) = self
            .0
            .iter_mut()
            .find(|index| index.kind != IndexKind::Other)
            && flavor.is_mariadb()
            && first.kind == IndexKind::Unique
            && later.iter().any(|index| index.name == first.name)
        {
            first.kind = IndexKind::Doubtful;
        }
        Some(())
    }

    /// Marks the hashed indexes, which MariaDB may turn into B-trees whenever it defines them again.
    pub(super) fn doubt_hashed(&mut self) {
        self.0
            .iter_mut()
            .filter(|index| index.kind == IndexKind::Hashed)
            .for_each(|index| index.kind = IndexKind::Doubtful);
    }

    pub(super) fn add(&mut self, clause: &IndexClause<'_>) {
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

    pub(super) fn unique_count(&self) -> usize {
        self.0
            .iter()
            .filter(|index| !matches!(index.kind, IndexKind::Primary | IndexKind::Other))
            .count()
    }

    /// Returns the columns of the declared primary key.
    pub(super) fn declared_key(&self, columns: &[Column]) -> Option<Vec<usize>> {
        self.0
            .iter()
            .find(|index| index.kind == IndexKind::Primary)?
            .positions(columns)
    }

    /// Returns the columns of the unique index that the server uses if no primary key is declared:
    /// none if no index qualifies, and `None` if that cannot be determined.
    pub(super) fn promoted_key(&self, columns: &[Column]) -> Option<Vec<usize>> {
        let all = self.0.iter();
        let all = all.filter(|index| !matches!(index.kind, IndexKind::Other | IndexKind::Hashed));
        // MariaDB does not rank a formerly hashed index by its prefixes.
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

    /// Marks the unique indexes on a column.
    pub(super) fn doubt_column(&mut self, name: &str) {
        for index in &mut self.0 {
            if index.kind == IndexKind::Unique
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
            if index.kind == IndexKind::Unique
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

    /// Sorts as the server does after each statement, so the order depends on the table's past.
    fn sort(&mut self, columns: &mut [Column]) -> Option<()> {
        let mut ranked = Vec::new();
        for mut index in self.0.drain(..) {
            let (mut is_nullable, mut has_prefix) = (false, false);
            for part in &mut index.parts {
                let column = &mut columns[position(columns, &part.column)?];
                if index.kind == IndexKind::Primary {
                    column.nullable = Some(false);
                }
                part.prefix.take_if(|prefix| match column.string_type {
                    Some(StringType::Char(chars) | StringType::Varchar(chars)) => *prefix >= chars,
                    Some(StringType::Text(_)) | None => column.family != Family::Text,
                });
                is_nullable |= column.nullable == Some(true);
                has_prefix |= part.prefix.is_some();
            }
            ranked.push((
                (is_nullable, index.kind != IndexKind::Primary, has_prefix),
                index,
            ));
        }
        ranked.sort_by_key(|(rank, _)| *rank);
        self.0.extend(ranked.into_iter().map(|(_, index)| index));
        Some(())
    }
}

impl Index {
    fn is_named(&self, name: &str) -> bool {
        !self.may_have_suffix && is_same_name(&self.name, name)
    }

    /// Whether it covers all of a BLOB or TEXT column. MariaDB ranks such an index in its own way, and
    /// may keep it hashed after the column has changed.
    fn covers_blob(&self, columns: &[Column]) -> bool {
        self.parts.iter().any(|part| {
            let column = position(columns, &part.column).map(|at| &columns[at]);
            column.is_some_and(|column| match column.string_type {
                Some(StringType::Text(size)) => {
                    let prefix = part.prefix.zip(column.char_bytes_max());
                    prefix.is_none_or(|(chars, bytes)| {
                        chars.saturating_mul(bytes) >= text_bytes_max(size)
                    })
                }
                Some(StringType::Char(_) | StringType::Varchar(_)) | None => false,
            })
        })
    }

    fn positions(&self, columns: &[Column]) -> Option<Vec<usize>> {
        self.parts
            .iter()
            .map(|part| position(columns, &part.column))
            .collect()
    }
}

impl KeyPart {
    pub(super) fn whole(column: &str) -> KeyPart {
        KeyPart {
            column: column.to_owned(),
            prefix: None,
        }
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
