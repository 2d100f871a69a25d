//! Supplies an open change stream with the node's schema history.

use std::sync::Arc;
use std::time::Duration;

use kingbus_api::refusal::Refusal;
use kingbus_binlog::scn::Scn;
use kingbus_cdc::Changes;
use kingbus_node::io::Event;
use kingbus_schema::DefinitionWait;
use kingbus_store::node::handle::NodeHandle;
use tokio::time::Instant;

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
        let node = &*self.node;
        if !self.is_outdated(changes) {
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
            Err(refusal) if changes.awaits_definition(None) => return Err(refusal),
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

    /// Whether to report now that the stream is stalled.
    pub fn take_report(&mut self) -> bool {
        self.wait.take_report(self.now_ms())
    }

    fn now_ms(&self) -> u64 {
        self.started.elapsed().as_millis() as u64
    }
}
