//! Defines what the cluster knows about a sink's destination besides its position. These types are
//! stored as they are, from cluster version 5 on.

use std::collections::{BTreeMap, VecDeque};

use kingbus_api::sink_tables::{StaleReason, TableSet};
use kingbus_base::version::Version;
use kingbus_binlog::scn::Scn;
use serde::{Deserialize, Serialize};

use super::stale_tables::{StaleTables, Sweep};

/// Each epoch has this many numbers to itself, starting at its [`Delivery::sequence`].
pub const SEQUENCE_STEP: u64 = 1_000_000;
/// A sink notices changes to this many topics.
pub const TOPICS_MAX: usize = 1_000;
/// It stores its last record in this many partitions.
pub const LAST_RECORDS_MAX: usize = 1_000;
const SKIPPED_MAX: usize = 128;

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Delivery {
    pub stale: StaleTables,
    /// Whether stale tables raise no alert.
    pub ignores_stale: bool,
    /// Grows with each claim. It follows the clock, so it also grows when the cluster is rebuilt.
    pub sequence: u64,
    /// Why the snapshot is suspended.
    pub snapshot_error: Option<String>,
    /// The fingerprint of the record or transaction that the sink cannot get past.
    pub obstacle: Option<u64>,
    /// The latest obstacles that an operator has allowed the sink to skip.
    pub skipped: VecDeque<u64>,
    /// Whether tables have been taken out of the sink. The destination may still have their rows.
    pub was_narrowed: bool,
    /// Whether the sink has passed row changes while no foreign keys were known.
    pub misses_cascades: bool,
    /// A part of the transactional ID. It is set at the first update, and never changes.
    pub sink_id: Option<u64>,
    pub fencing: Fencing,
    /// The cause of the latest dead letter, until an operator acknowledges it.
    pub dead_letter: Option<String>,
    /// Set while Kafka may have a later position of an exactly-once sink than the stored one.
    pub in_doubt: Option<InDoubt>,
    /// The fingerprints of each topic's name, and of its ID and partition count. Cluster version 6 stores
    /// them separately.
    #[serde(skip)]
    pub topics: BTreeMap<u32, u32>,
    /// The sum of the end offsets of each of those topics. From cluster version 7 on, and stored separately.
    #[serde(skip)]
    pub topic_ends: BTreeMap<u32, u64>,
    /// By topic and partition, and stored like the ends.
    #[serde(skip)]
    pub last_records: BTreeMap<(u32, i32), LastRecord>,
}

/// The last record that a sink has committed to a partition.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct LastRecord {
    pub offset: u64,
    /// The fingerprint of its ID.
    pub id: u32,
    pub is_tombstone: bool,
}

/// The result of the last attempt to fence a sink's earlier Kafka producers.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum Fencing {
    #[default]
    Untried,
    Active,
    Unavailable(String),
}

/// The Kafka transactions that may have committed without their position being stored.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct InDoubt {
    /// The last one whose position is stored. The others are from the same epoch.
    pub after: CommitId,
    /// Whether new settings or a gap have made tables stale since then.
    pub has_later_marks: bool,
    /// Whether new settings number the lines of a transaction differently.
    pub is_renumbered: bool,
}

/// Identifies a Kafka transaction of an exactly-once sink.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct CommitId {
    /// The [`Delivery::sequence`] of its epoch.
    pub sequence: u64,
    /// Counts from 1 in each epoch.
    pub number: u64,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum DeliveryChange {
    Stale {
        tables: TableSet,
        reason: StaleReason,
        scn: Scn,
    },
    /// Reduces a mark to these sets or to none, unless it has been renewed since it had this serial number.
    Reduce {
        tables: TableSet,
        serial: u64,
        to: Vec<TableSet>,
    },
    RequestRepair(TableSet),
    SetMissesCascades(bool),
    StartRead {
        tables: TableSet,
        generation: Option<u64>,
    },
    EndRead {
        tables: TableSet,
        sweep: Sweep,
    },
    AbandonReads,
    IgnoreStale(bool),
    AdvanceSequence {
        unix_us: u64,
    },
    SetSnapshotError(Option<String>),
    SetObstacle(Option<u64>),
    Skip(u64),
    Narrow,
    SetFencing(Fencing),
    SetDeadLetter(Option<String>),
    SetInDoubtAfter(Option<CommitId>),
    /// From cluster version 6 on.
    SetTopic {
        name: u32,
        identity: Option<u32>,
    },
    /// This and the following ones are from cluster version 7 on.
    SetTopicEnds(BTreeMap<u32, u64>),
    SetLastRecords(BTreeMap<(u32, i32), Option<LastRecord>>),
}

