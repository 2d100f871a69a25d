//! Decides which reads have a comparison, and what they repair if it fails.

use std::sync::Arc;

use kingbus_api::sink_tables::{StaleReason, TableSet, TopicDifferences};
use kingbus_api::stream_position::Job;
use kingbus_binlog::scn::Scn;
use kingbus_log::state::delivery::{Delivery, DeliveryChange};
use kingbus_log::state::stale_tables::{Mark, Sweep};
use kingbus_schema::Name;
use tracing::info;

use super::Reads;
use crate::comparison::Request;
use crate::worker::Assignment;
use crate::{Record, RecordKind};

impl Reads {
    /// The earlier ones have started or were dropped, unless they are suspended.
    pub(crate) fn expect_repairs(&mut self, jobs: &[Job]) {
        self.repairs = jobs.to_vec();
    }

    /// Takes note of a mark that is not stored yet.
    pub(crate) fn note_mark(&mut self, mark: &DeliveryChange) {
        if self.config.policy.compares() {
            self.projected.apply(mark.clone());
        }
    }

    /// Returns the consequence of not delivering a record.
    pub(crate) fn lose(&mut self, record: &Record) -> Option<DeliveryChange> {
        // Its mark can be stored before the start of the read, if the table is gone.
        self.has_lost_delete |= record.kind == RecordKind::Leftover;
        record.loss(&self.config.policy.on_stale)
    }

    pub(crate) fn require_second_repair(&mut self) {
        self.needs_second_repair = true;
    }

    pub(crate) fn warning(&self, stored: &Delivery) -> Option<String> {
        if let Some(table) = self
            .read_back
            .table()
            .filter(|_| self.read_back.holds_snapshot())
        {
            return Some(format!(
                "The sink is reading the topic of {}.{}",
                table.0, table.1
            ));
        }
        let (tables, text) = self.unswept.as_ref()?;
        stored
            .stale
            .mark_of(tables)
            .map(|_| format!("The sink {text}"))
    }

    pub(crate) fn take_notices(&mut self) -> Vec<String> {
        std::mem::take(&mut self.notices)
    }

    pub(crate) fn topic_loaded(&mut self, result: Result<(), String>) {
        match result {
            Ok(()) => self.read_back.loaded(),
            Err(reason) => self.give_up(&reason),
        }
    }

    pub(crate) fn end_comparison(
        &mut self,
        result: Result<TopicDifferences, String>,
        scn: Scn,
        stored: &Assignment,
    ) {
        let table = self.read_back.table().expect("it was being swept");
        let tables = TableSet::Table(Name::clone(table));
        self.end_sweep(tables.clone(), result, scn, stored);
        // A delete that Kafka rejects would be sent again without end.
        if std::mem::take(&mut self.needs_second_repair) && !self.has_lost_delete {
            self.store(DeliveryChange::Stale {
                tables: tables.clone(),
                reason: StaleReason::NotRead,
                scn,
            });
            self.store(DeliveryChange::RequestRepair(tables));
        }
    }

    fn end_sweep(
        &mut self,
        tables: TableSet,
        result: Result<TopicDifferences, String>,
        scn: Scn,
        stored: &Assignment,
    ) {
        let differences = match result {
            Ok(_) if self.has_lost_delete => Err("Kafka has rejected a delete".to_owned()),
            result => result,
        };
        let TopicDifferences {
            missing,
            different,
            leftover,
            undeletable,
            undeletable_reason,
            ..
        } = match differences {
            Ok(differences) => differences,
            Err(reason) => {
                self.give_up(&reason);
                return self.end_unswept(tables, scn, &stored.delivery);
            }
        };
        self.read_back.stop();
        info!(
            sink = self.config.name, table = %tables, missing, different, leftover,
            "compared a table with its topic"
        );
        let Some(reason) = undeletable_reason else {
            self.unswept.take_if(|(unswept, _)| *unswept == tables);
            return self.store(DeliveryChange::EndRead {
                tables,
                sweep: Sweep::All,
            });
        };
        let text = format!(
            "could not delete {undeletable} old row(s) of {tables} in its last repair, because {reason}. \
             Delete the topic of that table if nothing else writes to it, clear the table at its consumers, \
             and run `kingbus sinks repair {} --tables '{}'`. `kingbus sinks ack` keeps the rows instead, \
             and `kingbus sinks verify` continues to report them",
            self.config.name,
            tables.to_string().replace('\'', r"'\''")
        );
        self.report(tables.clone(), text);
        self.store(DeliveryChange::EndRead {
            tables: tables.clone(),
            sweep: Sweep::Nothing,
        });
        if !self.explains_leftovers(&tables, stored) {
            self.mark_leftovers(tables, scn);
        }
    }

