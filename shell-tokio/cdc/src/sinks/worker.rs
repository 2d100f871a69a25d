//! Holds one sink for one epoch: claims it, delivers its records, and hands it back.

use std::convert::Infallible;
use std::pin::pin;
use std::time::Duration;

use kingbus_api::refusal::{ErrorCode, Refusal};
use kingbus_api::stream_position::StreamPosition;
use kingbus_base::types::{Index, NodeId};
use kingbus_cdc::StreamOptions;
use kingbus_cdc::resume::LinePosition;
use kingbus_cdc::snapshot::SnapshotOptions;
use kingbus_log::state::cdc::{CdcChange, Sink, SinkChange};
use kingbus_platform::tasks::{Panicked, catch_panic};
use kingbus_sink::{Config, Ending, Lease, Next, Outbox, Records, TRANSIT_MS_MAX};
use kingbus_undo::scan::LineBuffer;
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep};
use tracing::{info, warn};

use super::{Activity, Destination, settings_of};
use crate::changes::{Output, Reader, Streams};

/// How often the lease is looked at.
const TICK: Duration = Duration::from_millis(100);

/// A rewind is proposed once a second, for as long as a partition plausibly lasts.
const REWIND_ATTEMPTS: u32 = 7 * 86_400;

/// Memory that does not count against the budget: an ordinary batch.
const ALLOWANCE_BYTES: usize = 2 << 20;

pub(super) struct Worker {
    pub(super) streams: Streams,
    pub(super) name: String,
    /// The sink's epoch, while it should run on this node.
    pub(super) wanted: watch::Receiver<Option<Index>>,
    pub(super) activity: watch::Sender<Activity>,
}

/// A worker whose claim has been applied.
struct Holder {
    worker: Worker,
    epoch: Index,
    lease: Lease,
    began: Instant,
    renewal: JoinSet<Result<(), Refusal>>,
    /// Set once no further batch may start.
    end: Option<End>,
}

enum End {
    /// An operator or an election has ended the epoch.
    Superseded,
    /// The next worker tries again.
    Interrupted(String),
    Failed(String),
}

impl From<Refusal> for End {
    fn from(Refusal { code, text }: Refusal) -> End {
        match code {
            ErrorCode::Purged => End::Failed(format!(
                "{text}. Run `kingbus sink reset` with --after latest and --snapshot"
            )),
            ErrorCode::Rejected | ErrorCode::Diverged | ErrorCode::InvalidRequest => {
                End::Failed(text)
            }
            _ => End::Interrupted(text),
        }
    }
}

impl Worker {
    pub(super) async fn run(self, node: NodeId, before: Sink) {
        let name = self.name.clone();
        let activity = self.activity.clone();
        // The supervisor must not see the worker end before a panic is recorded.
        let _running = self.wanted.clone();
        if let Err(panicked) = catch_panic("sink", self.claim_and_hold(node, before)).await {
            // As after a crash, the next worker waits for the lease to expire.
            report_interruption(&name, &activity, panicked.to_string());
        }
    }

    async fn claim_and_hold(self, node: NodeId, before: Sink) {
        let Some((sink, position)) = self.claim(node, &before).await else {
            return;
        };
        sleep(Duration::from_millis(Lease::wait_ms(&before))).await;
        let mut holder = Holder {
            worker: self,
            epoch: sink.epoch,
            lease: Lease::new(position.clone()),
            began: Instant::now(),
            renewal: JoinSet::new(),
            end: None,
        };
        let Err(end) = holder.hold(&sink, position).await;
        let Holder { worker, lease, .. } = holder;
        worker
            .activity
            .send_modify(|activity| activity.acknowledged = None);
        let failure = match end {
            End::Superseded => None,
            End::Interrupted(text) => {
                report_interruption(&worker.name, &worker.activity, text);
                None
            }
            End::Failed(text) => {
                warn!("sink '{}' has stopped: {text}", worker.name);
                Some(text)
            }
        };
        worker.hand_back(&sink, lease.end(), failure).await;
    }

    /// Returns the sink and its position as of the claim.
    async fn claim(&self, node: NodeId, before: &Sink) -> Option<(Sink, StreamPosition)> {
        change(
            &self.streams,
            &self.name,
            SinkChange::Claim {
                epoch: before.epoch,
                node,
            },
        )
        .await
        .ok()?;
        let catalog = self.streams.node.applied_catalog().await.ok()?;
        let sink = catalog
            .cdc
            .sinks
            .get(&self.name)
            .filter(|sink| sink.holder == Some((node, sink.epoch)))?;
        Some((sink.clone(), catalog.position(&self.name)?))
    }

