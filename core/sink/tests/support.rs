//! Provides a log with one sink, and a node that runs it without delays.

use std::sync::Arc;

use bytes::Bytes;
use kingbus_api::refusal::Refusal;
use kingbus_api::sink_tables::TopicDifferences;
use kingbus_api::stream_position::{Progress, StreamPosition};
use kingbus_base::sealed::Sealed;
use kingbus_base::types::{Index, NodeId};
use kingbus_binlog::scn::Scn;
use kingbus_cdc::event::{Change, ChangeKind, Event};
use kingbus_log::state::catalog::Catalog;
use kingbus_log::state::cdc::{CdcChange, Checkpoint, SinkDefinition};
use kingbus_sink::comparison::{ReadError, Swept};
use kingbus_sink::worker::{Assignment, FenceError, Input, Output, Proposal, TICK_MS};
use kingbus_sink::{Config, Failure, Record, RecordCheck, TopicState, Worker};
use serde_json::Value;

pub(crate) struct Log {
    catalog: Catalog,
    pub entries: u64,
    pub config: Arc<Config>,
}

pub(crate) struct Node {
    pub log: Log,
    pub worker: Worker,
    /// The destination rejects the records with this key.
    pub rejected_key: Option<&'static str>,
    /// The status with which it does.
    pub rejection: u16,
    pub compacted_topic: Option<&'static str>,
    pub delivered: Vec<Record>,
    /// The table patterns of its repairs.
    pub rereads: Vec<String>,
    /// The record IDs of each Kafka transaction.
    pub transactions: Vec<String>,
    pub position_record: Option<Bytes>,
    pub fence_error: Option<FenceError>,
    /// What a comparison finds. Without it, topics cannot be read.
    pub differences: Option<TopicDifferences>,
    /// Whether the test itself ends a load.
    pub is_load_slow: bool,
    pub resumptions: usize,
    /// The test answers them.
    pub record_checks: Vec<RecordCheck>,
    /// What the topic reports during the next batch, and whether that batch fails.
    pub next_report: Option<(TopicState, bool)>,
    pub now_ms: u64,
}

impl Log {
    pub(crate) fn new(settings: Value, progress: Option<Progress>) -> Log {
        let config =
            Config::new("s", serde_json::from_value(settings).expect("settings")).expect("valid");
        let mut log = Log {
            catalog: Catalog::default(),
            entries: 0,
            config: Arc::new(config),
        };
        let definition = SinkDefinition {
            destination: String::new(),
            settings: Sealed(Vec::new()),
        };
        log.apply(CdcChange::AddSink(
            "s".to_owned(),
            definition,
            checkpoint(StreamPosition {
                progress,
                ..StreamPosition::default()
            }),
        ))
        .expect("added");
        log
    }

    pub(crate) fn stored(&self) -> Box<Assignment> {
        Assignment::of(&self.catalog, "s").expect("it exists")
    }

    pub(crate) fn propose(&mut self, proposal: Proposal) -> Input {
        let at = checkpoint(proposal.position().clone());
        Input::Proposed(self.apply(proposal.into_change("s", at)))
    }

    pub(crate) fn apply(&mut self, change: CdcChange) -> Result<(), Refusal> {
        self.entries += 1;
        self.catalog.change_cdc(&change, Index(self.entries));
        match self.catalog.cdc.rejection {
            Some(rejection) => Err(Refusal::rejected(format!("{rejection:?}"))),
            None => Ok(()),
        }
    }
}

impl Node {
    pub(crate) fn new(settings: Value) -> Node {
        Node {
            log: Log::new(settings, None),
            worker: Worker::new("s", NodeId(1)),
            rejected_key: None,
            rejection: 400,
            compacted_topic: None,
            delivered: Vec::new(),
            rereads: Vec::new(),
            transactions: Vec::new(),
            position_record: None,
            fence_error: None,
            differences: None,
            is_load_slow: false,
            resumptions: 0,
            record_checks: Vec::new(),
            next_report: None,
            now_ms: 0,
        }
    }

    pub(crate) fn with_snapshot(settings: Value) -> Node {
        Node {
            log: Log::new(settings.clone(), Some(Progress::initial())),
            ..Node::new(settings)
        }
    }

