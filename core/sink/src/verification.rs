//! Feeds a [comparison](crate::comparison) from a change stream of its own, for `kingbus sinks verify`.
//!
//! The stream starts at a position that the sink had reached before its topic was loaded. The table is read
//! once the stream has passed all that the topic can have had, so no row is older than its record.

use std::sync::Arc;

use kingbus_api::sink_tables::{TableSet, TableState};
use kingbus_api::stream_position::Job;
use kingbus_binlog::scn::Scn;
use kingbus_cdc::StreamOptions;
use kingbus_cdc::event::{ChangeKind, Defect, Event};
use kingbus_cdc::snapshot::{Milestone, SnapshotOptions};
use kingbus_schema::Name;
use kingbus_schema::filter::pattern_of;

use crate::comparison::{HiddenColumns, Purpose, Request};
use crate::worker::Assignment;
use crate::{Config, Partition, Record, RecordKind, Route, tables};

/// Nobody waits for a scheduled verification, so it should not disturb the query server.
const SCHEDULED_ROWS_PER_S: u64 = 10_000;

#[derive(Debug)]
pub struct Verification {
    route: Arc<Route>,
    /// The stream's position, and the one at which the table is read.
    scn: Scn,
    read_at: Option<Scn>,
    is_complete: bool,
    rules: Option<HiddenColumns>,
    /// Why the rows that were read may not be the table's.
    doubt: Option<String>,
    /// Why the read is delayed.
    delay: Option<String>,
}

/// Returns the comparison of a table. The error says why there can be none.
pub fn request(config: &Config, stored: &Assignment, table: Name) -> Result<Request, &'static str> {
    let topics = config
        .topics
        .as_ref()
        .ok_or("a webhook cannot be read back")?;
    if !stored.selection(config).wants(&table.0, &table.1) {
        return Err("it is not in the sink");
    }
    let name = TableSet::Table(table.clone()).to_string();
    let states = tables::list(stored, [table.clone()]);
    if states
        .iter()
        .any(|one| one.table == name && one.state == TableState::Reading)
    {
        return Err("its snapshot has not finished");
    }
    Ok(Request {
        topic: topics.of_table(&table.0, &table.1),
        table: Arc::new(table),
        sink_id: stored.sink_id(),
        purpose: Purpose::Verification,
    })
}

pub fn stream_options(config: &Config, stored: &Assignment) -> StreamOptions {
    let settings = &config.settings;
    let scheduled = (config.policy.verify_interval_ms).map(|_| SCHEDULED_ROWS_PER_S);
    let rate = settings
        .verify_rate
        .or(settings.snapshot_rate)
        .or(scheduled);
    StreamOptions {
        filter: stored.selection(config),
        snapshot: Some(SnapshotOptions {
            rows_per_s_max: rate.filter(|rate| *rate > 0),
            ..SnapshotOptions::default()
        }),
        ..config.stream.clone()
    }
}

impl Verification {
    /// The stream starts after `start`. `newest` is the last transaction after the topic was loaded.
    pub fn new(config: &Config, table: Arc<Name>, start: Scn, newest: Scn) -> Verification {
        Verification {
            route: config.route(table, Partition::ByKey),
            scn: start,
            read_at: Some(newest),
            is_complete: false,
            rules: None,
            doubt: None,
            delay: None,
        }
    }

    /// Returns the job for the stream, once.
    pub fn take_job(&mut self) -> Option<Job> {
        self.read_at
            .take_if(|at| at.number() <= self.scn.number())?;
        Some(Job {
            tables: pattern_of(&self.tables()),
            ..Job::default()
        })
    }

    /// Returns the table's records. The error says why it cannot be read.
    pub fn take(&mut self, events: Vec<Event>) -> Result<Vec<Record>, String> {
        let mut records = Vec::new();
        for event in events {
            match event {
                Event::Change(change) if change.table != self.route.table => {}
                Event::Change(change) if change.defect == Some(Defect::UnknownNames) => {
                    return Err("its column names are unknown".to_owned());
                }
                Event::Change(change) if change.kind != ChangeKind::Notice => {
                    if change.defect.is_some() {
                        self.doubt = Some("a row was incomplete or inexact".to_owned());
                    }
                    records.push(Record {
                        route: self.route.clone(),
                        kind: RecordKind::of(change.kind),
                        scn: change.scn,
                        id: String::new(),
                        key: change.key,
                        value: change.value,
                        avro_schema: change.avro_schema,
                        headers: None,
                    });
                }
                Event::Boundary {
                    scn, milestones, ..
                } => {
                    self.scn = scn;
                    self.is_complete |= milestones
                        .iter()
                        .any(|one| matches!(one, Milestone::JobEnded(_)));
                }
                Event::Stale { tables, reason, .. } if tables.contains(&self.tables()) => {
                    self.doubt = Some(format!("during the comparison, {}", reason.text()));
                }
                Event::Lost { tables, text, .. } if tables.contains(&self.tables()) => {
                    return Err(text);
                }
                Event::ColumnRules(rules) => {
                    self.rules = HiddenColumns::of(&rules, &self.route.table)
                }
                Event::SnapshotWaiting(text) => self.delay = Some(text),
                Event::Failed(refusal) => return Err(refusal.text),
                Event::Change(_)
                | Event::Stale { .. }
                | Event::Lost { .. }
                | Event::Warning(_)
                | Event::MissesCascades(_)
                | Event::AwaitingSchema(_) => {}
            }
        }
        Ok(records)
    }

    pub fn is_complete(&self) -> bool {
        self.is_complete
    }

    pub fn column_rules(&self) -> Option<HiddenColumns> {
        self.rules.clone()
    }

    /// Returns why a table without differences still does not count as checked.
    pub fn doubt(&self) -> Option<&str> {
        self.doubt.as_deref()
    }

    /// Says why no rows arrive.
    pub fn stall_reason(&self) -> String {
        let cause = self
            .delay
            .as_deref()
            .unwrap_or("the query server sends no rows");
        format!("its read makes no progress: {cause}")
    }

    fn tables(&self) -> TableSet {
        TableSet::Table(Name::clone(&self.route.table))
    }
}
