//! Decides how the changes of one table are reversed, and what stands in the way.

use kingbus_api::inspection::{ReferentialAction, TableFacts};
use kingbus_rows::sql;
use kingbus_schema::Name;

use super::column::{self, Column, Role, label};
use super::foreign_keys::{Children, KeyChange, Reference, Schema};
use super::usage::Usage;
use crate::extract::ExtractError;
use crate::line::{Flags, LoggedCascade};
use crate::{ColumnName, Obstacle, OnConflict, Operation, Options};

/// How many row reads it may take to read back all rows of a table without a unique key.
const READ_BACK_ROWS_MAX: u64 = 10_000_000;

#[derive(Debug)]
pub(crate) struct Table {
    /// Quoted.
    pub(crate) name: String,
    pub(crate) label: String,
    pub(crate) usage: Usage,
    pub(crate) facts: TableFacts,
    pub(crate) flags: Flags,
    pub(crate) columns: Vec<Column>,
    pub(crate) writable: Vec<usize>,
    pub(crate) generated: Vec<usize>,
    /// The columns that identify a row: the key, or else all writable ones.
    pub(crate) identity: Vec<usize>,
    /// The unique index on exactly the key, if the server has one.
    pub(crate) key_index: Option<String>,
    pub(crate) parents: Vec<Reference>,
    pub(crate) children: Vec<Children>,
    /// Whether it is restored with `foreign_key_checks = 0`.
    pub(crate) is_unchecked: bool,
    /// The operations whose rows may be those of a logged cascade.
    pub(crate) cascaded: Vec<Operation>,
    /// Whether the mistake only inserted into the table.
    pub(crate) has_only_inserts: bool,
    /// Whether a deleted row replaces a newer one with its key.
    pub(crate) replaces: bool,
    /// Whether its definition may differ from the logged one.
    pub(crate) may_have_changed: bool,
    /// Whether a row is written in UTC if its generated columns come out differently in the server's zone.
    pub(crate) tries_utc: bool,
    pub(crate) may_fire_triggers: bool,
    /// Whether a row is read back only if the server has warned about it.
    pub(crate) trusts_warnings: bool,
}

impl Table {
    pub(super) fn new(usage: &Usage, schema: &Schema<'_>, options: &Options) -> Table {
        let name = &usage.logged.name;
        let facts = &schema.facts[name];
        let key = &usage.logged.key;
        let mut columns = column::columns(&usage.logged, facts);
        for (at, (column, _)) in usage.logged.columns.iter().enumerate() {
            let mut exempt = options.exempt_columns.iter();
            columns[at].is_exempt = !key.is_empty()
                && !key.contains(&at)
                && exempt.any(|one| one.matches(name, column));
        }
        let having =
            |role| Vec::from_iter((0..columns.len()).filter(|at| columns[*at].role == role));
        let writable = having(Role::Writable);
        let generated = having(Role::Generated);
        let mut table = Table {
            name: sql::table(name),
            label: table_label(name),
            usage: usage.clone(),
            facts: facts.clone(),
            flags: usage.logged.flags,
            columns,
            identity: if key.is_empty() { &writable } else { key }.clone(),
            key_index: key_index(usage, facts),
            writable,
            generated,
            parents: schema.parents(usage),
            children: schema.children(usage),
            is_unchecked: schema.is_unchecked(name),
            cascaded: schema.cascaded(usage),
            has_only_inserts: schema.has_only_inserts(name),
            replaces: options.on_conflict == OnConflict::Overwrite
                && usage.deletes > 0
                && !key.is_empty(),
            may_have_changed: options.ignores(Obstacle::ChangedTables),
            tries_utc: false,
            may_fire_triggers: false,
            trusts_warnings: false,
        };
        table.may_fire_triggers = options.ignores(Obstacle::Triggers)
            && (!facts.sees_triggers || table.triggers(&table.events()).next().is_some());
        // The trial must be rolled back, and must not differ for another reason.
        table.tries_utc = options.time_zone.is_none()
            && table.stores_local_time()
            && table.is_transactional()
            && !table.may_have_changed
            && !(table.may_fire_triggers && options.ignores(Obstacle::Differences));
        table.trusts_warnings = table.is_slow_to_read() && table.stores_values_as_given();
        table
    }

    pub(crate) fn has_key(&self) -> bool {
        !self.usage.logged.key.is_empty()
    }

    pub(super) fn exempts(&self, name: &ColumnName) -> bool {
        let logged = &self.usage.logged;
        let mut columns = logged.columns.iter().zip(&self.columns);
        columns.any(|((own, _), column)| column.is_exempt && name.matches(&logged.name, own))
    }

    pub(crate) fn is_transactional(&self) -> bool {
        !self.is_seen() || ["InnoDB", "ROCKSDB"].contains(&self.facts.engine.as_str())
    }

    pub(crate) fn has_unlogged_cascades(&self) -> bool {
        !self.flags.logs_cascades && !self.flags.skips_checks
    }

