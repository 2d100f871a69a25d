//! Notices lost records whose offsets have been used again, which the end of a partition does not show.
//!
//! The sink remembers the last record that it has committed to each partition. It reads that record back
//! whenever something may have been written without its knowledge: by an earlier epoch, or by a failed batch.
//! It also does so if no commit marker follows the record.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use kingbus_api::sink_tables::TableSet;
use kingbus_base::fingerprint::Fingerprint;
use kingbus_base::injected::{Bug, injected};
use kingbus_log::state::delivery::{Delivery, DeliveryChange, LAST_RECORDS_MAX, LastRecord};
use kingbus_schema::Name;

use crate::position_record::UnstoredRecords;
use crate::topic_watch::{TopicState, fingerprint};

/// Replaces a partition's last record after a loss, until the sink writes to it or a comparison reads it.
const UNKNOWN: LastRecord = LastRecord {
    offset: u64::MAX,
    id: 0,
    is_tombstone: false,
};

/// Records to read back from a topic. The answer has only the lost ones.
#[derive(Clone, Debug)]
pub struct RecordCheck {
    pub topic: String,
    pub table: Arc<Name>,
    /// By partition.
    pub records: BTreeMap<i32, ExpectedRecord>,
    /// Set in the answer if the sink may not read the topic.
    pub is_denied: bool,
    /// Whether anything may have been written after those records without the sink's knowledge.
    pub(crate) is_in_doubt: bool,
    /// Whether a partition has no known record to read back.
    pub(crate) is_incomplete: bool,
}

#[derive(Clone, Copy, Debug)]
pub struct ExpectedRecord {
    pub record: LastRecord,
    /// The partition's end when the check was due.
    end: u64,
}

/// Describes the record at an offset, given its ID and its value.
pub fn last_record(offset: u64, id: &[u8], value: &[u8]) -> LastRecord {
    LastRecord {
        offset,
        id: Fingerprint::of(&id) as u32,
        is_tombstone: value.is_empty(),
    }
}

impl RecordCheck {
    /// Whether the log has a loss in the topic, but no stale mark whose repair would read the last records.
    pub(crate) fn follows_acknowledged_loss(&self, stored: &Delivery) -> bool {
        let name = fingerprint(&self.topic);
        let mut records = stored.last_records.range((name, 0)..=(name, i32::MAX));
        let table = TableSet::Table((*self.table).clone());
        records.any(|(_, record)| *record == UNKNOWN) && stored.stale.mark_of(&table).is_none()
    }
}

impl ExpectedRecord {
    /// Takes the first committed record at or after its offset. The partition must have that offset. A record
    /// whose commit marker is lost belongs to the next transaction, which may be aborted.
    pub fn is_lost(&self, found: Option<LastRecord>) -> bool {
        match found.filter(|found| found.offset < self.end) {
            Some(found) if found.offset == self.record.offset => found != self.record,
            // A transaction marker may have its offset. Compaction after an unclean stop looks the same, and
            // costs a repair.
            Some(_) => true,
            // The same, unless it is a tombstone that has expired.
            None => !self.record.is_tombstone,
        }
    }
}

/// By the fingerprints of the topics' names.
#[derive(Debug)]
pub(crate) struct LastRecords {
    topics: BTreeMap<u32, Topic>,
    /// Those of the batch in flight, whose transaction may yet fail.
    acknowledged: Vec<(u32, i32, LastRecord)>,
    failed_batches: u64,
    /// Whether the previous epoch has ended with nothing in flight.
    was_released: bool,
    unstored: BTreeMap<(u32, i32), Option<LastRecord>>,
    /// The committed ones, until [`recent`](Self::recent) finds them in the log.
    recent: BTreeMap<(u32, i32), LastRecord>,
}

#[derive(Debug, Default)]
struct Topic {
    records: BTreeMap<i32, LastRecord>,
    /// These replace them once no check needs them, so that the next epoch can repeat an unfinished one.
    newer: BTreeMap<i32, LastRecord>,
    /// The number of failed batches when the topic was last written to in this epoch.
    failed_batches: Option<u64>,
    /// The partitions whose end this epoch has seen. One without a leader shows it later than the others.
    seen: BTreeSet<i32>,
    /// How many times in a row each partition has ended with its last record, and no commit marker.
    unmarked: BTreeMap<i32, u8>,
    is_checking: bool,
    next_check: Option<RecordCheck>,
}

