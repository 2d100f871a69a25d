//! Turns the milestones of a snapshot into markers, and into the reads that repair stale tables.
//!
//! Each start marker has a higher generation than all before it. The destination stamps rows with the highest
//! that it has seen, and deletes those with a lower one at the end marker. A repeated marker is harmless.
//!
//! Without markers, a Kafka sink can [read the topic back](crate::read_back) at the start and at the end.

mod compared;

use std::collections::{BTreeSet, VecDeque};
use std::sync::Arc;

use kingbus_api::sink_tables::{StaleReason, TableSet};
use kingbus_api::stream_position::Job;
use kingbus_base::fingerprint::Fingerprint;
use kingbus_binlog::scn::Scn;
use kingbus_cdc::snapshot::Milestone;
use kingbus_log::state::delivery::{Delivery, DeliveryChange, SEQUENCE_STEP};
use kingbus_log::state::stale_tables::Sweep;
use kingbus_rows::Format;
use kingbus_schema::{Name, Selection};
use serde_json::json;

use crate::comparison::Purpose;
use crate::queue::Queue;
use crate::read_back::ReadBack;
use crate::tables::selection_of;
use crate::worker::{Assignment, End, shortened};
use crate::{Config, Partition, Record, RecordKind, Route};

const KEYLESS_TABLES_MAX: usize = 4_096;

#[derive(Debug)]
pub(crate) struct Reads {
    config: Arc<Config>,
    sink_id: u64,
    /// Has the reads as they will be stored once the queue is empty.
    projected: Delivery,
    /// Those of the current boundary that are left.
    milestones: VecDeque<Milestone>,
    /// The results of the current milestones.
    changes: Vec<DeliveryChange>,
    markers: Vec<Marker>,
    generations_used: u64,
    keyless_rows: u64,
    /// The tables that rows without a key have been sent for. `None` if that may be true of any table.
    keyless_tables: Option<BTreeSet<Arc<Name>>>,
    folds_case: Option<bool>,
    /// The table, if the current job is for only one. The job's read then stands for the table's.
    only_table: Option<TableSet>,
    pub(crate) read_back: ReadBack,
    /// The jobs that this epoch has issued to repair tables, until they start.
    repairs: Vec<Job>,
    purpose: Purpose,
    /// The unfinished reads that this epoch has seen from their start.
    started: BTreeSet<TableSet>,
    /// Whether each table of the current group has been swept, or has a mark of its own.
    is_group_swept: bool,
    /// Whether the destination has not accepted a delete of the current sweep.
    has_lost_delete: bool,
    /// Whether a delete of the current sweep may have removed a row whose key is spelled differently.
    needs_second_repair: bool,
    /// The last table whose leftovers could not be deleted, with the reason.
    unswept: Option<(TableSet, String)>,
    /// The tables of the snapshots that have just been cancelled.
    pub(crate) cancelled: Vec<TableSet>,
    /// For the server log.
    notices: Vec<String>,
}

#[derive(Debug)]
struct Marker {
    op: &'static str,
    tables: TableSet,
    generation: u64,
    /// A marker can be what creates the table's topic.
    has_key: bool,
}

impl Reads {
    /// `is_new` says that the sink has never sent anything.
    pub(crate) fn new(config: Arc<Config>, claimed: &Assignment, is_new: bool) -> Reads {
        Reads {
            config,
            projected: claimed.delivery.clone(),
            changes: Vec::new(),
            markers: Vec::new(),
            generations_used: 0,
            keyless_rows: 0,
            // Without a snapshot, the destination already has the rows.
            keyless_tables: (is_new && claimed.position.progress.is_some()).then(BTreeSet::new),
            folds_case: claimed.folds_case,
            only_table: None,
            sink_id: claimed.sink_id(),
            milestones: VecDeque::new(),
            read_back: ReadBack::default(),
            repairs: Vec::new(),
            purpose: Purpose::Snapshot,
            started: BTreeSet::new(),
            is_group_swept: false,
            has_lost_delete: false,
            needs_second_repair: false,
            unswept: None,
            cancelled: Vec::new(),
            notices: Vec::new(),
        }
    }

    pub(crate) fn queue(&mut self, milestones: Vec<Milestone>) -> Result<(), End> {
        if self.generations_used + milestones.len() as u64 >= SEQUENCE_STEP {
            return Err(End::Superseded);
        }
        self.milestones.extend(milestones);
        Ok(())
    }

