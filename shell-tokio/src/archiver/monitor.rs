//! Keeps a node's archive listing current, and reports what is not archived, since when, and why.

use std::sync::atomic::Ordering;
use std::time::Duration;

use kingbus_core::api::states::DiskState;
use kingbus_core::archive::{Backlog, BacklogMonitor, LogState, Notice};
use tokio::time::{Instant, sleep};
use tracing::{debug, info, warn};

use super::Shared;
use crate::metrics::counters::{ARCHIVE_WAITING, ARCHIVE_WAITING_S};
use crate::os::{self, timestamp};

/// Minimum interval between listings, and between reports.
const INTERVAL: Duration = Duration::from_secs(1);

/// The storage is listed whenever the Raft log records a change, and at least this often. The
/// interval is shorter while there is a backlog.
const LISTING_AGE_MAX: Duration = Duration::from_secs(600);
const LISTING_AGE_BACKLOG_MAX: Duration = Duration::from_secs(15);

/// Lists the storage whenever its contents may have changed.
pub(super) async fn refresh_listing(shared: &Shared) {
    let archive = shared.archive();
    let age_max = || match archive.seen().is_some() && ARCHIVE_WAITING.load(Ordering::Relaxed) == 0
    {
        true => LISTING_AGE_MAX,
        false => LISTING_AGE_BACKLOG_MAX,
    };
    let (mut listed, mut listed_at) = (None, Instant::now());
    while let Some(status) = shared.node.next_status().await {
        let log = LogState::from(&*status);
        let now = Some((archive.settings(), log.archived, log.first));
        if listed != now || listed_at.elapsed() >= age_max() {
            if let Err(text) = archive.list(&status).await {
                // The leader reports the error, and so does every dump that needs the archive.
                debug!("{text}");
            }
            (listed, listed_at) = (now, Instant::now());
        }
        sleep(INTERVAL).await;
        shared.lister.wait_until(listed_at + age_max()).await;
    }
}

/// Updates the throttle, the metrics and the node's alert after each change. While there is a
/// backlog it does so every second, because they depend on its age and on the rate of commits.
pub(super) async fn report_backlog(shared: &Shared) {
    let (archive, mut monitor) = (shared.archive(), BacklogMonitor::default());
    let (mut files, mut listed) = (Vec::new(), None);
    while let Some(status) = shared.node.next_status().await {
        let log = LogState::from(&*status);
        let range = Some((log.first, log.current_file.clone()));
        if listed != range
            && let Ok(all) = shared.node.files().await
        {
            (files, listed) = (all, range.clone());
        }
        let backlog = archive
            .settings()
            .map(|_| archive.backlog(&files, &log))
            .unwrap_or_default();
        let has_space = status.disk.state == DiskState::Ok;
        shared
            .throttle
            .set(backlog.is_throttled(&status.retention, status.quiet_ms, has_space));

        let now_ms = shared.now_ms();
        let age_s = monitor.age_ms(&backlog, now_ms) / 1_000;
        let since_commit_s = backlog
            .since_us
            .map(|us| os::unix_time().saturating_sub(us / 1_000_000));
        ARCHIVE_WAITING_S.store(since_commit_s.unwrap_or(age_s), Ordering::Relaxed);
        if ARCHIVE_WAITING.swap(backlog.files, Ordering::Relaxed) < backlog.files {
            shared.lister.wake();
        }

        let overdue = monitor
            .is_overdue(&log, now_ms)
            .then(|| "the upload has not caught up for half an hour".to_owned());
        let error = shared
            .error()
            .or(overdue)
            .map(|why| describe(&backlog, &why));
        if let Some(notice) = monitor.report(error.as_deref(), &log, now_ms) {
            match notice {
                Notice::Failing => warn!(
                    "the archive is behind: {}",
                    error.as_deref().unwrap_or_default()
                ),
                Notice::Recovered => info!("binlog is archived again"),
                Notice::Silent => {}
            }
            shared.node.report_archive_error(error).await;
        }
        sleep(INTERVAL).await;
        if backlog.files == 0 && listed == range {
            shared.reporter.wait().await;
        }
    }
}

fn describe(backlog: &Backlog, why: &str) -> String {
    let since = backlog.since_us.map_or_else(String::new, |us| {
        format!(" since {:.19}Z", timestamp::text(us))
    });
    match (&backlog.first, backlog.files) {
        (None, _) => why.to_owned(),
        (Some(first), 1) => format!("{first} waits{since}: {why}"),
        (Some(first), files) => format!("{first} and {} more wait{since}: {why}", files - 1),
    }
}
