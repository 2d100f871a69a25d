//! Executes the outputs of a sink's [`Worker`], and gives it their results.

use std::future::pending;
use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use kingbus_api::cdc::SinkReport;
use kingbus_api::dump::ReaderKind;
use kingbus_api::refusal::Refusal;
use kingbus_base::types::NodeId;
use kingbus_binlog::scn::Scn;
use kingbus_cdc::StreamOptions;
use kingbus_platform::tasks::{Restarts, catch_panic};
use kingbus_schema::History;
use kingbus_sink::comparison::Swept;
use kingbus_sink::worker::{Assignment, Facts, Input, Output, TICK_MS};
use kingbus_sink::{Config, UnnamedTopics, Worker, known_topics};
use tokio::sync::{Mutex, watch};
use tokio::time::{Instant, sleep};
use tracing::warn;

use super::read_back::ReadBack;
use super::{Destination, config_of, kafka};
use crate::changes::{EventStream, Reader, Streams};

/// A sink's connection with its supervisor.
#[derive(Clone)]
pub(super) struct Link {
    pub(super) streams: Streams,
    pub(super) name: String,
    /// Closed once the sink is gone or this node no longer leads.
    pub(super) observed: watch::Receiver<(Box<Assignment>, Facts)>,
    /// With the last acknowledged transaction.
    pub(super) report: watch::Sender<Option<(SinkReport, Scn)>>,
}

type Operation<T> = Option<Pin<Box<dyn Future<Output = T> + Send>>>;

type Opened = (Arc<Config>, EventStream, Destination);

struct Runner {
    link: Link,
    is_supervised: bool,
    worker: Worker,
    config: Option<Arc<Config>>,
    events: Option<EventStream>,
    read_back: Option<Arc<ReadBack>>,
    destination: Option<Arc<Mutex<Destination>>>,
    topic_channels: Option<kafka::TopicChannels>,
    /// What the worker has been told in this epoch.
    kafka_sinks: usize,
    proposing: Operation<Input>,
    opening: Operation<Result<Opened, Refusal>>,
    /// A call of the destination.
    calling: Operation<Input>,
    /// A load or a sweep.
    comparing: Operation<Input>,
    /// Loading the schema history can take longer than the lease, so it runs beside the worker.
    loading_history: Operation<Option<Arc<History>>>,
    history: Option<Arc<History>>,
    /// Why the destination's call is slow. It is closed while there is none.
    stalls: watch::Receiver<String>,
}

/// Runs a sink until its supervisor has dropped it, and it has been released.
pub(super) async fn run(link: Link, node: NodeId) {
    let mut restarts = Restarts::new("sink");
    // As after a crash, the next worker waits for the lease to expire.
    while let Err(panicked) = catch_panic("sink", Runner::new(link.clone(), node).run()).await {
        let report = SinkReport {
            error: Some(panicked.to_string()),
            ..SinkReport::default()
        };
        link.report
            .send_replace(Some((report, link.observed.borrow().0.position.scn)));
        restarts.wait().await;
        if link.observed.has_changed().is_err() {
            return;
        }
    }
}

impl Runner {
    fn new(mut link: Link, node: NodeId) -> Runner {
        link.observed.mark_changed();
        Runner {
            worker: Worker::new(&link.name, node),
            link,
            is_supervised: true,
            config: None,
            events: None,
            read_back: None,
            destination: None,
            topic_channels: None,
            kafka_sinks: 0,
            proposing: None,
            opening: None,
            calling: None,
            comparing: None,
            loading_history: None,
            history: None,
            stalls: watch::Sender::default().subscribe(),
        }
    }

    async fn run(mut self) {
        let started = Instant::now();
        while self.is_supervised || !self.worker.is_finished() {
            let input = self.next_input().await;
            self.worker
                .step(input, started.elapsed().as_millis() as u64);
            while let Some(output) = self.worker.poll() {
                self.execute(output);
            }
            self.link.report.send_replace(self.worker.report());
        }
    }

    async fn next_input(&mut self) -> Input {
        let kafka_sinks = kafka::open_sinks();
        if self.destination.is_some() && self.kafka_sinks != kafka_sinks {
            self.kafka_sinks = kafka_sinks;
            return Input::KafkaSinks(kafka_sinks);
        }
        let events = self.events.as_mut().filter(|_| self.worker.wants_events());
        let is_calling = self.calling.is_some();
        tokio::select! {
            biased;
            changed = self.link.observed.changed(), if self.is_supervised => {
                self.is_supervised = changed.is_ok();
                let (stored, facts) = self.link.observed.borrow().clone();
                self.refresh_history(&stored);
                self.worker.inform(Facts { history: self.history.clone(), ..facts });
                Input::Observed(changed.ok().map(|()| stored))
            }
            input = finish(&mut self.proposing) => input,
            history = finish(&mut self.loading_history) => {
                self.history = history;
                Input::Tick
            }
            // It comes before the result of the call that has noticed it.
            Some(input) = async { self.topic_channels.as_mut()?.0.recv().await } => input,
            input = finish(&mut self.calling) => input,
            input = finish(&mut self.comparing) => {
                if !matches!(input, Input::TopicLoaded(Ok(_)) | Input::Swept(Ok(Swept::Leftovers(_)))) {
                    self.read_back = None;
                }
                input
            }
            opened = finish(&mut self.opening) => Input::Opened(opened.map(|(config, events, mut to)| {
                self.events = Some(events);
                self.config = Some(config.clone());
                self.topic_channels = to.kafka().and_then(|kafka| kafka.client.take_topic_channels());
                self.destination = Some(Arc::new(Mutex::new(to)));
                config
            })),
            Ok(()) = self.stalls.changed(), if is_calling => Input::Stalled(self.stalls.borrow().clone()),
            Some(events) = async { Some(events?.next().await) } => Input::Events(events),
            () = sleep(Duration::from_millis(TICK_MS)) => Input::Tick,
        }
    }

