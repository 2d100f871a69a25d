//! Notices that a topic has been deleted or has more partitions, which separates keys from their earlier
//! records, or that it has lost records, as after an unclean leader election.
//!
//! An epoch knows the end of each partition. The log has only their sum, with which the next epoch compares.
//! [`LastRecords`] finds the losses that later records hide.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::sync::Arc;

use kingbus_api::sink_tables::{StaleReason, TableSet};
use kingbus_base::fingerprint::Fingerprint;
use kingbus_base::injected::{Bug, injected};
use kingbus_base::version::Version;
use kingbus_log::state::delivery::{DeliveryChange, LAST_RECORDS_MAX, LastRecord, TOPICS_MAX};
use kingbus_schema::{History, Name};

use crate::Config;
use crate::last_records::{LastRecords, RecordCheck};
use crate::position_record::UnstoredRecords;
use crate::worker::Assignment;

/// An epoch watches this many topics, including those that the log has no room for.
pub const WATCHED_TOPICS_MAX: usize = 100_000;

/// Precedes a fingerprint that stands for an unknown name. Kafka allows it in no name.
const UNNAMED: char = '#';

/// What the brokers have said about a table's topic.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct TopicState {
    pub name: String,
    /// Empty if it is not known.
    pub table: Arc<Name>,
    /// `None` if it does not exist.
    pub identity: Option<TopicIdentity>,
    /// By partition: the offsets of the records that were just acknowledged, or an empty range at its end.
    pub offsets: BTreeMap<i32, Range<u64>>,
    /// The last of those records.
    pub last_records: BTreeMap<i32, LastRecord>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct TopicIdentity {
    /// 0 before Kafka 2.8.
    pub id: u128,
    pub partitions: u32,
}

/// The sink's topics, by the fingerprints of their names.
#[derive(Debug)]
pub(crate) struct TopicWatch {
    topics: BTreeMap<u32, Watched>,
    stored_count: usize,
    last_records: LastRecords,
    /// Whether the log was at its limits when the epoch began.
    had_too_many_topics: bool,
    had_too_many_partitions: bool,
}

/// What to store and to read back, after news about a topic.
pub(crate) type Consequences = (Vec<DeliveryChange>, Option<RecordCheck>);

#[derive(Debug, Default)]
struct Watched {
    identity: u32,
    is_stored: bool,
    ends: BTreeMap<i32, u64>,
    /// The sum of the ends as it will be stored.
    sum: u64,
}

/// Returns the topics that earlier epochs have written to, so that a quiet one is checked too.
pub fn known_topics(config: &Config, stored: &Assignment, history: &History) -> Vec<TopicState> {
    let Some(topics) = config
        .topics
        .as_ref()
        .filter(|_| config.outbox.is_none() && !stored.delivery.topics.is_empty())
    else {
        return Vec::new();
    };
    let selection = stored.selection(config);
    let tables = history
        .names()
        .filter(|name| selection.wants(&name.0, &name.1));
    let states = tables.filter_map(|table| {
        let name = topics.of_table(&table.0, &table.1);
        stored
            .delivery
            .topics
            .contains_key(&fingerprint(&name))
            .then(|| TopicState {
                name,
                table: Arc::new(table.clone()),
                ..TopicState::default()
            })
    });
    states.collect()
}

/// The topics that earlier epochs have written to, if their names come from rows, or there is no schema
/// history. The log has only their fingerprints.
#[derive(Debug)]
pub struct UnnamedTopics(BTreeSet<u32>);

impl UnnamedTopics {
    /// Returns `None` if there are none.
    pub fn of(config: &Config, stored: &Assignment, has_history: bool) -> Option<UnnamedTopics> {
        let topics = &stored.delivery.topics;
        ((config.outbox.is_some() || !has_history) && !topics.is_empty())
            .then(|| UnnamedTopics(topics.keys().copied().collect()))
    }

    /// Takes the names of all topics in Kafka. Returns those to watch, and reports of those that are gone.
    pub fn find<'a>(mut self, names: impl Iterator<Item = &'a str>) -> [Vec<TopicState>; 2] {
        let state = |name| TopicState {
            name,
            ..TopicState::default()
        };
        let found = names.filter(|name| self.0.remove(&fingerprint(name)));
        let found = found.map(|name| state(name.to_owned())).collect();
        let gone = self.0.iter().map(|name| state(format!("{UNNAMED}{name}")));
        [found, gone.collect()]
    }
}

