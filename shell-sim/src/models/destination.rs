//! Models a sink's consumer as docs/guides/sinks.md describes it: it upserts and deletes rows, sweeps at
//! markers, and discards a request with a lower sequence than it has seen. It ignores DDL.
//! Without markers, it knows only upserts and deletes. It reloads its copy when Kafka has lost records.

use std::collections::{BTreeMap, BTreeSet};

use kingbus_log::state::delivery::LastRecord;
use kingbus_sink::comparison::{SINK_HEADER, TopicRecord};
use kingbus_sink::{Record, RecordKind, last_record};
use serde_json::Value;

#[derive(Default)]
pub struct Destination {
    /// By table and key, including deleted rows.
    pub rows: BTreeMap<(String, i64), CopiedRow>,
    /// The highest transaction number in any record.
    pub newest: u64,
    /// The transaction number, table and key of each change that it has applied or rejected.
    pub changes: BTreeSet<(u64, String, i64)>,
    /// The rows of which it has rejected a record.
    pub rejected: BTreeSet<(String, i64)>,
    /// The generations of the start markers and of the end markers that it has applied.
    pub starts: BTreeSet<u64>,
    pub ends: BTreeSet<u64>,
    /// All records that it has applied. A topic has one partition.
    pub topics: BTreeMap<String, Vec<TopicRecord>>,
    /// How often each topic has been deleted.
    pub deletions: BTreeMap<String, u32>,
    /// The tables whose topics have ever lost records.
    pub truncated: BTreeSet<String>,
    /// The batches that the topics still have.
    batches: Vec<Vec<Record>>,
    sequence: (u64, u64),
    generation: u64,
}

#[derive(Debug)]
pub struct CopiedRow {
    /// Null if it has been deleted.
    pub value: Value,
    /// The transaction number of the record that last changed it.
    pub number: u64,
    generation: u64,
}

impl Destination {
    /// Returns false if the request has been overtaken.
    pub fn admits(&mut self, sequence: (u64, u64)) -> bool {
        self.sequence = self.sequence.max(sequence);
        self.sequence == sequence
    }

    /// Returns the number of rows that it has swept.
    pub fn apply(&mut self, batch: Vec<Record>) -> usize {
        let swept = batch.iter().map(|record| self.apply_record(record)).sum();
        self.batches.push(batch);
        swept
    }

    pub fn batch_count(&self) -> usize {
        self.batches.len()
    }

    pub fn end_of(&self, topic: &str) -> u64 {
        self.topics.get(topic).map_or(0, Vec::len) as u64
    }

    pub fn record_at(&self, topic: &str, offset: u64) -> Option<LastRecord> {
        let records = self.batches.iter().flatten();
        let record = records
            .filter(|one| one.route.topic == topic)
            .nth(offset as usize)?;
        Some(last_record(offset, record.id.as_bytes(), &record.value))
    }

    /// Loses the latest batches, as a broker does whose disk is restored. Returns their records.
    pub fn lose_tail(&mut self, count: usize) -> Vec<Record> {
        let lost = self
            .batches
            .split_off(self.batches.len().saturating_sub(count));
        self.reload(lost.concat())
    }

    /// Returns the records that it had.
    pub fn delete_topic(&mut self, topic: &str) -> Vec<Record> {
        *self.deletions.entry(topic.to_owned()).or_default() += 1;
        let batches = self.batches.iter_mut();
        let lost = batches.flat_map(|batch| batch.extract_if(.., |one| one.route.topic == topic));
        let lost = lost.collect();
        self.reload(lost)
    }

    fn reload(&mut self, lost: Vec<Record>) -> Vec<Record> {
        self.truncated
            .extend(lost.iter().map(|record| record.route.table.1.clone()));
        self.rows.clear();
        self.topics.clear();
        self.generation = 0;
        for batch in std::mem::take(&mut self.batches) {
            self.apply(batch);
        }
        lost
    }

    fn apply_record(&mut self, record: &Record) -> usize {
        self.append(record);
        let number = record.scn.number();
        self.newest = self.newest.max(number);
        let value: Value = serde_json::from_slice(&record.value).unwrap_or_default();
        let table = value["table"]
            .as_str()
            .or(value["source"]["table"].as_str());
        let marker = value["generation"].as_u64().unwrap_or(0);
        match value["op"].as_str().or(value["type"].as_str()) {
            Some("snapshot-start") => {
                self.starts.insert(marker);
                self.generation = self.generation.max(marker);
            }
            Some("snapshot-end") => {
                self.ends.insert(marker);
                return self.sweep(table, marker, number);
            }
            _ => {
                for (image, new) in [("before", &Value::Null), ("after", &value["after"])] {
                    if let Some((table, id)) = table.zip(value[image]["id"].as_i64()) {
                        let row = CopiedRow {
                            value: new.clone(),
                            number,
                            generation: self.generation,
                        };
                        self.rows.insert((table.to_owned(), id), row);
                        if !matches!(record.kind, RecordKind::Read | RecordKind::Leftover) {
                            self.changes.insert((number, table.to_owned(), id));
                        }
                    }
                }
            }
        }
        0
    }

    pub fn reject(&mut self, record: &Record) {
        let table = &record.route.table.1;
        let key: Value = serde_json::from_slice(&record.key).unwrap_or_default();
        let value: Value = serde_json::from_slice(&record.value).unwrap_or_default();
        for image in [&key, &value["before"], &value["after"]] {
            if let Some(id) = image["id"].as_i64() {
                self.rejected.insert((table.clone(), id));
                self.changes
                    .insert((record.scn.number(), table.clone(), id));
            }
        }
    }

    fn append(&mut self, record: &Record) {
        let headers = record.headers.as_deref().unwrap_or_default();
        let sink = headers.iter().find(|(name, _)| *name == SINK_HEADER);
        let topic = self.topics.entry(record.route.topic.clone()).or_default();
        topic.push(TopicRecord {
            partition: 0,
            offset: topic.len() as i64,
            key: record.key.clone(),
            value: record.value.clone(),
            sink: sink.map(|(_, id)| id.clone()),
            id: Some(record.id.clone().into()),
        });
    }

    fn sweep(&mut self, only: Option<&str>, generation: u64, number: u64) -> usize {
        let mut swept = 0;
        for ((table, _), row) in &mut self.rows {
            if only.is_none_or(|only| only == table)
                && row.generation < generation
                && !row.value.is_null()
            {
                row.value = Value::Null;
                row.number = number;
                swept += 1;
            }
        }
        swept
    }
}
