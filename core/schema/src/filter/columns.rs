//! Excludes, includes and masks columns by `DATABASE.TABLE.COLUMN` patterns.

use std::fmt;

use super::pattern::{Glob, InvalidPattern, parse, split_list};
use super::{Selection, TablePattern, shadow};
use crate::{Name, fold_case};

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
                Some((_, text)) if has_another_mask(text) => {
                    return Err(InvalidPattern(format!(
                        "separate the masks in {item} with commas"
                    )));
                }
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

    /// Whether any column pattern applies to this table, other than [by name](Self::may_inherit_by_name).
    pub fn may_exclude_columns(&self, database: &str, table: &str) -> bool {
        if !self.has_column_rules() {
            return false;
        }
        let name = (database.into(), table.into());
        let former = self.renames.former_names(&name, self.renamed_until);
        let is_covered = |(database, table): &Name| {
            self.columns
                .iter()
                .any(|rule| rule.table.covers(database, table))
        };
        let is_covered_later = |(database, table): &Name| {
            self.hiding_rules()
                .any(|rule| rule.table.caseless().covers(database, table))
        };
        former.tables.iter().any(is_covered)
            || self
                .later_relatives(&name)
                .iter()
                .any(|(names, _)| names[1..].iter().any(is_covered_later))
    }

    /// Returns the strictest treatment of a column and of those that it gets its values from: under its
    /// former and later names, in the table that its own may be a copy of, and in its expression.
    pub fn treatment(&self, table: &Name, column: &str) -> &Treatment {
        self.strictest(table, column)
            .map_or(&Treatment::Include, |(treatment, _)| treatment)
    }

    /// Returns the column whose rule hides more of this one than its own rules do.
    pub fn inherited_from(&self, table: &Name, column: &str) -> Option<String> {
        let (treatment, origin) = self.strictest(table, column)?;
        (treatment > self.treatment_by_name(table, &fold_case(column))).then_some(origin)
    }

    /// Returns that treatment with the column that has it, unless the column is delivered as it is.
    fn strictest(&self, table: &Name, column: &str) -> Option<(&Treatment, String)> {
        if !self.has_column_rules() {
            return None;
        }
        let former = self.renames.former_names(table, self.renamed_until);
        let names = former.of_column(column);
        let inputs = former.inputs_of(column);
        // Listing a column by its name asks for it, although its inputs or its original are not listed.
        let mut own = former.tables.difference(&former.copied);
        let is_named = own.any(|table| names.iter().any(|name| self.names_in_list(table, name)));
        let mut strictest = None;
        // Of equal treatments, the first is named, which should be the table that the rule was written for.
        let mut tables = Vec::from_iter(&former.tables);
        tables.sort_by_key(|(_, table)| shadow::originals(table).next().is_some());
        for table in tables {
            let is_copied = former.copied.contains(table);
            let names = names.iter().map(|name| (name, is_copied));
            for (name, is_origin) in names.chain(inputs.iter().map(|input| (input, true))) {
                let treatment = if is_named && is_origin {
                    self.own_rule(table, name)
                } else {
                    self.treatment_by_name(table, name)
                };
                if treatment
                    > strictest
                        .as_ref()
                        .map_or(&Treatment::Include, |(own, _)| *own)
                {
                    strictest = Some((treatment, format!("{}.{}.{name}", table.0, table.1)));
                }
            }
        }
        let namesakes = self.namesake_rules(table).filter_map(|rule| {
            let later = self.later_names_of(rule);
            let name = names
                .iter()
                .chain(&inputs)
                .find(|name| rule.column.matches(name) || later.contains(*name))?;
            (!is_named).then(|| (&rule.treatment, format!("{}.{name}", rule.table.text())))
        });
        for other in
            namesakes.chain(self.later_rule(table, &Vec::from_iter(names.iter().chain(&inputs))))
        {
            if strictest.as_ref().is_none_or(|(own, _)| other.0 > *own) {
                strictest = Some(other);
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

    pub(super) fn treatment_by_name(&self, table: &Name, column: &str) -> &Treatment {
        let mut list = self
            .rules_of(table)
            .filter(|rule| rule.treatment == Treatment::Include)
            .peekable();
        if list.peek().is_some() && !list.any(|rule| rule.column.matches(column)) {
            return &Treatment::Exclude;
        }
        self.own_rule(table, column)
    }

    /// Like [`treatment_by_name`](Self::treatment_by_name), but a list excludes nothing.
    fn own_rule(&self, table: &Name, column: &str) -> &Treatment {
        let matching = self
            .rules_of(table)
            .filter(|rule| rule.column.matches(column));
        matching
            .map(|rule| &rule.treatment)
            .max()
            .unwrap_or(&Treatment::Include)
    }

    pub(super) fn names_in_list(&self, table: &Name, column: &str) -> bool {
        self.rules_of(table).any(|rule| {
            rule.treatment == Treatment::Include && rule.column.literal() == Some(column)
        })
    }

    pub(super) fn rules_of<'a>(
        &'a self,
        (database, table): &Name,
    ) -> impl Iterator<Item = &'a ColumnRule> {
        self.columns
            .iter()
            .filter(|rule| rule.table.covers(database, table))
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

/// Whether the text of a constant seems to go on with `DATABASE.TABLE.COLUMN`, which would not be masked.
fn has_another_mask(text: &str) -> bool {
    let is_pattern = |word: &str| word.matches('.').count() >= 2 && !word.contains("..");
    let is_name = |word: &str| {
        !word.contains(['@', '/']) && word.contains(|c: char| c.is_alphabetic() || c == '*')
    };
    let mut later_words = text
        .trim()
        .split(|c: char| c.is_whitespace() || ";|&+".contains(c))
        .skip(1);
    text.rsplit_once('=')
        .is_some_and(|(before, _)| is_pattern(before))
        || later_words.any(|word| is_pattern(word) && is_name(word))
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