impl TopicWatch {
    /// `was_released` says that the previous epoch has ended with nothing in flight.
    pub(crate) fn new(claimed: &Assignment, was_released: bool) -> TopicWatch {
        let delivery = &claimed.delivery;
        let topics = delivery.topics.iter().map(|(name, identity)| {
            let watched = Watched {
                identity: *identity,
                is_stored: true,
                ends: BTreeMap::new(),
                sum: delivery.topic_ends.get(name).copied().unwrap_or(0),
            };
            (*name, watched)
        });
        TopicWatch {
            topics: topics.collect(),
            stored_count: delivery.topics.len(),
            last_records: LastRecords::new(delivery, was_released),
            had_too_many_topics: delivery.topics.len() >= TOPICS_MAX,
            had_too_many_partitions: delivery.last_records.len() >= LAST_RECORDS_MAX,
        }
    }

    pub(crate) fn knows(&self, topic: &str) -> bool {
        self.topics.contains_key(&fingerprint(topic))
    }

    pub(crate) fn observe(
        &mut self,
        state: &TopicState,
        stored: &Assignment,
        config: &Config,
        version: Version,
        is_transactional: bool,
    ) -> Consequences {
        let name = fingerprint(&state.name);
        let identity = state
            .identity
            .map(|topic| Fingerprint::of(&(topic.id, topic.partitions)) as u32);
        let known = self.topics.get(&name).map(|one| one.identity);
        let mut changes = Vec::new();
        let mut has_changed = known.is_some() && known != identity;
        let is_stored_anew = known != identity && self.replace(name, identity);
        if is_stored_anew {
            changes.push(DeliveryChange::SetTopic { name, identity });
        }
        if let Some((watched, topic)) = self.topics.get_mut(&name).zip(state.identity) {
            let sum = watched.sum;
            has_changed |= watched.has_lost_records(&state.offsets, topic.partitions);
            let change = DeliveryChange::SetTopicEnds([(name, watched.sum)].into());
            if watched.is_stored
                && (is_stored_anew || watched.sum != sum)
                && change.version() <= version
            {
                changes.push(change);
            }
        }
        if has_changed || self.last_records.is_truncated(state) {
            changes.extend(mark(
                &state.table,
                StaleReason::TopicChanged,
                stored,
                config,
            ));
            self.last_records.lost(&state.name, known != identity);
            changes.extend(self.take_last_records(version));
        }
        if let Some(table) = self.beyond_the_log(state, known.is_some(), config) {
            changes.extend(mark_unchecked(table, stored, config, version));
        }
        let watched = self.topics.get(&name);
        let check = watched.and_then(|watched| {
            self.last_records
                .observe(state, &watched.ends, is_transactional)
        });
        (changes, check)
    }

