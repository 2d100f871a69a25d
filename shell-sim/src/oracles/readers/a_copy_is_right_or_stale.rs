//! Promise 10: checks at every stored position of a sink that its consumer has the source's rows of each
//! table that kingbus reports as live. Any other table must still get its changes, and keep the rows that
//! they have written.
//!
//! Delivery runs ahead of the stored position, and a reset moves that back. A row may therefore also have a
//! later state, up to the furthest that the sink has come. Once the sink is idle, the comparison is exact.
//!
//! A table whose topic has lost records is not compared until the sink has stored that, or until the end.

use std::collections::{BTreeMap, BTreeSet};

use kingbus_api::sink_tables::{StaleReason, TableSet, TableState};
use kingbus_base::types::Index;
use kingbus_log::state::cdc::{SinkChange, SinkUpdate};
use kingbus_log::state::delivery::DeliveryChange;
use kingbus_log::state::stale_tables::Sweep;
use kingbus_schema::Selection;
use kingbus_sink::worker::Assignment;
use kingbus_sink::{Config, TopicState, tables};
use serde_json::Value;

use crate::models::destination::Destination;
use crate::models::tables::{COLUMNS, KEYS, NAMES, Tables};
use crate::oracles::{Verdict, Violation};

#[derive(Clone, Default)]
pub struct CopyCheck {
    furthest: u64,
    /// The selection, and the entry of the last reset.
    scope: (Selection, Index),
    /// All transactions after this one are sent with that scope. `None` until the next claim, because the
    /// previous epoch may still be sending.
    scope_since: Option<u64>,
    /// The changes up to this transaction are known to have arrived.
    delivered: u64,
    /// The tables whose difference the operator has accepted, with the reads that have started since.
    acknowledged: BTreeMap<&'static str, BTreeSet<TableSet>>,
    /// The tables whose topic has lost records, until that makes them stale.
    losses: BTreeSet<&'static str>,
}

impl CopyCheck {
    /// Takes note of an update that has taken effect.
    pub fn updated(&mut self, update: &SinkUpdate, last_number: u64) {
        if let Some(SinkChange::Claim { .. }) = update.change {
            self.scope_since.get_or_insert(last_number);
        }
        for change in &update.delivery {
            for name in NAMES {
                let table = TableSet::Table(("d".to_owned(), name.to_owned()));
                match (change, self.acknowledged.get_mut(name)) {
                    (
                        DeliveryChange::Stale {
                            tables,
                            reason: StaleReason::TopicChanged | StaleReason::Unchecked,
                            ..
                        },
                        _,
                    ) if tables.contains(&table) => {
                        self.losses.remove(name);
                    }
                    (DeliveryChange::Reduce { tables, .. }, _)
                        if update.change.is_none() && tables.contains(&table) =>
                    {
                        self.acknowledged.insert(name, BTreeSet::new());
                    }
                    (DeliveryChange::StartRead { tables, .. }, Some(reads))
                        if tables.contains(&table) =>
                    {
                        reads.insert(tables.clone());
                    }
                    (
                        DeliveryChange::EndRead {
                            tables,
                            sweep: Sweep::All,
                        },
                        Some(reads),
                    ) if reads.contains(tables) => {
                        self.acknowledged.remove(name);
                    }
                    _ => {}
                }
            }
        }
    }

    pub fn lost(&mut self, topic: &TopicState) {
        let name = NAMES.into_iter().find(|name| *name == topic.table.1);
        self.losses.insert(name.expect("a table of the model"));
    }

    /// Describes how a table differs that has stayed live after a loss.
    pub fn unnoticed_loss(
        &self,
        stored: &Assignment,
        config: &Config,
        source: &Tables,
        copy: &Destination,
    ) -> Option<String> {
        let mut strict = CopyCheck {
            losses: BTreeSet::new(),
            ..self.clone()
        };
        let violation = strict.check(stored, config, source, copy).err()?;
        Some(format!(
            "the sink has not noticed lost records: {violation}"
        ))
    }