    /// Whether the snapshot has to wait for a comparison.
    pub(crate) fn is_waiting(&self) -> bool {
        self.read_back.holds_snapshot()
    }

    /// Whether all milestones have had their effect, so that the progress may be stored.
    pub(crate) fn is_settled(&self) -> bool {
        self.milestones.is_empty() && !self.read_back.is_sweeping()
    }

    /// Takes those milestones up to one that has to wait. Sends their markers, and returns what to store
    /// after them.
    pub(crate) fn take(
        &mut self,
        scn: Scn,
        stored: &Assignment,
        queue: &mut Queue,
    ) -> Vec<DeliveryChange> {
        // An operator's snapshot can take the place of an equal job.
        if !stored.requests.is_empty() {
            self.repairs.clear();
        }
        while !self.read_back.holds_snapshot()
            && let Some(milestone) = self.milestones.pop_front()
        {
            self.take_one(milestone, scn, &stored.delivery);
            self.read_back.await_records(queue);
        }
        for marker in self.markers.drain(..) {
            // A group's marker would go to the DDL topic.
            if marker.tables.table().is_some() || self.config.policy.sends_ddl {
                queue.push(marker.record(scn, &self.config));
            }
        }
        std::mem::take(&mut self.changes)
    }

    pub(crate) fn note_keyless_row(&mut self, table: &Arc<Name>) {
        self.keyless_rows += 1;
        if let Some(tables) = &mut self.keyless_tables {
            tables.insert(table.clone());
        }
        self.keyless_tables
            .take_if(|tables| tables.len() > KEYLESS_TABLES_MAX);
    }

    /// Gives a leftover without a key an ID of its own.
    pub(crate) fn note_leftover(&mut self, key: &[u8]) {
        self.keyless_rows += u64::from(key.is_empty());
    }

    /// Returns the hash in a snapshot row's ID. After a new start marker, a row must not look repeated.
    pub(crate) fn row_hash(&self, route: &Route, key: &[u8]) -> u64 {
        let sequence = self.projected.sequence;
        if key.is_empty() {
            Fingerprint::of(&(sequence, self.keyless_rows))
        } else if self.config.policy.has_markers {
            Fingerprint::of(&(sequence + self.generations_used, &route.table, key))
        } else {
            Fingerprint::of(&(route.table_text(), key))
        }
    }

    fn selection(&self, job: &Job) -> Selection {
        selection_of(&job.tables).for_source(self.folds_case)
    }

    fn take_one(&mut self, milestone: Milestone, scn: Scn, stored: &Delivery) {
        match milestone {
            Milestone::JobStarted(job) => self.start_job(&job, stored),
            Milestone::TableStarted { table, has_key } => {
                self.start_table(table, has_key, scn, stored)
            }
            Milestone::TableEnded(table) => self.end(TableSet::Table(table), scn, stored),
            Milestone::JobEnded(job) => {
                if let Some(tables) = self.selection(&job).as_set() {
                    self.end(tables, scn, stored);
                }
                self.is_group_swept = false;
                // A table has no end if it was dropped meanwhile.
                if !self.read_back.holds_snapshot() {
                    self.read_back.stop();
                }
            }
            Milestone::Cancelled(jobs) => {
                self.read_back.stop();
                self.store(DeliveryChange::AbandonReads);
                for tables in
                    Vec::from_iter(jobs.iter().flat_map(|job| self.selection(job).table_sets()))
                {
                    self.cancelled.push(tables.clone());
                    self.store(DeliveryChange::Stale {
                        tables,
                        reason: StaleReason::NotRead,
                        scn,
                    });
                }
            }
            Milestone::Suspended(text) => {
                // The table needs a new start, to repair what makes it stale in the meantime.
                self.only_table = None;
                self.set_error(Some(shortened(&text)));
            }
            Milestone::Resumed => self.set_error(None),
        }
    }

