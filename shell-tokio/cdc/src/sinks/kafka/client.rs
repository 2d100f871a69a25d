//! Creates librdkafka's clients, and makes a producer's blocking calls in steps that can be cancelled.

use std::path::Path;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use kingbus_sink::worker::FenceError;
use kingbus_sink::{Config, kafka};
use rdkafka::config::{FromClientConfigAndContext, RDKafkaLogLevel};
use rdkafka::consumer::{BaseConsumer, ConsumerContext};
use rdkafka::error::{KafkaError, KafkaResult, RDKafkaErrorCode as Code};
use rdkafka::metadata::Metadata;
use rdkafka::producer::{DeliveryResult, Producer as _, ProducerContext, ThreadedProducer};
use rdkafka::{ClientConfig, ClientContext, Message as _, Offset};

use super::error::Error;
use super::native::Native;
use super::oauth::TokenSource;
use super::queue::{Message, Queue};
use crate::sinks::error::SinkError;

/// A wait checks this often whether it has been cancelled.
pub(super) const STEP: Duration = Duration::from_millis(200);
/// For a single request, which cannot be cancelled.
pub(super) const REQUEST_TIMEOUT: Duration = Duration::from_secs(5);
/// Enough for the election of a new coordinator.
const COMMIT_TIMEOUT: Duration = Duration::from_secs(30);
/// It also delays a sink that is closing.
const ABORT_TIMEOUT: Duration = Duration::from_secs(2);

/// What a sink's clients have in common.
pub(super) struct Connector {
    pub(super) config: Arc<Config>,
    pub(super) transactional_id: String,
    tokens: Option<TokenSource>,
    is_cancelled: AtomicBool,
    /// The latest error of a connection since the last success.
    connection_error: Mutex<Option<Error>>,
}

pub(super) struct Producer(Queue);

pub(super) enum Isolation {
    Committed,
    Uncommitted,
}

/// Collects what the library reports about one client.
pub(super) struct Callbacks {
    connector: Arc<Connector>,
    failed: Mutex<Option<FailedRecords>>,
    /// The index, the partition and the offset of each acknowledged record.
    acknowledged: Mutex<Vec<(usize, i32, u64)>>,
    transaction_error: Mutex<Option<Error>>,
    are_brokers_down: AtomicBool,
    has_lost_coordinator: AtomicBool,
    has_lost_controller: AtomicBool,
}

pub(super) type FailedRecords = kafka::FailedRecords<Error>;

impl Connector {
    pub(super) fn new(config: Arc<Config>, sink_id: u64, tokens: Option<TokenSource>) -> Connector {
        Connector {
            transactional_id: config.producer.transactional_id(sink_id),
            config,
            tokens,
            is_cancelled: AtomicBool::new(false),
            connection_error: Mutex::default(),
        }
    }

    pub(super) fn validate(self: &Arc<Self>) -> Result<(), SinkError> {
        let offline = [
            ("bootstrap.servers", ""),
            ("transactional.id", &self.transactional_id),
        ];
        self.create::<ThreadedProducer<_>>(&offline).map(drop)
    }

    pub(super) fn producer(
        self: &Arc<Self>,
        transactional_id: Option<&str>,
    ) -> Result<Producer, Error> {
        let properties: &[_] = match transactional_id {
            // The library reports the broker's error only once it gives up.
            Some(id) => &[
                ("transactional.id", id),
                ("retries", "8"),
                ("debug", "broker"),
            ],
            // It never gives up, because nothing would fence the abandoned request.
            None => &[("message.timeout.ms", "0"), ("debug", "msg")],
        };
        let producer = Producer(Queue::new(self.create(properties).map_err(setup_failed)?));
        producer.keep_alive()?;
        Ok(producer)
    }

    /// Returns a consumer that needs no privileges on a group.
    pub(super) fn consumer(
        self: &Arc<Self>,
        isolation: Isolation,
    ) -> Result<BaseConsumer<Callbacks>, Error> {
        let level = match isolation {
            Isolation::Committed => "read_committed",
            Isolation::Uncommitted => "read_uncommitted",
        };
        self.create(&[
            // The library insists on a group, although it never joins it.
            ("group.id", &self.transactional_id),
            ("isolation.level", level),
            ("allow.auto.create.topics", "false"),
            ("enable.partition.eof", "true"),
            ("enable.auto.commit", "false"),
            ("auto.offset.reset", "earliest"),
            ("fetch.wait.max.ms", "50"),
            ("fetch.queue.backoff.ms", "2"),
            ("queued.max.messages.kbytes", "4096"),
            // The library decompresses a whole response at once.
            ("max.partition.fetch.bytes", "262144"),
        ])
        .map_err(setup_failed)
    }

