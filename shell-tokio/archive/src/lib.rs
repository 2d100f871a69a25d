//! Reads and writes the archive: the binlog files and backups in object storage. See
//! docs/internals/archive.md.
//!
//! ```text
//! leader      archiver ──> Upload ──> NAME.zst ──> read back ──> NAME.json
//! each node   Archive: the manifests ──> archive dump ──> Download ──> Replay ──> client
//! ```

mod backup_download;
mod backups;
pub mod blocks;
pub mod bucket;
mod credentials;
mod download;
mod error;
mod foreign_names;
mod listing;
mod locate;
mod location;
mod manifests;
mod read_failures;
mod repair_copies;
mod retries;
mod settings;
mod summaries;
mod upload;
mod view;

use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use kingbus_api::refusal::{ErrorCode, Refusal};
use kingbus_api::search::{FoundTransaction, SearchKey};
use kingbus_api::status::Status;
use kingbus_archive::{
    Backlog, Backup, Extent, Interest, ListingSchedule, LogState, Lookup, Recovery, RetainedStart,
    SummaryPolicy,
};
use kingbus_binlog::gtid::GtidSet;
use kingbus_binlog::scn::Scn;
use kingbus_cdc::resume::{self, ResumeError};
use kingbus_node::io::ListedFile;
use kingbus_platform::config::{self, Config};
use kingbus_platform::metrics::counters::ArchiveGauges;
use kingbus_platform::os;
use kingbus_store::node::handle::{NODE_UNRESPONSIVE, NodeHandle};
use kingbus_store::node::subscriptions::Subscription;
use tokio::sync::watch::Receiver;
use tokio::time::Instant;

pub use self::backup_download::BackupDownload;
pub use self::backups::BackupUpload;
pub use self::bucket::Bucket;
pub use self::download::Download;
pub use self::error::{ArchiveError, ObjectFault};
pub use self::location::check_mounted;
pub use self::manifests::Manifests;
use self::read_failures::ReadFailures;
pub use self::repair_copies::serve_repair_copies;
pub use self::upload::Upload;
pub use self::view::Listing;

/// This node's view of the archive. The default value has no archive configured.
#[derive(Default)]
pub struct Archive {
    config: Option<Receiver<Arc<Config>>>,
    /// Locked while the storage is being listed.
    opened: tokio::sync::Mutex<Option<Opened>>,
    seen: Mutex<Option<Listing>>,
    /// Tasks to wake after each listing.
    listeners: Mutex<Vec<Subscription>>,
    failures: Arc<ReadFailures>,
    gauges: Mutex<ArchiveGauges>,
}

struct Opened {
    bucket: Bucket,
    manifests: Manifests,
    schedule: ListingSchedule,
    since: Instant,
}

impl Archive {
    /// Creates a view that follows configuration reloads.
    pub fn new(config: Receiver<Arc<Config>>) -> Archive {
        Archive {
            config: Some(config),
            ..Archive::default()
        }
    }

    /// Returns the archive configuration, or `None` if there is no archive.
    pub fn settings(&self) -> Option<config::Archive> {
        self.config.as_ref()?.borrow().archive.clone()
    }

