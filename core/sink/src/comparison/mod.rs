//! Compares a table with the last record of each key in its Kafka topic.
//!
//! ```text
//! 1. load     the whole topic, into an index of keys and row hashes
//! 2. filter   the table's rows and changes, which removes the rows that the topic has
//! 3. sweep    the topic again, for the records of keys that step 2 has not seen
//! ```
//!
//! Changes pass the filter during all three steps. A key that has passed it is never a leftover.
//!
//! Rows without a key cannot be compared. A repair deletes them all if the table is gone, as the scratch
//! table of a migration is. It does no harm then to delete a row twice.
//!
//! It sees records as Kafka stores them, so it comes after the Avro encoder.

mod index;
mod leftovers;
mod message;
mod partitioner;
mod spellings;
mod writer;

use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;

use bytes::Bytes;
use kingbus_api::sink_tables::{DifferenceKind, KeyDifference, TopicDifferences};
use kingbus_log::state::delivery::LastRecord;
use kingbus_schema::Name;

pub use self::index::Scratch;
use self::index::{Digest, Entry, Index, SENT};
pub use self::leftovers::{HiddenColumns, Leftover};
pub use self::message::{Codec, JsonCodec, Stamp};
use self::message::{Meaning, column_names, key_format, key_text};
use self::partitioner::partition_of;
use self::spellings::Spellings;
pub use self::writer::SINK_HEADER;
pub(crate) use self::writer::sink_header;
use self::writer::{Writer, header_of, rules_fingerprint};
use crate::worker::Input;
use crate::{Partition, Record, RecordKind};

const EXAMPLES_MAX: usize = 10;
const EXPIRED: &str = "its topic's oldest records have been deleted. A topic keeps every key only with \
    cleanup.policy=compact";
/// The index has the keys that pass the filter during the load under this partition.
const DURING_LOAD: i32 = -2;

#[derive(Clone, Debug)]
pub struct Request {
    pub table: Arc<Name>,
    pub topic: String,
    pub sink_id: u64,
    pub purpose: Purpose,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Purpose {
    /// A row that was written by another producer, or under other column rules, is sent again, so that the
    /// sink may delete it later.
    Repair,
    /// An operator has asked for all rows.
    Snapshot,
    Verification,
}

/// A committed record.
#[derive(Clone, Debug, Default)]
pub struct TopicRecord {
    pub partition: i32,
    pub offset: i64,
    pub key: Bytes,
    pub value: Bytes,
    /// The value of [`SINK_HEADER`].
    pub sink: Option<Bytes>,
    /// The ID that all of kingbus's records have.
    pub id: Option<Bytes>,
}

/// The result of a part of the sweep.
#[derive(Clone, Debug)]
pub enum Swept {
    Leftovers(Vec<Leftover>),
    Done(TopicDifferences),
}

/// Why a topic was not loaded or swept.
#[derive(Clone, Debug, thiserror::Error)]
pub enum ReadError {
    /// The brokers do not respond.
    #[error("{0}")]
    Outage(String),
    #[error("{0}")]
    Impossible(String),
}

#[derive(Debug, thiserror::Error)]
pub enum Error {
    #[error(
        "cannot use a temporary file: {0}. Set TMPDIR to a directory with 200 bytes free for each key"
    )]
    Scratch(#[from] io::Error),
    #[error("its rows, or earlier records in its topic, have no key")]
    NoKey,
    #[error("its topic has lost records during the comparison")]
    Changed,
    #[error("{EXPIRED}")]
    Expired,
}

pub struct Comparison {
    request: Request,
    sink: Bytes,
    /// 0 until the load has started.
    partitions: u32,
    salt: u64,
    index: Index,
    is_loaded: bool,
    has_filtered_during_load: bool,
    /// Whether retention has deleted records, which consumers may have applied.
    has_expired: bool,
    /// The entries that are leftovers so far, or that the sweep has yet to find.
    leftovers: u64,
    /// The same for rows without a key, which have no entries. `None` if the topic has none.
    keyless_leftovers: Option<u64>,
    /// Whether a row or a change of the table has passed the filter.
    is_table_in_use: bool,
    /// The offset of each partition's last end marker, at which a consumer may have deleted earlier rows.
    end_markers: BTreeMap<i32, i64>,
    /// The offset of the last delete with each format of key.
    deletes: BTreeMap<Option<u64>, i64>,
    /// That of the last delete whose format is not that of the table's rows, once one has been read.
    old_key_delete: Option<Option<i64>>,
    /// That of the latest key that the sink has sent.
    key_format: Option<u64>,
    /// Those of the latest snapshot row.
    columns: Vec<String>,
    differences: TopicDifferences,
    /// The keys that the table does not have, and whose last record is another producer's.
    unexplained: u64,
    /// The last record with an ID that the load has seen in each partition.
    pub last_records: BTreeMap<i32, LastRecord>,
}

