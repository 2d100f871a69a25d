//! Defines the inputs and outputs of a [`Worker`](super::Worker).

use std::collections::BTreeSet;
use std::sync::Arc;

use bytes::Bytes;
use kingbus_api::refusal::Refusal;
use kingbus_api::stream_position::{Job, StreamPosition};
use kingbus_base::types::{Index, NodeId};
use kingbus_base::version::Version;
use kingbus_binlog::scn::Scn;
use kingbus_cdc::event::Event;
use kingbus_log::state::catalog::Catalog;
use kingbus_log::state::cdc::{CdcChange, Checkpoint, Sink, SinkChange, SinkUpdate};
use kingbus_log::state::delivery::{Delivery, DeliveryChange};
use kingbus_schema::{History, Selection, SourceTraits};

use crate::comparison::{HiddenColumns, ReadError, Request, Swept};
use crate::lease::Acknowledged;
use crate::tables::selection_of;
use crate::{Batch, Config, Failure, Outcome, RecordCheck, TopicState};

/// The longest time between two inputs.
pub const TICK_MS: u64 = 100;

#[derive(Debug)]
pub enum Input {
    Tick,
    /// The sink's applied state, at least once a second. `None` if it is gone or this node does not lead.
    Observed(Option<Box<Assignment>>),
    Proposed(Result<(), Refusal>),
    Opened(Result<Arc<Config>, Refusal>),
    /// How many Kafka sinks the node runs, in all its streams. Only while the sink is open.
    KafkaSinks(usize),
    /// Only while the worker [wants them](super::Worker::wants_events).
    Events(Vec<Event>),
    /// With the last committed position record of an exactly-once sink.
    Fenced(Result<Option<Bytes>, FenceError>),
    /// A `Fence` or `Send` takes too long, for this reason.
    Stalled(String),
    Sent(Outcome),
    /// Instead of `Sent`, if the batch has succeeded without this many rows, which the topic already had.
    SentWithout(usize),
    /// Instead of `Sent`, if a transaction has failed and its producer is gone. Unless a record was
    /// rejected, the transaction may have committed.
    Disconnected((usize, Failure)),
    /// With the topic as it was loaded, without its offsets.
    TopicLoaded(Result<TopicState, ReadError>),
    Swept(Result<Swept, ReadError>),
    /// Before a producer first uses a topic, after each batch, and now and then. Only while the sink is open.
    Topic(TopicState),
    /// With the lost records. Only while the sink is open.
    RecordsChecked(RecordCheck),
    Closed,
}

/// What the node knows besides the sink's replicated state.
#[derive(Clone, Debug)]
pub struct Facts {
    pub version: Version,
    pub has_query_server: bool,
    /// Needed only while a table is stale.
    pub history: Option<Arc<History>>,
    /// The stored position has all that the source had committed at this Unix time.
    pub current_as_of_us: Option<u64>,
}

impl Default for Facts {
    fn default() -> Facts {
        Facts {
            version: Version::MINIMUM,
            has_query_server: false,
            history: None,
            current_as_of_us: None,
        }
    }
}

#[derive(Clone, Debug)]
pub enum FenceError {
    /// The broker does not allow transactions, or not to this account.
    Denied(String),
    /// The brokers respond, but none of them coordinates transactions.
    NoCoordinator(String),
    Failed(String),
}

/// The first seven are answered by the input of the same name, and one of each is outstanding at most.
/// `LoadTopic` and `Sweep` run beside `Fence` and `Send`.
#[derive(Debug)]
pub enum Output {
    Propose(Box<Proposal>),
    /// Decrypt the settings, and open the change stream and the destination.
    Open(Box<Assignment>),
    /// Replace the Kafka producer by a transactional one, which fences all earlier ones.
    Fence,
    Send(Batch),
    /// Start a comparison, with every record that the topic has committed so far.
    LoadTopic(Request),
    /// Find its next leftovers, whose deletes have this SCN and must not reveal these columns.
    Sweep(Scn, Option<HiddenColumns>),
    /// Give up any of these calls, end the stream, and answer once nothing more can be sent.
    Close,
    /// Pass these jobs to the stream. They may be dropped.
    Reread(Vec<Job>),
    ResumeSnapshot,
    /// Read these records back beside everything else, and answer with `RecordsChecked`. One is outstanding
    /// at most for each topic.
    CheckRecords(RecordCheck),
    /// For the server log.
    Warning(String),
}