    /// Returns the table whose earlier records the log had no room for, or an empty name for any. Scheduled
    /// verifications take the place of that.
    fn beyond_the_log<'a>(
        &mut self,
        state: &'a TopicState,
        is_known: bool,
        config: &Config,
    ) -> Option<&'a Name> {
        static ANY: Name = (String::new(), String::new());
        if config.policy.verify_interval_ms.is_some() {
            None
        } else if std::mem::take(&mut self.had_too_many_topics) {
            Some(&ANY)
        } else {
            (self.had_too_many_partitions && is_known && self.last_records.is_unrecorded(state))
                .then_some(&state.table)
        }
    }

    /// Takes the last records that a comparison has read, and returns what to store.
    pub(crate) fn loaded(
        &mut self,
        topic: &str,
        records: BTreeMap<i32, LastRecord>,
        version: Version,
    ) -> Option<DeliveryChange> {
        self.last_records.loaded(topic, records);
        self.take_last_records(version)
    }

    /// Takes the answer to a check.
    pub(crate) fn checked(
        &mut self,
        lost: &RecordCheck,
        stored: &Assignment,
        config: &Config,
        version: Version,
    ) -> Consequences {
        let (has_lost, next) = self.last_records.checked(lost);
        let is_incomplete = lost.is_incomplete && lost.follows_acknowledged_loss(&stored.delivery);
        let mut changes = Vec::new();
        if has_lost {
            changes.extend(mark(&lost.table, StaleReason::TopicChanged, stored, config));
        } else if (lost.is_denied || is_incomplete) && lost.is_in_doubt {
            changes.extend(mark_unchecked(&lost.table, stored, config, version));
        }
        changes.extend(self.take_last_records(version));
        (changes, next)
    }

    /// Takes the outcome of a batch, and returns what to store.
    pub(crate) fn sent(
        &mut self,
        has_failed: bool,
        is_committed: bool,
        version: Version,
    ) -> Option<DeliveryChange> {
        self.last_records.sent(has_failed, is_committed);
        self.take_last_records(version)
    }

    /// Returns the last committed records that the log does not have yet, if it can store them.
    pub(crate) fn unstored_records(
        &mut self,
        stored: &Assignment,
        version: Version,
    ) -> Option<UnstoredRecords> {
        let is_storable = DeliveryChange::SetLastRecords(BTreeMap::new()).version() <= version;
        is_storable.then(|| self.last_records.recent(&stored.delivery))
    }

    fn take_last_records(&mut self, version: Version) -> Option<DeliveryChange> {
        let change = self.last_records.take_change();
        change.filter(|change| change.version() <= version)
    }

    /// Returns whether the log has to know.
    fn replace(&mut self, name: u32, identity: Option<u32>) -> bool {
        let was_stored = self.topics.remove(&name).is_some_and(|old| old.is_stored);
        self.stored_count -= usize::from(was_stored);
        let Some(identity) = identity.filter(|_| self.topics.len() < WATCHED_TOPICS_MAX) else {
            return was_stored;
        };
        let is_stored = self.stored_count < TOPICS_MAX;
        self.stored_count += usize::from(is_stored);
        let watched = Watched {
            identity,
            is_stored,
            ..Watched::default()
        };
        self.topics.insert(name, watched);
        is_stored
    }
}

impl Watched {
    /// Takes note of new offsets.
    fn has_lost_records(&mut self, offsets: &BTreeMap<i32, Range<u64>>, partitions: u32) -> bool {
        let mut has_lost = false;
        let mut starts: u64 = self.ends.values().sum();
        for (partition, range) in offsets {
            let end = self.ends.insert(*partition, range.end).unwrap_or(0);
            has_lost |= range.start < end;
            starts = starts - end + range.start;
        }
        if self.ends.len() == partitions as usize {
            has_lost |= starts < self.sum && !injected(Bug::TopicEndsIgnored);
            self.sum = self.ends.values().sum();
        }
        has_lost
    }
}

/// Describes a mark for the server log.
pub(crate) fn notice(tables: &TableSet, reason: StaleReason) -> String {
    if reason == StaleReason::Unchecked {
        return format!(
            "cannot check the topic of {tables} for lost records, so it is stale. That needs the Read ACL, \
             a repair after an earlier loss, and with {LAST_RECORDS_MAX} partitions or more, \
             --verify-interval"
        );
    }
    format!(
        "has found that the topic of {tables} was deleted, has lost records, or has more partitions. Reload \
         any consumer that had read lost records"
    )
}

fn mark_unchecked(
    table: &Name,
    stored: &Assignment,
    config: &Config,
    version: Version,
) -> Option<DeliveryChange> {
    mark(table, StaleReason::Unchecked, stored, config).filter(|_| version >= Version(7))
}

fn mark(
    table: &Name,
    reason: StaleReason,
    stored: &Assignment,
    config: &Config,
) -> Option<DeliveryChange> {
    let routing = config.stream.routing.as_ref().expect("a Kafka sink");
    let tables = if !table.1.is_empty() && routing.identifies(&table.0, &table.1) {
        TableSet::Table(table.clone())
    } else {
        TableSet::All
    };
    (!config.policy.on_stale.omits(&tables, reason)).then_some(DeliveryChange::Stale {
        tables,
        reason,
        scn: stored.position.scn,
    })
}

pub(crate) fn fingerprint(topic: &str) -> u32 {
    let unnamed = topic
        .strip_prefix(UNNAMED)
        .and_then(|number| number.parse().ok());
    unnamed.unwrap_or_else(|| Fingerprint::of(&topic) as u32)
}
