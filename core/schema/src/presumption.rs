//! Carries definitions across a change of source, without using them until a read confirms them.
//!
//! A read shows a table only after its last DDL. If the former source's definition with that DDL
//! applied equals what is read, it also names the rows from before the DDL.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use super::history::{State, States};
use super::merge::agrees;
use super::{Definition, History, Name};

/// What becomes of the presumed definitions that derive from one table.
#[derive(Clone, Copy)]
enum Verdict {
    Confirmed,
    Rejected,
    Open,
}

impl History {
    /// Makes all tables unknown from transaction `number` on, but keeps following their DDL.
    pub(crate) fn presume_all(&mut self, number: u64) {
        let former = self.tables.clone();
        self.forget_all(number);
        for (name, states) in former.iter() {
            if let Some((_, State::Known(definition) | State::Presumed(definition, _))) =
                states.last()
            {
                self.set(
                    number,
                    name,
                    State::Presumed(definition.clone(), Arc::new(name.clone())),
                );
            }
        }
    }

    pub(crate) fn has_presumptions(&self) -> bool {
        self.tables.values().any(has_presumption)
    }

    /// Compares the presumed definitions with those of a read that began after transaction `began`.
    pub(crate) fn check_presumptions(&mut self, shown: &History, began: u64) {
        let mut verdicts = BTreeMap::new();
        for (name, shown) in shown.definitions() {
            let State::Presumed(presumed, origin) = self.tracked(name) else {
                continue;
            };
            if self.changed_at(name) > began {
                continue;
            }
            if shown.is_some_and(|shown| confirms(shown, &presumed)) {
                verdicts.entry(origin).or_insert(Verdict::Confirmed);
            } else {
                verdicts.insert(origin, Verdict::Rejected);
            }
        }
        self.settle(|origin| verdicts.get(origin).copied().unwrap_or(Verdict::Open));
    }

    /// Rejects the presumptions, except those of tables that have changed after transaction `began`.
    pub(crate) fn reject_unread_presumptions(&mut self, began: u64) {
        let mut open = BTreeSet::new();
        for name in self.tables.keys() {
            if let State::Presumed(_, origin) = self.tracked(name)
                && self.changed_at(name) > began
            {
                open.insert(origin);
            }
        }
        self.settle(|origin| {
            if open.contains(origin) {
                Verdict::Open
            } else {
                Verdict::Rejected
            }
        });
    }

    pub(crate) fn reject_presumptions(&mut self) {
        self.settle(|_| Verdict::Rejected);
    }

    fn settle(&mut self, verdict: impl Fn(&Name) -> Verdict) {
        if !self.has_presumptions() {
            return;
        }
        self.edit_tables(has_presumption, |states| {
            for (_, state) in states.iter_mut() {
                if let State::Presumed(definition, origin) = state {
                    match verdict(origin) {
                        Verdict::Confirmed => *state = State::Known(definition.clone()),
                        Verdict::Rejected => *state = State::Unknown,
                        Verdict::Open => {}
                    }
                }
            }
            // Known states stay apart, so that a read never replaces the former source's definition.
            states.dedup_by(|later, earlier| {
                later.1 == State::Unknown && earlier.1 == State::Unknown
            });
        });
    }
}

fn has_presumption(states: &States) -> bool {
    states
        .iter()
        .any(|(_, state)| matches!(state, State::Presumed(..)))
}

fn confirms(shown: &Definition, presumed: &Definition) -> bool {
    let has_same_types = presumed
        .columns
        .iter()
        .zip(&shown.columns)
        .all(|(presumed, shown)| {
            presumed.column_type.is_none() || presumed.column_type == shown.column_type
        });
    let cascades = |table: &Definition| table.foreign_keys.references().count();
    agrees(presumed, shown)
        && has_same_types
        && (presumed.is_partial || cascades(presumed) == cascades(shown))
}

#[cfg(test)]
mod tests {
    use kingbus_binlog::scn::Scn;

    use super::*;
    use crate::merge::tests::{columns, ddl, name, read, tracked};

    /// The source changes after transaction 20, and the script starts at transaction 22.
    fn after_failover(script: &str, form: u8) -> History {
        let mut history = tracked(&[("t", "a INT, b INT")]);
        history.continue_after(20, Scn::new(1, 20));
        for (number, text) in (22..).zip(script.split("; ")) {
            ddl(&mut history, number, text);
        }
        history.reloaded(form)
    }

    #[test]
    fn rows_before_ddl_get_names_only_if_the_read_confirms_the_former_definition() {
        let swap = "CREATE TABLE n LIKE t; ALTER TABLE n DROP b; RENAME TABLE t TO o, n TO t; DROP TABLE o";
        for (script, shown, expected) in [
            (
                "ALTER TABLE t ADD c INT",
                ("t", "a INT, b INT, c INT"),
                "ab",
            ),
            ("ALTER TABLE t ADD c INT", ("t", "b INT, a INT, c INT"), ""),
            ("RENAME TABLE t TO u", ("u", "a INT, b INT"), "ab"),
            (swap, ("t", "a INT"), "ab"),
            (
                "DROP TABLE t; CREATE TABLE t (a INT, b INT)",
                ("t", "a INT, b INT"),
                "",
            ),
        ] {
            let mut history = after_failover(script, 4);
            assert_eq!(columns(&history, "t", [21]), [""]);
            assert!(history.awaits(&name("t"), 21));
            read(&mut history, 30, &[shown]);
            assert_eq!(columns(&history, "t", [21]), [expected], "{script}");
            assert!(!history.awaits(&name("t"), 21) && !history.awaits_any());
        }
    }

    #[test]
    fn ddl_during_the_read_postpones_the_verdict_to_a_read_that_is_due() {
        let mut history = after_failover("ALTER TABLE t DROP b", 4);
        read(&mut history, 21, &[("t", "a INT, b INT")]);
        ddl(&mut history, 23, "DROP TABLE t");
        assert!(history.awaits(&name("t"), 21) && history.awaits_any());
        read(&mut history, 23, &[]);
        assert!(!history.awaits(&name("t"), 21));
    }

    #[test]
    fn nothing_is_presumed_across_a_gap_or_in_version_4() {
        assert!(!after_failover("ALTER TABLE t DROP b", 2).has_presumptions());
        let mut history = tracked(&[("t", "a INT")]);
        history.continue_after(20, Scn::new(1, 21));
        assert!(!history.has_presumptions());
    }
}
