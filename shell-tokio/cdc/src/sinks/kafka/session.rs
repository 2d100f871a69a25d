//! Fences a sink's earlier producers, sends its batches, and reads a topic back. Every call blocks.

use std::collections::{HashMap, HashSet};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use kingbus_sink::comparison::TopicRecord;
use kingbus_sink::kafka::{ErrorClass, Step, round_len};
use kingbus_sink::worker::{FenceError, Input};
use kingbus_sink::{
    Batch, Failure, Guarantee, Outcome, Partition, Record, TopicIdentity, TopicState,
    UnnamedTopics, with_last_records,
};
use tokio::sync::mpsc;

use super::client::{Connector, FailedRecords, Producer};
use super::error::Error;
use super::positions;
use super::queue::Message;
use super::reader::TopicReader;
use super::topics::Topic;
use super::watch::Watch;

const CONNECT_TIMEOUT: Duration = Duration::from_secs(40);
/// Enough for a cluster's first transaction, for which it creates its transaction log.
const INIT_TIMEOUT: Duration = Duration::from_secs(15);
const TOPIC_CHECK_DELAY: Duration = Duration::from_secs(3);
const PREPARED_TOPICS_MAX: usize = 100_000;

pub(super) struct Session {
    connector: Arc<Connector>,
    producer: Option<Producer>,
    prepared_topics: HashSet<String>,
    watch: Watch,
    reader: Option<TopicReader>,
}

impl Session {
    pub(super) fn new(connector: Arc<Connector>, reports: mpsc::Sender<Input>) -> Session {
        Session {
            connector,
            producer: None,
            prepared_topics: HashSet::new(),
            watch: Watch::new(reports),
            reader: None,
        }
    }

    pub(super) fn has_producer(&self) -> bool {
        self.producer.is_some()
    }

    pub(super) fn idle(&mut self) {
        if let Some(producer) = &self.producer {
            // The next batch reports the error.
            let _ = producer.keep_alive();
        }
        self.check_topics(true);
    }

    /// Returns `None` if the topic does not exist.
    pub(super) fn open_topic(&mut self, name: &str) -> Result<Option<TopicIdentity>, Error> {
        let reader = self
            .reader
            .insert(TopicReader::open(&self.connector, name)?);
        Ok(reader.identity)
    }

    /// Also returns whether the topic's first records have been deleted.
    pub(super) fn read_topic(&mut self) -> Result<(Vec<TopicRecord>, bool), Error> {
        let reader = self.reader.as_mut().expect("it was opened");
        Ok((reader.next_page()?, reader.has_expired))
    }

    pub(super) fn watch(&mut self, topics: Vec<TopicState>, unnamed: Option<UnnamedTopics>) {
        self.watch.unnamed = unnamed;
        topics
            .into_iter()
            .for_each(|topic| self.watch.inherit(topic));
    }

    fn check_topics(&mut self, is_idle: bool) {
        if let Some(producer) = &self.producer {
            for changed in self.watch.check_due(producer, is_idle) {
                self.prepared_topics.remove(&changed);
            }
        }
    }

    pub(super) fn disconnect(&mut self) {
        self.reader = None;
        self.producer = None;
    }

    /// Returns the last position record of an exactly-once sink. If it fails, an unfenced producer stays.
    pub(super) fn fence(&mut self) -> Result<Option<Bytes>, FenceError> {
        let failed = |error: Error| FenceError::Failed(error.to_string());
        let producer = self
            .connect(Some(&self.connector.transactional_id))
            .map_err(failed)?;
        producer.init_transactions(INIT_TIMEOUT)?;
        let position_record = match self.connector.config.policy.guarantee {
            Guarantee::ExactlyOnce => positions::read_last(&producer).map_err(failed)?,
            Guarantee::Fenced | Guarantee::Unfenced => None,
        };
        self.producer = Some(producer);
        Ok(position_record)
    }

    pub(super) fn send(&mut self, batch: &Batch) -> Outcome {
        self.check_topics(false);
        let outcome = self.prepare_and_deliver(batch);
        if outcome.is_err() {
            self.producer
                .take_if(|producer| producer.has_lost_controller());
        }
        outcome
    }

    fn prepare_and_deliver(&mut self, batch: &Batch) -> Outcome {
        if self.producer.is_none() {
            assert!(!batch.is_transaction, "the sink has fenced");
            self.producer = Some(self.connect(None).map_err(transient)?);
        }
        let prepared = self.prepare(&batch.records);
        let Some(records) = batch.deliverable(&prepared) else {
            return prepared;
        };
        let producer = self.producer.take().expect("it has connected");
        let delivered = deliver(&producer, &self.watch, records, batch);
        self.watch.report_offsets(&producer, records);
        if let Err(failure) = delivered {
            if batch.is_transaction {
                producer.abort();
            }
            if !matches!(failure.1, Failure::Rejected(_) | Failure::NeedsKey(_)) {
                self.prepared_topics.clear();
            }
            return Err(failure);
        }
        self.producer = Some(producer);
        prepared
    }

    fn connect(&self, transactional_id: Option<&str>) -> Result<Producer, Error> {
        let producer = self.connector.producer(transactional_id)?;
        producer.connect(CONNECT_TIMEOUT)?;
        Ok(producer)
    }

