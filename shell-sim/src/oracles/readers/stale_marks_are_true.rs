//! Checks that a table becomes stale only for a reason that the models confirm, and stays stale until a later
//! read has ended or the operator has acknowledged it (docs/internals/sinks.md).
//!
//! Promise 10 alone would allow a sink to report all tables as stale.

use std::collections::{BTreeMap, BTreeSet};

use kingbus_api::sink_settings::SinkSettings;
use kingbus_api::sink_tables::{StaleReason, TableSet};
use kingbus_log::state::cdc::{CdcChange, SinkChange, SinkUpdate};
use kingbus_log::state::delivery::DeliveryChange;
use kingbus_log::state::stale_tables::Sweep;
use kingbus_sink::worker::Assignment;

use crate::models::destination::Destination;
use crate::models::tables::{NAMES, Tables};
use crate::oracles::{Verdict, Violation};

#[derive(Default)]
pub struct MarkCheck {
    /// The settings before the current entry.
    settings: SinkSettings,
    has_cancelled: bool,
    acknowledged: BTreeSet<TableSet>,
    /// The groups that were stale before the current entry. A comparison can pass their marks on.
    groups: Vec<TableSet>,
    /// The marks that must still be stored, with the reads that have started since.
    unrepaired: BTreeMap<TableSet, BTreeSet<TableSet>>,
    /// The generation of each set's latest read.
    generations: BTreeMap<TableSet, Option<u64>>,
}

impl MarkCheck {
    /// Checks an update that has taken effect, and has resulted in these settings.
    pub fn updated(
        &mut self,
        update: &SinkUpdate,
        settings: &SinkSettings,
        source: &Tables,
        copy: &Destination,
    ) -> Verdict {
        for change in &update.delivery {
            match change {
                DeliveryChange::Stale {
                    tables,
                    reason,
                    scn,
                } => {
                    let mut names = NAMES
                        .into_iter()
                        .filter(|name| tables.table().is_none_or(|table| table == *name));
                    let has_cause = |name| {
                        source.stale_reason(scn.number(), name) == Some(*reason)
                            || is_rejection(*reason, name, copy)
                            || *reason == StaleReason::TopicChanged && copy.truncated.contains(name)
                    };
                    let is_inherited = *reason == StaleReason::LeftoverRows
                        && self.groups.iter().any(|group| group.contains(tables));
                    // An exactly-once sink that has lost its position cannot tell which topics are short.
                    let is_position_lost = *reason == StaleReason::TopicChanged
                        && *tables == TableSet::All
                        && !copy.truncated.is_empty();
                    // After an acknowledged loss, the sink knows no record that it could read back.
                    let is_unknown = *reason == StaleReason::Unchecked
                        && tables
                            .table()
                            .is_some_and(|name| copy.truncated.contains(name))
                        && self.acknowledged.iter().any(|one| one.contains(tables));
                    if !is_unknown
                        && !self.is_due_to_operator(*reason, update, settings)
                        && !is_inherited
                        && !is_position_lost
                        && !names.all(has_cause)
                    {
                        return wrong(format!(
                            "nothing in transaction {} makes {tables} stale as {reason}",
                            scn.number()
                        ));
                    }
                    self.unrepaired.insert(tables.clone(), BTreeSet::new());
                }
                DeliveryChange::Reduce { tables, .. } => {
                    self.unrepaired.remove(tables);
                    self.acknowledged
                        .extend(update.change.is_none().then(|| tables.clone()));
                }
                DeliveryChange::StartRead { tables, generation } => {
                    if generation.is_some_and(|generation| !copy.starts.contains(&generation)) {
                        return wrong(format!(
                            "a read of {tables} starts before its marker has arrived"
                        ));
                    }
                    self.generations.insert(tables.clone(), *generation);
                    for reads in self.unrepaired.values_mut() {
                        reads.insert(tables.clone());
                    }
                }
                DeliveryChange::EndRead { tables, sweep } => {
                    let generation = self.generations.remove(tables).flatten();
                    if *sweep != Sweep::Nothing
                        && generation.is_some_and(|generation| !copy.ends.contains(&generation))
                    {
                        return wrong(format!(
                            "a read of {tables} ends before its marker has arrived"
                        ));
                    }
                    self.unrepaired.retain(|marked, reads| {
                        !tables.contains(marked) || !reads.contains(tables)
                    });
                }
                DeliveryChange::AbandonReads => self.generations.clear(),
                _ => {}
            }
        }
        Ok(())
    }

    /// Checks the state after any change.
    pub fn applied(
        &mut self,
        change: &CdcChange,
        stored: &Assignment,
        settings: &SinkSettings,
    ) -> Verdict {
        self.settings.clone_from(settings);
        let marked = stored.delivery.stale.marks().map(|(tables, _)| tables);
        self.groups = marked
            .filter(|tables| tables.table().is_none())
            .cloned()
            .collect();
        self.has_cancelled |= matches!(change, CdcChange::RequestSnapshot(_, None));
        for tables in self.unrepaired.keys() {
            if stored.delivery.stale.mark_of(tables).is_none() {
                return wrong(format!(
                    "{tables} is repaired without a read that started after its mark"
                ));
            }
        }
        Ok(())
    }

    fn is_due_to_operator(
        &self,
        reason: StaleReason,
        update: &SinkUpdate,
        new: &SinkSettings,
    ) -> bool {
        let adds_tables = new.tables != self.settings.tables || update.snapshot.is_some();
        let configures = matches!(update.change, Some(SinkChange::Configure(_)));
        match reason {
            StaleReason::Settings => new.exclude_columns != self.settings.exclude_columns,
            StaleReason::Skipped => adds_tables,
            StaleReason::NotRead => adds_tables || self.has_cancelled && !configures,
            _ => false,
        }
    }
}

fn is_rejection(reason: StaleReason, name: &str, copy: &Destination) -> bool {
    matches!(reason, StaleReason::Rejected | StaleReason::Skipped)
        && copy.rejected.iter().any(|(table, _)| table == name)
}

fn wrong(text: String) -> Verdict {
    Err(Violation::new("stale_marks_are_true", text))
}