    /// Checks a position that is stored in the Raft log or in Kafka: the destination has all earlier changes.
    pub fn check_position(
        &mut self,
        position: u64,
        source: &Tables,
        copy: &Destination,
    ) -> Verdict {
        let Some(since) = self.scope_since else {
            return Ok(());
        };
        for number in since.max(self.delivered) + 1..=position {
            for (name, id) in source.written(number) {
                if self.scope.0.wants("d", name)
                    && !copy.changes.contains(&(number, name.to_owned(), id.into()))
                {
                    let text = format!(
                        "position {position} passes the undelivered row {id} of d.{name} in {number}"
                    );
                    return Err(Violation::new("a_copy_is_right_or_stale", text));
                }
            }
            self.delivered = number;
        }
        Ok(())
    }

    /// Returns the keys that have been written since the table's last change without complete row events.
    fn rewritten_keys(
        &self,
        name: &str,
        position: u64,
        source: &Tables,
        copy: &Destination,
    ) -> BTreeSet<i32> {
        (self.scope_since.unwrap_or(self.furthest) + 1..=self.furthest)
            .rev()
            .take_while(|number| source.stale_reason(*number, name).is_none())
            .filter(|number| *number <= position)
            .flat_map(|number| source.written(number))
            .filter(|&(table, id)| {
                table == name && !copy.rejected.contains(&(name.to_owned(), id.into()))
            })
            .map(|(_, id)| id)
            .collect()
    }

    /// Returns the number of live tables that it has compared.
    pub fn check(
        &mut self,
        stored: &Assignment,
        config: &Config,
        source: &Tables,
        copy: &Destination,
    ) -> Result<usize, Violation> {
        let number = stored.position.scn.number();
        self.furthest = self.furthest.max(number).max(copy.newest);
        let selection = stored.selection(config);
        let scope = (selection.clone(), stored.sink.reset);
        if self.scope != scope {
            self.scope = scope;
            self.scope_since = None;
        }
        self.check_position(number, source, copy)?;
        let states = tables::list(stored, NAMES.map(|name| ("d".to_owned(), name.to_owned())));
        let is_live = |name: &str| {
            states.iter().any(|listed| {
                listed.table == format!("d.{name}") && listed.state == TableState::Live
            })
        };
        let live = Vec::from_iter(NAMES.into_iter().filter(|name| {
            let is_excused = self.acknowledged.contains_key(name) || self.losses.contains(name);
            selection.wants("d", name) && is_live(name) && !is_excused
        }));
        for name in NAMES.into_iter().filter(|name| selection.wants("d", name)) {
            let (state, keys) = if live.contains(&name) {
                ("live", (0..KEYS as i32).collect())
            } else if copy.truncated.contains(name) {
                continue;
            } else {
                ("not live", self.rewritten_keys(name, number, source, copy))
            };
            let expected = |id: i32, number, known_until| {
                // The rules of each apply to both from a swap on, and before it if the sink knows of it.
                let has_rules_of =
                    |other: &str| other == name || source.has_swapped(name, known_until);
                let pattern = config
                    .settings
                    .exclude_columns
                    .as_deref()
                    .and_then(|text| text["d.".len()..].split_once('.'));
                let excluded = pattern
                    .filter(|(table, _)| has_rules_of(table))
                    .map(|(_, column)| column);
                let row = source
                    .at(number)
                    .get(name)
                    .and_then(|table| table.rows.get(&id));
                row.map_or(Value::Null, |row| {
                    COLUMNS
                        .into_iter()
                        .zip(row.clone())
                        .filter(|(column, _)| Some(*column) != excluded)
                        .collect()
                })
            };
            for id in keys {
                let row = copy.rows.get(&(name.to_owned(), id.into()));
                let value = row.map_or(&Value::Null, |row| &row.value);
                let is_right = |later| {
                    [later, u64::MAX]
                        .iter()
                        .any(|known| expected(id, later, *known) == *value)
                };
                let is_ahead = row.is_some_and(|row| row.number > number);
                if !is_ahead && !(number..=self.furthest).any(is_right) {
                    let text = format!(
                        "d.{name} is {state} at {number}, where row {id} is {}, but the copy has {row:?}",
                        expected(id, number, number)
                    );
                    return Err(Violation::new("a_copy_is_right_or_stale", text));
                }
            }
        }
        Ok(live.len())
    }
}
