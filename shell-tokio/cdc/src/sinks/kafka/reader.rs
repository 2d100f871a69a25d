//! Reads a topic from its beginning to the last record that was written before the read. Every call blocks.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::thread::sleep;
use std::time::{Duration, Instant};

use bytes::Bytes;
use kingbus_sink::TopicIdentity;
use kingbus_sink::comparison::{SINK_HEADER, TopicRecord};
use rdkafka::consumer::{BaseConsumer, Consumer as _};
use rdkafka::error::{KafkaError, RDKafkaErrorCode as Code};
use rdkafka::message::{BorrowedMessage, Headers as _};
use rdkafka::{Message as _, Offset, TopicPartitionList};

use super::client::{Callbacks, Connector, Isolation, REQUEST_TIMEOUT, STEP};
use super::error::Error;
use super::native::Native;
use super::queue::ID_HEADER;

const PAGE_BYTES: usize = 1 << 20;
/// The estimated memory of a record besides its content.
const RECORD_BYTES: usize = 256;
/// Enough for an election, and for another producer's transaction to time out.
const PROGRESS_TIMEOUT: Duration = Duration::from_secs(75);

pub(super) struct TopicReader {
    connector: Arc<Connector>,
    consumer: BaseConsumer<Callbacks>,
    name: String,
    /// `None` if the topic does not exist, which counts as empty.
    pub(super) identity: Option<TopicIdentity>,
    /// Whether a partition no longer has its first records.
    pub(super) has_expired: bool,
    /// The end offset of each partition that has records.
    ends: BTreeMap<i32, i64>,
    /// Those of them that the current pass has not reached. `None` between passes.
    unread: Option<BTreeMap<i32, i64>>,
}

impl TopicReader {
    pub(super) fn open(connector: &Arc<Connector>, name: &str) -> Result<TopicReader, Error> {
        let mut reader = TopicReader {
            connector: connector.clone(),
            consumer: connector.consumer(Isolation::Committed)?,
            name: name.to_owned(),
            identity: None,
            has_expired: false,
            ends: BTreeMap::new(),
            unread: None,
        };
        reader.identity = reader.retry(|| reader.describe())?;
        // For a committed read, a partition ends at the first open transaction, which can precede records
        // that this sink has committed.
        let uncommitted = connector.consumer(Isolation::Uncommitted)?;
        for partition in 0..reader
            .identity
            .map_or(0, |topic| topic.partitions.cast_signed())
        {
            let (_, end) = reader.retry(|| reader.watermarks(&uncommitted, partition))?;
            reader.retry(|| reader.await_transactions(partition, end))?;
            reader.ends.extend((end > 0).then_some((partition, end)));
        }
        Ok(reader)
    }

    /// Returns the next records, or none at the end. The call after that starts another pass.
    pub(super) fn next_page(&mut self) -> Result<Vec<TopicRecord>, Error> {
        let mut unread = match self.unread.take() {
            Some(unread) => unread,
            None => self.start_pass()?,
        };
        let mut page = Vec::new();
        let mut bytes = 0;
        let mut progressed = Instant::now();
        while !unread.is_empty() && bytes < PAGE_BYTES {
            if progressed.elapsed() > PROGRESS_TIMEOUT {
                return Err(self.connector.explain(Code::OperationTimedOut.into()));
            }
            match self.consumer.poll(STEP) {
                Some(Ok(message)) => {
                    progressed = Instant::now();
                    let partition = message.partition();
                    let end = unread.get(&partition).copied().unwrap_or(0);
                    if message.offset() < end {
                        bytes += RECORD_BYTES + message.key_len() + message.payload_len();
                        page.push(record_of(&message));
                    } else {
                        unread.remove(&partition);
                    }
                    continue;
                }
                Some(Err(KafkaError::PartitionEOF(partition))) => drop(unread.remove(&partition)),
                Some(Err(error))
                    if error.rdkafka_error_code() == Some(Code::TopicAuthorizationFailed) =>
                {
                    return Err(not_readable());
                }
                // The library retries, and errors about the group do not matter.
                Some(Err(_)) | None => {}
            }
            self.keep_alive(&self.consumer)?;
        }
        if page.is_empty() {
            self.end_pass()?;
        } else {
            self.keep_alive(&self.consumer)?;
            self.unread = Some(unread);
        }
        Ok(page)
    }

