//! Supplies an open change stream with the node's schema history.

use std::sync::Arc;
use std::time::Duration;

use kingbus_binlog::scn::Scn;
use kingbus_cdc::Changes;
use kingbus_node::io::Event;
use kingbus_schema::definition_wait_ms;
use kingbus_store::node::handle::NodeHandle;
use tokio::time::Instant;

use super::tracker::SchemaTracker;

/// After waiting in vain, a stream does not wait again for this long.
const WAIT_COOLDOWN: Duration = Duration::from_secs(60);

/// Interval at which a waiting stream checks whether the read has failed.
const STATUS_INTERVAL: Duration = Duration::from_millis(250);

/// One stream's link to the schema tracker.
pub struct SchemaSubscriber {
    tracker: Arc<SchemaTracker>,
    node: Arc<NodeHandle>,
    /// The number of changes to the stored history that the stream knows of.
    seen: u64,
    may_wait_from: Instant,
}

impl SchemaSubscriber {
    /// Call this before fetching the stream's first history.
    pub fn new(tracker: Arc<SchemaTracker>, node: Arc<NodeHandle>) -> SchemaSubscriber {
        SchemaSubscriber {
            seen: node.events.schema_changes(),
            tracker,
            node,
            may_wait_from: Instant::now(),
        }
    }

    /// Whether the stream needs an [`update`](Self::update) before its next event.
    pub fn is_due(&self, changes: &Changes) -> bool {
        changes.wants_history() || self.seen != self.node.events.schema_changes()
    }

    /// Gives the stream the node's history. If the stream has stopped at a table that is about to be
    /// read, this waits for the definition.
    pub async fn update(&mut self, changes: &mut Changes) {
        let node = &*self.node;
        let stored = node
            .events
            .subscribe(|event| matches!(event, Event::SchemaHistoryChanged));
        let (read, began) = (Scn(changes.told()).number(), Instant::now());
        let history = loop {
            self.seen = node.events.schema_changes();
            let Ok(history) = self
                .tracker
                .for_consumer(node, |file| file.scn.number() > read)
                .await
            else {
                break None;
            };
            if began < self.may_wait_from || !changes.awaits_definition(history.as_deref()) {
                break history;
            }
            let wait_ms = node
                .status()
                .await
                .map_or(0, |status| definition_wait_ms(&status));
            if began.elapsed() >= Duration::from_millis(wait_ms) {
                if wait_ms > 0 {
                    self.may_wait_from = Instant::now() + WAIT_COOLDOWN;
                }
                break history;
            }
            stored.wait_until(Instant::now() + STATUS_INTERVAL).await;
        };
        changes.share_history(history);
    }
}
