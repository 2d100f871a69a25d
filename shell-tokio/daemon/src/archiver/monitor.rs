//! Keeps a node's archive listing current, and reports the archive's lag, errors, corruption
//! and backups.

use std::time::Duration;

use kingbus_api::states::DiskState;
use kingbus_archive::{Backlog, BacklogMonitor, Contents, Interest, LogState, Notice, Recovery};
use kingbus_archive_storage::Listing;
use kingbus_binlog::gtid::GtidSet;
use kingbus_platform::metrics::counters::ArchiveGauges;
use kingbus_platform::os::{self, timestamp};
use tokio::time::{Instant, sleep};
use tracing::{debug, info, warn};

use super::Shared;

/// Minimum interval between listings, and between reports.
const INTERVAL: Duration = Duration::from_secs(1);

/// The storage is listed whenever the Raft log records a change, and once per upload interval within
/// these limits. The lower one applies while there is a backlog.
const LISTING_AGE_MIN: Duration = Duration::from_secs(15);
const LISTING_AGE_MAX: Duration = Duration::from_secs(600);

/// Interval between reports while only the open file lags.
const LAG_INTERVAL: Duration = Duration::from_secs(5);

/// Lists the storage whenever its contents may have changed.
pub(super) async fn refresh_listing(shared: &Shared) {
    let archive = shared.archive();
    let interval = || match archive.seen() {
        Some(_) => {
            Duration::from_millis(shared.interval_ms()).clamp(LISTING_AGE_MIN, LISTING_AGE_MAX)
        }
        None => LISTING_AGE_MIN,
    };
    let age_max = || match archive.gauges().waiting {
        0 => LISTING_AGE_MAX,
        _ => LISTING_AGE_MIN,
    };
    // When the newest files were last listed, and when the backups were.
    let (mut listed, mut listed_at, mut refreshed_at) = (None, Instant::now(), Instant::now());
    while let Some(status) = shared.node.next_status().await {
        let log = LogState::from(&*status);
        let now = Some((archive.settings(), log.archived, log.first));
        let is_due = refreshed_at.elapsed() >= interval();
        if is_due || listed != now || listed_at.elapsed() >= age_max() || archive.is_listing_stale()
        {
            let listing = if is_due {
                archive
                    .refresh(&status, Interest::Recent)
                    .await
                    .map_err(Into::into)
            } else {
                shared.list_newest(&status, Vec::new()).await
            };
            // The leader reports the error, and so does every dump that needs the archive.
            let listing = listing
                .inspect_err(|error| debug!("{error}"))
                .ok()
                .flatten();
            (listed, listed_at) = (now, Instant::now());
            if is_due || listing.is_some_and(|listing| listing.is_full) {
                refreshed_at = listed_at;
            }
        }
        sleep(INTERVAL).await;
        let next = (refreshed_at + interval()).min(listed_at + age_max());
        shared.lister.wait_until(next).await;
    }
}

