//! Writes and reads the position records of an exactly-once sink, whose key is its transactional ID.
//!
//! They are in a compacted topic, because a broker deletes a consumer group's offsets after a while.

use std::time::{Duration, Instant};

use bytes::Bytes;
use kingbus_platform::os;
use kingbus_sink::TopicRole;
use rdkafka::consumer::{BaseConsumer, Consumer as _};
use rdkafka::error::RDKafkaErrorCode as Code;
use rdkafka::{Message as _, Offset, TopicPartitionList};

use super::client::{Callbacks, Isolation, Producer, REQUEST_TIMEOUT, STEP};
use super::error::Error;
use super::native::Native;
use super::queue::Message;
use super::topics::Topic;

/// The search starts this many offsets before the end, and goes back further by this factor.
const WINDOW: i64 = 32;
const PROGRESS_TIMEOUT: Duration = Duration::from_secs(30);

pub(super) fn topic(producer: &Producer) -> Topic<'_> {
    let topics = producer
        .connector()
        .config
        .topics
        .as_ref()
        .expect("a Kafka sink");
    Topic {
        producer,
        name: &topics.position,
        role: TopicRole::Position,
    }
}

/// Returns once the record is acknowledged.
pub(super) fn write(producer: &Producer, key: &str, value: Bytes) -> Result<(), Error> {
    let message = Message {
        topic: topic(producer).name,
        partition: Some(0),
        key: key.as_bytes(),
        value,
        ..Message::default()
    };
    producer.produce(message, 0);
    let failed = producer.flush()?;
    producer.take_acknowledged();
    match failed {
        Some(failed) => Err(producer.last_error().unwrap_or(failed.error)),
        None => Ok(()),
    }
}

/// Returns the last record that an earlier producer has committed.
pub(super) fn read_last(producer: &Producer) -> Result<Option<Bytes>, Error> {
    let topic = topic(producer);
    topic.prepare()?;
    search(&topic).map_err(|error| topic.explain(error))
}

/// Commits a record with a unique value. A broker's end offset would not do: it can be outdated, and another
/// sink's open transaction holds it back.
fn commit_barrier(producer: &Producer) -> Result<String, Error> {
    let key = format!("{}/barrier", producer.connector().transactional_id);
    let barrier =
        serde_json::json!({ "barrier": hex::encode(os::random::<[u8; 16]>()) }).to_string();
    producer.begin()?;
    write(producer, &key, barrier.clone().into())?;
    producer.commit()?;
    Ok(barrier)
}

fn search(topic: &Topic<'_>) -> Result<Option<Bytes>, Error> {
    let connector = topic.producer.connector();
    let consumer = connector.consumer(Isolation::Committed)?;
    connector.keep_alive(&Native::of(consumer.client()))?;
    let (first, end) = consumer.fetch_watermarks(topic.name, 0, REQUEST_TIMEOUT)?;
    let barrier = commit_barrier(topic.producer)?;
    let mut window = WINDOW;
    loop {
        let start = first.max(end - window);
        let last = read_until(topic, &consumer, start, &barrier)?;
        if last.is_some() || start == first {
            return Ok(last);
        }
        window = window.saturating_mul(WINDOW);
    }
}

fn read_until(
    topic: &Topic<'_>,
    consumer: &BaseConsumer<Callbacks>,
    start: i64,
    barrier: &str,
) -> Result<Option<Bytes>, Error> {
    let connector = topic.producer.connector();
    let mut partition = TopicPartitionList::new();
    partition.add_partition_offset(topic.name, 0, Offset::Offset(start))?;
    consumer.assign(&partition)?;
    let mut last = None;
    let mut progressed = Instant::now();
    while progressed.elapsed() < PROGRESS_TIMEOUT {
        connector.keep_alive(&Native::of(consumer.client()))?;
        let record = match consumer.poll(STEP) {
            Some(Ok(record)) => record,
            Some(Err(error))
                if error.rdkafka_error_code() == Some(Code::TopicAuthorizationFailed) =>
            {
                return Err(error.into());
            }
            // The library retries, and errors about the group do not matter.
            Some(Err(_)) | None => continue,
        };
        progressed = Instant::now();
        if record.payload() == Some(barrier.as_bytes()) {
            return Ok(last);
        }
        if record.key() == Some(connector.transactional_id.as_bytes()) {
            last = record.payload().map(Bytes::copy_from_slice);
        }
    }
    let text = "its end cannot be read. Another producer may have an open transaction there";
    Err(Error::new(Code::OperationTimedOut, text))
}
