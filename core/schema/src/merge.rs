//! Merges a snapshot into a history.
//!
//! ```text
//!          last change of the table      began         until
//! binlog ─────────────┼────────────────────┼── snapshot ──┼──>
//!                     └─ the definition applies from here
//! ```
//!
//! The source's tables are not locked, so the snapshot is ignored for a table that changed after it
//! began.

use std::collections::BTreeSet;
use std::sync::Arc;

use kingbus_binlog::scn::Scn;

use super::coverage::Coverage;
use super::history::State;
use super::members::are_shown_as;
use super::{Definition, History, Name, Scope, Snapshot};

impl Snapshot {
    /// Returns a history without tables that continues after `scn`.
    pub(crate) fn empty_history(&self, scn: Scn) -> History {
        History {
            until: scn.number(),
            awaits_first_read: true,
            folds_case: self.access.folds_case,
            coverage: Coverage::after(Some(scn.generation()), scn.number()),
            ..History::default()
        }
    }
}

impl History {
    /// Adds a snapshot that began after transaction `began`. The history must cover all that the
    /// source committed until the snapshot ended. Returns the tables that have to be read again.
    pub fn merge(&mut self, snapshot: &Snapshot, began: u64) -> BTreeSet<Name> {
        if std::mem::replace(&mut self.folds_case, snapshot.access.folds_case) != self.folds_case {
            // DDL of this source was applied under the wrong names.
            self.caches.children.take();
            let tables: Vec<_> = self.tables.keys().cloned().collect();
            tables
                .iter()
                .for_each(|key| self.replace(self.coverage.since + 1, key, State::Unknown));
            self.coverage.since = self.until;
        }
        if self.coverage.since > began {
            self.awaits_first_read = false;
            return snapshot.listed.iter().cloned().collect();
        }
        let mut shown = self.sibling();
        let flavor = snapshot.access.flavor();
        shown.read(
            flavor,
            self.folds_case,
            &snapshot.databases,
            &snapshot.tables,
        );
        self.merge_databases(&shown, began);
        self.infer_table_renames(snapshot, &shown, began);
        self.infer_renames(&shown, began);
        self.infer_moves(&shown, began);
        self.note_first_definitions(&snapshot.listed, began);
        self.check_presumptions(&shown, began);
        let mut again = BTreeSet::new();
        for name in &snapshot.listed {
            self.note_unlogged_table(began + 1, name);
            self.list_if_unknown(began + 1, name);
            if self.changed_at(name) > began {
                again.insert(name.clone());
            } else if shown.tables.contains_key(&self.key(name)) || self.now(name) == State::Absent
            {
                let state = match shown.now(name) {
                    known @ State::Known(_) => known,
                    State::Absent | State::Unknown | State::Presumed(..) => State::Unknown,
                };
                self.merge_table(name, state, &snapshot.scope, began);
            }
            if shown.cascading.contains(&self.key(name)) {
                self.note_cascade(name);
            }
        }
        self.awaits_first_read = false;
        if let Scope::Urgent(_) = snapshot.scope {
            return again;
        }
        self.reject_unread_presumptions(began);
        let listed: BTreeSet<Name> = snapshot.listed.iter().map(|name| self.key(name)).collect();
        let access = &snapshot.access;
        let unlisted = self
            .names()
            .filter(|key| !listed.contains(key) && access.sees_all_of(&key.0));
        for key in unlisted.cloned().collect::<Vec<_>>() {
            if self.changed_at(&key) <= began
                && !self.is_disproved(&key, &State::Absent, &snapshot.scope)
            {
                // While it is unknown, a former child is the target of every possible cascade. A dropped
                // table would get two states with each change of source.
                let was_dropped = matches!(self.tables[&key][..], [.., (_, State::Absent), _]);
                let from = if self.now(&key) == State::Unknown
                    && (was_dropped || self.cascading.contains(&key))
                {
                    self.unchanged_from(&key)
                } else {
                    began + 1
                };
                self.replace(from, &key, State::Absent);
            }
        }
        if access.sees_all() {
            self.is_complete = listed.iter().all(|key| self.tables.contains_key(key));
        } else if listed.iter().all(|key| self.tables.contains_key(key)) {
            for (database, _) in &snapshot.databases {
                if snapshot.access.sees_all_of(database) {
                    self.set_complete(database);
                }
            }
        }
        self.coverage.read_at = self.coverage.read_at.max(Some(began));
        self.lacks_foreign_keys &= snapshot.scope != Scope::All;
        self.lacks_defaults &= snapshot.scope != Scope::All;
        self.lacks_lineage &= snapshot.scope != Scope::All;
        again
    }