    /// Gives a client the current OAuth token. Fails if the sink is closing.
    pub(super) fn keep_alive(&self, client: &Native<'_>) -> Result<(), Error> {
        if self.is_cancelled.load(Ordering::Relaxed) {
            return Err(Code::Interrupted.into());
        }
        let Some(tokens) = &self.tokens else {
            return Ok(());
        };
        let token = tokens.current()?;
        client
            .set_token(
                &token.value,
                token.expires_unix_s as i64 * 1_000,
                &self.config.producer.oauth_extensions,
            )
            .map_err(|error| error.context("cannot use the OAuth token or --oauth-extensions"))
    }

    pub(super) fn cancel(&self) {
        self.is_cancelled.store(true, Ordering::Relaxed);
    }

    pub(super) fn stall_reason(&self) -> String {
        match &*lock(&self.connection_error) {
            Some(error) => error.to_string(),
            None => {
                "it is waiting for the brokers, which have not reported an error so far".to_owned()
            }
        }
    }

    /// Replaces a timeout with the underlying connection error.
    pub(super) fn explain(&self, error: Error) -> Error {
        let cause = lock(&self.connection_error).clone();
        cause
            .filter(|_| error.class().is_unanswered())
            .unwrap_or(error)
    }

    fn create<C: FromClientConfigAndContext<Callbacks>>(
        self: &Arc<Self>,
        extra: &[(&str, &str)],
    ) -> Result<C, SinkError> {
        let mut config = ClientConfig::from_iter(self.config.producer.properties.clone());
        for (key, value) in extra {
            config.set(*key, *value);
        }
        if config.get("ssl.ca.pem").is_none() && !openssl_finds_authorities() {
            config.set("ssl.ca.location", "probe");
        }
        config.set_log_level(RDKafkaLogLevel::Debug);
        let callbacks = Callbacks {
            connector: self.clone(),
            failed: Mutex::default(),
            acknowledged: Mutex::default(),
            transaction_error: Mutex::default(),
            are_brokers_down: AtomicBool::new(false),
            has_lost_coordinator: AtomicBool::new(false),
            has_lost_controller: AtomicBool::new(false),
        };
        config
            .create_with_context(callbacks)
            .map_err(|error| match error {
                // Its full text has the value, which may be a secret.
                KafkaError::ClientConfig(_, reason, key, _) => {
                    SinkError::ClientSetting { key, reason }
                }
                other => SinkError::Client(other),
            })
    }
}

/// Debian's OpenSSL looks in a directory that minimal images lack. librdkafka can probe the usual
/// locations instead, but then ignores OpenSSL's variables.
fn openssl_finds_authorities() -> bool {
    let is_set = |name| std::env::var_os(name).is_some_and(|value| !value.is_empty());
    is_set("SSL_CERT_FILE") || is_set("SSL_CERT_DIR") || Path::new("/usr/lib/ssl").exists()
}

impl Producer {
    pub(super) fn connector(&self) -> &Arc<Connector> {
        &self.0.context().connector
    }

