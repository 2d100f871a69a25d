//! Asks the source for the order of a table's columns. [`CheckedOrders`] makes the decisions.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use kingbus_schema::{
    CheckedOrders, History, Name, OrderAnswer, OrderCheck, OrderStep, Scope, Snapshot,
    SnapshotError,
};
use kingbus_store::node::handle::NodeHandle;
use tokio::time::{Instant, sleep_until};

use super::snapshot::{Requester, Session};
use super::tracker::SchemaTracker;

/// A node's streams share these intervals between connections to the source.
const CHECK_INTERVAL: Duration = Duration::from_millis(50);
const RETRY_INTERVAL: Duration = Duration::from_secs(1);

/// What a node has checked, and when it may ask the source again.
#[derive(Default)]
pub(super) struct OrderChecks {
    checked: CheckedOrders,
    not_before: Option<Instant>,
}

impl SchemaTracker {
    /// Returns `None` if the leader has to read the table first.
    pub(super) async fn check_order(
        &self,
        node: &NodeHandle,
        check: &OrderCheck,
    ) -> Result<Option<OrderAnswer>, SnapshotError> {
        let mut checks = self.orders.lock().await;
        let has_source = node.schemas().await?.source.is_some()
            && !check.is_futile(&*node.current_status().await?);
        let names = match checks
            .checked
            .step(&*self.required(node).await?, check, has_source)
        {
            OrderStep::Answer(answer) => return Ok(Some(answer)),
            OrderStep::Wait => return Ok(None),
            OrderStep::Read(names) => names,
        };
        sleep_until(checks.not_before.unwrap_or_else(Instant::now)).await;
        let answer = async {
            let snapshot = self
                .compare_order(node, &mut checks.checked, &names)
                .await?;
            let history = self.required(node).await?;
            checks.checked.conclude(&history, check, &snapshot)
        };
        let answer = answer.await;
        let interval = answer.as_ref().map_or(RETRY_INTERVAL, |_| CHECK_INTERVAL);
        checks.not_before = Some(Instant::now() + interval);
        answer
    }

    /// Checks the recently written tables, and records any move in the history.
    pub async fn check_written_tables(&self, node: &NodeHandle) -> Result<(), SnapshotError> {
        let mut checks = self.orders.lock().await;
        let names = checks
            .checked
            .unchecked_writes(&*self.required(node).await?);
        if !names.is_empty() {
            self.compare_order(node, &mut checks.checked, &names)
                .await?;
        }
        Ok(())
    }

    async fn compare_order(
        &self,
        node: &NodeHandle,
        checked: &mut CheckedOrders,
        names: &BTreeSet<Name>,
    ) -> Result<Snapshot, SnapshotError> {
        let mut session = Session::open(self, node, Requester::Node).await?;
        let snapshot = session.compare_order(checked, names).await;
        session.close().await;
        snapshot
    }

    async fn required(&self, node: &NodeHandle) -> Result<Arc<History>, SnapshotError> {
        let missing = "there is no schema history. Run `kingbus schema snapshot`";
        Ok(self.current(node).await?.ok_or(missing.to_owned())?)
    }
}

impl Session<'_> {
    /// Compares tables with the history, and corrects the history if they differ.
    async fn compare_order(
        &mut self,
        checked: &mut CheckedOrders,
        names: &BTreeSet<Name>,
    ) -> Result<Snapshot, SnapshotError> {
        let (tracker, node) = (self.tracker, self.node);
        let access = self.access().await?;
        let began = self.await_generation(&access).await?.number();
        let snapshot = self
            .take(Snapshot::of_tables(access.clone(), names))
            .await?;
        let mut compare = |history: &History| checked.compare(history, &snapshot, names, began);
        // The binlog that is still to come may have DDL that explains a difference, or has removed one.
        self.await_store().await?;
        let history = tracker.required(node).await?;
        let differing = compare(&history);
        if !differing.is_empty() {
            self.read(&access, Scope::Missing(history, differing))
                .await?;
            compare(&*tracker.required(node).await?);
        }
        Ok(snapshot)
    }
}