impl LastRecords {
    pub(crate) fn new(stored: &Delivery, was_released: bool) -> LastRecords {
        let mut topics = BTreeMap::<u32, Topic>::new();
        let records = stored.last_records.iter();
        for ((name, partition), record) in records.filter(|_| !injected(Bug::TopicEndsIgnored)) {
            let topic = topics.entry(*name).or_default();
            topic.records.insert(*partition, *record);
        }
        LastRecords {
            topics,
            acknowledged: Vec::new(),
            failed_batches: 0,
            was_released,
            unstored: BTreeMap::new(),
            recent: BTreeMap::new(),
        }
    }

    /// Whether a partition ends before its last record. The sum of the ends may have grown nevertheless.
    pub(crate) fn is_truncated(&self, state: &TopicState) -> bool {
        let topic = self.topics.get(&fingerprint(&state.name));
        state.offsets.iter().any(|(partition, range)| {
            let record = topic.and_then(|topic| topic.records.get(partition));
            record.is_some_and(|record| *record != UNKNOWN && range.start <= record.offset)
        })
    }

    /// Returns a check that is due. `ends` are the known ends of the topic's partitions, including `state`'s.
    pub(crate) fn observe(
        &mut self,
        state: &TopicState,
        ends: &BTreeMap<i32, u64>,
        is_transactional: bool,
    ) -> Option<RecordCheck> {
        let name = fingerprint(&state.name);
        let written = state.last_records.iter();
        self.acknowledged
            .extend(written.map(|(partition, record)| (name, *partition, *record)));
        let topic = self.topics.entry(name).or_default();
        let mut is_due = false;
        for (partition, range) in &state.offsets {
            let record = topic.records.get(partition);
            is_due |= topic.seen.insert(*partition) && record.is_some();
            let is_last = record.is_some_and(|one| range.end.checked_sub(1) == Some(one.offset));
            // The brokers write a marker shortly after the commit, so only its second absence counts.
            if is_transactional && is_last {
                let count = topic.unmarked.entry(*partition).or_default();
                *count = count.saturating_add(1);
                is_due |= *count == 2;
            } else {
                topic.unmarked.remove(partition);
            }
        }
        // A request that has timed out can arrive at any time before this one.
        if !state.last_records.is_empty() {
            is_due |=
                topic.failed_batches.replace(self.failed_batches) != Some(self.failed_batches);
        }
        if !is_due || topic.records.is_empty() {
            return None;
        }
        let known = topic
            .records
            .iter()
            .filter(|(_, record)| **record != UNKNOWN);
        let records = known.filter_map(|(partition, record)| {
            let start = state.offsets.get(partition).map(|range| &range.start);
            let end = *start.or(ends.get(partition))?;
            let record = *record;
            Some((*partition, ExpectedRecord { record, end }))
        });
        let records = BTreeMap::from_iter(records);
        // A commit marker follows the record.
        let has_grown = records.values().any(|one| one.end > one.record.offset + 2);
        let check = RecordCheck {
            topic: state.name.clone(),
            table: state.table.clone(),
            records,
            is_denied: false,
            is_in_doubt: has_grown || !self.was_released || self.failed_batches > 0,
            is_incomplete: topic.records.values().any(|record| *record == UNKNOWN),
        };
        if std::mem::replace(&mut topic.is_checking, true) {
            topic.next_check = Some(check);
            return None;
        }
        Some(check)
    }

    /// Whether this is the epoch's first news of a partition with records, of which the log has none.
    pub(crate) fn is_unrecorded(&self, state: &TopicState) -> bool {
        let topic = self.topics.get(&fingerprint(&state.name));
        state.offsets.iter().any(|(partition, range)| {
            let is_known = |topic: &Topic| {
                topic.seen.contains(partition) || topic.records.contains_key(partition)
            };
            range.start > 0 && !topic.is_some_and(is_known)
        })
    }

