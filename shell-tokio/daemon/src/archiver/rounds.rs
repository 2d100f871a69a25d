//! Runs the rounds in which the leader uploads binlog and deletes what is no longer needed.

use std::sync::Arc;
use std::time::Duration;

use kingbus_api::search::SearchKey;
use kingbus_api::status::Status;
use kingbus_archive::{
    Archiver, Cleanup, Conflict, FORMAT, LastScn, LogState, Manifest, ObjectName, OpenStep,
    OtherWriter, Round, Step, Transfer, check_chain, check_owner,
};
use kingbus_archive_storage::{Bucket, Listing, ObjectFault, summary_policy};
use kingbus_base::version::Version;
use kingbus_binlog::gtid::{GtidSet, Uuid};
use kingbus_binlog::scn::Scn;
use kingbus_node::io::ListedFile;
use kingbus_platform::os;
use kingbus_platform::secret::archive_key::Key;
use object_store::PutMode;
use tokio::time::{Instant, sleep};
use tracing::{info, warn};

use super::Shared;
use super::archive_file::FileArchiver;
use super::open_file::OpenFile;
use crate::archiver::error::ArchiverError;

/// Minimum interval between rounds.
const ROUND_INTERVAL: Duration = Duration::from_millis(500);

/// A round deletes or summarizes for at most this long, so that it does not hold up the uploads.
const CLEANUP_MAX: Duration = Duration::from_secs(60);

/// Executes the decisions of [`Archiver`].
pub(super) struct Rounds {
    shared: Arc<Shared>,
    cluster: Uuid,
    archiver: Archiver,
    other_writer: OtherWriter,
    open_file: OpenFile,
    /// The objects that were written or deleted since the last listing.
    touched: Vec<ObjectName>,
    /// The full listing after which the summaries were last updated.
    summarized: Option<Instant>,
    /// A separate client, so that readers' connections never wait for this thread.
    bucket: Option<Bucket>,
}

impl Rounds {
    pub(super) fn new(shared: Arc<Shared>, cluster: Uuid) -> Rounds {
        Rounds {
            shared,
            cluster,
            archiver: Archiver::default(),
            other_writer: OtherWriter::default(),
            open_file: OpenFile::default(),
            touched: Vec::new(),
            summarized: None,
            bucket: None,
        }
    }

    /// Runs a round after each change and when the open file is due, and retries it until it
    /// succeeds.
    pub(super) async fn run(mut self) {
        let shared = self.shared.clone();
        while let Some(status) = shared.node.next_status().await {
            let error = self
                .round(&status)
                .await
                .err()
                .map(|error| error.to_string());
            let has_failed = error.is_some();
            shared.set_error(error.or_else(|| self.other_writer.warning(shared.now_ms())));
            if has_failed {
                sleep(Duration::from_millis(self.archiver.retry_ms())).await;
            } else {
                let wake_ms = self.archiver.wake_ms(shared.interval_ms(), shared.now_ms());
                sleep(ROUND_INTERVAL).await;
                let wake = shared.started + Duration::from_millis(wake_ms);
                shared.rounds.wait_until(wake).await;
            }
        }
    }

    async fn round(&mut self, status: &Status) -> Result<(), ArchiverError> {
        let shared = self.shared.clone();
        let Some(settings) = shared.archive().settings() else {
            return Ok(());
        };
        let is_reconfigured = self.bucket.as_ref().map(Bucket::settings) != Some(&settings);
        if is_reconfigured || !LogState::from(status).is_leader {
            self.other_writer = OtherWriter::default();
        }
        let seen = shared.archive().seen().map(|seen| seen.contents);
        let Some(round) = self.archiver.begin(
            status.into(),
            seen.as_deref(),
            is_reconfigured,
            shared.interval_ms(),
            shared.now_ms(),
        ) else {
            return Ok(());
        };
        if let Some(entry) = round.initial_pin() {
            shared.set_position(Scn(0), entry).await?;
        }
        let Some(listing) = self.list(status).await? else {
            return Ok(());
        };
        if settings.lacks_key && listing.contents.is_empty() {
            return Err(ArchiverError::NoKey);
        }
        let is_complete = self.upload_all(&round, &listing, status).await?;
        if let Some(listing) = self.list(status).await?.filter(|_| is_complete) {
            for cleanup in [Cleanup::Expired, Cleanup::Superseded] {
                self.clean_up(cleanup, &round, &listing, status).await?;
            }
            if let Err(error) = self.summarize(&round, &listing, status).await {
                info!("{error}. Retrying after the next full listing");
            }
            self.archiver.complete(round);
        }
        Ok(())
    }

    async fn list(&mut self, status: &Status) -> Result<Option<Listing>, ArchiverError> {
        let Some(mut listing) = self
            .shared
            .list_newest(status, self.touched.clone())
            .await?
        else {
            return Ok(None);
        };
        self.touched.clear();
        let bucket = self.bucket.take().filter(|bucket| {
            bucket.settings() == listing.bucket.settings() && !bucket.has_old_credentials()
        });
        listing.bucket = bucket.map_or_else(|| listing.bucket.reopen(), Ok)?;
        self.bucket = Some(listing.bucket.clone());
        self.other_writer
            .observe(&listing.contents, self.cluster, self.shared.now_ms());
        Ok(Some(listing))
    }

