//! Produces a sink's records with librdkafka.

use std::collections::BTreeSet;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use kingbus_base::invalid::InvalidValue;
use kingbus_platform::config::user_input;
use kingbus_platform::os;
use kingbus_sink::{Config, Failure, Outcome, Partition, Record};
use rdkafka::admin::{AdminClient, AdminOptions, NewTopic, TopicReplication};
use rdkafka::client::DefaultClientContext;
use rdkafka::error::{KafkaError, RDKafkaErrorCode as Code};
use rdkafka::message::{Header, OwnedHeaders};
use rdkafka::producer::{
    BaseRecord, DeliveryResult, Producer as _, ProducerContext, ThreadedProducer,
};
use rdkafka::{ClientConfig, ClientContext};
use tokio::sync::{Notify, watch};
use tokio::time::timeout;

use crate::sinks::error::SinkError;

const PORT: u16 = 9092;

/// The header with a record's ID.
const ID_HEADER: &str = "kingbus.id";

/// A batch that takes longer is reported. The library keeps retrying it.
const STALL: Duration = Duration::from_secs(3);

const CREATE_TIMEOUT: Duration = Duration::from_secs(10);
const KNOWN_TOPICS_MAX: usize = 100_000;

const CHECK: &str = "Check --kafka, and that --tls and the SASL options match the listener";

type Producer = ThreadedProducer<Deliveries>;

pub(super) struct Kafka {
    config: ClientConfig,
    producer: Option<Arc<Producer>>,
    /// The partitions and replicas of new topics, if they are created. -1 is the broker's default.
    new_topics: Option<[i32; 2]>,
    known_topics: BTreeSet<String>,
}

/// Collects the results of one batch from the library's thread.
#[derive(Default)]
struct Deliveries {
    state: Mutex<State>,
    done: Notify,
}

#[derive(Default)]
struct State {
    pending: usize,
    first_failed: Option<(usize, KafkaError)>,
    /// The latest error of a connection.
    cause: Option<String>,
}

impl Kafka {
    pub(super) fn new(
        Config {
            producer, settings, ..
        }: &Config,
    ) -> Kafka {
        let counts = [settings.partitions, settings.replication_factor]
            .map(|count| count.map_or(-1, i32::from));
        Kafka {
            config: producer
                .iter()
                .map(|(key, value)| ((*key).to_owned(), value.clone()))
                .collect(),
            producer: None,
            new_topics: (settings.create_topics == Some(true)).then_some(counts),
            known_topics: BTreeSet::new(),
        }
    }

    /// Has the library validate the certificates, and returns the brokers.
    pub(super) async fn check(mut self) -> Result<String, SinkError> {
        let brokers = self
            .config
            .get("bootstrap.servers")
            .unwrap_or_default()
            .to_owned();
        self.config.remove("bootstrap.servers");
        self.connect().await?;
        self.disconnect().await;
        Ok(brokers)
    }

    pub(super) async fn send(
        &mut self,
        records: &[Record],
        stalls: &watch::Sender<String>,
    ) -> Outcome {
        let transient = |error: SinkError| (0, Failure::transient(error.to_string()));
        self.create_topics(records).await.map_err(transient)?;
        let producer = self.connect().await.map_err(transient)?;
        let messages = assign_partitions(producer, records)
            .await
            .map_err(transient)?;
        let deliveries = producer.context();
        deliveries.lock().pending = messages.len();
        for (produced, &(at, partition)) in messages.iter().enumerate() {
            if let Err(error) = produce(producer, &records[at], at, partition) {
                deliveries.finish(messages.len() - produced, Some((at, error)));
                break;
            }
        }
        while timeout(STALL, deliveries.done.notified()).await.is_err() {
            stalls.send_replace(
                deliveries
                    .lock()
                    .cause
                    .clone()
                    .unwrap_or_else(|| format!("the brokers do not respond. {CHECK}")),
            );
        }
        let Some((at, error)) = std::mem::take(&mut *deliveries.lock()).first_failed else {
            return Ok(());
        };
        let code = error.rdkafka_error_code().unwrap_or(Code::Unknown);
        let text = format!("topic {}: {code}", records[at].route.topic);
        if let Code::MessageSizeTooLarge
        | Code::MessageBatchTooLarge
        | Code::InvalidRecord
        | Code::InvalidMessage
        | Code::InvalidTopic = code
        {
            return Err((at, Failure::Rejected(text)));
        }
        // After some errors, an idempotent producer refuses all further records.
        self.disconnect().await;
        let is_missing = matches!(code, Code::UnknownTopic | Code::UnknownTopicOrPartition);
        Err((
            at,
            Failure::transient(
                text + if is_missing {
                    ". Create it, or set --create-topics"
                } else {
                    ""
                },
            ),
        ))
    }

    /// Discards unsent records, and waits for the library's threads.
    pub(super) async fn disconnect(&mut self) {
        self.known_topics.clear();
        let producer = self.producer.take();
        os::blocking(|| drop(producer)).await;
    }

    async fn connect(&mut self) -> Result<&Arc<Producer>, SinkError> {
        if self.producer.is_none() {
            let config = self.config.clone();
            let created = os::blocking(move || {
                config
                    .create_with_context(Deliveries::default())
                    .map(Arc::new)
            })
            .await;
            self.producer = created.transpose().map_err(|error| match error {
                // Its full text has the value, which may be a secret.
                KafkaError::ClientConfig(_, _, key, _) => SinkError::ClientSetting { key },
                other => SinkError::Client(other),
            })?;
        }
        self.producer.as_ref().ok_or(SinkError::ShuttingDown)
    }