impl DeliveryChange {
    /// Returns the lowest cluster version at which it may be stored.
    pub fn version(&self) -> Version {
        Version(match self {
            DeliveryChange::SetTopicEnds(_) | DeliveryChange::SetLastRecords(_) => 7,
            DeliveryChange::SetTopic { .. }
            | DeliveryChange::EndRead {
                sweep: Sweep::ComparedTables,
                ..
            } => 6,
            _ => 5,
        })
    }

    /// Whether an exactly-once sink may commit its next transaction before this is stored.
    pub fn may_lag(&self) -> bool {
        matches!(
            self,
            DeliveryChange::SetInDoubtAfter(_)
                | DeliveryChange::SetTopicEnds(_)
                | DeliveryChange::SetLastRecords(_)
        )
    }
}

impl Fencing {
    pub fn error(&self) -> Option<&String> {
        match self {
            Fencing::Untried | Fencing::Active => None,
            Fencing::Unavailable(error) => Some(error),
        }
    }
}

impl Delivery {
    /// Records that something other than the sink's own stream has made tables stale.
    pub(super) fn note_outside_marks(&mut self) {
        if let Some(in_doubt) = &mut self.in_doubt {
            in_doubt.has_later_marks = true;
        }
    }

    pub fn apply(&mut self, change: DeliveryChange) {
        match change {
            DeliveryChange::Stale {
                tables,
                reason,
                scn,
            } => self.stale.mark(tables, reason, scn),
            DeliveryChange::Reduce { tables, serial, to } => self.stale.reduce(&tables, serial, to),
            DeliveryChange::RequestRepair(tables) => self.stale.set_repair_requested(&tables, true),
            DeliveryChange::SetMissesCascades(misses) => self.misses_cascades = misses,
            DeliveryChange::StartRead { tables, generation } => {
                self.stale.start_read(tables, generation)
            }
            DeliveryChange::EndRead { tables, sweep } => self.stale.end_read(&tables, sweep),
            DeliveryChange::AbandonReads => {
                self.stale.abandon_reads();
                self.snapshot_error = None;
            }
            DeliveryChange::IgnoreStale(ignores) => self.ignores_stale = ignores,
            DeliveryChange::AdvanceSequence { unix_us } => {
                self.sequence = unix_us.max(self.sequence.saturating_add(SEQUENCE_STEP));
            }
            DeliveryChange::SetSnapshotError(error) => self.snapshot_error = error,
            DeliveryChange::SetObstacle(obstacle) => self.obstacle = obstacle,
            DeliveryChange::Skip(obstacle) => {
                self.obstacle = None;
                self.skipped.push_front(obstacle);
                self.skipped.truncate(SKIPPED_MAX);
            }
            DeliveryChange::Narrow => self.was_narrowed = true,
            DeliveryChange::SetFencing(fencing) => self.fencing = fencing,
            DeliveryChange::SetDeadLetter(cause) => self.dead_letter = cause,
            DeliveryChange::SetInDoubtAfter(commit) => {
                self.in_doubt = commit.map(|after| InDoubt {
                    after,
                    has_later_marks: false,
                    is_renumbered: false,
                });
            }
            DeliveryChange::SetTopic { name, identity } => {
                self.topics.remove(&name);
                self.topic_ends.remove(&name);
                self.last_records.retain(|(topic, _), _| *topic != name);
                self.topics
                    .extend(identity.map(|identity| (name, identity)));
            }
            DeliveryChange::SetTopicEnds(mut ends) => {
                ends.retain(|name, _| self.topics.contains_key(name));
                self.topic_ends.extend(ends);
                self.topic_ends.retain(|_, end| *end > 0);
            }
            DeliveryChange::SetLastRecords(records) => {
                for (key, record) in records {
                    self.last_records.remove(&key);
                    if self.topics.contains_key(&key.0)
                        && self.last_records.len() < LAST_RECORDS_MAX
                    {
                        self.last_records.extend(record.map(|record| (key, record)));
                    }
                }
            }
        }
    }
}