    async fn hand_back(&self, sink: &Sink, ending: Ending, failure: Option<String>) {
        let (streams, name) = (&self.streams, &self.name);
        let position = match ending {
            Ending::Rewind(position) => position,
            Ending::Release(position) => {
                if let Ok(at) = streams.checkpoint(position).await {
                    // Otherwise the next holder waits for the lease to expire.
                    let _ = change(
                        streams,
                        name,
                        SinkChange::Release {
                            epoch: sink.epoch,
                            at,
                            failure,
                        },
                    )
                    .await;
                }
                return;
            }
        };
        info!(
            "sink '{name}' abandoned a request, so it repeats the changes after SCN {}",
            position.scn
        );
        for _ in 0..REWIND_ATTEMPTS {
            sleep(Duration::from_millis(TRANSIT_MS_MAX)).await;
            let Ok(to) = streams.checkpoint(position.clone()).await else {
                continue;
            };
            let result = change(
                streams,
                name,
                SinkChange::Rewind {
                    reset: sink.reset,
                    to,
                },
            )
            .await;
            if result.err().is_none_or(|refusal| is_final(&refusal)) {
                return;
            }
        }
    }

    async fn open_stream(
        &self,
        config: &Config,
        position: &StreamPosition,
    ) -> Result<Output, Refusal> {
        let client = format!("sink {}", self.name);
        let options = StreamOptions {
            after_line: LinePosition::of(position),
            share: self.streams.budget.share(&client),
            snapshot: Some(SnapshotOptions {
                progress: position.progress.clone(),
                rows_per_s_max: config.settings.snapshot_rate.filter(|rate| *rate > 0),
                ..SnapshotOptions::default()
            }),
            ..config.stream.clone()
        };
        let executed = self.streams.executed_through(position.scn).await?;
        self.streams
            .open(
                Reader {
                    client,
                    consumer: Some(self.name.clone()),
                    ..Reader::default()
                },
                executed,
                options,
            )
            .await
    }
}

impl Holder {
    async fn hold(&mut self, sink: &Sink, position: StreamPosition) -> Result<Infallible, End> {
        let name = &self.worker.name;
        let config = settings_of(sink, &self.worker.streams.keys)
            .and_then(|settings| Ok(Config::new(name, settings)?))
            .map_err(|error| End::Interrupted(error.to_string()))?;
        let output = self.worker.open_stream(&config, &position).await?;
        let mut destination = Destination::new(name, &config, self.epoch)
            .await
            .map_err(|error| End::Interrupted(error.to_string()))?;
        self.worker
            .activity
            .send_modify(|activity| activity.acknowledged = Some(position.scn));
        let outbox = Outbox::new(name, config.settings.dead_letter_topic.clone());
        let ended = self
            .deliver(
                output,
                Records::new(&config, position),
                outbox,
                &mut destination,
            )
            .await;
        destination.close().await;
        ended
    }

    async fn deliver(
        &mut self,
        mut output: Output,
        mut records: Records,
        mut outbox: Outbox,
        to: &mut Destination,
    ) -> Result<Infallible, End> {
        let share = self
            .worker
            .streams
            .budget
            .share(&format!("sink {}", self.worker.name));
        let (mut buffer, mut memory) = (LineBuffer::default(), share.reservation(ALLOWANCE_BYTES));
        loop {
            let mut next = self.wait(output.recv(), false).await?.flatten();
            let mut result = next
                .as_ref()
                .map(drop)
                .ok_or_else(|| Refusal::unavailable("its change stream has ended"));
            while let Some(bytes) = next.take() {
                result = buffer.take(&bytes, &mut |line| records.take(line, &mut outbox));
                if result.is_ok() && !outbox.is_full() {
                    tokio::task::yield_now().await;
                    next = output.try_recv().ok().flatten();
                }
            }
            // The client library keeps a copy.
            memory
                .resize(2 * outbox.bytes())
                .map_err(|denied| End::Interrupted(denied.to_string()))?;
            while !outbox.batch().is_empty() {
                self.send(&mut outbox, to).await?;
            }
            memory.shrink_to(0);
            self.lease.acknowledge(records.position().clone());
            result?;
            self.worker.activity.send_modify(|activity| {
                if activity.acknowledged != Some(records.position().scn) {
                    activity.interruptions = 0;
                }
                (activity.acknowledged, activity.report.error) =
                    (Some(records.position().scn), None);
                activity.report.warning.clone_from(&records.warning);
            });
        }
    }

