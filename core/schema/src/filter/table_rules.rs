//! Summarizes the column rules that reach a table's values, so that a sink can tell whether an old record
//! may have a value that is now hidden.

use std::collections::BTreeSet;

use kingbus_base::fingerprint::Fingerprint;

use super::{Selection, Treatment};
use crate::Name;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct TableRules {
    /// Changes when a new rule, or a rename of the table or of a column, may hide more. It is published in
    /// Kafka headers, so it must be stable, and independent of the mask key.
    pub fingerprint: u64,
    /// Whether a column may have become hidden by a rename. Repeating a rename keeps the fingerprint.
    pub may_hide_renamed: bool,
}

impl Selection {
    /// Returns `None` unless a rule applies to the table under a former, its present or a later name.
    /// `columns` are in lower case, and `None` if they are unknown.
    pub fn table_rules(&self, table: &Name, columns: Option<&[String]>) -> Option<TableRules> {
        if !self.has_column_rules() {
            return None;
        }
        // Later names are known only in lower case.
        let caseless = self.clone().for_source(None);
        let mut rules = BTreeSet::new();
        let mut renames = BTreeSet::new();
        for name in self.renames.later_names(table, self.renamed_until) {
            let former = self.renames.former_names(&name, self.renamed_until);
            let namesakes = caseless.namesake_rules(&name).filter(|rule| {
                let matches = |column: &String| {
                    former
                        .of_column(column)
                        .iter()
                        .any(|name| rule.column.matches(name))
                };
                columns.is_none_or(|columns| columns.iter().any(matches))
            });
            let own = former
                .tables
                .iter()
                .flat_map(|table| caseless.rules_of(table));
            for rule in own.chain(namesakes) {
                let pattern = (&rule.table.database, &rule.table.table, &rule.column);
                rules.insert(Fingerprint::of(&(pattern, kind(&rule.treatment))));
            }
            renames.extend(former.renamed_columns().filter(|(old, new)| {
                caseless.treatment(&name, new) > self.treatment_by_name(table, old)
            }));
        }
        (!rules.is_empty()).then(|| TableRules {
            fingerprint: Fingerprint::of(&(rules, &renames)),
            may_hide_renamed: !renames.is_empty(),
        })
    }
}

fn kind(treatment: &Treatment) -> &'static str {
    match treatment {
        Treatment::Include => "include",
        Treatment::Hash(_) => "hash",
        Treatment::Constant(_) => "constant",
        Treatment::Exclude => "exclude",
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::merge::tests::{ddl, tracked};

    /// Returns the rules of `d.t` after these statements.
    fn rules(masks: &str, key: &str, script: &str) -> Option<TableRules> {
        let mut history = tracked(&[("t", "id INT, tmp INT"), ("users", "id INT, ssn INT")]);
        for (number, text) in (12..).zip(script.split_terminator("; ")) {
            ddl(&mut history, number, text);
        }
        let mut selection = Selection::default().with_masks(masks, key).expect("valid");
        selection.follow_renames(history.renames(), u64::MAX);
        selection.table_rules(&("d".into(), "t".into()), None)
    }

    #[test]
    fn only_migrations_that_may_hide_a_value_change_the_fingerprint() {
        let cutover =
            |change| format!("ALTER TABLE _t_gho {change}; RENAME TABLE t TO _t_del, _t_gho TO t");
        for (masks, script, changes) in [
            ("*.*.ssn", "ALTER TABLE t RENAME COLUMN tmp TO ssn", true),
            ("d.t.ssn", &cutover("CHANGE tmp SSN INT"), true),
            ("d.v.tmp", "RENAME TABLE t TO u; RENAME TABLE u TO v", true),
            ("d.V.tmp", "RENAME TABLE t TO V", true),
            (
                "*.*.ssn",
                "ALTER TABLE t CHANGE tmp ssn INT, RENAME u",
                true,
            ),
            (
                "d.users.ssn",
                "DROP TABLE t; CREATE TABLE t LIKE users",
                true,
            ),
            ("*.*.ssn", "ALTER TABLE t ADD ssn INT", false),
            ("*.*.ssn", "ALTER TABLE t RENAME COLUMN tmp TO note", false),
            ("*.*.ssn", "ALTER TABLE users RENAME COLUMN ssn TO x", false),
            ("d.t.tmp", "ALTER TABLE t RENAME COLUMN tmp TO note", false),
            ("d.t.tmp", &cutover("ADD note INT"), false),
        ] {
            let [old, new] =
                ["", script].map(|script| Some(rules(masks, "k", script)?.fingerprint));
            assert_eq!(old != new, changes, "{masks}: {script}");
        }
    }

    #[test]
    fn inherited_rule_counts_but_neither_an_unrelated_one_nor_the_mask_key() {
        let own = rules("d.t.id", "k", "");
        assert_eq!(rules("d.users.ssn, d.t.id", "another", ""), own);
        assert_eq!(rules("d.users.ssn", "k", ""), None);

        let copy = "DROP TABLE t; CREATE TABLE t LIKE users; ALTER TABLE t CHANGE ssn x INT";
        assert_eq!(rules("d.t.id", "k", copy), own);
        assert_ne!(rules("d.users.ssn, d.t.id", "k", copy), own);
    }
}