    fn refresh_history(&mut self, stored: &Assignment) {
        if stored.delivery.stale.marks().next().is_none() {
            self.history = None;
        } else if self.loading_history.is_none() {
            let Streams { tracker, node, .. } = self.link.streams.clone();
            self.loading_history = Some(Box::pin(async move {
                tracker.current(&node).await.unwrap_or_default()
            }));
        }
    }

    fn execute(&mut self, output: Output) {
        match output {
            Output::Propose(proposal) => {
                let Link { streams, name, .. } = self.link.clone();
                self.proposing = Some(Box::pin(async move {
                    Input::Proposed(
                        match streams.checkpoint(proposal.position().clone()).await {
                            Ok(at) => {
                                streams
                                    .node
                                    .change_cdc(proposal.into_change(&name, at))
                                    .await
                            }
                            Err(refusal) => Err(Refusal::unavailable(refusal.text)),
                        },
                    )
                }));
            }
            Output::Open(claimed) => {
                self.opening = Some(Box::pin(open(self.link.clone(), claimed)))
            }
            Output::Fence => {
                let (destination, stalls) = self.start_call();
                self.calling = Some(Box::pin(async move {
                    destination.lock().await.fence(&stalls).await
                }));
            }
            Output::Send(batch) => {
                self.read_back.take_if(|_| !batch.is_compared);
                let (read_back, (destination, stalls)) =
                    (self.read_back.clone(), self.start_call());
                self.calling = Some(Box::pin(async move {
                    destination
                        .lock()
                        .await
                        .send(batch, read_back.as_deref(), &stalls)
                        .await
                }));
            }
            Output::LoadTopic(request) => {
                let config = self.config.clone().expect("it has been opened");
                let read_back = self
                    .read_back
                    .insert(Arc::new(ReadBack::new(config, request)))
                    .clone();
                self.comparing = Some(Box::pin(async move {
                    Input::TopicLoaded(read_back.load().await)
                }));
            }
            Output::Sweep(scn, hidden) => {
                let read_back = self.read_back.clone().expect("the topic was loaded");
                self.comparing = Some(Box::pin(async move {
                    Input::Swept(read_back.sweep(scn, hidden).await)
                }));
            }
            Output::Close => {
                self.topic_channels = None;
                self.events = None;
                self.read_back = None;
                self.comparing = None;
                self.kafka_sinks = 0;
                self.opening = None;
                self.stalls.mark_unchanged();
                let destination = self.destination.take();
                self.calling = Some(Box::pin(async move {
                    if let Some(destination) = destination {
                        destination.lock().await.close().await;
                    }
                    Input::Closed
                }));
            }
            Output::Reread(jobs) => self.events().reread(jobs),
            Output::ResumeSnapshot => self.events().resume_snapshot(),
            Output::CheckRecords(check) => {
                let (_, checks) = self
                    .topic_channels
                    .as_ref()
                    .expect("it is an open Kafka sink");
                // It fails only if the sink is closing.
                let _ = checks.send(check);
            }
            Output::Warning(text) => warn!("{text}"),
        }
    }

    fn events(&self) -> &EventStream {
        self.events.as_ref().expect("it has been opened")
    }

    fn start_call(&mut self) -> (Arc<Mutex<Destination>>, watch::Sender<String>) {
        let stalls = watch::Sender::default();
        self.stalls = stalls.subscribe();
        (
            self.destination.clone().expect("it has been opened"),
            stalls,
        )
    }
}

async fn open(link: Link, claimed: Box<Assignment>) -> Result<Opened, Refusal> {
    let Link { streams, name, .. } = link;
    let config = config_of(&name, &claimed.sink, &streams.keys).map_err(Refusal::unavailable)?;
    let config = Arc::new(config);
    let mut destination = Destination::new(&config, claimed.sink_id(), claimed.sequence())
        .await
        .map_err(Refusal::unavailable)?;
    if let Some(kafka) = destination.kafka() {
        let history = streams.tracker.current(&streams.node).await.ok().flatten();
        let unnamed = UnnamedTopics::of(&config, &claimed, history.is_some());
        let topics = known_topics(&config, &claimed, &history.unwrap_or_default());
        kafka.client.watch(topics, unnamed).await;
    }
    let client = format!("sink {name}");
    let options = StreamOptions {
        share: streams.budget.share(&client),
        ..config.stream_at(&claimed)
    };
    let reader = Reader {
        client,
        consumer: Some(name),
        kind: ReaderKind::Sink,
        ..Reader::default()
    };
    let scn = claimed.position.scn;
    let catalog = streams.node.applied_catalog().await?;
    let executed = match catalog.safeguards.check_no_gap_after(scn) {
        Ok(()) => streams.executed_through(scn).await?,
        // The gap has made its tables stale, since no sink can be added or reset before one.
        Err(_) => streams.executed_past_gaps(scn).await?,
    };
    let events = streams.open_events(reader, executed, options).await?;
    Ok((config, events, destination))
}

/// Waits for an operation, or for ever if there is none. Cancel safe.
async fn finish<T>(operation: &mut Operation<T>) -> T {
    let Some(running) = operation else {
        return pending().await;
    };
    let result = running.await;
    *operation = None;
    result
}