    /// Takes the last records that a comparison has read. Its repair need not write to every partition.
    pub(crate) fn loaded(&mut self, topic: &str, records: BTreeMap<i32, LastRecord>) {
        let name = fingerprint(topic);
        let topic = self.topics.entry(name).or_default();
        let unknown = topic.records.extract_if(.., |_, record| *record == UNKNOWN);
        self.unstored
            .extend(unknown.map(|(partition, _)| ((name, partition), None)));
        for (partition, record) in records {
            if !topic.records.contains_key(&partition) {
                topic.newer.entry(partition).or_insert(record);
            }
        }
        self.adopt_newer(name);
    }

    /// A batch that has failed may have committed its first records.
    pub(crate) fn sent(&mut self, has_failed: bool, is_committed: bool) {
        self.failed_batches += u64::from(has_failed);
        for (name, partition, record) in std::mem::take(&mut self.acknowledged) {
            if let Some(topic) = self.topics.get_mut(&name).filter(|_| is_committed) {
                topic.newer.insert(partition, record);
                self.recent.insert((name, partition), record);
                self.adopt_newer(name);
            }
        }
    }

    /// Returns whether the topic has lost records that the sink did not know of, and its next check.
    pub(crate) fn checked(&mut self, lost: &RecordCheck) -> (bool, Option<RecordCheck>) {
        let name = fingerprint(&lost.topic);
        let topic = self.topics.get_mut(&name).expect("it was being checked");
        let has_lost = (lost.records.iter())
            .any(|(partition, one)| topic.records.get(partition) == Some(&one.record));
        if has_lost {
            self.forget(&lost.topic, Some(UNKNOWN));
        }
        let topic = self.topics.get_mut(&name).expect("it stays");
        let next = topic.next_check.take();
        topic.is_checking = next.is_some();
        self.adopt_newer(name);
        (has_lost, next)
    }

    /// After a loss, any of a topic's records may be gone. A new topic has none that it could lose.
    pub(crate) fn lost(&mut self, topic: &str, is_new: bool) {
        self.forget(topic, (!is_new).then_some(UNKNOWN));
    }

    fn forget(&mut self, topic: &str, replacement: Option<LastRecord>) {
        let name = fingerprint(topic);
        self.acknowledged.retain(|(other, ..)| *other != name);
        self.recent.retain(|(other, _), _| *other != name);
        if let Some(topic) = self.topics.get_mut(&name) {
            topic.records.append(&mut topic.newer);
            for partition in std::mem::take(&mut topic.records).into_keys() {
                topic
                    .records
                    .extend(replacement.map(|record| (partition, record)));
                self.unstored.insert((name, partition), replacement);
            }
            topic.next_check = None;
        }
    }

    /// Returns the committed records that the log has room for, but does not have yet.
    pub(crate) fn recent(&mut self, stored: &Delivery) -> UnstoredRecords {
        let has_room = stored.last_records.len() < LAST_RECORDS_MAX;
        self.recent
            .retain(|key, record| match stored.last_records.get(key) {
                Some(known) => known != record,
                None => has_room && stored.topics.contains_key(&key.0),
            });
        self.recent.clone().into_iter().collect()
    }

    pub(crate) fn take_change(&mut self) -> Option<DeliveryChange> {
        let records = std::mem::take(&mut self.unstored);
        (!records.is_empty()).then_some(DeliveryChange::SetLastRecords(records))
    }

    fn adopt_newer(&mut self, name: u32) {
        let Some(topic) = self.topics.get_mut(&name).filter(|one| !one.is_checking) else {
            return;
        };
        while let Some((partition, record)) = topic.newer.pop_first() {
            topic.records.insert(partition, record);
            self.unstored.insert((name, partition), Some(record));
        }
    }
}

#[test]
fn record_is_lost_unless_it_is_there_or_is_an_expired_tombstone() {
    for (value, found, is_lost) in [
        ("row", Some((5, "1/1")), false),
        ("row", Some((5, "9/1")), true),
        ("row", Some((6, "9/1")), true),
        ("row", Some((7, "9/1")), true),
        ("row", None, true),
        ("", None, false),
        ("", Some((5, "1/1")), true),
    ] {
        let record = last_record(5, b"1/1", value.as_bytes());
        let found = found.map(|(offset, id)| last_record(offset, id.as_bytes(), b"row"));
        let expected = ExpectedRecord { record, end: 7 };
        assert_eq!(expected.is_lost(found), is_lost, "{value:?} {found:?}");
    }
}