    pub(super) fn native(&self) -> Native<'_> {
        Native::of(self.0.client())
    }

    pub(super) fn keep_alive(&self) -> Result<(), Error> {
        self.connector().keep_alive(&self.native())
    }

    /// Waits until a broker has responded, or all have failed.
    pub(super) fn connect(&self, timeout: Duration) -> Result<(), Error> {
        let deadline = Instant::now() + timeout;
        loop {
            self.keep_alive()?;
            if self.native().controller(STEP).is_some() {
                *lock(&self.connector().connection_error) = None;
                return Ok(());
            }
            if Instant::now() >= deadline
                || self
                    .0
                    .context()
                    .are_brokers_down
                    .swap(false, Ordering::Relaxed)
            {
                let settings = &self.connector().config.settings;
                let silence =
                    Error::of_connection(Code::AllBrokersDown, "no broker responds", settings);
                return Err(self.connector().explain(silence));
            }
        }
    }

    /// Makes an admin request, which goes to the controller in the library's latest metadata.
    pub(super) fn ask_controller<T>(
        &self,
        request: impl FnOnce(Native<'_>) -> Result<T, Error>,
    ) -> Result<T, Error> {
        let result = request(self.native());
        let is_lost = result
            .as_ref()
            .is_err_and(|error| error.class().is_unanswered());
        self.0
            .context()
            .has_lost_controller
            .store(is_lost, Ordering::Relaxed);
        result
    }

    /// Whether the latest admin request got no answer. That does not make the library refresh its
    /// metadata, so it would keep asking a dead broker.
    pub(super) fn has_lost_controller(&self) -> bool {
        self.0.context().has_lost_controller.load(Ordering::Relaxed)
    }

    /// The broker may create the topic.
    pub(super) fn metadata(&self, topic: &str) -> Result<Metadata, Error> {
        self.keep_alive()?;
        let metadata = self.0.client().fetch_metadata(Some(topic), REQUEST_TIMEOUT);
        metadata.map_err(|error| self.connector().explain(error.into()))
    }

    /// Describes all topics that the account may see.
    pub(super) fn all_metadata(&self) -> Result<Metadata, Error> {
        self.keep_alive()?;
        Ok(self.0.client().fetch_metadata(None, REQUEST_TIMEOUT)?)
    }

    /// Fences the earlier producers with the same transactional ID, and ends their transaction.
    pub(super) fn init_transactions(&self, timeout: Duration) -> Result<(), FenceError> {
        let Err(error) = self.resume(timeout, || self.0.init_transactions(STEP)) else {
            return Ok(());
        };
        let connector = self.connector();
        let advice = match error.code {
            Code::TransactionalIdAuthorizationFailed | Code::ClusterAuthorizationFailed => {
                format!(
                    "Grant Write on the transactional IDs that start with {}",
                    connector.config.producer.transactional_id_prefix
                )
            }
            Code::InvalidTransactionTimeout => {
                "Lower transaction.timeout.ms to the broker's transaction.max.timeout.ms".to_owned()
            }
            Code::UnsupportedFeature | Code::UnsupportedVersion => {
                "Use brokers that support transactions".to_owned()
            }
            Code::OperationTimedOut | Code::CoordinatorNotAvailable
                if lock(&connector.connection_error).is_none() =>
            {
                return Err(FenceError::NoCoordinator(format!(
                    "no broker coordinates transactions: {error}. Check that there are as many brokers as \
                     their transaction.state.log.replication.factor and transaction.state.log.min.isr. \
                     For a service without transactions, set --fencing=false"
                )));
            }
            _ => return Err(FenceError::Failed(connector.explain(error).to_string())),
        };
        Err(FenceError::Denied(error.advise(&advice).to_string()))
    }

    pub(super) fn begin(&self) -> Result<(), Error> {
        Ok(self.0.begin_transaction()?)
    }

    /// Returns false if the record has failed at once.
    pub(super) fn produce(&self, message: Message<'_>, index: usize) -> bool {
        let Err(error) = self.0.push(message, index) else {
            return true;
        };
        self.0.context().fail(index, error);
        false
    }

    /// Returns the index, the partition and the offset of each record that was acknowledged since the last
    /// call.
    pub(super) fn take_acknowledged(&self) -> Vec<(usize, i32, u64)> {
        std::mem::take(&mut lock(&self.0.context().acknowledged))
    }

    pub(super) fn has_failed(&self) -> bool {
        self.0.context().failed_records().is_some()
    }

    pub(super) fn is_drained(&self) -> bool {
        self.0.drain(Duration::ZERO)
    }

    pub(super) fn drains_within(&self, timeout: Duration) -> Result<bool, Error> {
        let started = Instant::now();
        while started.elapsed() < timeout {
            if self.0.drain(STEP) {
                return Ok(true);
            }
            self.keep_alive()?;
        }
        Ok(false)
    }

    /// Waits until each queued record has been acknowledged or has failed. A failure is permanent.
    pub(super) fn flush(&self) -> Result<Option<FailedRecords>, Error> {
        self.drains_within(Duration::MAX)?;
        let failed = self.0.context().failed_records();
        if failed.is_none() {
            *lock(&self.connector().connection_error) = None;
        }
        Ok(failed)
    }

    /// After an error, the outcome is unknown, and the producer must not be used again.
    pub(super) fn commit(&self) -> Result<(), Error> {
        let has_lost_coordinator = &self.0.context().has_lost_coordinator;
        has_lost_coordinator.store(false, Ordering::Relaxed);
        self.resume(COMMIT_TIMEOUT, || self.0.commit_transaction(STEP))
            .map_err(|error| {
                self.connector()
                    .explain(error)
                    .context("cannot commit a Kafka transaction")
            })?;
        // The library has then repeated its request. A request does not say which transaction it is for,
        // so the first one could still arrive, and commit a part of this producer's next transaction.
        if has_lost_coordinator.load(Ordering::Relaxed) {
            let text = "the connection to the transaction coordinator broke during a commit";
            return Err(Error::new(Code::BrokerTransportFailure, text));
        }
        Ok(())
    }

    /// Returns why the library has discarded records.
    pub(super) fn last_error(&self) -> Option<Error> {
        let fatal = self
            .0
            .client()
            .fatal_error()
            .map(|(code, reason)| Error::new(code, &reason));
        fatal.or_else(|| lock(&self.0.context().transaction_error).take())
    }

    /// Spares consumers the wait until the next producer or the broker aborts the transaction.
    pub(super) fn abort(self) {
        let _ = self.0.abort_transaction(ABORT_TIMEOUT);
    }

    /// Repeats a transactional call, which continues where it has timed out.
    fn resume(&self, timeout: Duration, call: impl Fn() -> KafkaResult<()>) -> Result<(), Error> {
        let deadline = Instant::now() + timeout;
        loop {
            self.keep_alive()?;
            match call() {
                Err(KafkaError::Transaction(error))
                    if error.is_retriable() && Instant::now() < deadline => {}
                result => return Ok(result?),
            }
        }
    }
}