/// The indexes that the remaining records of a batch had before it was filtered.
#[derive(Debug)]
pub struct Filtered {
    kept: Vec<usize>,
    removed: usize,
}

impl Comparison {
    /// `salt` is random.
    pub fn new(request: Request, salt: u64, scratch: Box<dyn Scratch>) -> Comparison {
        Comparison {
            sink: sink_header(request.sink_id, None),
            request,
            partitions: 0,
            salt,
            index: Index::new(scratch),
            is_loaded: false,
            has_filtered_during_load: false,
            has_expired: false,
            leftovers: 0,
            keyless_leftovers: None,
            is_table_in_use: false,
            end_markers: BTreeMap::new(),
            deletes: BTreeMap::new(),
            old_key_delete: None,
            key_format: None,
            columns: Vec::new(),
            differences: TopicDifferences::default(),
            unexplained: 0,
            last_records: BTreeMap::new(),
        }
    }

    pub fn start_load(&mut self, partitions: u32) {
        self.partitions = partitions;
    }

    /// `has_expired` says that a partition no longer has its first records.
    pub fn end_load(&mut self, has_expired: bool) {
        self.is_loaded = true;
        self.has_expired = has_expired;
    }

    /// Takes the topic's next records. Those of a partition must be in order.
    pub fn load(&mut self, records: &[TopicRecord], codec: &dyn Codec) -> Result<(), Error> {
        for record in records {
            if let Some(id) = &record.id {
                let last = crate::last_record(record.offset.cast_unsigned(), id, &record.value);
                self.last_records.insert(record.partition, last);
            }
            let meaning = Meaning::of(&record.value, &self.request.table, codec);
            let writer = Writer::of(record.sink.as_deref(), &self.sink);
            let may_be_row = meaning.may_be_row();
            let is_foreign = is_foreign(record, writer, meaning);
            let is_leftover =
                may_be_row && (!is_foreign || self.request.purpose == Purpose::Verification);
            if meaning == Meaning::EndMarker {
                self.end_markers.insert(record.partition, record.offset);
            } else if record.key.is_empty() && may_be_row && !is_foreign {
                if self.is_table_in_use || self.request.purpose == Purpose::Verification {
                    return Err(Error::NoKey);
                }
                *self.keyless_leftovers.get_or_insert(0) += 1;
                continue;
            }
            let mut entry = Entry {
                offset: record.offset,
                row: self.row_hash(meaning, record.sink.as_deref()),
                writer,
                is_leftover,
            };
            if self.was_filtered_during_load(record)? {
                entry = sent(None);
            }
            let earlier = self.replace(record.partition, &record.key, |_| entry)?;
            if meaning == Meaning::NoRow && earlier.is_some() && self.partitions == 1 {
                self.deletes
                    .insert(key_format(&record.key, codec), record.offset);
            }
            self.note_spelling(&record.key, meaning == Meaning::NoRow, codec)?;
        }
        Ok(())
    }

    /// Takes the next records of the sink, and removes the snapshot rows that the topic has, and the deletes
    /// of keys that have been written since the sweep found them. A batch may be
    /// repeated. After an error, the records are unchanged, and the comparison is unusable.
    pub fn filter(
        &mut self,
        records: &mut Vec<Record>,
        codec: &dyn Codec,
    ) -> Result<Filtered, Error> {
        let mut kept = Vec::new();
        for (index, record) in records.iter().enumerate() {
            if !self.is_for_topic(record) || !self.take(record, codec)? {
                kept.push(index);
            }
        }
        let ours = |record: &&Record| {
            self.is_for_topic(record)
                && record.route.table == self.request.table
                && record.kind != RecordKind::Leftover
        };
        let last = records.iter().rfind(ours);
        let last_read = records
            .iter()
            .filter(ours)
            .rfind(|record| record.kind == RecordKind::Read);
        if let Some(last) = last {
            self.key_format = key_format(&last.key, codec);
        }
        if let Some(last) = last_read {
            self.columns = column_names(&last.value, codec).unwrap_or_default();
        }
        Ok(Filtered::keep(records, kept))
    }