    fn merge_databases(&mut self, shown: &History, began: u64) {
        for (name, charset) in shown.databases.iter() {
            if self.changed_at(&(name.clone(), String::new())) <= began {
                self.set_database(name.clone(), charset.clone());
            } else if !self.databases.contains_key(name) {
                self.set_database(name.clone(), None);
            }
        }
    }

    fn merge_table(&mut self, name: &Name, shown: State, scope: &Scope, began: u64) {
        let (key, from) = (self.key(name), self.unchanged_from(name));
        let now = self.now(name);
        let pair = now.known().zip(shown.known());
        let is_unchanged = pair.is_some_and(|(tracked, shown)| agrees(tracked, shown));
        let shown = self.without_cut_members(name, shown);
        match (now, &shown) {
            (State::Absent, _) => self.set(began + 1, name, shown),
            (State::Unknown, _) if self.is_disproved(name, &shown, scope) => {}
            (State::Unknown | State::Presumed(..), _) => self.define_from(from, &key, shown, began),
            (State::Known(tracked), State::Known(known)) if is_unchanged => {
                // An earlier snapshot may have found a change that is not in the binlog.
                let (began_at, _) = self.tables[&key].last().expect("it is known");
                self.replace(
                    *began_at,
                    &key,
                    State::Known(Arc::new(refined(&tracked, known))),
                );
            }
            // Only the way in which the server shows the table is not understood.
            (State::Known(_), State::Unknown) if self.coverage.read_at.is_none() => {}
            (State::Known(_), _) => {
                // The table was altered outside the binlog, at any time since it was last read.
                if self.coverage.read_at.is_none() {
                    self.replace(self.coverage.since + 1, &key, State::Unknown);
                }
                self.replace(began + 1, &key, shown);
            }
        }
    }

    /// Applies a definition back to transaction `from`. Its parents may have had other names until
    /// their last DDL, so they are unknown before that.
    fn define_from(&mut self, from: u64, key: &Name, shown: State, began: u64) {
        let references = shown
            .known()
            .into_iter()
            .flat_map(|known| known.foreign_keys.references())
            .flatten();
        let renamed = references.filter(|reference| self.renames.affect(&reference.parent));
        let parents_from = renamed
            .map(|reference| self.unchanged_from(&reference.parent))
            .fold(from, u64::max);
        if parents_from > from {
            let mut detached = shown.clone();
            let definition = detached.definition_mut().expect("it has foreign keys");
            for reference in Arc::make_mut(definition).foreign_keys.references_mut() {
                *reference = None;
            }
            self.replace(from, key, detached);
            if parents_from > began {
                return;
            }
        }
        self.replace(parents_from, key, shown);
    }

    /// Whether the source still shows what a table map has contradicted. Accepting that would only
    /// cause the next mismatch, and the next read.
    fn is_disproved(&self, name: &Name, shown: &State, scope: &Scope) -> bool {
        let states = self.tables.get(&self.key(name));
        let before = states.and_then(|states| states.iter().rev().nth(1));
        matches!(scope, Scope::Missing(..))
            && self.now(name) == State::Unknown
            && self.change(name).is_some_and(|change| change.is_mismatch)
            && without_defaults(before.map_or(&State::Absent, |(_, state)| state))
                == without_defaults(shown)
    }
}

fn without_defaults(state: &State) -> State {
    let mut state = state.clone();
    if let Some(definition) = state.definition_mut() {
        Arc::make_mut(definition).set_defaults(None);
    }
    state
}