impl Callbacks {
    pub(super) fn failed_records(&self) -> Option<FailedRecords> {
        lock(&self.failed).clone()
    }

    fn fail(&self, index: usize, error: Error) {
        let new = FailedRecords::new(index, error.class(), error);
        let mut failed = lock(&self.failed);
        *failed = Some(match failed.take() {
            Some(earlier) => earlier.merge(new),
            None => new,
        });
    }

    fn connection_failed(&self, code: Code, reason: &str) {
        let error = Error::of_connection(code, reason, &self.connector.config.settings);
        *lock(&self.connector.connection_error) = Some(error);
    }
}

impl ClientContext for Callbacks {
    /// The library reports these events only in its log, some of them at debug level.
    fn log(&self, level: RDKafkaLogLevel, facility: &str, line: &str) {
        let reason = line
            .split_once("]: ")
            .map_or(line, |(_thread, reason)| reason);
        if matches!(facility, "FAIL" | "REQTMOUT") && line.contains("TxnCoordinator") {
            self.has_lost_coordinator.store(true, Ordering::Relaxed);
        }
        match (facility, level) {
            ("TXNERR", _) => *lock(&self.transaction_error) = Some(Error::new(Code::State, reason)),
            // The other side has closed the connection.
            ("FAIL", RDKafkaLogLevel::Warning | RDKafkaLogLevel::Info) => {
                self.connection_failed(Code::BrokerTransportFailure, reason)
            }
            // A request is retried.
            ("MSGSET", _) if reason.contains("encountered error: Broker") => {
                *lock(&self.connector.connection_error) = Some(Error::new(Code::Retry, reason));
            }
            _ => {}
        }
    }

    fn error(&self, error: KafkaError, reason: &str) {
        match error.rdkafka_error_code() {
            Some(Code::AllBrokersDown) => self.are_brokers_down.store(true, Ordering::Relaxed),
            Some(
                code @ (Code::BrokerTransportFailure
                | Code::Resolve
                | Code::Authentication
                | Code::SSL
                | Code::BadMessage
                | Code::OperationTimedOut),
            ) => {
                self.connection_failed(code, reason);
            }
            // Other errors are also returned by the calls that they concern.
            Some(_) | None => {}
        }
    }
}

impl ProducerContext for Callbacks {
    type DeliveryOpaque = usize;

    /// Only the broker's error code is available. In librdkafka 2.16, `rd_kafka_message_produce_errstr`
    /// returns its message after it has been freed.
    fn delivery(&self, result: &DeliveryResult<'_>, index: usize) {
        match result {
            Err((error, _)) => self.fail(index, error.clone().into()),
            // The library has only inferred this success from that of a later request. But a partition
            // that does not know the producer yet accepts any sequence number (KAFKA-15591).
            Ok(record) if Offset::from_raw(record.offset()) == Offset::Invalid => {
                let text = "the broker has acknowledged a request, but not the one before it";
                self.fail(index, Error::new(Code::Retry, text));
            }
            Ok(record) => lock(&self.acknowledged).push((
                index,
                record.partition(),
                record.offset().cast_unsigned(),
            )),
        }
    }
}

impl ConsumerContext for Callbacks {}

fn setup_failed(error: SinkError) -> Error {
    Error::new(Code::Fail, &error.to_string())
}

pub(super) fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}