    /// Sends one batch, and acts on its result.
    async fn send(&mut self, outbox: &mut Outbox, to: &mut Destination) -> Result<(), End> {
        self.check(true)?;
        while !self.lease.try_send(self.now_ms()) {
            self.tick().await;
            self.check(true)?;
        }
        let (name, activity) = (self.worker.name.clone(), self.worker.activity.clone());
        let outcome = self
            .wait(
                to.send(outbox.batch(), &|text| report_error(&name, &activity, text)),
                true,
            )
            .await?;
        self.lease.sent(self.now_ms());
        let count = outcome
            .as_ref()
            .map_or_else(|(succeeded, _)| *succeeded, |()| outbox.batch().len());
        activity.send_modify(|activity| activity.report.records += count as u64);
        match outbox.finish(outcome) {
            Next::Send => {}
            Next::Retry { error, after_ms } => {
                report_error(&name, &activity, error);
                self.wait(sleep(Duration::from_millis(after_ms)), false)
                    .await?;
            }
            Next::DeadLetter(text) => {
                warn!("sink '{name}' sends a dead letter: {text}");
                activity.send_modify(|activity| activity.report.dead_letters += 1);
            }
            Next::Stop(text) => return Err(End::Failed(text)),
        }
        Ok(())
    }

    /// Awaits `work` while it keeps the lease.
    async fn wait<T>(
        &mut self,
        work: impl Future<Output = T>,
        has_records: bool,
    ) -> Result<T, End> {
        let mut work = pin!(work);
        loop {
            self.check(has_records)?;
            tokio::select! {
                biased;
                () = self.tick() => {}
                done = &mut work => return Ok(done),
            }
        }
    }

    /// Starts a renewal if one is due. Fails if the epoch has ended, but lets a batch in flight finish
    /// within the lease.
    fn check(&mut self, has_records: bool) -> Result<(), End> {
        let (now_ms, epoch, wanted) = (self.now_ms(), self.epoch, &self.worker.wanted);
        if wanted.has_changed().is_err() || wanted.borrow().is_none_or(|latest| latest > epoch) {
            self.end = Some(End::Superseded);
        }
        if self.lease.must_abort(now_ms) || self.end.is_some() && !self.lease.is_sending() {
            return Err(self.end.take().unwrap_or_else(|| {
                End::Interrupted("its lease was not renewed in time".to_owned())
            }));
        }
        if self.end.is_none()
            && let Some(position) = self.lease.propose(now_ms, has_records)
        {
            let (streams, name) = (self.worker.streams.clone(), self.worker.name.clone());
            self.renewal.spawn(async move {
                let at = streams.checkpoint(position).await?;
                change(&streams, &name, SinkChange::Renew { epoch, at }).await
            });
        }
        Ok(())
    }

    /// Waits until there is a reason to [`check`](Self::check) again. Cancel safe.
    async fn tick(&mut self) {
        tokio::select! {
            biased;
            Some(result) = self.renewal.join_next() => match result {
                Ok(Ok(())) => self.lease.renewed(),
                Ok(Err(refusal)) if is_final(&refusal) => self.end = Some(End::Superseded),
                Ok(Err(refusal)) => self.end = Some(End::Interrupted(refusal.text)),
                Err(_) => self.end = Some(End::Interrupted(Panicked("sink").to_string())),
            },
            () = sleep(TICK) => {}
        }
    }

    fn now_ms(&self) -> u64 {
        self.began.elapsed().as_millis() as u64
    }
}

async fn change(streams: &Streams, name: &str, change: SinkChange) -> Result<(), Refusal> {
    streams
        .node
        .change_cdc(CdcChange::Sink(name.to_owned(), change))
        .await
}

/// Whether the log has rejected the change.
fn is_final(refusal: &Refusal) -> bool {
    matches!(refusal.code, ErrorCode::Rejected | ErrorCode::NotFound)
}

fn report_interruption(name: &str, activity: &watch::Sender<Activity>, text: String) {
    report_error(name, activity, text);
    activity.send_modify(|activity| {
        activity.acknowledged = None;
        activity.interruptions = activity.interruptions.saturating_add(1);
    });
}

fn report_error(name: &str, activity: &watch::Sender<Activity>, text: String) {
    activity.send_modify(|Activity { report, .. }| {
        if report.error.is_none() {
            warn!("sink '{name}' is retrying: {text}");
        }
        (report.error, report.errors) = (Some(text), report.errors + 1);
    });
}