    fn start_pass(&self) -> Result<BTreeMap<i32, i64>, Error> {
        let mut partitions = TopicPartitionList::new();
        for partition in self.ends.keys() {
            partitions.add_partition_offset(&self.name, *partition, Offset::Beginning)?;
        }
        self.consumer.assign(&partitions)?;
        Ok(self.ends.clone())
    }

    /// The library skips records that have been deleted.
    fn end_pass(&mut self) -> Result<(), Error> {
        self.consumer.unassign()?;
        for partition in self.ends.keys() {
            let (start, _) = self.retry(|| self.watermarks(&self.consumer, *partition))?;
            self.has_expired |= start > 0;
        }
        if self.identity.is_some() && self.retry(|| self.describe())? != self.identity {
            return Err(Error::new(Code::Fail, "it has changed while it was read"));
        }
        Ok(())
    }

    fn describe(&self) -> Result<Option<TopicIdentity>, Error> {
        self.keep_alive(&self.consumer)?;
        match Native::of(self.consumer.client()).describe_topic(&self.name, REQUEST_TIMEOUT) {
            Ok(topic) if topic.may_read => Ok(Some(topic.identity)),
            Ok(_) => Err(not_readable()),
            Err(error) if error.code == Code::UnknownTopicOrPartition => Ok(None),
            Err(error) if error.code == Code::TopicAuthorizationFailed => Err(not_readable()),
            Err(error) => Err(error),
        }
    }

    fn await_transactions(&self, partition: i32, end: i64) -> Result<(), Error> {
        let (_, stable) = self.watermarks(&self.consumer, partition)?;
        if stable < end {
            return Err(Error::new(
                Code::Retry,
                "another producer has an open transaction in it",
            ));
        }
        Ok(())
    }

    fn watermarks(
        &self,
        consumer: &BaseConsumer<Callbacks>,
        partition: i32,
    ) -> Result<(i64, i64), Error> {
        self.keep_alive(consumer)?;
        Ok(consumer.fetch_watermarks(&self.name, partition, REQUEST_TIMEOUT)?)
    }

    fn keep_alive(&self, consumer: &BaseConsumer<Callbacks>) -> Result<(), Error> {
        self.connector.keep_alive(&Native::of(consumer.client()))
    }

    fn retry<T>(&self, call: impl Fn() -> Result<T, Error>) -> Result<T, Error> {
        let started = Instant::now();
        loop {
            match call() {
                Err(error) if !is_final(&error) && started.elapsed() < PROGRESS_TIMEOUT => {
                    sleep(STEP / 4)
                }
                result => return result.map_err(|error| self.connector.explain(error)),
            }
        }
    }
}

fn is_final(error: &Error) -> bool {
    matches!(
        error.code,
        Code::TopicAuthorizationFailed | Code::Interrupted
    )
}

fn not_readable() -> Error {
    Error::new(Code::TopicAuthorizationFailed, "the sink may not read it")
        .advise("Grant Read on it")
}

fn record_of(message: &BorrowedMessage<'_>) -> TopicRecord {
    let copy = |bytes: Option<&[u8]>| Bytes::copy_from_slice(bytes.unwrap_or_default());
    let mut record = TopicRecord {
        partition: message.partition(),
        offset: message.offset(),
        key: copy(message.key()),
        value: copy(message.payload()),
        ..TopicRecord::default()
    };
    for header in message
        .headers()
        .into_iter()
        .flat_map(|headers| headers.iter())
    {
        if header.key == ID_HEADER {
            record.id = Some(copy(header.value));
        } else if header.key == SINK_HEADER {
            record.sink = Some(copy(header.value));
        }
    }
    record
}
