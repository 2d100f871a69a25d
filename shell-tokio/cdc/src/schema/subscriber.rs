//! Supplies an open change stream with the node's schema history.

use std::sync::Arc;
use std::time::Duration;

use kingbus_api::refusal::Refusal;
use kingbus_binlog::scn::Scn;
use kingbus_cdc::Changes;
use kingbus_node::io::Event;
use kingbus_platform::tasks;
use kingbus_schema::{DefinitionWait, OrderAnswer, OrderCheck, ReadOutlook, SnapshotError};
use kingbus_store::node::handle::NodeHandle;
use tokio::time::{Instant, sleep, timeout};
use tokio_util::task::AbortOnDropHandle;

use super::tracker::SchemaTracker;

/// Interval at which a waiting stream checks whether the read has failed.
const STATUS_INTERVAL: Duration = Duration::from_millis(250);

/// One stream's link to the schema tracker.
pub struct SchemaSubscriber {
    tracker: Arc<SchemaTracker>,
    node: Arc<NodeHandle>,
    /// The number of changes to the stored history that the stream knows of.
    seen: u64,
    wait: DefinitionWait,
    started: Instant,
    /// It has a task of its own, so that a stalled consumer cannot hold up the checks of others.
    order_check: Option<AbortOnDropHandle<Result<Option<OrderAnswer>, SnapshotError>>>,
    order_error: Option<String>,
}

impl SchemaSubscriber {
    /// Call this before fetching the stream's first history.
    pub fn new(
        tracker: Arc<SchemaTracker>,
        node: Arc<NodeHandle>,
        is_scan: bool,
    ) -> SchemaSubscriber {
        SchemaSubscriber {
            seen: node.events.schema_changes(),
            tracker,
            node,
            wait: DefinitionWait::new(is_scan),
            started: Instant::now(),
            order_check: None,
            order_error: None,
        }
    }

    /// Whether the stream needs an [`update`](Self::update) before its next event.
    pub fn is_due(&self, changes: &Changes) -> bool {
        self.is_outdated(changes) || self.wait.is_recheck_due(self.now_ms())
    }

    fn is_outdated(&self, changes: &Changes) -> bool {
        changes.wants_history() || self.seen != self.node.events.schema_changes()
    }

    /// Gives the stream the node's history. Returns false, after a short wait, if the stream needs a
    /// definition that is still to be read. The caller must then call this again before it decodes more.
    pub async fn update(&mut self, changes: &mut Changes) -> Result<bool, Refusal> {
        let (is_outdated, check) = (self.is_outdated(changes), changes.order_check());
        let needs_history = check.is_some();
        if let Some(check) = check {
            match self.check_order(check).await {
                Some(answer) => changes.order_checked(answer),
                None if self.wait.continues(self.now_ms(), ReadOutlook::Pending) => {
                    return Ok(false);
                }
                None => {}
            }
            (self.order_check, self.order_error) = (None, None);
        }
        let node = &*self.node;
        if !is_outdated {
            let outlook = changes.read_outlook(&*node.current_status().await?, false);
            if !self.wait.recheck(self.now_ms(), outlook) {
                return Ok(true);
            }
        }
        let stored = node
            .events
            .subscribe(|event| matches!(event, Event::SchemaHistoryChanged));
        let read = Scn(changes.told()).number();
        self.seen = node.events.schema_changes();
        let history = self
            .tracker
            .for_consumer(node, |file| file.scn.number() > read)
            .await;
        let history = match history {
            Ok(history) => history,
            Err(refusal) if needs_history || changes.awaits_definition(None) => {
                return Err(refusal);
            }
            // The stream applies DDL to its own copy.
            Err(_) => None,
        };
        if changes.awaits_definition(history.as_deref()) {
            let outlook = changes.read_outlook(&*node.current_status().await?, history.is_some());
            if self.wait.continues(self.now_ms(), outlook) {
                stored.wait_until(Instant::now() + STATUS_INTERVAL).await;
                return Ok(false);
            }
        }
        self.wait.end();
        changes.share_history(history);
        Ok(true)
    }

    /// Starts the check unless it is running, and waits briefly for its answer.
    async fn check_order(&mut self, check: OrderCheck) -> Option<OrderAnswer> {
        let (tracker, node) = (self.tracker.clone(), self.node.clone());
        let running = self.order_check.get_or_insert_with(|| {
            tasks::child(async move { tracker.check_order(&node, &check).await })
        });
        let result = timeout(STATUS_INTERVAL, running).await.ok()?;
        self.order_check = None;
        match result.expect("a check is neither cancelled nor panics") {
            Ok(Some(answer)) => return Some(answer),
            Ok(None) => self.order_error = None,
            Err(error) => self.order_error = Some(error.to_string()),
        }
        sleep(STATUS_INTERVAL).await;
        None
    }

    /// Returns why the source has not confirmed the column order that the stream waits for.
    pub fn order_error(&self) -> Option<String> {
        self.order_error.clone()
    }

    /// Whether to report now that the stream is stalled.
    pub fn take_report(&mut self) -> bool {
        self.wait.take_report(self.now_ms())
    }

    fn now_ms(&self) -> u64 {
        self.started.elapsed().as_millis() as u64
    }
}
