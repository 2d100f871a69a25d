//! Keeps a node's archive listing current, and reports what is not archived, since when, and why.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use kingbus_core::api::states::{DiskState, NodeRole};
use kingbus_core::api::status::Status;
use kingbus_core::binlog::gtid::Uuid;
use kingbus_core::node::port::ListedFile;
use tokio::time::{Instant, sleep};
use tracing::{debug, info, warn};

use super::{Archiver, Shared};
use crate::archive::{Archive, last_archived};
use crate::metrics::counters::{ARCHIVE_WAITING, ARCHIVE_WAITING_S};
use crate::node::handle::NodeHandle;
use crate::os::{self, timestamp};
use crate::replicas::local_dump::LocalDumps;

/// Polling interval for the node's status.
const PAUSE: Duration = Duration::from_secs(1);

/// The storage is listed whenever the Raft log records a change, and at least this often. The
/// interval is shorter while there is a backlog.
const LISTED_MAX: Duration = Duration::from_secs(600);
const LISTED_WAITING_MAX: Duration = Duration::from_secs(15);

/// A backlog that persists this long raises an alert, even if nothing fails.
const WAITING_MAX: Duration = Duration::from_secs(1800);

/// Minimum interval between warnings about a changed reason.
const WARNING_PAUSE: Duration = Duration::from_secs(60);

/// The backlog: closed files that are not archived yet.
#[derive(Clone, Debug, Default)]
pub struct Backlog {
    pub files: usize,
    /// Their total size.
    pub bytes: u64,
    /// The oldest file.
    pub first: Option<String>,
    /// The last commit time of the oldest file for which it is known, in Unix microseconds.
    pub since_us: Option<u64>,
}

impl Backlog {
    /// Computes the backlog among the nodes' `files`. Until the storage has been listed, the
    /// position in the Raft log is used.
    pub fn among(files: &[ListedFile], archive: &Archive, status: &Status) -> Backlog {
        let (seen, mut number) = (archive.seen(), status.first_scn.number().saturating_sub(1));
        let mut waiting = Backlog::default();
        for listed in &files[..files.len().saturating_sub(1)] {
            number += listed.gtids.count();
            let is_archived = match &seen {
                Some(seen) => seen.inventory.get(&listed.file.name).is_some(),
                None => Some(number) <= last_archived(status),
            };
            if !is_archived {
                waiting.files += 1;
                waiting.bytes += listed.bytes;
                waiting
                    .first
                    .get_or_insert_with(|| listed.file.name.clone());
                waiting.since_us = waiting.since_us.or(listed.last_commit_us);
            }
        }
        waiting
    }

    fn because(&self, why: &str) -> String {
        let since = self.since_us.map_or_else(String::new, |us| {
            format!(" since {:.19}Z", timestamp::text(us))
        });
        match (&self.first, self.files) {
            (None, _) => why.to_owned(),
            (Some(first), 1) => format!("{first} waits{since}: {why}"),
            (Some(first), files) => format!("{first} and {} more wait{since}: {why}", files - 1),
        }
    }
}

/// Runs the archive tasks from the moment an archive is configured until the node stops.
pub async fn watch(dumps: LocalDumps, requests: Arc<NodeHandle>, cluster: Uuid) {
    let archive = dumps.archive().clone();
    while archive.settings().is_none() {
        sleep(PAUSE).await;
    }
    let shared = Arc::<Shared>::default();
    os::spawn(
        "archive",
        Archiver::new(dumps, requests.clone(), cluster, shared.clone()).run(),
    );
    tokio::join!(
        list(&archive, &requests),
        report(&archive, &requests, &shared)
    );
}

async fn list(archive: &Archive, requests: &NodeHandle) {
    let (mut listed, mut at) = (None, Instant::now());
    while let Some(status) = requests.next_status().await {
        let is_settled = archive.seen().is_some() && ARCHIVE_WAITING.load(Ordering::Relaxed) == 0;
        let longest = if is_settled {
            LISTED_MAX
        } else {
            LISTED_WAITING_MAX
        };
        let now = Some((archive.settings(), last_archived(&status), status.first));
        if listed != now || at.elapsed() >= longest {
            if let Err(text) = archive.list(&status).await {
                // The leader reports the error, and so does every dump that needs the archive.
                debug!("{text}");
            }
            (listed, at) = (now, Instant::now());
        }
        sleep(PAUSE).await;
    }
}

async fn report(archive: &Archive, requests: &NodeHandle, shared: &Shared) {
    let (mut files, mut listed, mut told) = (Vec::new(), None, None::<String>);
    let (mut rested, mut warned) = (Instant::now(), Instant::now());
    while let Some(status) = requests.next_status().await {
        let now = Some((status.first, status.binlog.file.clone()));
        if listed != now
            && let Ok(all) = requests.files().await
        {
            (files, listed) = (all, now);
        }
        let waiting = archive
            .settings()
            .map(|_| Backlog::among(&files, archive, &status))
            .unwrap_or_default();
        shared.throttle.set(
            waiting.bytes,
            &status.retention,
            status.quiet_ms,
            status.disk.state == DiskState::Ok,
        );
        if waiting.files == 0 {
            rested = Instant::now();
        }
        let since_s = waiting
            .since_us
            .map(|us| os::unix_time().saturating_sub(us / 1_000_000));
        ARCHIVE_WAITING.store(waiting.files, Ordering::Relaxed);
        ARCHIVE_WAITING_S.store(
            since_s.unwrap_or(rested.elapsed().as_secs()),
            Ordering::Relaxed,
        );
        let is_slow = status.role == NodeRole::Leader && rested.elapsed() >= WAITING_MAX;
        let slow = is_slow.then(|| "the upload has not caught up for half an hour".to_owned());
        let trouble = shared
            .error
            .borrow()
            .clone()
            .or(slow)
            .map(|why| waiting.because(&why));
        match (&told, &trouble) {
            (_, Some(text))
                if told.is_none() || told != trouble && warned.elapsed() >= WARNING_PAUSE =>
            {
                warn!("the archive is behind: {text}");
                warned = Instant::now();
            }
            (Some(_), None) if status.role == NodeRole::Leader => info!("binlog is archived again"),
            _ => {}
        }
        if told != trouble {
            requests.report_archive_error(trouble.clone()).await;
            told = trouble;
        }
        sleep(PAUSE).await;
    }
}