/// Whether two definitions decode rows in the same way, as far as both are known.
pub(crate) fn agrees(tracked: &Definition, shown: &Definition) -> bool {
    // utf8 is an alias of utf8mb3.
    let charset = |name: &Option<String>| name.as_ref().map(|name| name.replace("utf8mb3", "utf8"));
    tracked.columns.len() == shown.columns.len()
        && (tracked.is_partial || tracked.key() == shown.key())
        && tracked
            .columns
            .iter()
            .zip(&shown.columns)
            .all(|(one, other)| {
                (&one.name, one.family, one.unsigned) == (&other.name, other.family, other.unsigned)
                    && (one.charset.is_none() || charset(&one.charset) == charset(&other.charset))
                    && (one.values.is_empty()
                        || other.values.is_empty()
                        || are_shown_as(&one.values, &other.values))
            })
}

/// Completes a shown definition with the `ENUM` and `SET` members that the server cannot show.
fn refined(tracked: &Definition, shown: &Definition) -> Definition {
    let mut refined = shown.clone();
    // Defaults can be a part of record keys, which a read must not change.
    if tracked.has_defaults() {
        refined.set_defaults(tracked.stored_defaults(false));
    }
    for (column, tracked) in refined.columns.iter_mut().zip(&tracked.columns) {
        if !tracked.values.is_empty() {
            column.values.clone_from(&tracked.values);
            column.column_type = column.column_type.take().or(tracked.column_type.clone());
        }
    }
    refined
}

#[cfg(test)]
pub(crate) mod tests {
    use super::*;
    use crate::{Statement, snapshot};

    pub(crate) fn name(table: &str) -> Name {
        ("d".to_owned(), table.to_owned())
    }

    pub(crate) fn empty() -> History {
        snapshot::tests::read("*.*", Scope::All, &[]).empty_history(Scn(0))
    }

    /// Returns a history whose source was read after transaction 10.
    pub(crate) fn tracked(tables: &[(&str, &str)]) -> History {
        let mut history = empty();
        read(&mut history, 10, tables);
        history
    }

    pub(crate) fn read(
        history: &mut History,
        began: u64,
        tables: &[(&str, &str)],
    ) -> BTreeSet<Name> {
        history.until = history.until.max(began);
        history.merge(&snapshot::tests::read("*.*", Scope::All, tables), began)
    }

    pub(crate) fn ddl(history: &mut History, number: u64, text: &str) {
        let (database, text) = ("d".into(), text.into());
        history.track(
            number,
            &Statement {
                database,
                text,
                ..Statement::default()
            },
        );
        history.until = number;
    }

    /// Returns a table's concatenated column names at each of these transactions.
    pub(crate) fn columns<const N: usize>(
        history: &History,
        table: &str,
        numbers: [u64; N],
    ) -> [String; N] {
        numbers.map(|number| {
            let known = history.at(&name(table), number).0;
            known
                .iter()
                .flat_map(|known| &known.columns)
                .map(|column| &*column.name)
                .collect()
        })
    }

    #[test]
    fn members_that_the_server_prints_inexactly_are_not_adopted() {
        for (clause, shown, expected) in [
            (
                "MODIFY a SET('🐢', 'b') CHARSET utf8mb4",
                "a SET('?', 'b') CHARSET utf8mb4",
                "🐢b",
            ),
            ("CONVERT TO CHARSET utf16", "a SET('扣') CHARSET utf16", ""),
            ("CONVERT TO CHARSET utf8", "a SET('caf') CHARSET utf8", ""),
            (
                "CONVERT TO CHARSET koi8r",
                "a SET('cafИ') CHARSET koi8r",
                "cafИ",
            ),
            ("MODIFY a INT", "a SET('', '扣') CHARSET utf16", ""),
            ("MODIFY a INT", "a SET('扣') CHARSET utf16", "扣"),
            ("MODIFY a INT", "a SET('', 'b') CHARSET gb18030", ""),
        ] {
            let mut history = tracked(&[("t", "a SET('café') CHARSET latin1")]);
            ddl(&mut history, 11, &format!("ALTER TABLE t {clause}"));
            read(&mut history, 12, &[("t", shown)]);
            let definition = history.at(&name("t"), 13).0.expect("it is known");
            assert_eq!(definition.columns[0].values.concat(), expected, "{shown}");
        }
    }

