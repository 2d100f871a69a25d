//! Turns the events of a change stream into records, and into what may be stored after each of them.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use bytes::Bytes;
use kingbus_api::sink_tables::{StaleReason, TableSet};
use kingbus_api::stream_position::Progress;
use kingbus_base::fingerprint::Fingerprint;
use kingbus_binlog::scn::Scn;
use kingbus_cdc::event::{Change, ChangeKind, Defect, Event};
use kingbus_cdc::snapshot::Milestone;
use kingbus_log::state::delivery::{Delivery, DeliveryChange};
use kingbus_schema::Name;

use crate::comparison::{Leftover, Swept};
use crate::headers::Headers;
use crate::outbox::EventRouter;
use crate::queue::{Advance, Queue};
use crate::reads::Reads;
use crate::worker::{Assignment, End};
use crate::{Config, OnStale, Partition, Record, RecordKind, Route};

/// The cache of routes is emptied at this size.
const ROUTES_MAX: usize = 4_096;

#[derive(Debug)]
pub(crate) struct Intake {
    config: Arc<Config>,
    reads: Reads,
    routes: BTreeMap<Arc<Name>, Arc<Route>>,
    headers: Headers,
    events: EventRouter,
    /// The topics that have rejected a row without a key, since a table was last read.
    compacted: BTreeSet<String>,
    /// The position after all records so far.
    scn: Scn,
    lines: u64,
    /// The number of unfinished snapshot jobs.
    jobs: usize,
    /// Only there may records be added that are not from the stream.
    is_at_boundary: bool,
    /// The progress that has to be stored together with the end of a sweep.
    progress: Option<Box<Progress>>,
    /// Whether the stream's snapshot waits to be resumed.
    is_paused: bool,
    /// The result of a sweep, until the next boundary.
    swept: Option<Result<Swept, String>>,
    /// The stream's latest warning.
    warning: Option<String>,
    snapshot_delay: Option<String>,
}

impl Intake {
    pub(crate) fn new(config: Arc<Config>, claimed: &Assignment, reads: Reads) -> Intake {
        let position = &claimed.position;
        Intake {
            headers: Headers::new(&config, claimed),
            events: EventRouter::default(),
            is_at_boundary: position.lines == 0,
            progress: None,
            is_paused: false,
            swept: None,
            config,
            reads,
            routes: BTreeMap::new(),
            compacted: BTreeSet::new(),
            scn: position.scn,
            lines: position.lines,
            jobs: position
                .progress
                .as_ref()
                .map_or(0, |progress| progress.jobs.len()),
            warning: None,
            snapshot_delay: None,
        }
    }

    pub(crate) fn jobs(&self) -> usize {
        self.jobs
    }

    pub(crate) fn reads(&mut self) -> &mut Reads {
        &mut self.reads
    }

    /// Whether the snapshot waits until a topic has been loaded or swept.
    pub(crate) fn is_waiting(&self) -> bool {
        self.is_paused
    }

    /// Returns true once for each pause, when the snapshot may continue.
    pub(crate) fn take_resumption(&mut self) -> bool {
        let resumes = self.is_paused && self.reads.is_settled() && !self.reads.is_waiting();
        self.is_paused &= !resumes;
        resumes
    }

    pub(crate) fn warning(&self, stored: &Assignment) -> Option<String> {
        self.snapshot_delay
            .clone()
            .or_else(|| self.reads.warning(&stored.delivery))
            .or_else(|| self.warning.clone())
    }

    /// Fails if the stream has ended, or the sink must not pass this event.
    pub(crate) fn take(
        &mut self,
        event: Event,
        stored: &Assignment,
        queue: &mut Queue,
    ) -> Result<(), End> {
        if matches!(
            event,
            Event::Change(_) | Event::Stale { .. } | Event::Lost { .. }
        ) {
            self.is_at_boundary = false;
        }
        match event {
            Event::Change(change) => self.change(change, &stored.delivery, queue)?,
            Event::Boundary {
                scn,
                progress,
                milestones,
            } => {
                // A dump can start before the position.
                if (scn.number(), 0) >= (self.scn.number(), self.lines) {
                    self.scn = scn;
                    self.lines = 0;
                }
                if let Some(progress) = &progress {
                    self.jobs = progress.jobs.len();
                    self.snapshot_delay = None;
                }
                if milestones
                    .iter()
                    .any(|one| matches!(one, Milestone::TableStarted { .. }))
                {
                    self.compacted.clear();
                }
                self.is_paused |=
                    self.config.policy.compares() && milestones.iter().any(Milestone::pauses);
                self.reads.queue(milestones)?;
                self.progress = progress.or(self.progress.take());
                self.is_at_boundary = true;
                self.resume(stored, queue);
            }
            Event::Stale {
                scn,
                tables,
                reason,
            } => self.mark(tables, reason, scn, queue),
            Event::Lost {
                scn,
                tables,
                text,
                is_read,
            } => {
                let obstacle = if is_read {
                    Fingerprint::of(&tables)
                } else {
                    Fingerprint::of(&scn)
                };
                if !stored.delivery.skipped.contains(&obstacle)
                    && self
                        .config
                        .policy
                        .on_stale
                        .action(&tables, StaleReason::Skipped)
                        != OnStale::Resnapshot
                {
                    let text = format!("transaction {scn}: {text}. {}", self.config.skip_advice());
                    return Err(End::Failed {
                        text,
                        obstacle: Some(obstacle),
                    });
                }
                self.mark(tables, StaleReason::Skipped, scn, queue);
            }
            Event::ColumnRules(rules) => self.reads.read_back.set_column_rules(rules),
            Event::AwaitingSchema(_) => {}
            Event::MissesCascades(misses) => {
                queue.push_advance(self.advance(vec![DeliveryChange::SetMissesCascades(misses)]))
            }
            Event::Warning(text) => self.warning = Some(text),
            Event::SnapshotWaiting(text) => self.snapshot_delay = Some(text),
            Event::Failed(refusal) => return Err(refusal.into()),
        }
        Ok(())
    }