    /// Whether the sweep needs more of the topic. The table must have been read to its end.
    pub fn has_leftovers(&self) -> bool {
        self.leftovers > 0 || self.keyless_leftovers > Some(0)
    }

    /// Returns why a topic without differences may still not equal the table, once it has been swept.
    pub fn doubt(&self) -> Option<String> {
        if self.has_expired {
            return Some(EXPIRED.to_owned());
        }
        (self.unexplained > 0).then(|| {
            format!(
                "its topic has {} more key(s) from another producer, or from a sink that was removed. A \
                 repair leaves those. If nothing else writes to the topic, delete it, clear the table at \
                 its consumers, and repair the table",
                self.unexplained
            )
        })
    }

    /// Fails if the sweep has reached the end of the topic too early, or a repair may have missed leftovers.
    pub fn finish(&self) -> Result<TopicDifferences, Error> {
        if self.has_leftovers() {
            return Err(Error::Changed);
        }
        if self.has_expired && self.request.purpose != Purpose::Verification {
            return Err(Error::Expired);
        }
        Ok(self.differences.clone())
    }

    fn is_for_topic(&self, record: &Record) -> bool {
        record.route.topic == self.request.topic
            && record.route.partition == Partition::ByKey
            && !record.route.is_dead_letter
    }

    fn was_filtered_during_load(&mut self, record: &TopicRecord) -> io::Result<bool> {
        if !self.has_filtered_during_load
            || record.partition != partition_of(&record.key, self.partitions)
        {
            return Ok(false);
        }
        let slot = self
            .index
            .find(Digest::of(self.salt, DURING_LOAD, &record.key))?;
        Ok(slot.entry.is_some())
    }

    /// Returns the offset up to which a consumer may have deleted this row, although the topic has it.
    fn may_be_deleted_until(
        &mut self,
        record: &Record,
        partition: i32,
        codec: &dyn Codec,
    ) -> Option<i64> {
        let old_key_delete = *self.old_key_delete.get_or_insert_with(|| {
            let format = key_format(&record.key, codec);
            let others = self.deletes.iter().filter(|(other, _)| **other != format);
            others.map(|(_, offset)| *offset).max()
        });
        old_key_delete.max(self.end_markers.get(&partition).copied())
    }

    /// Returns whether the record need not be sent.
    fn take(&mut self, record: &Record, codec: &dyn Codec) -> Result<bool, Error> {
        if record.kind == RecordKind::Leftover && record.key.is_empty() {
            return Ok(false);
        }
        if record.kind != RecordKind::Leftover && record.route.table == self.request.table {
            self.is_table_in_use = true;
            if record.key.is_empty() || self.keyless_leftovers.is_some() {
                return Err(Error::NoKey);
            }
        }
        let partition = partition_of(&record.key, self.partitions);
        if record.kind == RecordKind::Leftover {
            let slot = self
                .index
                .find(Digest::of(self.salt, partition, &record.key))?;
            return Ok(slot.entry.is_none_or(|entry| entry.offset == SENT));
        }
        if !self.is_loaded {
            let slot = self
                .index
                .find(Digest::of(self.salt, DURING_LOAD, &record.key))?;
            self.index.put(&slot, sent(None))?;
            self.has_filtered_during_load = true;
            if self.partitions == 0 {
                return Ok(false);
            }
        }
        let meaning = Meaning::of(&record.value, &self.request.table, codec);
        let row = self.row_hash(meaning, header_of(record));
        // Rows of an earlier read may still be in the queue.
        let is_read = record.kind == RecordKind::Read && self.is_loaded;
        let marker = is_read
            .then(|| self.may_be_deleted_until(record, partition, codec))
            .flatten();
        let spellings = self.note_spelling(&record.key, row.is_none(), codec)?;
        let purpose = self.request.purpose;
        let is_redundant = |stored: &Entry| match purpose {
            _ if !is_read || row.is_none() || stored.row != row => false,
            Purpose::Repair if spellings.are_several && spellings.has_delete => false,
            Purpose::Repair => stored.writer == Writer::ThisSink && Some(stored.offset) > marker,
            Purpose::Snapshot => false,
            Purpose::Verification => true,
        };
        let stored = self.replace(partition, &record.key, |stored| {
            match stored.filter(is_redundant) {
                Some(stored) => Entry {
                    is_leftover: false,
                    ..stored
                },
                // If this attempt fails, the next one must not take the row for delivered.
                None => sent(row.filter(|_| !is_read)),
            }
        })?;
        if is_read {
            self.differences.rows += 1;
            let key = || key_text(&record.key, codec);
            match stored.and_then(|stored| stored.row) {
                None if self.has_expired && purpose == Purpose::Verification => {}
                None => self.note(DifferenceKind::Missing, key),
                stored if stored != row => self.note(DifferenceKind::Different, key),
                Some(_) => {}
            }
        }
        Ok(stored.as_ref().is_some_and(is_redundant))
    }