    /// Finds the first record that is bound to fail, which is much cheaper than a new producer.
    fn prepare(&mut self, records: &[Record]) -> Outcome {
        let producer = self.producer.as_ref().expect("it has connected");
        producer.keep_alive().map_err(transient)?;
        if self.prepared_topics.len() > PREPARED_TOPICS_MAX {
            self.prepared_topics.clear();
        }
        let bytes_max = self.connector.config.producer.record_bytes_max;
        for (index, record) in records.iter().enumerate() {
            if let Some(text) = record.objection(bytes_max) {
                return Err((index, Failure::Rejected(text)));
            }
            let repeats_route = index > 0 && Arc::ptr_eq(&records[index - 1].route, &record.route);
            if !repeats_route && !self.prepared_topics.contains(&record.route.topic) {
                topic_of(producer, record)
                    .prepare()
                    .map_err(|error| (index, error.into_failure()))?;
                self.prepared_topics.insert(record.route.topic.clone());
                self.watch.add(producer, record);
            }
        }
        Ok(())
    }
}

fn deliver(producer: &Producer, watch: &Watch, records: &[Record], batch: &Batch) -> Outcome {
    // A failure must not leave records in flight, which could arrive after their retries.
    let partitions = count_partitions(producer, records).map_err(transient)?;
    let mut written = Vec::new();
    for step in batch.steps() {
        match step {
            Step::Begin => producer.begin().map_err(transient)?,
            Step::Produce => produce(producer, watch, records, &partitions).map_err(transient)?,
            Step::CheckTopics => check_topics(producer, records)?,
            Step::Flush => {
                let failed = producer.flush().map_err(transient)?;
                written = watch.report_offsets(producer, records);
                if let Some(failed) = failed {
                    let failure = explain(producer, records, &failed).into_failure();
                    return Err(failed.outcome(batch, failure));
                }
            }
            Step::WritePosition(value) => {
                let value = with_last_records(&value, &written);
                positions::write(producer, &producer.connector().transactional_id, value)
                    .map_err(|error| transient(positions::topic(producer).explain(error)))?;
            }
            Step::Commit => producer.commit().map_err(transient)?,
        }
    }
    Ok(())
}

/// The flush reports a failed record.
fn produce(
    producer: &Producer,
    watch: &Watch,
    records: &[Record],
    partitions: &HashMap<&str, i32>,
) -> Result<(), Error> {
    let request_bytes = producer.connector().config.producer.request_bytes();
    let mut round_end = 0;
    for (index, record) in records.iter().enumerate() {
        if index == round_end {
            // If a round is slow, a later step finds out why.
            round_end = if index == 0 || producer.drains_within(TOPIC_CHECK_DELAY)? {
                index
                    + round_len(&records[index..], request_bytes, |name| {
                        watch.partitions(name)
                    })
            } else {
                records.len()
            };
            if producer.has_failed() {
                break;
            }
        }
        let produce = |partition| producer.produce(message(record, partition), index);
        let is_queued = match record.route.partition {
            Partition::ByKey => produce(None),
            Partition::First => produce(Some(0)),
            Partition::Every { .. } => (0..partitions[&*record.route.topic]).map(Some).all(produce),
        };
        if !is_queued {
            break;
        }
    }
    Ok(())
}

/// Returns the partition count of each topic that gets a marker.
fn count_partitions<'a>(
    producer: &Producer,
    records: &'a [Record],
) -> Result<HashMap<&'a str, i32>, Error> {
    let mut counts = HashMap::new();
    for record in records {
        if let Partition::Every { .. } = record.route.partition {
            counts.insert(
                &*record.route.topic,
                topic_of(producer, record).partitions()?,
            );
        }
    }
    Ok(counts)
}

fn check_topics(producer: &Producer, records: &[Record]) -> Outcome {
    if producer
        .drains_within(TOPIC_CHECK_DELAY)
        .map_err(transient)?
    {
        return Ok(());
    }
    let mut seen = HashSet::new();
    for record in records
        .iter()
        .filter(|record| seen.insert(&record.route.topic))
    {
        match topic_of(producer, record).exists() {
            Ok(true) if !producer.is_drained() => {}
            Ok(true) | Err(_) => break,
            Ok(false) => {
                let text = format!(
                    "the topic {} has been deleted. Only a snapshot restores its earlier records",
                    record.route.topic
                );
                return Err((0, Failure::transient(text)));
            }
        }
    }
    Ok(())
}

fn explain(producer: &Producer, records: &[Record], failed: &FailedRecords) -> Error {
    let error = failed.error.clone();
    if failed.class == ErrorClass::Consequence {
        return producer.last_error().unwrap_or(error);
    }
    topic_of(producer, &records[failed.culprit]).explain(error)
}

fn message(record: &Record, partition: Option<i32>) -> Message<'_> {
    Message {
        topic: &record.route.topic,
        partition,
        key: &record.key,
        value: record.value.clone(),
        headers: record.headers.as_deref().unwrap_or_default(),
        id: Some(&record.id),
    }
}

fn topic_of<'a>(producer: &'a Producer, record: &'a Record) -> Topic<'a> {
    Topic {
        producer,
        name: &record.route.topic,
        role: record.topic_role(),
    }
}

fn transient(error: Error) -> (usize, Failure) {
    (0, Failure::transient(error.to_string()))
}
