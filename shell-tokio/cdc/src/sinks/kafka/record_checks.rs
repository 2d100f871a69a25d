//! Reads single records back from their topics. It has a thread of its own, so that no batch waits for it.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::sync::mpsc::{Receiver, RecvTimeoutError};
use std::time::{Duration, Instant};

use kingbus_log::state::delivery::LastRecord;
use kingbus_sink::worker::Input;
use kingbus_sink::{ExpectedRecord, RecordCheck, last_record};
use rdkafka::consumer::{BaseConsumer, Consumer as _};
use rdkafka::error::{KafkaError, RDKafkaErrorCode as Code};
use rdkafka::message::Headers as _;
use rdkafka::{Message as _, Offset, TopicPartitionList};
use tokio::sync::mpsc::Sender;
use tracing::warn;

use super::client::{Callbacks, Connector, Isolation, REQUEST_TIMEOUT, STEP};
use super::error::Error;
use super::native::Native;
use super::queue::ID_HEADER;

/// The consumers are closed after this long without a check.
const IDLE_TIMEOUT: Duration = Duration::from_secs(10);
const RETRY_DELAY: Duration = Duration::from_secs(1);
const WARNING_INTERVAL: Duration = Duration::from_secs(60);
const READ_TIMEOUT: Duration = Duration::from_secs(30);
/// A transaction that hides a committed record for this long has lost its marker.
const OPEN_TRANSACTION_TIMEOUT: Duration = Duration::from_secs(20);

struct Checker {
    connector: Arc<Connector>,
    /// One that reads only committed records, and one that reads all.
    consumers: Option<[BaseConsumer<Callbacks>; 2]>,
    /// Since when an open transaction has hidden a record in each topic.
    hidden_since: BTreeMap<String, Instant>,
}

/// Answers each check, however many attempts that takes. Returns when the sink closes.
pub(super) fn serve(
    connector: Arc<Connector>,
    checks: &Receiver<RecordCheck>,
    answers: &Sender<Input>,
) {
    let mut checker = Checker {
        connector,
        consumers: None,
        hidden_since: BTreeMap::new(),
    };
    let mut failed = VecDeque::new();
    let mut failing_since = None;
    loop {
        let timeout = if failed.is_empty() {
            IDLE_TIMEOUT
        } else {
            RETRY_DELAY
        };
        let next = match checks.recv_timeout(timeout) {
            Ok(check) => Some(check),
            Err(RecvTimeoutError::Timeout) => failed.pop_front(),
            Err(RecvTimeoutError::Disconnected) => return,
        };
        let Some(mut check) = next else {
            checker.consumers = None;
            continue;
        };
        match checker.find_lost(&check) {
            Ok(records) => {
                checker.hidden_since.remove(&check.topic);
                failing_since.take_if(|_| failed.is_empty());
                check.is_denied = records.is_none();
                check.records = records.unwrap_or_default();
                let answer = Input::RecordsChecked(check);
                // It fails only if the sink is closing.
                let _ = answers.blocking_send(answer);
            }
            Err(error) if error.code == Code::Interrupted => return,
            Err(error) => {
                if failing_since.get_or_insert_with(Instant::now).elapsed() >= WARNING_INTERVAL {
                    warn!(topic = check.topic, %error, "cannot check for lost records, retrying");
                    failing_since = None;
                }
                // The library would keep asking a dead broker.
                checker.consumers = None;
                failed.push_back(check);
            }
        }
    }
}

type Records = BTreeMap<i32, ExpectedRecord>;

