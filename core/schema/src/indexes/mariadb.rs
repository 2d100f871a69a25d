//! Orders a table's unique indexes as MariaDB does, which can promote only the first.
//!
//! The rules are those of `sql/sql_table.cc` and `sql/table.cc` in MariaDB 11.8:
//!
//! * An index is a hash if it is too long for a B-tree, or has `USING HASH`. A hash is never
//!   promoted. An ALTER forgets `USING HASH`, and measures the index again.
//! * Indexes are sorted only when a table or an index is created, or when a column of the effective
//!   primary key is dropped or becomes nullable. Some operations on partitions sort them too.
//! * Hashes sort last, after nullable indexes, which follow those with a prefix. A prefix that
//!   covers a whole BLOB does not count as one.

use super::{Index, IndexKind, Indexes, KEY_BYTES_MAX};
use crate::column::{Column, Family, StringType, text_bytes_max};
use crate::grammar::Alteration;

/// The longest key of MyISAM. Other engines are between this and InnoDB.
const MYISAM_KEY_BYTES_MAX: u64 = 1_000;

/// No number or time is longer.
const SCALAR_BYTES_MAX: u64 = 32;

/// What a statement makes MariaDB do with a table's indexes.
#[derive(Clone, Copy)]
pub(crate) struct Rebuild {
    /// Whether it surely defines them again. A rename or an operation on partitions does not.
    pub(super) is_certain: bool,
    /// `None` if that is unknown.
    sorts: Option<bool>,
    has_other_engine: bool,
    /// What `USING HASH` means, if the text is from the server and so marks every hash.
    shown_hash: Option<IndexKind>,
}

impl Rebuild {
    pub(crate) fn of_create(has_other_engine: bool) -> Rebuild {
        Rebuild {
            is_certain: true,
            sorts: Some(true),
            shown_hash: None,
            has_other_engine,
        }
    }

    /// For `SHOW CREATE TABLE`, which has the indexes in their actual order.
    pub(crate) fn of_shown(is_memory: bool) -> Rebuild {
        let hash = if is_memory {
            IndexKind::Unique
        } else {
            IndexKind::Hashed
        };
        Rebuild {
            sorts: Some(false),
            shown_hash: Some(hash),
            ..Rebuild::of_create(false)
        }
    }

    pub(crate) fn of_alter(
        alteration: &Alteration<'_>,
        breaks_key: Option<bool>,
        has_other_engine: bool,
    ) -> Rebuild {
        // The other kinds may have been skipped by `IF NOT EXISTS`.
        let adds_index = alteration
            .indexes
            .iter()
            .any(|clause| !matches!(clause.kind, IndexKind::Other | IndexKind::Doubtful));
        Rebuild {
            is_certain: adds_index
                || !alteration.columns.is_empty()
                || !alteration.dropped_columns.is_empty(),
            shown_hash: None,
            sorts: if adds_index {
                Some(true)
            } else if alteration.maintains_partitions {
                None
            } else {
                breaks_key.filter(|breaks| *breaks || alteration.indexes.is_empty())
            },
            has_other_engine,
        }
    }
}