    async fn create_topics(&mut self, records: &[Record]) -> Result<(), SinkError> {
        let Some([partitions, replicas]) = self.new_topics else {
            return Ok(());
        };
        let unknown = records
            .iter()
            .map(|record| &record.route)
            .filter(|route| !self.known_topics.contains(&route.topic));
        let unknown: BTreeSet<_> = unknown
            .map(|route| {
                (
                    &*route.topic,
                    if route.partition == Partition::First {
                        1
                    } else {
                        partitions
                    },
                )
            })
            .collect();
        if unknown.is_empty() {
            return Ok(());
        }
        let topics: Vec<_> = unknown
            .iter()
            .map(|(name, partitions)| {
                NewTopic::new(name, *partitions, TopicReplication::Fixed(replicas))
            })
            .collect();
        let failed = |error: KafkaError| SinkError::CreateTopics { error };
        let admin: AdminClient<DefaultClientContext> = self.config.create().map_err(failed)?;
        let options = AdminOptions::new()
            .request_timeout(Some(CREATE_TIMEOUT))
            .operation_timeout(Some(CREATE_TIMEOUT / 2));
        let results = admin.create_topics(&topics, &options).await;
        os::blocking(|| drop(admin)).await;
        if self.known_topics.len() > KNOWN_TOPICS_MAX {
            self.known_topics.clear();
        }
        for result in results.map_err(failed)? {
            match result {
                Ok(topic) | Err((topic, Code::TopicAlreadyExists)) => {
                    self.known_topics.insert(topic)
                }
                Err((topic, code)) => {
                    return Err(SinkError::CreateTopic { topic, code });
                }
            };
        }
        Ok(())
    }
}

/// Normalizes a list of brokers.
pub(super) fn brokers(text: &str) -> Result<String, InvalidValue> {
    let all = text
        .split([',', ' ', '\n', '\r', '\t'])
        .filter(|one| !one.is_empty())
        .map(|one| {
            let (host, port) = user_input::host(one.trim_start_matches("PLAINTEXT://"))
                .map_err(|error| InvalidValue::of("kafka", error))?;
            Ok(format!("{host}:{}", port.unwrap_or(PORT)))
        });
    let all = all.collect::<Result<Vec<_>, InvalidValue>>()?.join(",");
    if all.is_empty() {
        Err(InvalidValue::of("kafka", "give at least one HOST:PORT"))
    } else {
        Ok(all)
    }
}

/// Replaces the library's advice, which names its own settings.
fn explain(reason: &str) -> String {
    if let Some((cause, _)) = reason.split_once(", verify that ssl.ca.location") {
        return format!(
            "{cause}. Check --ssl-ca, and that the certificate has the broker's host name"
        );
    }
    let cause = reason
        .split(": increase receive.message")
        .next()
        .unwrap_or(reason);
    format!("{cause}. {CHECK}")
}

/// Returns the index of each message's record, and its partition unless the key decides that.
async fn assign_partitions(
    producer: &Arc<Producer>,
    records: &[Record],
) -> Result<Vec<(usize, Option<i32>)>, SinkError> {
    let mut messages = Vec::with_capacity(records.len());
    for (at, record) in records.iter().enumerate() {
        match record.route.partition {
            Partition::ByKey => messages.push((at, None)),
            Partition::First => messages.push((at, Some(0))),
            Partition::Every => {
                let count = count_partitions(producer.clone(), record.route.topic.clone()).await?;
                messages.extend((0..count).map(|partition| (at, Some(partition))));
            }
        }
    }
    Ok(messages)
}

async fn count_partitions(producer: Arc<Producer>, topic: String) -> Result<i32, SinkError> {
    let counted = os::blocking(move || {
        let metadata = producer
            .client()
            .fetch_metadata(Some(&topic), STALL)
            .map_err(SinkError::Client)?;
        match metadata
            .topics()
            .first()
            .map_or(0, |found| found.partitions().len())
        {
            0 => Err(SinkError::NoPartitions { topic }),
            count => Ok(count as i32),
        }
    });
    counted.await.ok_or(SinkError::ShuttingDown)?
}

fn produce(
    producer: &Producer,
    record: &Record,
    at: usize,
    partition: Option<i32>,
) -> Result<(), KafkaError> {
    let [key, payload] = [&record.key, &record.value]
        .map(|bytes| Some(&bytes[..]).filter(|bytes| !bytes.is_empty()));
    let headers = Some(OwnedHeaders::new_with_capacity(1).insert(Header {
        key: ID_HEADER,
        value: Some(&record.id),
    }));
    let record = BaseRecord {
        key,
        payload,
        headers,
        partition,
        ..BaseRecord::with_opaque_to(&record.route.topic, at)
    };
    producer.send(record).map_err(|(error, _)| error)
}

impl Deliveries {
    fn finish(&self, count: usize, failed: Option<(usize, KafkaError)>) {
        let mut state = self.lock();
        state.first_failed = state
            .first_failed
            .take()
            .into_iter()
            .chain(failed)
            .min_by_key(|(at, _)| *at);
        state.pending -= count;
        if state.pending == 0 {
            self.done.notify_one();
        }
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl ClientContext for Deliveries {
    fn log(&self, _: rdkafka::config::RDKafkaLogLevel, _: &str, _: &str) {}

    fn error(&self, error: KafkaError, reason: &str) {
        let cause = &mut self.lock().cause;
        if cause.is_none() || error.rdkafka_error_code() != Some(Code::AllBrokersDown) {
            *cause = Some(explain(reason));
        }
    }
}

impl ProducerContext for Deliveries {
    type DeliveryOpaque = usize;

    fn delivery(&self, result: &DeliveryResult<'_>, at: usize) {
        self.finish(
            1,
            result.as_ref().err().map(|(error, _)| (at, error.clone())),
        );
    }
}