/// Updates the throttle, the metrics and the node's alerts after each change. While there is a
/// backlog it does so every second, because they depend on its age and on the rate of commits.
pub(super) async fn report(shared: &Shared) {
    let (archive, mut monitor) = (shared.archive(), BacklogMonitor::default());
    let (mut backlog, mut listed, mut corruption) = (Backlog::default(), None, None);
    let mut reported = Vec::new();
    while let Some(status) = shared.node.next_status().await {
        let log = LogState::from(&*status);
        let (seen, now_ms) = (archive.seen(), shared.now_ms());
        let has_archive = archive.settings().is_some();
        let number = seen.as_ref().map(|seen| seen.number);
        let inputs = Some((
            log.first,
            log.current_file.clone(),
            log.archived,
            has_archive,
            number,
        ));
        if listed != inputs
            && let Ok(files) = shared.node.files().await
        {
            backlog = if has_archive {
                archive.backlog(&files, &log)
            } else {
                Backlog::default()
            };
            listed.clone_from(&inputs);
        }
        let unarchived = match &seen {
            Some(seen) => log.unarchived(&seen.contents),
            None if has_archive => log.unarchived(&Contents::default()),
            None => GtidSet::new(),
        };
        let lag_ms = monitor.lag_ms(unarchived, now_ms);
        let may_wait = status.disk.state == DiskState::Ok && lag_ms < shared.interval_ms();
        let is_throttled = backlog.is_throttled(&status.retention, status.quiet_ms, may_wait);
        shared.throttle.set(is_throttled);

        let age_s = monitor.age_ms(&backlog, now_ms) / 1_000;
        let since_commit_s = backlog
            .since_us
            .map(|us| os::unix_time().saturating_sub(us / 1_000_000));
        let gauges = ArchiveGauges {
            waiting: backlog.files,
            waiting_s: since_commit_s.unwrap_or(age_s),
            lag_s: lag_ms / 1_000,
            ..gauges_of(seen.as_ref(), &log)
        };
        if std::mem::replace(&mut *archive.gauges(), gauges).waiting < backlog.files {
            shared.lister.wake();
        }
        let found = seen
            .as_ref()
            .and_then(|seen| seen.describe_corruption(&log));
        if found != corruption {
            found.iter().for_each(|text| warn!("{text}"));
            corruption.clone_from(&found);
            shared.node.report_archive_corruption(found).await;
        }
        let alerts = seen.as_ref().map(|seen| seen.backup_alerts(&log));
        let alerts = alerts.unwrap_or_default();
        if alerts != reported {
            reported.clone_from(&alerts);
            shared.node.report_backup_alerts(alerts).await;
        }
        let overdue = monitor.overdue(&log, shared.interval_ms(), now_ms);
        let error = shared.error().or(overdue.map(str::to_owned));
        let error = error.map(|why| describe(&backlog, &why));
        if let Some(notice) = monitor.report(error.as_deref(), &log, now_ms) {
            match notice {
                Notice::Failing => warn!("{}", error.as_deref().unwrap_or_default()),
                Notice::Recovered => info!("Archiving has resumed"),
                Notice::Silent => {}
            }
            shared.node.report_archive_error(error).await;
        }
        sleep(INTERVAL).await;
        if backlog.files == 0 && listed == inputs {
            let next = Instant::now() + LAG_INTERVAL;
            shared.reporter.wait_until(next).await;
        }
    }
}

fn gauges_of(seen: Option<&Listing>, log: &LogState) -> ArchiveGauges {
    let Some(Listing { contents, .. }) = seen else {
        return ArchiveGauges::default();
    };
    let commits_us = contents.recoverable().and_then(|range| range.commits_us);
    let (first_us, last_us) = commits_us.unwrap_or_default();
    let recovery = Recovery::new(contents, Some(log));
    let window = recovery.window();
    ArchiveGauges {
        first_commit_s: first_us / 1_000_000,
        last_commit_s: last_us / 1_000_000,
        corrupt_files: contents.corruption().count(),
        gaps: contents.all().gaps(None).len(),
        usable_backups: recovery.usable().count(),
        window_from_s: window.map_or(0, |window| window.from_s),
        window_to_s: window.map_or(0, |window| window.to_s),
        last_backup_s: recovery.last_backup_s().unwrap_or(0),
        last_drill_s: recovery.last_equal_drill_s().unwrap_or(0),
        ..ArchiveGauges::default()
    }
}

fn describe(backlog: &Backlog, why: &str) -> String {
    let since = backlog.since_us.map_or_else(String::new, |us| {
        format!(" since {:.19}Z", timestamp::text(us))
    });
    let waiting = match (&backlog.first, backlog.files) {
        (None, _) => String::new(),
        (Some(first), 1) => format!(" ({first} has been waiting{since})"),
        (Some(first), files) => {
            format!(" ({files} files from {first} on have been waiting{since})")
        }
    };
    format!("The archive is lagging{waiting}: {why}")
}