/// The replicated state of one sink.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Assignment {
    pub sink: Sink,
    pub position: StreamPosition,
    pub delivery: Delivery,
    /// The snapshots that are not in the position yet.
    pub requests: Vec<Job>,
    /// The patterns that snapshot requests have added to its tables.
    pub added_tables: BTreeSet<String>,
    pub folds_case: Option<bool>,
}

/// A change of the sink that still needs the [`Checkpoint`] of its position.
#[derive(Clone, Debug)]
pub struct Proposal {
    pub(super) step: Step,
    pub(super) acknowledged: Acknowledged,
}

#[derive(Clone, Debug)]
pub(super) enum Step {
    Claim {
        epoch: Index,
        node: NodeId,
    },
    Renew {
        epoch: Index,
    },
    Release {
        epoch: Index,
        failure: Option<String>,
    },
    Rewind {
        reset: Index,
    },
}

impl Assignment {
    pub fn of(catalog: &Catalog, name: &str) -> Option<Box<Assignment>> {
        let consumer = catalog.cdc.consumers.get(name)?;
        Some(Box::new(Assignment {
            sink: catalog.cdc.sinks.get(name)?.clone(),
            position: catalog.position(name)?,
            delivery: catalog
                .cdc
                .deliveries
                .get(name)
                .cloned()
                .unwrap_or_default(),
            requests: consumer.requests.values().flatten().cloned().collect(),
            added_tables: consumer.tables.clone(),
            folds_case: catalog
                .identity
                .as_ref()
                .and_then(|source| SourceTraits::of(&source.variables).folds_case),
        }))
    }

    /// Returns its unfinished snapshots, in order.
    pub fn jobs(&self) -> impl Iterator<Item = &Job> {
        let started = self
            .position
            .progress
            .iter()
            .flat_map(|progress| &progress.jobs);
        started.chain(&self.requests)
    }

    /// Returns the tables of each of those jobs.
    pub(crate) fn job_tables(&self) -> Vec<Selection> {
        self.jobs()
            .map(|job| selection_of(&job.tables).for_source(self.folds_case))
            .collect()
    }

    /// Returns the tables and columns that it delivers with these settings.
    pub fn selection(&self, config: &Config) -> Selection {
        let mut selection = config.stream.filter.clone();
        for patterns in &self.added_tables {
            selection.widen(selection_of(patterns));
        }
        selection.for_source(self.folds_case)
    }

    /// Returns what distinguishes it from sinks with the same name in other clusters and streams.
    pub fn sink_id(&self) -> u64 {
        self.delivery.sink_id.unwrap_or_else(|| self.sink.draw_id())
    }

    /// Returns a number that is higher in each epoch.
    pub fn sequence(&self) -> u64 {
        self.delivery.sequence.max(self.sink.epoch.0)
    }
}

impl Proposal {
    pub fn position(&self) -> &StreamPosition {
        &self.acknowledged.position
    }

    pub fn into_change(self, name: &str, at: Checkpoint) -> CdcChange {
        assert_eq!(at.position, self.acknowledged.position);
        let mut delivery = self.acknowledged.changes;
        let change = match self.step {
            Step::Claim { epoch, node } => {
                delivery.push(DeliveryChange::AdvanceSequence {
                    unix_us: at.unix_s.saturating_mul(1_000_000),
                });
                SinkChange::Claim { epoch, node }
            }
            Step::Renew { epoch } => SinkChange::Renew { epoch, at },
            Step::Release { epoch, failure } => SinkChange::Release { epoch, at, failure },
            Step::Rewind { reset } => SinkChange::Rewind { reset, to: at },
        };
        let update = SinkUpdate {
            change: Some(change),
            delivery,
            ..SinkUpdate::default()
        };
        CdcChange::UpdateSink(name.to_owned(), update)
    }
}
