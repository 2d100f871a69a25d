//! Runs the leader's two background tasks for the schema history. They are separate so that a source
//! that hangs cannot delay the rewrites that purges wait for.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use kingbus_api::refusal::Refusal;
use kingbus_api::schema::SchemaReport;
use kingbus_api::states::NodeRole;
use kingbus_api::status::Status;
use kingbus_base::backoff::Backoff;
use kingbus_log::state::schemas::Schemas;
use kingbus_node::io::Event;
use kingbus_schema::{Conditions, Outcome, Schedule, SnapshotError};
use kingbus_store::node::handle::NodeHandle;
use kingbus_store::node::subscriptions::Subscription;
use tokio::time::{Instant, sleep, timeout};
use tracing::{info, warn};

use super::snapshot::Requester;
use super::tracker::{SchemaTracker, status};

/// Minimum interval between rewrites of the history.
const REWRITE_INTERVAL: Duration = Duration::from_millis(500);

/// Delay after a failed rewrite or scan.
const RETRY_DELAY: Duration = Duration::from_secs(30);

/// Interval at which the leader scans new binlog for tables that have become unknown.
const SCAN_INTERVAL: Duration = Duration::from_secs(1);

/// What is added to that interval on an idle stream.
const IDLE_BACKOFF: Backoff = Backoff::new(1_000, 9_000);

impl SchemaTracker {
    /// Keeps the stored history current whenever this node is the leader.
    pub async fn keep(self: Arc<Self>, node: Arc<NodeHandle>) {
        let reads = AutomaticReads {
            tracker: &self,
            node: &node,
            changes: node.events.subscribe(|event| {
                matches!(
                    event,
                    Event::RoleChanged { .. }
                        | Event::Serving
                        | Event::SourceChanged { .. }
                        | Event::FileStarted(_)
                        | Event::SchemaHistoryChanged
                )
            }),
            applied: node
                .events
                .subscribe(|event| matches!(event, Event::Applied(_))),
            idle_ms: 0,
            schedule: Schedule::default(),
            started: Instant::now(),
            logged: None,
        };
        tokio::join!(self.rewrite_when_due(&node), reads.run());
    }

    async fn rewrite_when_due(&self, node: &NodeHandle) {
        let due = node
            .events
            .subscribe(|event| matches!(event, Event::SchemaHistoryDue));
        loop {
            sleep(REWRITE_INTERVAL).await;
            match node.schemas().await {
                Ok(schemas) if schemas.is_due => {
                    if let Err(error) = self.rewrite(node, &schemas).await {
                        warn!("Cannot update the stored schema history: {error}");
                        due.wait_until(Instant::now() + RETRY_DELAY).await;
                    }
                }
                Ok(_) => due.wait().await,
                // The node is slow to respond.
                Err(_) => {}
            }
        }
    }

    async fn rewrite(&self, node: &NodeHandle, schemas: &Schemas) -> Result<(), SnapshotError> {
        let _writing = self.writing.lock().await;
        let before = status(node).await?;
        match self.current(node).await? {
            Some(history) => {
                self.write_again(node, history, &before, schemas.kept.map(|kept| kept.entry))
                    .await
            }
            // It was lost to a purge, and the next read replaces it.
            None => Ok(()),
        }
    }
}

/// Executes a [`Schedule`].
struct AutomaticReads<'a> {
    tracker: &'a SchemaTracker,
    node: &'a NodeHandle,
    changes: Subscription,
    applied: Subscription,
    idle_ms: u64,
    schedule: Schedule,
    started: Instant,
    /// The last error in the server log.
    logged: Option<String>,
}

impl AutomaticReads<'_> {
    async fn run(mut self) {
        let leads = |status: Box<Status>| status.role == NodeRole::Leader && status.serving;
        while let Some(leads) = self.node.next_status().await.map(leads) {
            if !leads {
                self.schedule = Schedule::default();
                self.changes.wait().await;
                continue;
            }
            match self.step().await {
                Ok(true) => {}
                Ok(false) => self.wait_for_scan().await,
                Err(text) => {
                    let report = SchemaReport {
                        error: Some(text.to_string()),
                        ..SchemaReport::default()
                    };
                    self.node.report_schema(report, None).await;
                    self.changes.wait_until(Instant::now() + RETRY_DELAY).await;
                }
            }
        }
    }

    /// Waits longer and longer while nothing is applied, because a node may lead hundreds of idle streams.
    async fn wait_for_scan(&mut self) {
        let is_idle = async {
            sleep(SCAN_INTERVAL).await;
            timeout(Duration::from_millis(self.idle_ms), self.applied.wait())
                .await
                .is_err()
        };
        let is_idle = tokio::select! {
            biased;
            () = self.changes.wait() => false,
            is_idle = is_idle => is_idle,
        };
        self.idle_ms = if is_idle {
            IDLE_BACKOFF.next_ms(self.idle_ms)
        } else {
            0
        };
    }

    /// Scans the new binlog, reports, and reads the source if that is due. Returns whether it was.
    async fn step(&mut self) -> Result<bool, Refusal> {
        let (tracker, node) = (self.tracker, self.node);
        let (conditions, history) = (self.conditions().await, tracker.current(node).await?);
        let read = self
            .schedule
            .next(self.now_ms(), conditions, history.as_ref());
        let report = self
            .schedule
            .report(history.as_deref(), tracker.source_traits(node).await?);
        self.log(&report);
        let stored_percent = tracker.stored_percent.load(Ordering::Relaxed);
        let near_limit = history.and_then(|history| history.near_limit(stored_percent));
        node.report_schema(report, near_limit).await;
        let Some(read) = read else {
            return Ok(false);
        };
        let abandoned = async {
            while self.conditions().await == conditions {
                self.changes.wait().await;
            }
        };
        let outcome = tokio::select! {
            biased;
            () = abandoned => return Ok(true),
            outcome = tracker.read(node, read, Requester::Node) => outcome,
        };
        if let Outcome::Stored(_) = outcome {
            info!("Read table definitions from the source for the schema history.");
        }
        self.schedule.finished(self.now_ms(), outcome);
        Ok(true)
    }

    async fn conditions(&self) -> Option<Conditions> {
        Conditions::of(&*self.node.status().await?)
    }

    /// Logs a new error. It is no warning, because only the change stream needs definitions.
    fn log(&mut self, report: &SchemaReport) {
        if let Some(error) = report
            .error
            .as_ref()
            .filter(|_| report.error != self.logged)
        {
            info!(
                "Cannot read table definitions for the change stream: {error}. See `kingbus status`."
            );
        }
        self.logged.clone_from(&report.error);
    }

    fn now_ms(&self) -> u64 {
        self.started.elapsed().as_millis() as u64
    }
}
