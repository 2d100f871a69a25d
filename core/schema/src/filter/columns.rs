//! Excludes, includes and masks columns by `DATABASE.TABLE.COLUMN` patterns.

use std::fmt;

use super::pattern::{Glob, InvalidPattern, parse, split_list};
use super::{Selection, TablePattern};

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct ColumnRule {
    pub(super) table: TablePattern,
    /// In lower case, because MySQL ignores the case of column names.
    pub(super) column: Glob,
    pub(super) treatment: Treatment,
}

/// What a consumer receives of a column. Of several treatments, the greatest applies.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Treatment {
    Include,
    Hash(MaskKey),
    Constant(String),
    Exclude,
}

/// The secret key of a hashed column.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct MaskKey(pub String);

impl fmt::Debug for MaskKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("MaskKey")
    }
}

impl Selection {
    /// Excludes the columns that match these patterns.
    pub fn without_columns(mut self, patterns: &str) -> Result<Selection, InvalidPattern> {
        for pattern in split_list(patterns)? {
            self.add_rule(pattern, Treatment::Exclude)?;
        }
        Ok(self)
    }

    /// Reduces each table that a pattern names to the columns that match. Other tables keep all.
    pub fn only_columns(mut self, patterns: &str) -> Result<Selection, InvalidPattern> {
        for pattern in split_list(patterns)? {
            self.add_rule(pattern, Treatment::Include)?;
        }
        Ok(self)
    }

    /// Masks columns: `PATTERN=TEXT` with a constant, and `PATTERN` with a hash, which needs a key.
    pub fn with_masks(mut self, patterns: &str, key: &str) -> Result<Selection, InvalidPattern> {
        for item in split_list(patterns)? {
            // An open backtick would turn the following patterns into a part of the constant.
            if item.matches('`').count() % 2 == 1 {
                return Err(InvalidPattern(format!(
                    "a backtick is not closed in {item}"
                )));
            }
            let mut is_quoted = false;
            let constant = item.split_once(|c| {
                is_quoted ^= c == '`';
                !is_quoted && c == '='
            });
            match constant {
                Some((pattern, text)) => {
                    self.add_rule(pattern, Treatment::Constant(text.trim().to_owned()))?
                }
                None if key.is_empty() => {
                    return Err(InvalidPattern(format!(
                        "hashing {item} requires a mask key. Set one, or use a constant: {item}=TEXT"
                    )));
                }
                None => self.add_rule(item, Treatment::Hash(MaskKey(key.to_owned())))?,
            }
        }
        Ok(self)
    }

    pub fn excludes_column(&self, database: &str, table: &str, column: &str) -> bool {
        *self.treatment(database, table, column) == Treatment::Exclude
    }

    /// Whether any column pattern applies to this table.
    pub fn may_exclude_columns(&self, database: &str, table: &str) -> bool {
        self.columns
            .iter()
            .any(|rule| rule.table.covers(database, table))
    }

    fn treatment(&self, database: &str, table: &str, column: &str) -> &Treatment {
        let column = crate::fold_case(column);
        let rules = self
            .columns
            .iter()
            .filter(|rule| rule.table.covers(database, table));
        let matching = rules.clone().filter(|rule| rule.column.matches(&column));
        let is_inclusion = |rule: &ColumnRule| rule.treatment == Treatment::Include;
        if rules.clone().any(is_inclusion) && !matching.clone().any(is_inclusion) {
            return &Treatment::Exclude;
        }
        matching
            .map(|rule| &rule.treatment)
            .max()
            .unwrap_or(&Treatment::Include)
    }

    fn add_rule(&mut self, text: &str, treatment: Treatment) -> Result<(), InvalidPattern> {
        let pattern = parse(text)?;
        let names = <[Glob; 3]>::try_from(pattern.names).ok();
        let Some([database, table, mut column]) = names.filter(|_| !pattern.is_negated) else {
            return Err(InvalidPattern(format!(
                "`{text}` is not DATABASE.TABLE.COLUMN, such as shop.users.email or *.*.password"
            )));
        };
        column.make_lowercase();
        self.columns.push(ColumnRule {
            table: TablePattern::new(database, table),
            column,
            treatment,
        });
        Ok(())
    }
}
