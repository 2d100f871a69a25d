//! Checks when kingbus's password on the source expires, while this node replicates from it.

use std::time::Duration;

use kingbus_log::state::catalog::SourceDefinition;
use tokio::time::{Instant, sleep};

use crate::Port;
use crate::v1::cluster::doctor::inspect_source_with;

const INTERVAL: Duration = Duration::from_secs(3_600);

/// The interval while the alert is raised, and the longest delay after a change of the source or the leader.
const SHORT_INTERVAL: Duration = Duration::from_secs(20);

pub async fn monitor_password(port: Port) {
    let Ok(node) = port.node().await else {
        return;
    };
    let mut checked: Option<(Instant, Option<SourceDefinition>)> = None;
    let mut expiry = None;
    loop {
        sleep(SHORT_INTERVAL).await;
        let Some(status) = node.next_status().await else {
            return;
        };
        let Ok(catalog) = node.applied_catalog().await else {
            continue;
        };
        let is_current = (checked.as_ref())
            .is_some_and(|(at, source)| at.elapsed() < INTERVAL && *source == catalog.source);
        let mut next = expiry.clone();
        if !status.is_ready_leader() || catalog.source.is_none() {
            checked = None;
            next = None;
        } else if status.source.state.is_connected()
            && (expiry.is_some() || !is_current)
            && let Some(seen) = inspect_source_with(&port, node.host.logins.clone()).await
        {
            checked = Some((Instant::now(), catalog.source.clone()));
            next = seen.password_expiry();
        }
        if next != expiry {
            node.report_password_expiry(next.clone()).await;
            expiry = next;
        }
    }
}
