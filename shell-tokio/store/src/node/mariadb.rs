//! Finds the GTIDs that a MariaDB server has committed.

use std::time::Duration;

use kingbus_binlog::gtid::GtidSet;
use kingbus_source::number;
use kingbus_sql_client::SqlClient;
use kingbus_sql_client::error::SqlError;
use tokio::time::{Instant, sleep};

use crate::node::handle::{NODE_UNRESPONSIVE, NodeHandle};

const GTIDS: &str = "SELECT CAST(@@GLOBAL.gtid_binlog_state AS BINARY), \
    CAST(@@GLOBAL.gtid_slave_pos AS BINARY) LIMIT 1";
const ARRIVAL_TIMEOUT: Duration = Duration::from_secs(5);
const COMMIT_POLL_INTERVAL: Duration = Duration::from_millis(2);

/// Why a server's GTID position is unknown.
#[derive(Debug, thiserror::Error)]
pub enum PositionError {
    #[error(transparent)]
    Sql(#[from] SqlError),
    #[error("{NODE_UNRESPONSIVE}")]
    Unresponsive,
    #[error("its GTID position is malformed")]
    Malformed,
}

/// Returns the transactions that the server has logged. The result is exact if this node receives them in
/// time. Otherwise it assumes that the missing sequence numbers have no jumps.
pub async fn logged(client: &mut SqlClient, node: &NodeHandle) -> Result<GtidSet, PositionError> {
    let row = client.rows(GTIDS).await?.concat();
    let sets: Result<Vec<GtidSet>, _> = row.iter().map(|text| text.parse()).collect();
    let Ok([state, replicated]) = sets.as_deref() else {
        return Err(PositionError::Malformed);
    };
    let resolve = |stored: &GtidSet| stored.executed_by_replica(state, replicated);
    let status = node.status_when(Instant::now() + ARRIVAL_TIMEOUT, |status| {
        status.executed.contains_set(&resolve(&status.executed))
    });
    Ok(resolve(
        &status.await.ok_or(PositionError::Unresponsive)?.executed,
    ))
}

/// Like [`logged`], but returns only once they are visible. The binlog state includes commits that still wait
/// for semi-sync. The caller enforces a timeout.
pub async fn committed(
    client: &mut SqlClient,
    node: &NodeHandle,
) -> Result<GtidSet, PositionError> {
    let logged = logged(client, node).await?;
    // Inside a consistent snapshot, the status below would never advance.
    if client
        .rows("SELECT CAST(@@in_transaction AS BINARY) LIMIT 1")
        .await?
        .concat()
        == ["1"]
    {
        return Ok(logged);
    }
    let coordinate = |row: Vec<String>, file: usize, offset: usize| {
        Some((number(row.get(file)?), row.get(offset)?.parse::<u64>().ok()))
    };
    let end = coordinate(client.rows("SHOW MASTER STATUS").await?.concat(), 0, 1);
    while coordinate(
        client
            .rows("SHOW STATUS LIKE 'binlog_snapshot_%'")
            .await?
            .concat(),
        1,
        3,
    ) < end
    {
        sleep(COMMIT_POLL_INTERVAL).await;
    }
    Ok(logged)
}