    pub fn gauges(&self) -> MutexGuard<'_, ArchiveGauges> {
        locked(&self.gauges)
    }

    /// Returns the latest listing without blocking.
    pub fn seen(&self) -> Option<Listing> {
        let settings = self.settings()?;
        locked(&self.seen)
            .clone()
            .filter(|seen| *seen.bucket.settings() == settings)
    }

    /// Returns a listing made after the latest purge, or `None` if there is no archive.
    pub async fn current(&self, status: &Status) -> Result<Option<Listing>, ArchiveError> {
        match self.seen().filter(|seen| seen.is_current(status)) {
            Some(seen) => Ok(Some(seen)),
            None => self.refresh(status, Interest::Recent).await,
        }
    }

    /// Lists the whole storage again. Returns `None` if there is no archive.
    pub async fn list(&self, status: &Status) -> Result<Option<Listing>, ArchiveError> {
        self.refresh(status, Interest::All).await
    }

    /// Like [`list`](Self::list), but may leave out what is of no interest.
    pub async fn refresh(
        &self,
        status: &Status,
        interest: Interest,
    ) -> Result<Option<Listing>, ArchiveError> {
        let mut opened = self.opened.lock().await;
        let Some(settings) = self.settings() else {
            return Ok(None);
        };
        let Opened {
            bucket,
            manifests,
            schedule,
            since,
        } = match &mut *opened {
            Some(known) if *known.bucket.settings() == settings => known,
            other => other.insert(Opened {
                bucket: Bucket::with_failures(&settings, self.failures.clone())?,
                manifests: Manifests::default(),
                schedule: ListingSchedule::default(),
                since: Instant::now(),
            }),
        };
        if bucket.has_old_credentials() {
            *bucket = bucket.reopen()?;
        }
        let (log, now_ms) = (LogState::from(status), since.elapsed().as_millis() as u64);
        manifests.use_summaries(summary_policy(&settings, &log));
        let extent = match self.seen().filter(|_| !self.is_listing_stale()) {
            Some(seen) => schedule.extent(interest, &seen.contents, &log, now_ms),
            None => Extent::all(),
        };
        let mut is_full = extent == Extent::all();
        let mut contents = manifests.update_within(bucket, &extent, usize::MAX).await?;
        if !is_full && schedule.is_unexpected(&contents, &log) {
            contents = manifests.update(bucket, usize::MAX).await?;
            is_full = true;
        }
        if is_full {
            schedule.listed_all(&contents, &log, since.elapsed().as_millis() as u64);
        }
        if contents.is_empty() && log.archived > Some(0) {
            return Err(ArchiveError::Empty {
                url: settings.url.to_string(),
            });
        }
        let seen = Listing {
            bucket: bucket.clone(),
            inventory: contents.closed().clone(),
            contents: Arc::new(contents),
            first_file: status.first_file.clone(),
            is_full,
            full_at: (self.seen().filter(|_| !is_full))
                .map_or_else(Instant::now, |seen| seen.full_at),
            number: locked(&self.seen)
                .as_ref()
                .map_or(0, |last| last.number + 1),
        };
        *locked(&self.seen) = Some(seen.clone());
        locked(&self.listeners).iter().for_each(Subscription::wake);
        Ok(Some(seen))
    }

    /// Returns the clone whose name `is_wanted`, or without that the newest good one.
    pub async fn find_clone(
        &self,
        status: &Status,
        is_wanted: Option<impl Fn(&str) -> bool>,
    ) -> Result<(Bucket, Arc<Backup>), ArchiveError> {
        let missing = || {
            let text = "The archive has no such clone backup that is good. See `kingbus backups list`, and \
                take one with `kingbus backups create --method clone`.";
            Refusal::new(ErrorCode::NotFound, text)
        };
        let log = LogState::from(status);
        let mut listing = self
            .refresh(status, Interest::Recent)
            .await?
            .ok_or_else(missing)?;
        if let Some(is_wanted) = is_wanted {
            let mut all = listing
                .contents
                .backups()
                .finished()
                .iter()
                .map(|listed| &listed.backup);
            let found =
                all.find(|backup| backup.recorded_clone.is_some() && is_wanted(&backup.name));
            return Ok((listing.bucket, found.ok_or_else(missing)?.clone()));
        }
        // The recipient is erased, so the binlog after the backup must be there now. A loss leads to a
        // full listing.
        let recovery = Recovery::new(&listing.contents, Some(&log));
        let newest = recovery.newest_good_clone().ok_or_else(missing)?;
        if let Some(file) = recovery
            .first_needed_file(newest)
            .filter(|_| !listing.is_full)
        {
            let interest = Interest::Since(file.to_owned());
            listing = self.refresh(status, interest).await?.ok_or_else(missing)?;
        }
        let found = Recovery::new(&listing.contents, Some(&log)).newest_good_clone();
        Ok((listing.bucket, found.ok_or_else(missing)?.clone()))
    }

    /// Wakes this subscriber after each listing.
    pub fn wake_on_listing(&self, subscription: Subscription) {
        locked(&self.listeners).push(subscription);
    }

    /// Wakes this subscriber when a download has found an object missing or corrupt.
    pub fn wake_on_stale_listing(&self, subscription: Subscription) {
        self.failures.wake_on_change(subscription);
    }

    /// Whether a download has found an object missing or corrupt since the latest listing.
    pub fn is_listing_stale(&self) -> bool {
        self.failures.is_listing_stale()
    }

    /// Returns the closed files among the node's `files` that are not archived yet.
    pub fn backlog(&self, files: &[ListedFile], log: &LogState) -> Backlog {
        let listing = self.seen();
        Backlog::among(files, listing.as_ref().map(|seen| &*seen.contents), log)
    }

    /// Extends the binlog range in `status` back to include the archived files.
    pub fn extend_start(&self, status: &mut Status) {
        if let Some(seen) = self.seen() {
            let RetainedStart { purged, scn, file } =
                seen.inventory.extend_start(&RetainedStart::from(&*status));
            (status.purged, status.first_scn, status.first_file) = (purged, scn, file);
        }
    }

    /// Returns the GTID set up to and including the transaction `scn`. The outer error is
    /// transient.
    pub async fn executed_through(
        &self,
        requests: &NodeHandle,
        status: &Status,
        scn: Scn,
    ) -> Result<Result<GtidSet, ResumeError>, Refusal> {
        if let Some(mut known) = resume::behind(status, scn).transpose() {
            let start = RetainedStart::from(status);
            let has_older = |seen: &Listing| !seen.inventory.before(&start).is_empty();
            if let Err(ResumeError::Purged(text)) = &mut known
                && self.seen().is_some_and(|seen| has_older(&seen))
            {
                *text += ". Older binlog is in the archive, but a gap follows it: see `kingbus archive list`";
            }
            return Ok(known);
        }
        let found = self.find(requests, SearchKey::Scn(scn)).await?;
        Ok(resume::executed_through_found(scn, found))
    }

    /// Locates a transaction on the nodes or in the archive.
    pub async fn find(
        &self,
        requests: &NodeHandle,
        search_key: SearchKey,
    ) -> Result<FoundTransaction, Refusal> {
        let here = requests.find(search_key).await;
        let status = requests.status().await;
        let status = status.ok_or_else(|| Refusal::unavailable(NODE_UNRESPONSIVE))?;
        let may_be_older = match (&here, search_key) {
            (Ok(found), _) => found.is_first && !status.purged.is_empty(),
            (Err(_), SearchKey::Gtid(gtid)) => status.purged.contains(&gtid),
            (Err(_), SearchKey::Scn(scn)) => scn.number() < status.first_scn.number(),
            (Err(_), SearchKey::Time(_)) => status.scn.number() < status.first_scn.number(),
        };
        if !may_be_older {
            return here;
        }
        let Some(listing) = self.current(&status).await.map_err(Refusal::unavailable)? else {
            return here;
        };
        let oldest = RetainedStart::from(&*status);
        let inventory =
            listing.expanded(|inventory| Some(inventory.locate(search_key, &oldest)?.0));
        let inventory = inventory.await.map_err(Refusal::unavailable)?;
        let Some((file, has_earlier)) = inventory.locate(search_key, &oldest) else {
            let is_first = inventory.extend_start(&oldest).purged == oldest.purged;
            return here.map(|found| FoundTransaction { is_first, ..found });
        };
        let (mut lookup, mut download) = (
            Lookup::new(search_key, file.clone()),
            Download::new(&listing.bucket, file).map_err(Refusal::unavailable)?,
        );
        while let Some(block) = download.next().await.map_err(Refusal::unavailable)? {
            if let Some(mut found) = lookup
                .take(&block)
                .map_err(|text| Refusal::unavailable(format!("{}: {text}", file.name)))?
            {
                found.is_first &= !has_earlier;
                return Ok(found);
            }
        }
        Err(Refusal::unavailable(format!(
            "The transaction is missing from {} in the archive. Run `kingbus verify`.",
            file.name
        )))
    }
}

pub fn summary_policy(settings: &config::Archive, log: &LogState) -> SummaryPolicy {
    let expiry_s = settings
        .keep_s
        .map(|keep_s| os::unix_time().saturating_sub(keep_s));
    SummaryPolicy {
        first_stored: log.start.file.clone(),
        expiry_s: expiry_s.unwrap_or(0),
    }
}

fn locked<T>(shared: &Mutex<T>) -> MutexGuard<'_, T> {
    shared.lock().unwrap_or_else(PoisonError::into_inner)
}