    /// Whether a table has a mark that can leave rows. That outlasts a read that has deleted nothing, and
    /// still names the transaction that caused it.
    fn explains_leftovers(&self, table: &TableSet, stored: &Assignment) -> bool {
        // An operator may have acknowledged the projected marks that are no longer pending.
        let projected = self.projected.stale.marks();
        let pending = projected.filter(|(_, mark)| mark.scn > stored.position.scn);
        let mut marks = stored.delivery.stale.marks().chain(pending);
        marks.any(|(marked, mark)| marked == table && mark.reasons().any(StaleReason::leaves_rows))
    }

    /// Starts a comparison if the table is stale, or its group's read may repair a mark.
    pub(super) fn compare(&mut self, name: &Name, stored: &Delivery) {
        self.read_back.stop();
        let tables = TableSet::Table(name.clone());
        let is_needed = stored.stale.mark_of(&tables).is_some()
            || self.projected.stale.mark_of(&tables).is_some()
            || self.is_group_swept;
        if let Some(topics) = self
            .config
            .topics
            .as_ref()
            .filter(|_| is_needed && self.config.policy.compares())
        {
            self.has_lost_delete = false;
            self.read_back.start(Request {
                table: Arc::new(name.clone()),
                topic: topics.of_table(&name.0, &name.1),
                sink_id: self.sink_id,
                purpose: self.purpose,
            });
        }
    }

    /// Ends the comparison, if there is one. The table's rows are then all sent.
    pub(super) fn give_up(&mut self, reason: &str) {
        let Some(table) = self.read_back.stop() else {
            return;
        };
        let tables = TableSet::Table(Name::clone(&table));
        let text = format!(
            "cannot compare {tables} with all of its topic, so old rows may remain: {reason}"
        );
        self.report(tables, text);
    }

    pub(super) fn end_without_markers(&mut self, tables: TableSet, scn: Scn, stored: &Delivery) {
        if self.read_back.start_sweep(&tables) {
            return;
        }
        if tables.table().is_some() || !self.is_group_swept {
            return self.end_unswept(tables, scn, stored);
        }
        let unsure = stored.stale.marks().find(|(group, mark)| {
            group.table().is_none() && tables.contains(group) && mark.may_hide_drop()
        });
        if let Some((group, _)) = unsure {
            let text = format!(
                "has repaired the existing tables of {group}, but cannot tell whether others were dropped. \
                 Clear those at the consumers, and acknowledge the group"
            );
            self.report(group.clone(), text);
        }
        self.store(DeliveryChange::EndRead {
            tables,
            sweep: Sweep::ComparedTables,
        });
    }

    fn end_unswept(&mut self, tables: TableSet, scn: Scn, stored: &Delivery) {
        let leaves_rows = |(marked, mark): (&TableSet, &Mark)| {
            tables.contains(marked) && mark.reasons().any(StaleReason::leaves_rows)
        };
        if !self.started.contains(&tables) && self.projected.stale.marks().any(leaves_rows) {
            // An earlier epoch has started the read, and its comparison is lost.
            return self.store(DeliveryChange::RequestRepair(tables));
        }
        self.store(DeliveryChange::EndRead {
            tables: tables.clone(),
            sweep: Sweep::Nothing,
        });
        if !self.is_group_swept {
            return;
        }
        // A mark of its own lets the rest of its group become live.
        let mut groups = stored
            .stale
            .marks()
            .filter(|(group, _)| group.table().is_none() && group.contains(&tables));
        if groups.any(|(_, mark)| mark.reasons().any(StaleReason::leaves_rows)) {
            self.mark_leftovers(tables, scn);
        } else {
            self.is_group_swept = false;
        }
    }

    fn mark_leftovers(&mut self, tables: TableSet, scn: Scn) {
        let reason = StaleReason::LeftoverRows;
        self.store(DeliveryChange::Stale {
            tables,
            reason,
            scn,
        });
    }

    fn report(&mut self, tables: TableSet, text: String) {
        self.notices.push(text.clone());
        self.unswept = Some((tables, text));
    }
}