    /// Continues with the milestones, unless a transaction is open. The progress is stored only with the
    /// results of all of them.
    pub(crate) fn resume(&mut self, stored: &Assignment, queue: &mut Queue) {
        if !self.is_at_boundary {
            return;
        }
        if let Some(result) = self.swept.take() {
            self.take_swept(result, stored, queue);
        }
        let changes = self.reads.take(self.scn, stored, queue);
        let progress = self.progress.take_if(|_| self.reads.is_settled());
        queue.push_advance(Advance {
            is_boundary: true,
            progress,
            ..self.advance(changes)
        });
    }

    pub(crate) fn is_at_boundary(&self) -> bool {
        self.is_at_boundary
    }

    /// Adds a record that is not from the stream.
    pub(crate) fn insert(&mut self, record: Record, queue: &mut Queue) {
        assert!(self.is_at_boundary);
        self.push(record, queue);
        queue.push_advance(Advance {
            is_boundary: true,
            ..self.advance(Vec::new())
        });
    }

    /// Leaves out a topic's rows without a key, so that the other tables are still delivered.
    pub(crate) fn withhold_keyless(&mut self, topic: String, queue: &mut Queue) {
        let rules = &self.config.policy.on_stale;
        let marks = queue.withhold(|record| {
            let is_withheld = record.key.is_empty() && record.route.topic == topic;
            is_withheld.then(|| Vec::from_iter(record.mark(StaleReason::Rejected, rules)))
        });
        if !marks.is_empty() {
            queue.push_advance(self.advance(marks));
        }
        if self.compacted.len() >= ROUTES_MAX {
            self.compacted.clear();
        }
        self.compacted.insert(topic);
        self.reads.read_back.await_records(queue);
    }

    pub(crate) fn swept(&mut self, result: Result<Swept, String>) {
        self.swept = Some(result);
    }

    fn take_swept(
        &mut self,
        result: Result<Swept, String>,
        stored: &Assignment,
        queue: &mut Queue,
    ) {
        let leftovers = match result {
            Ok(Swept::Leftovers(leftovers)) => leftovers,
            Ok(Swept::Done(differences)) => {
                return self.reads.end_comparison(Ok(differences), self.scn, stored);
            }
            Err(reason) => return self.reads.end_comparison(Err(reason), self.scn, stored),
        };
        self.reads.read_back.continue_sweep();
        let table = self
            .reads
            .read_back
            .table()
            .expect("it is being swept")
            .clone();
        let route = self.route(table);
        if leftovers.iter().any(|delete| delete.may_delete_other_row) {
            self.reads.require_second_repair();
        }
        for Leftover { key, value, .. } in leftovers {
            self.reads.note_leftover(&key);
            let record = Record {
                id: format!(
                    "{}/leftover/{:016x}",
                    self.scn,
                    self.reads.row_hash(&route, &key)
                ),
                route: route.clone(),
                kind: RecordKind::Leftover,
                scn: self.scn,
                key,
                value,
                avro_schema: None,
                headers: self.headers.of_record(Vec::new(), None),
            };
            self.insert(record, queue);
        }
        self.reads.read_back.await_records(queue);
    }

