//! Checks the query server's health and lag while this node is the leader.

use std::sync::Arc;
use std::time::Duration;

use kingbus_api::cdc::{CdcReport, QueryServerHealth};
use kingbus_api::refusal::Refusal;
use kingbus_archive_storage::Archive;
use kingbus_binlog::gtid::GtidSet;
use kingbus_node::io::Event;
use kingbus_platform::os::timestamp;
use kingbus_platform::secret::Keys;
use kingbus_store::node::handle::NodeHandle;
use tokio::time::Instant;

use super::{QuerySession, not_configured, position};

const INTERVAL: Duration = Duration::from_secs(2);

/// A new login at this interval shows that the account still works.
const LOGIN_INTERVAL: Duration = Duration::from_secs(10);

pub async fn run(node: Arc<NodeHandle>, archive: Arc<Archive>, keys: Keys) {
    let changed = node
        .events
        .subscribe(|event| matches!(event, Event::CdcChanged | Event::CaughtUp));
    let (mut session, mut logged_in) = (None, Instant::now());
    while let Some(status) = node.next_status().await {
        if status.leader != Some(status.node) || status.query_server.is_none() {
            session = None;
            changed.wait().await;
            continue;
        }
        if logged_in.elapsed() >= LOGIN_INTERVAL {
            (session, logged_in) = (None, Instant::now());
        }
        let health = check(&node, &archive, &keys, &mut session, &status.executed).await;
        let health = health.unwrap_or_else(|refusal| QueryServerHealth {
            error: Some(refusal.text),
            ..QueryServerHealth::default()
        });
        node.report_cdc(CdcReport::QueryServer(health)).await;
        changed.wait_until(Instant::now() + INTERVAL).await;
    }
}

async fn check(
    node: &NodeHandle,
    archive: &Archive,
    keys: &Keys,
    kept: &mut Option<QuerySession>,
    stored: &GtidSet,
) -> Result<QueryServerHealth, Refusal> {
    let catalog = node.applied_catalog().await?;
    let server = catalog.query_server().ok_or_else(not_configured)?;
    let is_usable =
        |session: &QuerySession| session.server == server && session.is_current(&catalog);
    let mut session = match kept.take().filter(is_usable) {
        Some(session) => session,
        None => {
            let mut new = QuerySession::open(node, server, keys, &node.host.logins, None).await?;
            new.check_grants().await?;
            new
        }
    };
    let executed = session.executed(node).await?;
    *kept = Some(session);
    position::status_with(node, &executed).await?;
    let missing = stored.minus(&executed);
    if missing.is_empty() {
        return Ok(QueryServerHealth::default());
    }
    let oldest = archive.first_of(node, &missing).await;
    let oldest = oldest.map_err(|refusal| {
        super::unavailable(format!("it is missing old transactions: {refusal}"))
    })?;
    Ok(QueryServerHealth {
        error: None,
        lag_transactions: missing.count(),
        lag_ms: timestamp::ms_since(oldest.committed_us).unwrap_or(0),
    })
}