    /// A job has a read of its own, which repairs marks for many tables and for tables that are gone.
    fn start_job(&mut self, job: &Job, stored: &Delivery) {
        self.only_table = None;
        self.is_group_swept = false;
        self.read_back.stop();
        let is_repair = self.repairs.extract_if(.., |repair| repair == job).count() > 0;
        self.purpose = if is_repair {
            Purpose::Repair
        } else {
            Purpose::Snapshot
        };
        let Some(tables) = self.selection(job).as_set() else {
            return;
        };
        if let TableSet::Table(name) = &tables {
            self.compare(name, stored);
            self.only_table = Some(tables.clone());
            self.start(tables);
        } else if stored
            .stale
            .marks()
            .any(|(marked, _)| tables.contains(marked))
        {
            self.is_group_swept = self.config.policy.compares();
            self.start(tables);
        }
    }

    fn start_table(&mut self, name: Name, has_key: bool, scn: Scn, stored: &Delivery) {
        let has_sent_rows = self
            .keyless_tables
            .as_ref()
            .is_none_or(|tables| tables.contains(&name));
        let table = TableSet::Table(name.clone());
        let has_started = self.only_table.take().as_ref() == Some(&table);
        if !has_started {
            self.compare(&name, stored);
        }
        if !has_key {
            self.give_up("its rows have no key");
        }
        if !has_started || !has_key {
            self.start(table.clone());
        }
        for marker in self
            .markers
            .iter_mut()
            .filter(|marker| marker.tables == table)
        {
            marker.has_key = has_key;
        }
        if has_sent_rows && !has_key && !self.config.policy.has_markers {
            self.store(DeliveryChange::Stale {
                tables: table,
                reason: StaleReason::Repeated,
                scn,
            });
        }
    }

    fn start(&mut self, tables: TableSet) {
        let generation = self.projected.sequence + self.generations_used;
        let generation = self.config.policy.has_markers.then_some(generation);
        if let Some(generation) = generation {
            self.generations_used += 1;
            self.markers.push(Marker {
                op: "snapshot-start",
                tables: tables.clone(),
                generation,
                has_key: true,
            });
        }
        self.started.retain(|outer| outer.contains(&tables));
        self.started.insert(tables.clone());
        self.store(DeliveryChange::StartRead { tables, generation });
    }

    fn end(&mut self, tables: TableSet, scn: Scn, stored: &Delivery) {
        let Some(read) = self.projected.stale.read_of(&tables) else {
            return;
        };
        if self.config.policy.compares() {
            return self.end_without_markers(tables, scn, stored);
        }
        let generation = read.generation.filter(|_| self.config.policy.has_markers);
        if let Some(generation) = generation {
            self.markers.push(Marker {
                op: "snapshot-end",
                tables: tables.clone(),
                generation,
                has_key: true,
            });
        }
        let sweep = match generation {
            None => Sweep::Nothing,
            // A group's marker is not in its tables' topics.
            Some(_) if self.config.topics.is_some() && tables.table().is_none() => {
                Sweep::ReadTables
            }
            Some(_) => Sweep::All,
        };
        self.store(DeliveryChange::EndRead { tables, sweep });
    }

    fn set_error(&mut self, error: Option<String>) {
        if self.projected.snapshot_error != error {
            self.store(DeliveryChange::SetSnapshotError(error));
        }
    }

    fn store(&mut self, change: DeliveryChange) {
        self.projected.apply(change.clone());
        self.changes.push(change);
    }
}

impl Marker {
    fn record(&self, scn: Scn, config: &Config) -> Record {
        let Marker {
            op,
            tables,
            generation,
            has_key,
        } = self;
        // Debezium consumers treat every record with `op` as a row change.
        let field = match config.stream.format {
            Format::Kingbus => "op",
            Format::Debezium | Format::Maxwell => "type",
        };
        // Compaction must not remove a start and keep its end.
        let key = json!({
            field: op,
            "database": tables.database(),
            "table": tables.table(),
            "generation": generation,
        });
        let mut value = key.clone();
        value["scn"] = scn.0.into();

        let [key, value] = [key, value].map(|mut payload| {
            if config.stream.with_schema {
                payload = json!({ "schema": null, "payload": payload });
            }
            payload.to_string().into()
        });
        let name = [tables.database(), tables.table()].map(|part| part.unwrap_or("*").to_owned());
        let partition = tables
            .table()
            .map_or(Partition::First, |_| Partition::Every { has_key: *has_key });
        Record {
            route: config.route(Arc::new(name.into()), partition),
            kind: RecordKind::Marker,
            scn,
            id: format!("{generation}/{op}"),
            key,
            value,
            avro_schema: None,
            headers: None,
        }
    }
}