    fn change(&mut self, change: Change, stored: &Delivery, queue: &mut Queue) -> Result<(), End> {
        let Change {
            kind,
            scn,
            line,
            defect,
            ..
        } = change;
        // Without names, a record would have no key, and Kafka could never replace it.
        let is_withheld = defect == Some(Defect::UnknownNames) && self.config.topics.is_some();
        if is_withheld {
            self.require_skip(&change, stored)?;
        }
        if let Some(defect) = defect {
            let reason = match defect {
                Defect::AmbiguousKey => StaleReason::InexactValue,
                // A snapshot has the definition, so the value itself is at fault.
                Defect::RawValue if kind == ChangeKind::Read => StaleReason::InexactValue,
                Defect::UnknownNames | Defect::UnknownDefaults | Defect::RawValue => {
                    StaleReason::UnknownColumns
                }
                Defect::PartialImage => StaleReason::PartialImage,
            };
            self.mark(
                TableSet::Table(Name::clone(&change.table)),
                reason,
                scn,
                queue,
            );
        }
        let is_unwanted = kind == ChangeKind::Notice && !self.config.policy.sends_ddl;
        if self.config.outbox.is_some() {
            if kind == ChangeKind::Upsert && !is_withheld {
                queue.push(self.events.record(change, &self.config, stored));
            }
        } else if !is_withheld && !is_unwanted {
            self.push_records(change, queue);
        }
        if kind != ChangeKind::Read {
            assert!(
                scn.number() > self.scn.number(),
                "changes follow the position"
            );
            self.scn = Scn(scn.0 - 1);
            self.lines = line;
            queue.push_advance(self.advance(Vec::new()));
        }
        Ok(())
    }

    /// Fails unless the operator has given up on the table's rows without names.
    fn require_skip(&self, change: &Change, stored: &Delivery) -> Result<(), End> {
        let obstacle = Fingerprint::of(&(change.scn.generation(), &change.table));
        if stored.skipped.contains(&obstacle) {
            return Ok(());
        }
        let (database, table) = &*change.table;
        let text = format!(
            "transaction {}: the column names of {database}.{table} are unknown. The sink continues once the \
             schema history has them, which needs the REFERENCES privilege. {}",
            change.scn,
            self.config.skip_advice()
        );
        Err(End::Interrupted {
            text,
            obstacle: Some(obstacle),
        })
    }

    fn push_records(&mut self, change: Change, queue: &mut Queue) {
        let Change {
            table,
            scn,
            line,
            key,
            value,
            avro_schema,
            ..
        } = change;
        let kind = RecordKind::of(change.kind);
        let route = if kind == RecordKind::Notice {
            self.config.route(table, Partition::First)
        } else {
            self.route(table)
        };
        if key.is_empty() && self.compacted.contains(&route.topic) {
            let table = TableSet::Table(Name::clone(&route.table));
            return self.mark(table, StaleReason::Rejected, scn, queue);
        }
        if key.is_empty() {
            self.reads.note_keyless_row(&route.table);
        }
        let id = if kind == RecordKind::Read {
            format!("{scn}/read/{:016x}", self.reads.row_hash(&route, &key))
        } else {
            let (mut first, mut second) = (itoa::Buffer::new(), itoa::Buffer::new());
            [first.format(scn.0), "/", second.format(line)].concat()
        };
        let headers = self
            .headers
            .of_record(change.headers, change.rules_fingerprint);
        let record = Record {
            route,
            kind,
            scn,
            id,
            key,
            value,
            avro_schema,
            headers,
        };
        self.push(record, queue);
    }

    /// Adds a delete's tombstone.
    fn push(&self, record: Record, queue: &mut Queue) {
        let is_delete = matches!(record.kind, RecordKind::Delete | RecordKind::Leftover);
        let has_tombstones = self
            .config
            .topics
            .as_ref()
            .is_some_and(|topics| topics.has_tombstones);
        if has_tombstones && is_delete && !record.key.is_empty() {
            queue.push(record.clone());
            queue.push(Record {
                id: format!("{}/tombstone", record.id),
                value: Bytes::new(),
                ..record
            });
        } else {
            queue.push(record);
        }
    }

    fn route(&mut self, table: Arc<Name>) -> Arc<Route> {
        if self.routes.len() >= ROUTES_MAX {
            self.routes.clear();
        }
        let route = self
            .routes
            .entry(table)
            .or_insert_with_key(|table| self.config.route(table.clone(), Partition::ByKey));
        route.clone()
    }

    fn mark(&mut self, tables: TableSet, reason: StaleReason, scn: Scn, queue: &mut Queue) {
        if self.config.policy.on_stale.omits(&tables, reason) {
            return;
        }
        let mark = DeliveryChange::Stale {
            tables,
            reason,
            scn,
        };
        self.reads.note_mark(&mark);
        queue.push_advance(self.advance(vec![mark]));
    }

    fn advance(&self, changes: Vec<DeliveryChange>) -> Advance {
        Advance {
            scn: self.scn,
            lines: self.lines,
            is_boundary: false,
            progress: None,
            changes,
        }
    }
}