    /// Returns false if the round was cut short by a change that starts the next one.
    async fn upload_all(
        &mut self,
        round: &Round,
        listing: &Listing,
        status: &Status,
    ) -> Result<bool, ArchiverError> {
        let (contents, conflict) = (&*listing.contents, |one| conflict(listing, one));
        let files = self.shared.node.files().await?;
        let rewind = LogState::from(status).rewind(contents, &files);
        // While the list of all files is shared, the next request for it has to copy it.
        let (plan, files) = round.narrowed(contents, &{ files });
        if let Some((scn, entry)) = rewind
            && self.state_during(round, listing).await?.is_some()
        {
            self.shared.set_position(scn, entry).await?;
        }
        let uploads = self.shared.uploads.clone();
        for step in plan.steps(contents, &files) {
            let _turn = uploads.uploading.acquire().await;
            let Some(log) = self.state_during(round, listing).await? else {
                return Ok(false);
            };
            self.execute(step.map_err(conflict)?, listing, &log).await?;
        }
        let _turn = uploads.uploading.acquire().await;
        let Some(log) = self.state_during(round, listing).await? else {
            return Ok(false);
        };
        if let Some(step) = plan.open_step(contents, &files).map_err(conflict)? {
            self.upload_open_file(step, listing, &log).await?;
        }
        Ok(true)
    }

    /// Returns the node's state, or `None` if the round is outdated.
    async fn state_during(
        &self,
        round: &Round,
        listing: &Listing,
    ) -> Result<Option<LogState>, ArchiverError> {
        let status = self.shared.node.current_status().await?;
        let settings = self.shared.archive().settings();
        let is_configured = settings.as_ref() == Some(listing.bucket.settings());
        Ok(Some(LogState::from(&*status)).filter(|now| is_configured && round.is_current(now)))
    }

    async fn execute(
        &mut self,
        step: Step<'_>,
        listing: &Listing,
        log: &LogState,
    ) -> Result<(), ArchiverError> {
        let shared = self.shared.clone();
        let scn = match step.last {
            LastScn::Known(scn) => scn,
            LastScn::Search(scn) => shared.node.find(SearchKey::Scn(scn)).await?.scn,
        };
        if let Some(transfer) = step.transfer {
            let draft = Manifest {
                scn,
                ..self.draft(step.file, step.before, listing, log).await?
            };
            let files = shared.file_archiver(&listing.bucket);
            self.archiver.upload_started();
            let (file, mode) = match transfer {
                Transfer::New => (files.store(&draft).await?, PutMode::Create),
                Transfer::Repair => {
                    warn!(
                        "The archived copy of {} is lost or corrupt; repairing it",
                        draft.name
                    );
                    let stored = listing.inventory.get(&draft.name).map(|stored| &**stored);
                    (files.repair(&draft, stored).await?, PutMode::Overwrite)
                }
            };
            self.commit(&files, file, mode).await?;
        }
        // After a long upload, the position may belong to an archive that is no longer configured.
        let is_configured = shared
            .archive()
            .settings()
            .is_some_and(|now| now.url == listing.bucket.settings().url);
        match is_configured.then_some(step.pin) {
            Some(entry) => shared.set_position(scn, entry).await,
            None => Ok(()),
        }
    }

    async fn upload_open_file(
        &mut self,
        step: OpenStep<'_>,
        listing: &Listing,
        log: &LogState,
    ) -> Result<(), ArchiverError> {
        let shared = self.shared.clone();
        let draft = self.draft(step.file, step.before.clone(), listing, log);
        let (draft, files) = (draft.await?, shared.file_archiver(&listing.bucket));
        self.archiver.upload_started();
        let mut file = self.open_file.store(&files, &step, &draft).await?;
        let last = Scn(step.number_before + file.gtids.count());
        file.scn = shared.node.find(SearchKey::Scn(last)).await?.scn;
        self.commit(&files, file, PutMode::Create).await
    }

    /// Starts the manifest of a file, after checking that the file may be added to the archive.
    async fn draft(
        &self,
        file: &ListedFile,
        before: GtidSet,
        listing: &Listing,
        log: &LogState,
    ) -> Result<Manifest, ArchiverError> {
        let (bucket, contents) = (&listing.bucket, &*listing.contents);
        let draft = Manifest {
            format: FORMAT,
            cluster: self.cluster,
            name: file.file.name.clone(),
            before: before.into(),
            gtids: file.gtids.clone(),
            key: bucket.settings().keys.first().map(Key::fingerprint),
            ..Manifest::default()
        };
        check_owner(contents, self.cluster, log)
            .and_then(|()| check_chain(contents, &draft))
            .map_err(|one| conflict(listing, one))?;
        if let Some(last) = listing.inventory.files().last() {
            // A node with a different key would write files that no other node can read.
            bucket.check_key(last)?;
            // An unmounted disk leaves its mount point behind.
            if !bucket.has(&last.object()).await? {
                let action = format_args!("find {}", last.object());
                return Err(bucket.failed(action, ObjectFault::Disappeared).into());
            }
        }
        Ok(draft)
    }

