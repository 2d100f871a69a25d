//! Reads topics with librdkafka.

use std::time::Instant;

use rdkafka::consumer::{BaseConsumer, Consumer};
use rdkafka::error::{KafkaError, RDKafkaErrorCode as Code};
use rdkafka::message::{BorrowedMessage, Headers};
use rdkafka::{ClientConfig, Message, Offset, TopicPartitionList};
use serde_json::{Value, json};

use super::Broker;
use crate::wait;

#[derive(Debug, Clone, Copy)]
pub enum Isolation {
    Committed,
    /// Includes the records of open and aborted transactions.
    Uncommitted,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Record {
    pub topic: String,
    pub partition: i32,
    pub offset: i64,
    pub key: Option<Vec<u8>>,
    pub value: Option<Vec<u8>>,
    /// A null value is returned as empty.
    pub headers: Vec<(String, Vec<u8>)>,
}

impl Record {
    fn new(message: &BorrowedMessage<'_>) -> Record {
        let headers = message.headers().into_iter().flat_map(|all| all.iter());
        Record {
            topic: message.topic().to_owned(),
            partition: message.partition(),
            offset: message.offset(),
            key: message.key().map(Vec::from),
            value: message.payload().map(Vec::from),
            headers: headers
                .map(|header| (header.key.into(), header.value.unwrap_or_default().into()))
                .collect(),
        }
    }

    pub fn header(&self, name: &str) -> Option<&str> {
        let (_, value) = self.headers.iter().find(|(key, _)| key == name)?;
        Some(str::from_utf8(value).expect("a UTF-8 header"))
    }

    /// Returns the `topic`, `partition`, `id`, `key` and `value` of a JSON record.
    pub fn json(&self) -> Value {
        let parse = |bytes: &[u8]| serde_json::from_slice::<Value>(bytes).expect("JSON");
        json!({
            "topic": self.topic,
            "partition": self.partition,
            "id": self.header("kingbus.id"),
            "key": self.key.as_deref().map(parse),
            "value": self.value.as_deref().map(parse),
        })
    }
}

impl Broker {
    /// See [`records()`].
    pub fn records(&self, prefix: &str) -> Vec<Value> {
        records(&self.direct(), prefix)
    }

    /// See [`raw_records`].
    pub fn raw_records(&self, prefix: &str, isolation: Isolation) -> Vec<Record> {
        raw_records(&self.direct(), prefix, isolation)
    }
}

/// Returns the committed records in the topics with this prefix, as [`Record::json`].
pub fn records(brokers: &str, prefix: &str) -> Vec<Value> {
    let records = raw_records(brokers, prefix, Isolation::Committed);
    records.iter().map(Record::json).collect()
}

/// Returns the records in the topics with this prefix, ordered by topic, partition and offset. A transaction
/// becomes visible shortly after its commit has returned, so poll for the last records.
pub fn raw_records(brokers: &str, prefix: &str, isolation: Isolation) -> Vec<Record> {
    let consumer = consumer(brokers, isolation);
    let metadata = wait::until("metadata", || {
        consumer.fetch_metadata(None, wait::seconds(10)).ok()
    });
    let mut records = Vec::new();
    for topic in metadata.topics() {
        if !topic.name().starts_with(prefix) {
            continue;
        }
        // One topic at a time, because the end of a partition is reported without its topic.
        let mut unread: Vec<_> = topic
            .partitions()
            .iter()
            .map(|partition| partition.id())
            .collect();
        let mut assignment = TopicPartitionList::new();
        for &partition in &unread {
            assignment
                .add_partition_offset(topic.name(), partition, Offset::Offset(0))
                .expect("a valid offset");
        }
        consumer.assign(&assignment).expect("assigned");
        let start = Instant::now();
        while !unread.is_empty() {
            match consumer.poll(wait::timeout()) {
                Some(Ok(message)) => records.push(Record::new(&message)),
                Some(Err(KafkaError::PartitionEOF(ended))) => unread.retain(|&id| id != ended),
                Some(Err(error)) if !is_disconnect(&error) => panic!("{}: {error}", topic.name()),
                Some(Err(_)) if start.elapsed() < wait::timeout() => {}
                Some(Err(_)) | None => wait::timed_out("the end of the topic"),
            }
        }
    }
    records.sort_by(|a, b| (&a.topic, a.partition).cmp(&(&b.topic, b.partition)));
    records
}

fn is_disconnect(error: &KafkaError) -> bool {
    matches!(
        error.rdkafka_error_code(),
        Some(Code::BrokerTransportFailure | Code::AllBrokersDown)
    )
}

pub(super) fn consumer(brokers: &str, isolation: Isolation) -> BaseConsumer {
    let level = match isolation {
        Isolation::Committed => "read_committed",
        Isolation::Uncommitted => "read_uncommitted",
    };
    ClientConfig::new()
        .set("bootstrap.servers", brokers)
        .set("group.id", "harness")
        .set("isolation.level", level)
        .set("auto.offset.reset", "earliest")
        .set("enable.auto.commit", "false")
        .set("enable.partition.eof", "true")
        .set("fetch.wait.max.ms", "20")
        .set("fetch.queue.backoff.ms", "20")
        .set("check.crcs", "true")
        .create()
        .expect("a consumer")
}
