//! Excludes, includes and masks columns by `DATABASE.TABLE.COLUMN` patterns.

use std::fmt;

use super::pattern::{Glob, InvalidPattern, parse, split_list};
use super::{Selection, TablePattern};
use crate::{Name, Renames};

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

impl Treatment {
    /// Whether such a column can be a part of a record's key.
    pub fn identifies_rows(&self) -> bool {
        matches!(self, Treatment::Include | Treatment::Hash(_))
    }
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

    /// Extends the column rules to the names that tables and columns have at transaction `number`.
    pub fn follow_renames(&mut self, renames: &Renames, number: u64) {
        if self.has_column_rules() {
            self.renames.clone_from(renames);
            self.renamed_until = number;
        }
    }

    pub fn has_column_rules(&self) -> bool {
        !self.columns.is_empty()
    }

    pub fn has_masks_or_column_lists(&self) -> bool {
        self.columns
            .iter()
            .any(|rule| rule.treatment != Treatment::Exclude)
    }

    pub fn excludes_column(&self, database: &str, table: &str, column: &str) -> bool {
        *self.treatment(&(database.into(), table.into()), column) == Treatment::Exclude
    }

    /// Whether any column pattern applies to this table.
    pub fn may_exclude_columns(&self, database: &str, table: &str) -> bool {
        if !self.has_column_rules() {
            return false;
        }
        let former = self
            .renames
            .former_names(&(database.into(), table.into()), self.renamed_until);
        former.tables.iter().any(|(database, table)| {
            self.columns
                .iter()
                .any(|rule| rule.table.covers(database, table))
        })
    }

    /// Returns the strictest treatment under the present and former names of a column and its table.
    pub fn treatment(&self, table: &Name, column: &str) -> &Treatment {
        let mut strictest = &Treatment::Include;
        if self.has_column_rules() {
            let former = self.renames.former_names(table, self.renamed_until);
            for column in former.of_column(column) {
                for table in &former.tables {
                    strictest = strictest.max(self.treatment_by_name(table, &column));
                }
            }
        }
        strictest
    }

    /// Whether a rule without wildcards hides a column that is not among these, under any known name.
    pub fn misses_hidden_column(&self, table: &Name, columns: &[&str]) -> bool {
        let former = self.renames.former_names(table, self.renamed_until);
        let names: Vec<_> = columns
            .iter()
            .flat_map(|column| former.of_column(column))
            .collect();
        self.columns.iter().any(|rule| {
            rule.treatment != Treatment::Include
                && rule.table.database.literal().is_some()
                && rule.table.table.literal().is_some()
                && rule.column.literal().is_some()
                && rule.table.matches(&table.0, &table.1)
                && !names.iter().any(|name| rule.column.matches(name))
        })
    }

    fn treatment_by_name(&self, (database, table): &Name, column: &str) -> &Treatment {
        let rules = self
            .columns
            .iter()
            .filter(|rule| rule.table.covers(database, table));
        let matching = rules.clone().filter(|rule| rule.column.matches(column));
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn strictest_rule_applies_and_a_list_affects_only_its_table() {
        let selection = Selection::default()
            .only_columns("d.t.id, d.t.m*")
            .expect("valid");
        let selection = selection
            .with_masks("d.t.m*, d.t.`m=` = a=b, d.t.unlisted", "sesame")
            .expect("valid");
        for (table, column, expected) in [
            ("t", "ID", Treatment::Include),
            ("t", "mail", Treatment::Hash(MaskKey("sesame".into()))),
            ("t", "m=", Treatment::Constant("a=b".into())),
            ("t", "unlisted", Treatment::Exclude),
            ("u", "unlisted", Treatment::Include),
        ] {
            assert_eq!(
                *selection.treatment(&("d".into(), table.into()), column),
                expected
            );
        }
        assert!(!format!("{selection:?}").contains("sesame"));
        for invalid in ["d.t.no_key", "d.t=x", "d.t.a=`,d.t.b=x"] {
            assert!(
                Selection::default().with_masks(invalid, "").is_err(),
                "{invalid}"
            );
        }
    }
}