    /// For a repair, equal rows differ if their column rules do.
    fn row_hash(&self, meaning: Meaning, header: Option<&[u8]>) -> Option<u64> {
        let rules = rules_fingerprint(header).filter(|_| self.request.purpose == Purpose::Repair);
        Some(meaning.row()? ^ rules.unwrap_or(0))
    }

    /// Changes a key's entry, and returns the old one. A key that has never had a row gets none.
    fn replace(
        &mut self,
        partition: i32,
        key: &[u8],
        change: impl FnOnce(Option<Entry>) -> Entry,
    ) -> io::Result<Option<Entry>> {
        let slot = self.index.find(Digest::of(self.salt, partition, key))?;
        let new = change(slot.entry);
        if slot.entry.is_some() || new.row.is_some() || new.is_leftover {
            self.index.put(&slot, new)?;
        }
        self.leftovers += u64::from(new.is_leftover);
        self.leftovers -= u64::from(slot.entry.is_some_and(|old| old.is_leftover));
        Ok(slot.entry)
    }

    fn note_spelling(
        &mut self,
        key: &[u8],
        is_delete: bool,
        codec: &dyn Codec,
    ) -> io::Result<Spellings> {
        if self.request.purpose == Purpose::Verification {
            return Ok(Spellings::default());
        }
        spellings::note(&mut self.index, self.salt, key, is_delete, codec)
    }

    fn note(&mut self, kind: DifferenceKind, key: impl FnOnce() -> String) {
        let differences = &mut self.differences;
        *match kind {
            DifferenceKind::Missing => &mut differences.missing,
            DifferenceKind::Different | DifferenceKind::Unknown => &mut differences.different,
            DifferenceKind::Leftover => &mut differences.leftover,
        } += 1;
        if differences.examples.len() < EXAMPLES_MAX {
            differences
                .examples
                .push(KeyDifference { kind, key: key() });
        }
    }
}

impl Filtered {
    /// Filters a batch whose comparison is unusable. That no longer knows which deletes are outdated.
    pub fn without_leftovers(records: &mut Vec<Record>) -> Filtered {
        let kept = (0..records.len()).filter(|index| records[*index].kind != RecordKind::Leftover);
        let kept = kept.collect();
        Filtered::keep(records, kept)
    }

    fn keep(records: &mut Vec<Record>, kept: Vec<usize>) -> Filtered {
        let removed = records.len() - kept.len();
        *records = kept.iter().map(|index| records[*index].clone()).collect();
        Filtered { kept, removed }
    }

    /// Translates the result of the remaining records. The removed ones count as acknowledged.
    pub fn result(&self, sent: Input) -> Input {
        let original = |index: usize| self.kept.get(index).copied().unwrap_or(0);
        match sent {
            Input::Sent(Ok(())) => Input::SentWithout(self.removed),
            Input::Sent(Err((index, failure))) => Input::Sent(Err((original(index), failure))),
            Input::Disconnected((index, failure)) => {
                Input::Disconnected((original(index), failure))
            }
            _ => unreachable!("a batch was sent"),
        }
    }
}

fn sent(row: Option<u64>) -> Entry {
    Entry {
        offset: SENT,
        row,
        writer: Writer::ThisSink,
        is_leftover: false,
    }
}

/// Whether a record is known to be another producer's.
fn is_foreign(record: &TopicRecord, writer: Writer, meaning: Meaning) -> bool {
    writer == Writer::OtherSink || meaning == Meaning::Undecodable && record.id.is_none()
}
