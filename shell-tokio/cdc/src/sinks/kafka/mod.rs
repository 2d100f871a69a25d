//! Delivers a sink's records to Kafka. librdkafka's calls block, so each sink makes them on its own thread.

mod checks;
mod client;
mod error;
mod native;
mod oauth;
mod positions;
mod queue;
mod reader;
mod record_checks;
mod session;
mod topics;
mod watch;

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::mpsc::{self, RecvTimeoutError};
use std::thread;
use std::time::Duration;

use bytes::Bytes;
use kingbus_api::doctor::Diagnosis;
use kingbus_base::invalid::InvalidValue;
use kingbus_platform::config::user_input;
use kingbus_sink::comparison::{ReadError, TopicRecord};
use kingbus_sink::needs::Needs;
use kingbus_sink::worker::{FenceError, Input};
use kingbus_sink::{Batch, Config, RecordCheck, TopicIdentity, TopicState, UnnamedTopics};
use tokio::sync::{mpsc::Receiver, oneshot, watch::Sender};
use tokio::time::timeout;

use self::client::Connector;
use self::oauth::TokenSource;
use self::session::Session;
use super::error::SinkError;

const PORT: u16 = 9092;

/// A call that takes longer is reported.
const STALL: Duration = Duration::from_secs(5);
/// How often an idle sink checks whether its OAuth token is about to expire.
const IDLE_INTERVAL: Duration = Duration::from_secs(1);

const TOPIC_REPORTS_MAX: usize = 1_024;

static OPEN: AtomicUsize = AtomicUsize::new(0);

type Call = Box<dyn FnOnce(&mut Session) + Send>;

/// Dropping it cancels the current call and ends the thread.
pub(super) struct Kafka {
    connector: Arc<Connector>,
    /// Has at most an abandoned call, and the one that closes the session.
    calls: mpsc::Sender<Call>,
    topic_channels: Option<TopicChannels>,
}

/// Reports and answers from the brokers, and the checks that those answer. No call holds them up.
pub(super) type TopicChannels = (Receiver<Input>, mpsc::Sender<RecordCheck>);

impl Kafka {
    pub(super) async fn new(config: Arc<Config>, sink_id: u64) -> Result<Kafka, SinkError> {
        let tokens = TokenSource::new(&config.settings).await?;
        let connector = Arc::new(Connector::new(config, sink_id, tokens));
        let (calls, received) = mpsc::channel::<Call>();
        let (reports, received_reports) = tokio::sync::mpsc::channel(TOPIC_REPORTS_MAX);
        let (checks, received_checks) = mpsc::channel();
        let (shared, answers) = (connector.clone(), reports.clone());
        thread::Builder::new()
            .name("kafka-checks".to_owned())
            .spawn(move || record_checks::serve(shared, &received_checks, &answers))
            .map_err(SinkError::Thread)?;
        let shared = connector.clone();
        let serve = move || {
            let mut session = Session::new(shared, reports);
            loop {
                match received.recv_timeout(IDLE_INTERVAL) {
                    Ok(call) => call(&mut session),
                    Err(RecvTimeoutError::Timeout) => session.idle(),
                    Err(RecvTimeoutError::Disconnected) => return,
                }
            }
        };
        thread::Builder::new()
            .name("kafka".to_owned())
            .spawn(serve)
            .map_err(SinkError::Thread)?;
        OPEN.fetch_add(1, Ordering::Relaxed);
        Ok(Kafka {
            connector,
            calls,
            topic_channels: Some((received_reports, checks)),
        })
    }

    pub(super) fn take_topic_channels(&mut self) -> Option<TopicChannels> {
        self.topic_channels.take()
    }

    /// Keeps checking these topics, although nothing may be written to them.
    pub(super) async fn watch(&self, topics: Vec<TopicState>, unnamed: Option<UnnamedTopics>) {
        self.call(None, |session| session.watch(topics, unnamed))
            .await;
    }

    /// Starts to read a topic back. Returns `None` if it does not exist.
    pub(super) async fn open_topic(&self, name: &str) -> Result<Option<TopicIdentity>, ReadError> {
        let topic = name.to_owned();
        let opened = self
            .call(None, move |session| session.open_topic(&topic))
            .await;
        opened.map_err(|error| error.into_read_error(name))
    }

    /// Returns its next records, or none at its end, and whether its first records have been deleted. The
    /// call after its end starts again.
    pub(super) async fn read_topic(
        &self,
        name: &str,
    ) -> Result<(Vec<TopicRecord>, bool), ReadError> {
        let page = self.call(None, Session::read_topic).await;
        page.map_err(|error| error.into_read_error(name))
    }

    /// Has the library validate the properties and certificates. It does not connect.
    pub(super) async fn validate(&self) -> Result<(), SinkError> {
        let connector = self.connector.clone();
        self.call(None, move |_| connector.validate()).await
    }

    pub(super) async fn test(&self, needs: Needs) -> Vec<Diagnosis> {
        let connector = self.connector.clone();
        self.call(None, move |_| checks::run(&connector, &needs))
            .await
    }

    pub(super) async fn fence(&self, stalls: &Sender<String>) -> Result<Option<Bytes>, FenceError> {
        self.call(Some(stalls), Session::fence).await
    }

    pub(super) async fn send(&self, batch: Batch, stalls: &Sender<String>) -> Input {
        let send = move |session: &mut Session| match session.send(&batch) {
            Err(failure) if batch.is_transaction && !session.has_producer() => {
                Input::Disconnected(failure)
            }
            outcome => Input::Sent(outcome),
        };
        self.call(Some(stalls), send).await
    }

    /// Discards unsent records, and waits for the library's threads.
    pub(super) async fn close(&self) {
        self.connector.cancel();
        self.call(None, Session::disconnect).await;
    }

    async fn call<T: Send + 'static>(
        &self,
        stalls: Option<&Sender<String>>,
        call: impl FnOnce(&mut Session) -> T + Send + 'static,
    ) -> T {
        let (reply, mut result) = oneshot::channel();
        // If the thread has panicked, this drops `reply`.
        let _ = self
            .calls
            .send(Box::new(|session| drop(reply.send(call(session)))));
        loop {
            if let Ok(result) = timeout(STALL, &mut result).await {
                return result.expect("the sink's Kafka thread has not panicked");
            }
            if let Some(stalls) = stalls {
                stalls.send_replace(self.connector.stall_reason());
            }
        }
    }
}

impl Drop for Kafka {
    fn drop(&mut self) {
        OPEN.fetch_sub(1, Ordering::Relaxed);
        self.connector.cancel();
    }
}

/// Returns the number of Kafka sinks in this process.
pub(super) fn open_sinks() -> usize {
    OPEN.load(Ordering::Relaxed)
}

/// Normalizes a list of brokers.
pub fn brokers(text: &str) -> Result<String, InvalidValue> {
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