impl Checker {
    /// Finds none in a topic that is gone. Returns `None` if the sink may not read it.
    fn find_lost(&mut self, check: &RecordCheck) -> Result<Option<Records>, Error> {
        let consumers = match &mut self.consumers {
            Some(consumers) => consumers,
            none => none.insert([
                self.connector.consumer(Isolation::Committed)?,
                self.connector.consumer(Isolation::Uncommitted)?,
            ]),
        };
        let [committed, uncommitted] = &*consumers;
        let native = Native::of(uncommitted.client());
        self.connector.keep_alive(&native)?;
        let partitions = match native.describe_topic(&check.topic, REQUEST_TIMEOUT) {
            Ok(topic) if topic.may_read => topic.identity.partitions.cast_signed(),
            Err(error) if error.code == Code::UnknownTopicOrPartition => 0,
            Err(error) if error.code != Code::TopicAuthorizationFailed => return Err(error),
            Ok(_) | Err(_) => return Ok(None),
        };
        let mut present = BTreeMap::new();
        for (partition, expected) in check.records.range(..partitions) {
            let watermarks = |consumer: &BaseConsumer<Callbacks>| -> Result<_, Error> {
                self.connector.keep_alive(&Native::of(consumer.client()))?;
                Ok(consumer.fetch_watermarks(&check.topic, *partition, REQUEST_TIMEOUT)?)
            };
            let offset = expected.record.offset.cast_signed();
            let (start, end) = watermarks(uncommitted)?;
            // Retention has deleted it otherwise, or the partition's end shows the loss.
            if !(start..end).contains(&offset) {
                continue;
            }
            if watermarks(committed)?.1 <= offset {
                let since = self.hidden_since.entry(check.topic.clone());
                if since.or_insert_with(Instant::now).elapsed() >= OPEN_TRANSACTION_TIMEOUT {
                    return Ok(Some([(*partition, *expected)].into()));
                }
                return Err(Error::new(
                    Code::Fail,
                    "an open transaction precedes its last record",
                ));
            }
            present.insert(*partition, *expected);
        }
        let read =
            |consumer, records: &Records| read(&self.connector, consumer, &check.topic, records);
        let Some(found) = read(committed, &present)? else {
            return Ok(None);
        };
        // A tombstone that is not committed may have expired, or have been aborted.
        let mut absent = present.clone();
        absent.retain(|partition, one| {
            found[partition] != Some(one.record) && one.record.is_tombstone
        });
        let aborted = read(uncommitted, &absent)?.unwrap_or_default();
        present.retain(|partition, one| {
            one.is_lost(found[partition]) || aborted.get(partition) == Some(&Some(one.record))
        });
        Ok(Some(present))
    }
}

/// Returns the first record from each of those offsets on, or `None` if the sink may not read the topic.
fn read(
    connector: &Connector,
    consumer: &BaseConsumer<Callbacks>,
    topic: &str,
    records: &Records,
) -> Result<Option<BTreeMap<i32, Option<LastRecord>>>, Error> {
    let mut partitions = TopicPartitionList::new();
    for (partition, expected) in records {
        let offset = Offset::Offset(expected.record.offset.cast_signed());
        partitions.add_partition_offset(topic, *partition, offset)?;
    }
    consumer.assign(&partitions)?;
    let mut first = BTreeMap::new();
    let started = Instant::now();
    while first.len() < records.len() {
        connector.keep_alive(&Native::of(consumer.client()))?;
        if started.elapsed() > READ_TIMEOUT {
            return Err(Code::OperationTimedOut.into());
        }
        let (partition, found) = match consumer.poll(STEP) {
            Some(Ok(message)) => {
                let mut headers = message.headers().into_iter().flat_map(|all| all.iter());
                let id = headers.find(|header| header.key == ID_HEADER);
                let record = last_record(
                    message.offset().cast_unsigned(),
                    id.and_then(|header| header.value).unwrap_or_default(),
                    message.payload().unwrap_or_default(),
                );
                (message.partition(), Some(record))
            }
            Some(Err(KafkaError::PartitionEOF(partition))) => (partition, None),
            Some(Err(error))
                if error.rdkafka_error_code() == Some(Code::TopicAuthorizationFailed) =>
            {
                consumer.unassign()?;
                return Ok(None);
            }
            // The library retries, and errors about the group do not matter.
            Some(Err(_)) | None => continue,
        };
        if records.contains_key(&partition) {
            first.entry(partition).or_insert(found);
        }
    }
    consumer.unassign()?;
    Ok(Some(first))
}