    /// Completes an upload with the schema history, which by now covers the whole file.
    async fn commit(
        &mut self,
        files: &FileArchiver<'_>,
        file: Manifest,
        mode: PutMode,
    ) -> Result<(), ArchiverError> {
        let version = Version(self.shared.node.current_status().await?.cluster_version);
        let history = match self.shared.schemas.current(&self.shared.node).await {
            Ok(Some(history)) => {
                let encoded = self.shared.schemas.encode(&history, version).await;
                if encoded.is_none() {
                    warn!(
                        "Archiving {} without the schema history: it is too large",
                        file.name
                    );
                }
                encoded
            }
            Ok(None) => None,
            Err(text) if self.archiver.requires_schemas() => {
                return Err(files.failed(&file, text.into()));
            }
            Err(text) => {
                warn!("Archiving {} without the schema history: {text}", file.name);
                None
            }
        };
        self.touched.push(file.object());
        files.commit(file, history, mode).await?;
        self.archiver.upload_succeeded();
        self.shared
            .set_error(self.other_writer.warning(self.shared.now_ms()));
        Ok(())
    }

    async fn clean_up(
        &mut self,
        cleanup: Cleanup,
        round: &Round,
        listing: &Listing,
        status: &Status,
    ) -> Result<(), ArchiverError> {
        let mut names = self.deletions(cleanup, round, listing).await?;
        if !listing.is_full && cleanup.depends_on_backups(&names) {
            let current = self.shared.archive().list(status).await?;
            let Some(current) =
                current.filter(|one| one.bucket.settings() == listing.bucket.settings())
            else {
                return Ok(());
            };
            names = self.deletions(cleanup, round, &current).await?;
        }
        let (deadline, mut names) = (Instant::now() + CLEANUP_MAX, names.into_iter().peekable());
        while let Some(object) = names.next() {
            if let Err(text) = listing.bucket.delete(&object).await {
                info!("{text}. Retrying in an hour at the earliest");
                self.archiver.delete_failed(cleanup, self.shared.now_ms());
                break;
            }
            let ends_file = cleanup == Cleanup::Expired && object.is_manifest();
            if ends_file {
                info!("Deleted {} from the archive: it has expired", object.file);
            }
            if cleanup == Cleanup::Expired && names.peek().is_none() {
                self.archiver
                    .expired(&listing.contents, self.shared.now_ms());
            }
            let may_stop = ends_file && object.is_binlog();
            self.touched.push(object);
            if may_stop && Instant::now() >= deadline {
                break;
            }
        }
        if cleanup == Cleanup::Expired && !self.touched.is_empty() {
            self.list(status).await?;
        }
        Ok(())
    }

    /// Writes and deletes summaries, once after each full listing.
    async fn summarize(
        &mut self,
        round: &Round,
        listing: &Listing,
        status: &Status,
    ) -> Result<(), ArchiverError> {
        if self.summarized.replace(listing.full_at) == Some(listing.full_at) {
            return Ok(());
        }
        let (bucket, contents) = (&listing.bucket, &*listing.contents);
        let changes = contents.summary_changes(&summary_policy(bucket.settings(), &status.into()));
        let deadline = Instant::now() + CLEANUP_MAX;
        for (summary, files) in &changes.new {
            if Instant::now() >= deadline || self.owned_state(round, listing).await?.is_none() {
                return Ok(());
            }
            bucket.put_summary(summary, files).await?;
        }
        for name in &changes.outdated {
            if self.owned_state(round, listing).await?.is_some() {
                bucket.delete(name).await?;
            }
        }
        Ok(())
    }

    /// Like [`state_during`](Self::state_during), but also `None` if the archive has another history.
    async fn owned_state(
        &self,
        round: &Round,
        listing: &Listing,
    ) -> Result<Option<LogState>, ArchiverError> {
        let log = self.state_during(round, listing).await?;
        Ok(log.filter(|log| check_owner(&listing.contents, self.cluster, log).is_ok()))
    }

    async fn deletions(
        &self,
        cleanup: Cleanup,
        round: &Round,
        listing: &Listing,
    ) -> Result<Vec<ObjectName>, ArchiverError> {
        let contents = &*listing.contents;
        let Some(log) = self.owned_state(round, listing).await? else {
            return Ok(Vec::new());
        };
        let age = (listing.bucket.settings().keep_s, os::unix_time());
        Ok(self
            .archiver
            .deletions(cleanup, contents, &log, age, self.shared.now_ms()))
    }
}

fn conflict(listing: &Listing, conflict: Conflict) -> ArchiverError {
    let url = listing.bucket.settings().url.clone();
    ArchiverError::Conflict { url, conflict }
}