    fn uses_time_zone(&self) -> bool {
        self.columns.iter().any(|column| column.uses_time_zone)
    }

    /// Returns the trigger events of all statements that the undo has for it.
    pub(crate) fn events(&self) -> Vec<&'static str> {
        applicable([
            (self.usage.inserts > 0, "DELETE"),
            (self.usage.updates > 0 || self.replaces, "UPDATE"),
            (self.usage.deletes > 0, "INSERT"),
        ])
    }

    /// Whether the server may compute or convert something with the session's time zone.
    pub(super) fn needs_local_time(&self) -> bool {
        self.uses_time_zone()
            || self.has_functional_index()
            || self.may_fire_triggers
            || self.may_have_changed
    }

    /// Returns why none of these rows can be reversed.
    pub(super) fn unreadable(&self) -> Option<ExtractError> {
        if self.facts.is_versioned {
            return Some(ExtractError::Versioned);
        }
        if !self
            .usage
            .logged
            .absent
            .iter()
            .any(|column| self.writable.contains(column))
        {
            None
        } else if self.is_seen() {
            Some(ExtractError::PartialImage)
        } else {
            Some(ExtractError::UnexplainedPartialImage)
        }
    }

    pub(super) fn obstacles(&self) -> Vec<(Obstacle, String)> {
        let mut all = Vec::new();
        for column in self.columns.iter().filter(|column| column.is_gone) {
            all.push((
                Obstacle::ChangedTables,
                format!("the column {} is gone", column.label),
            ));
        }
        for (name, event) in self.triggers(&self.events()) {
            all.push((
                Obstacle::Triggers,
                format!("the trigger {name}, on {event}"),
            ));
        }
        for children in &self.children {
            let key = &children.reference.key;
            let mut add =
                |rule: &str| all.push((Obstacle::Cascades, format!("{} has {rule}", key.child.1)));
            if self.hides_deletes_from(&key.child) {
                match key.on_delete {
                    ReferentialAction::Cascade => add("ON DELETE CASCADE"),
                    ReferentialAction::SetNull => add("ON DELETE SET NULL"),
                    ReferentialAction::Restrict => {}
                }
            }
            match children.key_change {
                KeyChange::Nulled => add("ON UPDATE SET NULL"),
                KeyChange::Irreversible(reason) => add(&format!("ON UPDATE CASCADE, and {reason}")),
                KeyChange::Followed if self.usage.nulls_any(&key.parent_columns) => {
                    add("ON UPDATE CASCADE, and a referenced value was set to NULL")
                }
                KeyChange::Followed
                    if children
                        .cascade
                        .iter()
                        .any(|key| key.on_update == ReferentialAction::SetNull) =>
                {
                    add("ON UPDATE CASCADE, and it continues with ON UPDATE SET NULL")
                }
                KeyChange::Nothing | KeyChange::Logged | KeyChange::Followed => {}
            }
        }
        for (_, child) in self.former_cascades() {
            let text = format!("a foreign key action reached {child} at the time");
            all.push((Obstacle::Cascades, text));
        }
        all
    }

    /// Returns the tables in which an unlogged cascade may have changed rows for good.
    pub(super) fn cascade_victims(&self) -> impl Iterator<Item = &Name> {
        let current = self.children.iter().filter(|children| self.loses(children));
        let current = current.map(|children| &children.reference.key.child);
        current.chain(self.former_cascades())
    }

    fn loses(&self, children: &Children) -> bool {
        let acts = children.reference.key.on_delete != ReferentialAction::Restrict;
        acts && self.hides_deletes_from(&children.reference.key.child)
            || matches!(
                children.key_change,
                KeyChange::Nulled | KeyChange::Irreversible(_)
            )
    }

    /// Whether the binlog would not show what its deletes did to a table that has an action on it today.
    fn hides_deletes_from(&self, child: &Name) -> bool {
        self.usage.deletes > 0
            && self.has_unlogged_cascades()
            && !self.usage.logged.unlinked_children.contains(child)
    }

    /// Returns the tables that unlogged cascades could reach at the time, and that today's children do not
    /// account for.
    fn former_cascades(&self) -> impl Iterator<Item = &Name> {
        let logged = &self.usage.logged;
        let is_former = move |cascade: &&LoggedCascade| {
            let mut today = self.children.iter();
            if cascade.on_delete && self.usage.deletes > 0 {
                return !today
                    .any(|one| self.loses(one) && one.reference.key.child == cascade.table);
            }
            let is_updated = |at: &usize| self.usage.updated.get(*at) == Some(&true);
            let reaches = |one: &Children| {
                one.key_change != KeyChange::Nothing
                    && one.cascade.iter().any(|key| key.child == cascade.table)
            };
            // If today's keys are hidden, the SQL checks for them.
            self.facts.sees_foreign_keys
                && cascade.table != logged.name
                && cascade.on_update.iter().any(is_updated)
                && !today.any(reaches)
        };
        let unlogged = logged
            .cascades
            .iter()
            .filter(|_| self.has_unlogged_cascades());
        unlogged.filter(is_former).map(|cascade| &cascade.table)
    }

    pub(super) fn warnings(&self, is_mariadb: bool) -> Vec<&'static str> {
        applicable([
            (
                !self.is_seen(),
                "the table is missing, or no account can see it, so generated columns, triggers and \
                 cascades are unknown. The SQL stops at those that its account can see. Use --host to \
                 check now.",
            ),
            (
                self.is_seen() && !self.facts.sees_triggers,
                "triggers are unknown, because no account that kingbus has used has the TRIGGER privilege. \
                 The SQL checks for them again, and needs that privilege.",
            ),
            (
                !self.facts.sees_foreign_keys,
                "cascades to hidden tables are unknown, because no account that kingbus has used has \
                 REFERENCES ON *.*.",
            ),
            (
                !self.is_transactional(),
                "the storage engine cannot roll back after a conflict.",
            ),
            (
                self.columns.iter().any(|column| column.role == Role::Added),
                "it has new columns, which get their defaults in restored rows. Old values go to the columns \
                 that now have their names, even after a rename.",
            ),
            (
                self.trusts_warnings,
                "without a unique key, reading each row back would scan the table. Only the rows that the \
                 server warns about are read back.",
            ),
            (
                self.is_unchecked && !self.facts.foreign_keys.is_empty(),
                "it or a related table was changed with foreign_key_checks = 0, and is restored the same \
                 way. References that dangle afterwards are listed.",
            ),
            (
                self.children
                    .iter()
                    .any(|children| children.key_change == KeyChange::Followed),
                "ON UPDATE CASCADE moves all rows that refer to a changed key back with it, including newer \
                 ones. The binlog does not have those rows, so they are not read back.",
            ),
            (
                // 11.8 omits it, and 10.11 computes it again in the zone of the mistake.
                is_mariadb && self.stores_local_time(),
                "a stored generated column depends on the time zone, and MariaDB does not log its old \
                 value. If the application does not use the server's default zone, give --time-zone.",
            ),
            (
                !is_mariadb && self.usage.updates > 0 && self.mixes_local_time(),
                "a stored generated column depends on the time zone and on several columns. In a row where \
                 one of those has changed since, it cannot be checked. If the application does not use the \
                 server's default zone, give --time-zone.",
            ),
        ])
    }

    pub(crate) fn is_seen(&self) -> bool {
        !self.facts.columns.is_empty()
    }

    fn triggers(&self, events: &[&str]) -> impl Iterator<Item = (&String, &String)> {
        self.facts.triggers.iter().filter_map(|row| match &row[..] {
            // From MariaDB 12 on, it is a list.
            [name, event] if event.split(',').any(|one| events.contains(&one.trim())) => {
                Some((name, event))
            }
            _ => None,
        })
    }

    fn has_functional_index(&self) -> bool {
        self.facts
            .indexes
            .values()
            .flat_map(|index| &index.columns)
            .any(String::is_empty)
    }

    pub(crate) fn stores_local_time(&self) -> bool {
        self.generated
            .iter()
            .any(|at| self.columns[*at].uses_time_zone)
    }

    fn mixes_local_time(&self) -> bool {
        let mut generated = self.generated.iter().map(|at| &self.columns[*at]);
        generated.any(|column| column.uses_time_zone && column.inputs.len() > 1)
    }

    fn is_slow_to_read(&self) -> bool {
        let Usage {
            updates, deletes, ..
        } = self.usage;
        let rows = self.facts.rows.max(updates).saturating_add(deletes);
        !self.has_key()
            && !self.facts.indexes.values().any(|index| index.is_unique)
            && (updates + deletes).saturating_mul(rows) > READ_BACK_ROWS_MAX
    }

    pub(crate) fn stores_values_as_given(&self) -> bool {
        !self.may_fire_triggers && !self.may_have_changed && !self.stores_local_time()
    }
}

fn key_index(usage: &Usage, facts: &TableFacts) -> Option<String> {
    let logged = &usage.logged;
    let on_key = facts.indexes.iter().filter(|(_, index)| {
        let positions = index.columns.iter().map(|column| logged.position(column));
        index.is_unique
            && !logged.key.is_empty()
            && positions.eq(logged.key.iter().copied().map(Some))
    });
    // Any other can be invisible.
    let (name, _) = on_key.max_by_key(|(name, _)| *name == "PRIMARY")?;
    Some(name.clone())
}

pub(crate) fn table_label((database, table): &Name) -> String {
    label(&format!("{database}.{table}"))
}

fn applicable<const N: usize>(texts: [(bool, &'static str); N]) -> Vec<&'static str> {
    texts
        .into_iter()
        .filter_map(|(applies, text)| applies.then_some(text))
        .collect()
}