    #[test]
    fn snapshot_of_a_new_source_applies_back_to_the_switch() {
        let mut history = tracked(&[("t", "a INT, b INT"), ("u", "a INT"), ("gone", "a INT")]);
        history.continue_after(20, Scn::new(1, 20));
        assert_eq!(columns(&history, "t", [20, 21]), ["ab", ""]);
        ddl(&mut history, 23, "ALTER TABLE u RENAME COLUMN a TO b");
        ddl(&mut history, 25, "ALTER TABLE u RENAME COLUMN b TO c");
        assert_eq!(
            [24, 26].map(|number| history.awaits(&name("u"), number)),
            [true, true]
        );
        read(&mut history, 30, &[("t", "b INT, a INT"), ("u", "c INT")]);
        assert_eq!(columns(&history, "t", [20, 21]), ["ab", "ba"]);
        assert_eq!(
            columns(&history, "u", [20, 22, 24, 26]),
            ["a", "a", "b", "c"]
        );
        assert!(history.is_read() && history.definitions().count() == 2);
    }

    #[test]
    fn table_with_ddl_during_the_snapshot_is_read_again() {
        let mut history = empty();
        ddl(&mut history, 11, "ALTER TABLE t RENAME COLUMN a TO b");
        ddl(&mut history, 12, "CREATE TABLE IF NOT EXISTS new (n INT)");
        assert_eq!(
            read(&mut history, 10, &[("t", "a INT")]),
            [name("t")].into()
        );
        assert!(history.awaits(&name("t"), 13) && history.awaits(&name("new"), 13));
        assert!(read(&mut history, 14, &[("t", "b INT"), ("new", "n INT")]).is_empty());
        assert_eq!(columns(&history, "t", [10, 12]), ["", "b"]);
        assert!(!history.awaits_any());
    }

    #[test]
    fn stored_ddl_names_earlier_rows_unless_the_first_snapshot_contradicts_it() {
        for (shown, expected) in [("b INT", ["a", "b", "b"]), ("c INT", ["", "", "c"])] {
            let mut history = empty();
            ddl(&mut history, 1, "CREATE TABLE t (a INT)");
            ddl(&mut history, 3, "ALTER TABLE t RENAME COLUMN a TO b");
            for began in [10, 20] {
                read(&mut history, began, &[("t", shown)]);
                assert_eq!(columns(&history, "t", [2, 4, 11]), expected);
            }
        }
    }

    #[test]
    fn mismatch_is_resolved_only_by_a_different_definition() {
        for (shown, expected) in [("a INT, b INT", "ab"), ("a INT", "")] {
            let mut history = tracked(&[("t", "a INT"), ("u", "a INT")]);
            history.reject(15, &name("t"));
            let scope = Scope::Missing(Arc::new(history.clone()), BTreeSet::new());
            let snapshot = snapshot::tests::read("*.*", scope, &[("t", shown), ("u", "a INT")]);
            assert!(history.awaits_any() && snapshot.tables.len() == 1);
            history.merge(&snapshot, 20);
            assert_eq!(columns(&history, "t", [14, 15]), ["a", expected]);
            assert!(!history.awaits_any());
        }
    }

    #[test]
    fn table_that_the_account_cannot_see_keeps_its_tracked_definition() {
        let mut history = empty();
        ddl(&mut history, 1, "CREATE TABLE t (a INT)");
        history.merge(&snapshot::tests::read("`other`.*", Scope::All, &[]), 5);
        assert!(columns(&history, "t", [6]) == ["a"] && !history.is_complete);
    }

    #[test]
    fn conditional_create_is_followed_in_a_database_that_the_account_sees_completely() {
        for (object, expected) in [("`d`.*", "a"), ("`d`.`u`", ""), ("`other`.*", "")] {
            let mut history = empty();
            history.merge(&snapshot::tests::read(object, Scope::All, &[]), 0);
            ddl(&mut history, 2, "CREATE TABLE IF NOT EXISTS t (a INT)");
            assert_eq!(columns(&history, "t", [2]), [expected], "{object}");
        }
    }

    #[test]
    fn snapshot_is_not_applied_across_changes_that_were_forgotten() {
        let mut history = empty();
        for number in 2..5_000 {
            ddl(
                &mut history,
                number,
                &format!("ALTER TABLE t{number} ADD a INT"),
            );
        }
        read(&mut history, 5_000, &[("t2", "a INT")]);
        assert_eq!(columns(&history, "t2", [1, 4_000]), ["", "a"]);
    }
}
