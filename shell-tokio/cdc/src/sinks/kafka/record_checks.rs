//! Reads single records back from their topics. It has a thread of its own, so that no batch waits for it.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::sync::mpsc::{Receiver, RecvTimeoutError};
use std::time::{Duration, Instant};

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

/// The consumer is closed after this long without a check.
const IDLE_TIMEOUT: Duration = Duration::from_secs(10);
const RETRY_DELAY: Duration = Duration::from_secs(1);
const WARNING_INTERVAL: Duration = Duration::from_secs(60);
const READ_TIMEOUT: Duration = Duration::from_secs(30);

struct Checker {
    connector: Arc<Connector>,
    consumer: Option<BaseConsumer<Callbacks>>,
}

/// Answers each check, however many attempts that takes. Returns when the sink closes.
pub(super) fn serve(
    connector: Arc<Connector>,
    checks: &Receiver<RecordCheck>,
    answers: &Sender<Input>,
) {
    let mut checker = Checker {
        connector,
        consumer: None,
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
        let Some(check) = next else {
            checker.consumer = None;
            continue;
        };
        match checker.find_lost(&check) {
            Ok(records) => {
                failing_since.take_if(|_| failed.is_empty());
                let answer = Input::RecordsChecked(RecordCheck { records, ..check });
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
                checker.consumer = None;
                failed.push_back(check);
            }
        }
    }
}

impl Checker {
    /// Finds none in a topic that is gone, or that the sink may not read.
    fn find_lost(&mut self, check: &RecordCheck) -> Result<BTreeMap<i32, ExpectedRecord>, Error> {
        let consumer = match &mut self.consumer {
            Some(consumer) => consumer,
            none => none.insert(self.connector.consumer(Isolation::Uncommitted)?),
        };
        let native = Native::of(consumer.client());
        self.connector.keep_alive(&native)?;
        let partitions = match native.describe_topic(&check.topic, REQUEST_TIMEOUT) {
            Ok(topic) if topic.may_read => topic.identity.partitions.cast_signed(),
            Err(error) if !is_final(error.code) => return Err(error),
            Ok(_) | Err(_) => 0,
        };
        let mut present = BTreeMap::new();
        for (partition, expected) in check.records.range(..partitions) {
            self.connector.keep_alive(&native)?;
            let (start, end) =
                consumer.fetch_watermarks(&check.topic, *partition, REQUEST_TIMEOUT)?;
            // Retention has deleted it otherwise, or the partition's end shows the loss.
            if (start..end).contains(&expected.record.offset.cast_signed()) {
                present.insert(*partition, *expected);
            }
        }
        read(&self.connector, consumer, &check.topic, present)
    }
}

/// Returns the lost records.
fn read(
    connector: &Connector,
    consumer: &BaseConsumer<Callbacks>,
    topic: &str,
    mut unread: BTreeMap<i32, ExpectedRecord>,
) -> Result<BTreeMap<i32, ExpectedRecord>, Error> {
    let mut partitions = TopicPartitionList::new();
    for (partition, expected) in &unread {
        let offset = Offset::Offset(expected.record.offset.cast_signed());
        partitions.add_partition_offset(topic, *partition, offset)?;
    }
    consumer.assign(&partitions)?;
    let mut lost = BTreeMap::new();
    let started = Instant::now();
    while !unread.is_empty() {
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
                break;
            }
            // The library retries, and errors about the group do not matter.
            Some(Err(_)) | None => continue,
        };
        if let Some(expected) = unread.remove(&partition).filter(|one| one.is_lost(found)) {
            lost.insert(partition, expected);
        }
    }
    consumer.unassign()?;
    Ok(lost)
}

fn is_final(code: Code) -> bool {
    matches!(
        code,
        Code::UnknownTopicOrPartition | Code::TopicAuthorizationFailed
    )
}