impl Indexes {
    /// Leaves at most the first index eligible as the primary key.
    pub(super) fn arrange_as_mariadb(
        &mut self,
        columns: &[Column],
        rebuild: Rebuild,
        were_nullable: &[bool],
    ) {
        let (mut unique, others): (Vec<_>, Vec<_>) = self
            .0
            .drain(..)
            .partition(|index| index.kind != IndexKind::Other);
        let mut unsure = Vec::new();
        for index in unique
            .iter_mut()
            .filter(|index| index.kind != IndexKind::Primary)
        {
            if let Some(hash) = rebuild.shown_hash {
                if index.kind == IndexKind::Hashed {
                    index.kind = hash;
                }
                continue;
            }
            index.kind = match (index.kind, index.is_too_long(columns, rebuild)) {
                (IndexKind::Doubtful, _) | (_, None) => IndexKind::Doubtful,
                (_, Some(true)) => IndexKind::Hashed,
                (IndexKind::Hashed, _) if !rebuild.is_certain => {
                    unsure.push(index.name.clone());
                    IndexKind::Unique
                }
                // MEMORY has hash indexes of its own, which can be promoted.
                (IndexKind::Hashed, _) if rebuild.has_other_engine => IndexKind::Doubtful,
                (kind, _) => kind,
            };
        }
        if rebuild.sorts != Some(false) {
            let mut sorted: Vec<_> = unique.drain(..).enumerate().collect();
            sorted.sort_by_key(|(at, index)| {
                index.rank(columns, were_nullable.get(*at) == Some(&true))
            });
            for (old_at, mut index) in sorted {
                let may_have_moved = rebuild.sorts.is_none() && old_at != unique.len();
                if may_have_moved && index.kind != IndexKind::Primary {
                    index.kind = IndexKind::Doubtful;
                }
                unique.push(index);
            }
        }
        // An index that is not the first is marked only if it would be taken for the key.
        let has_key = unique.first().is_some_and(|first| {
            first.kind == IndexKind::Primary
                || first.kind == IndexKind::Unique && first.may_qualify(columns)
        });
        let mut is_first = true;
        let mut may_be_first = true;
        for index in &mut unique {
            let is_doubtful = index.kind == IndexKind::Doubtful;
            if index.kind == IndexKind::Unique {
                let is_passed_over = !is_first && !has_key && index.may_qualify(columns);
                if is_passed_over || unsure.contains(&index.name) {
                    index.kind = if may_be_first {
                        IndexKind::Doubtful
                    } else {
                        IndexKind::Hashed
                    };
                }
            }
            is_first = false;
            may_be_first &= is_doubtful;
        }
        self.0 = [unique, others].concat();
    }
}

impl Index {
    fn may_qualify(&self, columns: &[Column]) -> bool {
        self.parts_in(columns)
            .all(|(part, column)| part.qualifies(column) != Some(false))
    }

    fn rank(&self, columns: &[Column], was_nullable: bool) -> [bool; 4] {
        if self.kind == IndexKind::Hashed {
            return [true; 4];
        }
        [
            false,
            was_nullable || self.is_nullable(columns),
            self.kind != IndexKind::Primary,
            self.is_partial(columns),
        ]
    }

    /// Whether it is too long for a B-tree, if that is known.
    fn is_too_long(&self, columns: &[Column], rebuild: Rebuild) -> Option<bool> {
        let mut bytes_min = 0;
        let mut bytes_max = 0;
        for (part, column) in self.parts_in(columns) {
            let chars = match (column.string_type, part.prefix) {
                (Some(StringType::Text(_)), None) => return Some(true),
                // The server either shortens such a prefix or removes it.
                (Some(StringType::Text(size)), Some(chars)) if chars > text_bytes_max(size) => {
                    return None;
                }
                (Some(_), Some(chars))
                | (Some(StringType::Char(chars) | StringType::Varchar(chars)), None) => {
                    u64::from(chars)
                }
                (None, _) if matches!(column.family, Family::Text | Family::Geometry) => {
                    return None;
                }
                (None, _) => {
                    bytes_min += 1;
                    bytes_max += SCALAR_BYTES_MAX;
                    continue;
                }
            };
            bytes_min += chars * u64::from(column.char_bytes_max().unwrap_or(1));
            bytes_max += chars * u64::from(column.char_bytes_max().unwrap_or(4));
        }
        if bytes_min > KEY_BYTES_MAX.into() {
            return Some(true);
        }
        let limit = if rebuild.has_other_engine {
            MYISAM_KEY_BYTES_MAX
        } else {
            KEY_BYTES_MAX.into()
        };
        (bytes_max <= limit).then_some(false)
    }
}
