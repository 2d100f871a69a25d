//! Verifies a sink's tables on their schedule, one at a time.

use std::future::pending;
use std::sync::Arc;
use std::time::Duration;

use kingbus_api::cdc::Verifications;
use kingbus_api::sink_tables::VerifyResult;
use kingbus_platform::os::timestamp;
use kingbus_platform::tasks::{Restarts, catch_panic};
use kingbus_schema::Name;
use kingbus_sink::Config;
use kingbus_sink::verification_schedule::{Failures, is_worthwhile, round};
use tokio::sync::watch;
use tokio::time::sleep;
use tracing::warn;

use super::runner::Link;
use super::{config_of, verify};

const HISTORY_RETRY: Duration = Duration::from_secs(10);

/// Runs until the sink is gone or this node no longer leads.
pub(super) async fn run(link: Link, counts: watch::Sender<Verifications>) {
    let mut restarts = Restarts::new("verification");
    let mut observed = link.observed.clone();
    loop {
        let definition = observed.borrow().0.sink.definition.clone();
        let changed = observed.wait_for(|(stored, _)| stored.sink.definition != definition);
        let changed = async { changed.await.is_ok() };
        let schedule = async {
            while catch_panic("verification", follow_schedule(&link, &counts))
                .await
                .is_err()
            {
                restarts.wait().await;
            }
            pending().await
        };
        let continues = tokio::select! {
            biased;
            continues = changed => continues,
            never = schedule => never,
        };
        if !continues {
            return;
        }
    }
}

/// Returns at once if there is no schedule.
async fn follow_schedule(link: &Link, counts: &watch::Sender<Verifications>) {
    let streams = &link.streams;
    let mut failures = Failures::default();
    counts.send_modify(|counts| failures.start_round(&[], counts));
    let sink = link.observed.borrow().0.sink.clone();
    let Ok(config) = config_of(&link.name, &sink, &streams.keys).map(Arc::new) else {
        return;
    };
    let Some(interval_ms) = config.policy.verify_interval_ms else {
        return;
    };
    loop {
        let started_ms = timestamp::unix_ms();
        let Ok(Some(history)) = streams.tracker.current(&streams.node).await else {
            sleep(HISTORY_RETRY).await;
            continue;
        };
        let stored = link.observed.borrow().0.clone();
        let tables = round(&config, &stored, &history, started_ms);
        drop(history);
        counts.send_modify(|counts| failures.start_round(&tables, counts));
        for (due_ms, table) in tables {
            sleep_until(due_ms).await;
            let stored = link.observed.borrow().0.clone();
            if is_worthwhile(&stored, &table) {
                let outcome = verify_table(link, config.clone(), table.clone()).await;
                counts.send_modify(|counts| failures.record(table, outcome, counts));
            }
        }
        sleep_until(started_ms.saturating_add(interval_ms)).await;
    }
}

/// Also returns why the table was not checked.
async fn verify_table(
    link: &Link,
    config: Arc<Config>,
    table: Name,
) -> (VerifyResult, Option<String>) {
    let subject = format!("sink '{}': {}.{}", link.name, table.0, table.1);
    let (result, reason) = match verify(&link.streams, config, table).await {
        Ok(verified) => (verified.result, verified.reason),
        Err(refusal) => (VerifyResult::NotChecked, Some(refusal.text)),
    };
    match &reason {
        Some(reason) => warn!("{subject} was not verified: {reason}"),
        None if result == VerifyResult::Different => warn!("{subject} differs from its topic"),
        None => {}
    }
    (result, reason)
}

async fn sleep_until(unix_ms: u64) {
    sleep(Duration::from_millis(
        unix_ms.saturating_sub(timestamp::unix_ms()),
    ))
    .await;
}
