//! Locates a server's GTID set in the stored binlog.

use std::time::Duration;

use kingbus_api::completeness::Completeness;
use kingbus_api::refusal::{ErrorCode, Refusal};
use kingbus_api::status::Status;
use kingbus_archive_storage::Archive;
use kingbus_base::types::Coordinate;
use kingbus_binlog::gtid::GtidSet;
use kingbus_store::node::handle::{NODE_UNRESPONSIVE, NodeHandle};
use tokio::time::Instant;

/// Longer than the source takes to confirm that the cluster has everything.
const ARRIVAL_TIMEOUT: Duration = Duration::from_secs(12);
const CHECK_INTERVAL: Duration = Duration::from_millis(500);

/// Waits until this node has the transactions that the query server has just reported.
pub async fn status_with(node: &NodeHandle, executed: &GtidSet) -> Result<Box<Status>, Refusal> {
    let began = Instant::now();
    loop {
        let status = node.status_when(Instant::now() + CHECK_INTERVAL, |status| {
            status.executed.contains_set(executed)
        });
        let status = status
            .await
            .ok_or_else(|| Refusal::unavailable(NODE_UNRESPONSIVE))?;
        let missing = executed.minus(&status.executed);
        if missing.is_empty() {
            return Ok(status);
        }
        let missing = missing.to_string();
        if let Completeness::Complete =
            Completeness::of(&status, Some(began.elapsed().as_millis() as u64))
        {
            let text = format!(
                "The query server has another history, or errant GTIDs that the source lacks: \
                 {missing:.200}. Choose another server, or commit them as empty transactions \
                 on the source if they changed no \
                 rows."
            );
            return Err(Refusal::new(ErrorCode::Diverged, text));
        } else if began.elapsed() >= ARRIVAL_TIMEOUT {
            return Err(super::unavailable(format!(
                "it has GTIDs that this node has not received: {missing:.200}"
            )));
        }
    }
}

/// Returns the node's status as if its binlog ended after these transactions.
pub async fn status_as_of(
    node: &NodeHandle,
    archive: &Archive,
    executed: GtidSet,
) -> Result<Box<Status>, Refusal> {
    let mut status = status_with(node, &executed).await?;
    let later = status.executed.minus(&executed);
    if !later.is_empty() {
        let next = archive.first_of(node, &later).await;
        let next = next.map_err(|refusal| {
            super::unavailable(format!("its position is not in the binlog: {refusal}"))
        })?;
        if !status.purged.contains_set(&executed.minus(&next.before)) {
            let text = "it commits out of order, so its data has no binlog position. Set \
                 replica_preserve_commit_order = ON";
            return Err(super::unavailable(text.to_owned()));
        }
        status.resume_position = None;
        status.binlog = Coordinate {
            file: next.file,
            position: next.position,
        };
    }
    status.executed = executed;
    archive.extend_start(&mut status);
    Ok(status)
}
