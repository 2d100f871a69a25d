//! Judges the cutover of an online schema change as the `ALTER TABLE` that it stands for.
//!
//! ```text
//! CREATE TABLE _t_new LIKE t ──> ALTER TABLE _t_new ──> copy rows ──> RENAME t TO _t_old, _t_new TO t
//! ```
//!
//! Hours can pass before the cutover, so the history remembers what each `ALTER` does to the rows. These
//! types are [stored](super::stored).

use std::collections::BTreeMap;
use std::sync::Arc;

use kingbus_api::sink_tables::StaleReason;
use serde::{Deserialize, Serialize};

use super::charsets::is_same_name;
use super::column::position;
use super::filter::shadow;
use super::history::State;
use super::indexes::IndexKind;
use super::stale::{Altered, Consumer};
use super::{Column, Ddl, Definition, Family, History, Name, Statement};

/// Beyond this, the oldest are forgotten, and their cutovers make tables stale.
const ALTERS_MAX: usize = 1_000;

/// The tools copy with `INSERT IGNORE`, which drops the rows that these would reject.
const REJECTING: [&str; 6] = [
    "CHECK",
    "ENFORCED",
    "REFERENCES",
    "PARTITION",
    "SRID",
    "JSON",
];

/// Why each `ALTER` of a shadow table would make a copy stale, by its transaction.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct ShadowAlters(Arc<BTreeMap<u64, (Name, Option<StaleReason>)>>);

impl History {
    /// Takes DDL before it is applied.
    pub(crate) fn note_shadow_alter(
        &mut self,
        number: u64,
        ddl: &Ddl<'_>,
        statement: &Statement<'_>,
    ) {
        let (Ddl::Alter {
            table,
            clauses: words,
            ..
        }
        | Ddl::Index {
            table,
            statement: words,
        }) = ddl
        else {
            return;
        };
        if shadow::originals(&table.1).next().is_none() {
            return;
        }
        let altered = Altered {
            table,
            history: Some(self),
            consumer: Consumer {
                is_visible: &|_, _| true,
                has_typed_keys: false,
                trusts_cutovers: false,
            },
            may_be_strict: false,
        };
        let before = self.at(table, u64::MAX).0;
        let may_reject = words.contains(&REJECTING)
            || before.is_none_or(|before| may_merge_rows(ddl, statement, before));
        let reason = if may_reject {
            Some(StaleReason::KeyChanged)
        } else {
            ddl.alter_reason(statement, &altered, before)
        };
        let entry = (self.key(table), reason);
        let all = Arc::make_mut(&mut self.shadow_alters.0);
        all.insert(number, entry);
        if all.len() > ALTERS_MAX {
            all.pop_first();
        }
    }

    /// Returns why the cutover in transaction `number` makes its table stale.
    pub(crate) fn cutover_reason(
        &self,
        table: &Name,
        shadow: &Name,
        number: u64,
        consumer: Consumer<'_>,
    ) -> Option<StaleReason> {
        let shadow = self.key(shadow);
        let states = self.tables.get(&shadow).map_or(&[][..], Vec::as_slice);
        let earlier = &states[..states.partition_point(|(from, _)| *from < number)];
        let life = earlier
            .rsplit(|(_, state)| *state == State::Absent)
            .next()
            .unwrap_or_default();
        let (Some(before), Some((created, State::Known(first))), Some((_, State::Known(after)))) =
            (self.at(table, number - 1).0, life.first(), life.last())
        else {
            return Some(StaleReason::Renamed);
        };
        let alters = &self.shadow_alters.0;
        let is_explained =
            |(from, _): &(u64, State)| alters.get(from).is_some_and(|(name, _)| *name == shadow);
        let has_forgotten = alters.len() >= ALTERS_MAX && alters.range(..created).next().is_none();
        if has_forgotten || !has_same_shape(before, first) || !life[1..].iter().all(is_explained) {
            return Some(StaleReason::Renamed);
        }
        // A table that an earlier swap has retired has missed the writes since then.
        if !self.changed_alone(&shadow, *created) {
            return Some(StaleReason::Renamed);
        }
        let altered = Altered {
            table,
            history: Some(self),
            consumer,
            may_be_strict: false,
        };
        if !altered.keeps_key(before, after) {
            return Some(StaleReason::KeyChanged);
        }
        let own = alters
            .range(*created..number)
            .filter(|(_, (name, _))| *name == shadow);
        own.filter_map(|(_, (_, reason))| *reason)
            .max_by_key(|reason| reason.leaves_rows())
    }

    /// Whether transaction `number` has changed no other table. `RENAME TABLE` always does.
    fn changed_alone(&self, table: &Name, number: u64) -> bool {
        let mut others = self.tables.iter().filter(|(name, _)| *name != table);
        others.all(|(_, states)| states.iter().all(|(from, _)| *from != number))
    }
}

impl Ddl<'_> {
    /// Returns the table and its shadow table, if this swaps them as the tools do.
    pub(crate) fn cutover(&self) -> Option<(&Name, &Name)> {
        let Ddl::Rename(pairs) = self else {
            return None;
        };
        let [(table, old), (new, target)] = &pairs[..] else {
            return None;
        };
        let is_shadow = |name: &Name| {
            name.0 == table.0 && shadow::originals(&name.1).any(|original| original == table.1)
        };
        (table == target && is_shadow(old) && is_shadow(new)).then_some((table, new))
    }
}