    /// Delivers these events, and waits until the result is stored.
    pub(crate) fn feed(&mut self, events: Vec<Event>) {
        self.wait(1_000);
        self.step(Input::Events(events));
        self.wait(2_000);
    }

    pub(crate) fn wait(&mut self, ms: u64) {
        for _ in 0..ms / TICK_MS {
            self.now_ms += TICK_MS;
            self.step(Input::Observed(Some(self.log.stored())));
        }
    }

    pub(crate) fn step(&mut self, input: Input) {
        self.worker.step(input, self.now_ms);
        while let Some(output) = self.worker.poll() {
            let is_rejected =
                |record: &Record| self.rejected_key.is_some_and(|key| record.key == key);
            let needs_key = |record: &Record| {
                record.key.is_empty() && self.compacted_topic == Some(&record.route.topic)
            };
            let input = match output {
                Output::Propose(proposal) => self.log.propose(*proposal),
                Output::Open(_) => Input::Opened(Ok(self.log.config.clone())),
                Output::Send(batch) if batch.records.iter().any(is_rejected) => Input::Sent(Err((
                    0,
                    Failure::of_status(self.rejection, "", 0).expect("an error"),
                ))),
                Output::Send(batch) if batch.records.iter().any(needs_key) => {
                    let topic = self.compacted_topic.expect("it is compacted");
                    Input::Disconnected((0, Failure::NeedsKey(topic.to_owned())))
                }
                Output::Send(batch) => {
                    let mut written = Vec::new();
                    if let Some((state, fails)) = self.next_report.take() {
                        written.push(state.clone());
                        self.worker.step(Input::Topic(state), self.now_ms);
                        if fails {
                            let failure = Failure::transient("no reply".to_owned());
                            self.worker
                                .step(Input::Disconnected((0, failure)), self.now_ms);
                            continue;
                        }
                    }
                    if batch.is_transaction {
                        let ids = Vec::from_iter(batch.records.iter().map(|record| &*record.id));
                        self.transactions.push(ids.join(" "));
                        self.position_record = (batch.position_record)
                            .map(|record| kingbus_sink::with_last_records(&record, &written));
                    }
                    self.delivered.extend(batch.records);
                    Input::Sent(Ok(()))
                }
                Output::Fence => Input::Fenced(match &self.fence_error {
                    Some(error) => Err(error.clone()),
                    None => Ok(self.position_record.clone()),
                }),
                Output::LoadTopic(request) if self.differences.is_some() => {
                    Input::TopicLoaded(Ok(TopicState {
                        name: request.topic,
                        table: request.table,
                        ..TopicState::default()
                    }))
                }
                Output::LoadTopic(_) if self.is_load_slow => continue,
                Output::LoadTopic(_) => {
                    Input::TopicLoaded(Err(ReadError::Impossible("it cannot be read".to_owned())))
                }
                Output::Sweep(..) => {
                    let differences = self.differences.clone().expect("a topic was loaded");
                    Input::Swept(Ok(Swept::Done(differences)))
                }
                Output::Close => Input::Closed,
                Output::Reread(jobs) => {
                    self.rereads.extend(jobs.into_iter().map(|job| job.tables));
                    continue;
                }
                Output::ResumeSnapshot => {
                    self.resumptions += 1;
                    continue;
                }
                Output::CheckRecords(check) => {
                    self.record_checks.push(check);
                    continue;
                }
                Output::Warning(_) => continue,
            };
            self.worker.step(input, self.now_ms);
        }
    }
}

pub(crate) fn checkpoint(position: StreamPosition) -> Checkpoint {
    Checkpoint {
        position,
        entry: Index(1),
        unix_s: 1_800_000_000,
    }
}

/// Returns a change of `d.t`.
pub(crate) fn row(kind: ChangeKind, scn: u64, key: &'static str) -> Change {
    Change {
        kind,
        table: Arc::new(("d".to_owned(), "t".to_owned())),
        scn: Scn(scn),
        line: 1,
        defect: None,
        key: key.into(),
        value: "{}".into(),
        avro_schema: None,
        headers: Vec::new(),
        rules_fingerprint: None,
    }
}

pub(crate) fn boundary(scn: u64) -> Event {
    Event::Boundary {
        scn: Scn(scn),
        progress: None,
        milestones: Vec::new(),
    }
}