/// Whether rows may become equal in a unique key. A string column that is redefined or converted may get
/// another collation, which the history does not know.
fn may_merge_rows(ddl: &Ddl<'_>, statement: &Statement<'_>, before: &Definition) -> bool {
    let Some(alteration) = ddl.row_preserving_alteration(Some(before), statement) else {
        return true;
    };
    let is_at_risk = |name: &str| {
        let Some(old) = position(&before.columns, name).map(|at| &before.columns[at]) else {
            return true;
        };
        let clause = alteration
            .columns
            .iter()
            .find(|clause| clause.old.is_some_and(|own| is_same_name(own, name)));
        match (old.family, clause) {
            (Family::Int(from), Some(clause)) => {
                let new = &clause.data_type;
                !matches!(new.family, Family::Int(to) if from <= to && old.unsigned == new.unsigned)
            }
            (_, Some(_)) => true,
            (_, None) => {
                old.charset.is_some() && alteration.converts.is_some()
                    || alteration
                        .dropped_columns
                        .iter()
                        .any(|own| is_same_name(own, name))
            }
        }
    };
    let adds_key = alteration
        .indexes
        .iter()
        .any(|index| index.kind != IndexKind::Other);
    adds_key
        || before
            .indexes
            .unique_parts()
            .iter()
            .flatten()
            .any(|part| is_at_risk(&part.column))
}

fn has_same_shape(table: &Definition, shadow: &Definition) -> bool {
    let is_same = |(one, other): (&Column, &Column)| {
        one.column_type.is_some()
            && (&one.name, &one.column_type, one.nullable, &one.charset)
                == (
                    &other.name,
                    &other.column_type,
                    other.nullable,
                    &other.charset,
                )
    };
    let unique_keys = table.indexes.unique_parts();
    !table.is_partial
        && table.has_other_engine == shadow.has_other_engine
        && table.columns.len() == shadow.columns.len()
        && table.columns.iter().zip(&shadow.columns).all(is_same)
        && shadow
            .indexes
            .unique_parts()
            .iter()
            .all(|key| unique_keys.contains(key))
}

#[cfg(test)]
mod tests {

    use super::*;
    use crate::merge::tests::{ddl, tracked};

    const COLUMNS: &str = "id INT KEY, n INT, code VARCHAR(9) CHARSET latin1, UNIQUE (code)";

    fn reason(script: &str, has_typed_keys: bool) -> String {
        let mut history = tracked(&[("t", COLUMNS)]);
        for (number, text) in (12..).zip(script.split("; ")) {
            ddl(&mut history, number, text);
        }
        let history = history.reloaded(8);
        let statement = Statement {
            text: "RENAME TABLE t TO _t_old, _t_new TO t".into(),
            ..Statement::default()
        };
        let consumer = Consumer {
            is_visible: &|_, _| true,
            has_typed_keys,
            trusts_cutovers: true,
        };
        let stale = Ddl::parse(&statement.tokens(), "d").stale_tables(
            &statement,
            Some(&history),
            30,
            consumer,
        );
        let own = stale
            .iter()
            .filter(|(tables, _)| tables.table() == Some("t"));
        own.map(|(_, reason)| reason.as_str()).collect()
    }

    #[test]
    fn cutover_counts_as_its_alter() {
        for (clauses, has_typed_keys, expected) in [
            ("ADD KEY (n), ADD x INT", true, ""),
            ("MODIFY id BIGINT", false, ""),
            ("MODIFY id BIGINT", true, "key-changed"),
            ("ADD x INT DEFAULT (1)", false, "altered"),
            ("MODIFY n INT NOT NULL", false, "altered"),
            ("DROP n, ADD n INT", false, "altered"),
            ("ADD UNIQUE (n)", false, "key-changed"),
            ("ADD CHECK (n > 0)", false, "key-changed"),
            (
                "MODIFY code VARCHAR(20) CHARSET latin1",
                false,
                "key-changed",
            ),
        ] {
            let script = format!("CREATE TABLE _t_new LIKE t; ALTER TABLE _t_new {clauses}");
            assert_eq!(reason(&script, has_typed_keys), expected, "{clauses}");
        }
    }

    #[test]
    fn only_this_migration_of_this_table_counts() {
        let like = "CREATE TABLE _t_new LIKE t";
        for (script, expected) in [
            (format!("CREATE TABLE _t_new ({COLUMNS})"), ""),
            (
                format!("{like}; ALTER TABLE _t_new DROP n; DROP TABLE _t_new; {like}"),
                "",
            ),
            (format!("{like}; ALTER TABLE t ADD x INT"), "renamed"),
            ("CREATE TABLE _t_new (id INT KEY)".to_owned(), "renamed"),
            (
                "CREATE TABLE _t_gho LIKE t; RENAME TABLE t TO _t_new, _t_gho TO t".to_owned(),
                "renamed",
            ),
        ] {
            assert_eq!(reason(&script, true), expected, "{script}");
        }
    }
}
