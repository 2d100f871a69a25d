//! Archives closed binlog files and deletes expired ones, on the leader. Progress is derived from
//! the storage's contents, so a new leader resumes where the last one stopped.

mod throttle;
mod upload;
pub mod watch;

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use kingbus_core::api::search::SearchKey;
use kingbus_core::api::states::NodeRole;
use kingbus_core::api::status::Status;
use kingbus_core::archive::{FORMAT, FileScanner, Manifest, RetainedStart};
use kingbus_core::base::types::Index;
use kingbus_core::binlog::gtid::{GtidSet, Uuid};
use kingbus_core::binlog::scn::Scn;
use kingbus_core::log::state::consumers::{ARCHIVE, Consumer, ConsumerChange};
use kingbus_core::node::port::ListedFile;
use object_store::PutMode;
use sha2::{Digest, Sha256};
use tokio::time::{Instant, sleep};
use tracing::info;

use self::throttle::Throttle;
use self::upload::Upload;
pub use self::watch::{Backlog, watch};
use crate::archive::{Archive, ArchiveError, Bucket, Download, Listing, last_archived};
use crate::metrics::counters::ARCHIVED_BYTES;
use crate::node::handle::{NODE_UNRESPONSIVE, NodeHandle};
use crate::os::{self, timestamp};
use crate::replicas::local_dump::{LocalDumps, LocalFile};
use crate::secret::archive_key::Key;
use crate::secret::hex;

/// Polling interval, and the delay after a failure.
const PAUSE: Duration = Duration::from_millis(500);
const PAUSE_FAILED: Duration = Duration::from_secs(2);

/// The delay doubles up to this limit while an upload keeps failing, since each attempt transfers
/// the file again.
const PAUSE_FAILED_MAX: Duration = Duration::from_secs(60);

/// Delay after the storage refuses a delete, as it does under an object lock.
const PAUSE_LOCKED: Duration = Duration::from_secs(3600);

/// State shared by the archiver and the task that reports its backlog.
#[derive(Default)]
struct Shared {
    /// Why the last round failed.
    error: tokio::sync::watch::Sender<Option<String>>,
    throttle: Throttle,
}

struct Archiver {
    shared: Arc<Shared>,
    archive: Arc<Archive>,
    dumps: LocalDumps,
    requests: Arc<NodeHandle>,
    cluster: Uuid,
    /// A separate client, so that readers' connections never wait for this thread.
    bucket: Option<Bucket>,
    /// The state at the start of the last completed round.
    done: Option<RoundState>,
    deletes_from: Instant,
    /// Upload attempts since the last success.
    tries: u32,
}

/// The state that a round depends on. A round has nothing to do unless it changes.
#[derive(PartialEq)]
struct RoundState {
    term: u64,
    files: (Option<String>, String),
    archived: Option<usize>,
    last_archived: Option<u64>,
}

impl Archiver {
    fn new(
        dumps: LocalDumps,
        requests: Arc<NodeHandle>,
        cluster: Uuid,
        shared: Arc<Shared>,
    ) -> Archiver {
        let archive = dumps.archive().clone();
        Archiver {
            shared,
            archive,
            dumps,
            requests,
            cluster,
            bucket: None,
            done: None,
            tries: 0,
            deletes_from: Instant::now(),
        }
    }

    /// Runs until the node stops.
    async fn run(mut self) {
        os::set_background_priority();
        while let Some(status) = self.requests.next_status().await {
            let trouble = match status.role == NodeRole::Leader && self.archive.settings().is_some()
            {
                true => self.round(&status).await.err(),
                false => None,
            };
            let pause = if trouble.is_some() {
                PAUSE_FAILED_MAX
                    .min(PAUSE_FAILED * 2_u32.saturating_pow(self.tries.saturating_sub(1)))
            } else {
                PAUSE
            };
            self.shared.error.send_replace(trouble);
            sleep(pause).await;
        }
    }

    async fn round(&mut self, status: &Status) -> Result<(), String> {
        let situation = RoundState {
            term: status.term,
            files: (status.first_file.clone(), status.binlog.file.clone()),
            archived: self.archive.seen().map(|seen| seen.inventory.files().len()),
            last_archived: last_archived(status),
        };
        let is_opened =
            self.bucket.as_ref().map(Bucket::settings) == self.archive.settings().as_ref();
        if is_opened && self.done.as_ref() == Some(&situation) {
            return Ok(());
        }
        self.done = None;
        if situation.last_archived.is_none() && status.first_file.is_some() {
            // Pin the binlog from now on, even if the storage never responds.
            self.note(Scn(0), Index(status.first)).await?;
        }
        let Some(seen) = self.archive.list(status).await? else {
            return Ok(());
        };
        let bucket = match &self.bucket {
            Some(bucket) if bucket.settings() == seen.bucket.settings() => bucket.clone(),
            Some(_) | None => self
                .bucket
                .insert(Bucket::open(seen.bucket.settings())?)
                .clone(),
        };
        let seen = Listing { bucket, ..seen };
        self.archive_all(&seen, status).await?;
        self.expire(&seen, status).await?;
        self.done = Some(situation);
        Ok(())
    }

    async fn archive_all(&mut self, seen: &Listing, status: &Status) -> Result<(), String> {
        let Listing {
            bucket, inventory, ..
        } = seen;
        if inventory.is_of_other_history(&status.executed) {
            return Err(bucket.conflict_error("binlog"));
        }
        // A node with a different key would write files that no other node can read.
        inventory
            .files()
            .last()
            .map_or(Ok(()), |last| bucket.check_key(last))?;
        let files = self.requests.files().await?;
        let (mut before, mut number) = (
            status.purged.clone(),
            status.first_scn.number().saturating_sub(1),
        );

        for (listed, next) in files.iter().zip(files.iter().skip(1)) {
            let name = &listed.file.name;
            number += listed.gtids.count();
            let known = inventory.get(name);
            if known.is_some_and(|known| !known.gtids.contains_set(&listed.gtids)) {
                return Err(bucket.conflict_error(name));
            }
            if known.is_none()
                || inventory.get(&next.file.name).is_none()
                || files.last() == Some(next)
            {
                let now = self.requests.status().await.ok_or(NODE_UNRESPONSIVE)?;
                let is_same = now.first == status.first
                    && self.archive.settings().as_ref() == Some(bucket.settings());
                if now.role != NodeRole::Leader || !is_same {
                    // The state has changed. The next round handles it.
                    break;
                }
                let scn = self.scn(status, number).await?;
                if known.is_none() {
                    check_mounted(seen).await?;
                    self.tries += 1;
                    self.archive_file(bucket, self.manifest(bucket, listed, &before, scn))
                        .await?;
                    self.tries = 0;
                }
                self.note(scn, next.file.first).await?;
            }
            before.union(&listed.gtids);
        }
        self.archive.list(status).await.map(|_| ())
    }

    /// Returns the SCN of the transaction with this sequence number.
    async fn scn(&self, status: &Status, number: u64) -> Result<Scn, String> {
        let meant = Scn::new(status.first_scn.generation(), number);
        match number < status.first_scn.number() {
            true => Ok(meant),
            false => Ok(self.requests.find(SearchKey::Scn(meant)).await?.scn),
        }
    }

    /// Records in the Raft log that everything before `entry` is archived.
    async fn note(&self, scn: Scn, entry: Index) -> Result<(), String> {
        let consumer = Consumer {
            name: ARCHIVE.to_owned(),
            scn,
            entry,
            reported_unix_s: os::unix_time(),
        };
        let last_archived = self.requests.consume(ConsumerChange::Is(consumer)).await;
        last_archived.map_err(|text| format!("binlog is not kept for the archive: {text}"))
    }

    /// Builds the part of a manifest that is known before the file is read.
    fn manifest(
        &self,
        bucket: &Bucket,
        listed: &ListedFile,
        before: &GtidSet,
        scn: Scn,
    ) -> Manifest {
        Manifest {
            format: FORMAT,
            cluster: self.cluster,
            name: listed.file.name.clone(),
            scn,
            before: before.clone(),
            gtids: listed.gtids.clone(),
            key: bucket.settings().keys.first().map(Key::fingerprint),
            ..Manifest::default()
        }
    }

    async fn archive_file(&self, bucket: &Bucket, file: Manifest) -> Result<(), String> {
        // An earlier leader may have uploaded the data, and an object lock may forbid overwriting
        // it.
        let is_there = bucket.has(&bucket.path_of(&file)).await?;
        let file = self
            .copy(bucket, &file, Some(PutMode::Create).filter(|_| !is_there))
            .await?;
        match self.read_back(Download::with_digest(bucket, &file)?).await {
            Err(ArchiveError::Lost(_)) if bucket.has_manifest(&file.name).await? => {
                return Err(bucket.conflict_error(&file.name));
            }
            Err(ArchiveError::Lost(_)) => {
                self.copy(bucket, &file, Some(PutMode::Overwrite)).await?;
                self.read_back(Download::with_digest(bucket, &file)?)
                    .await?;
            }
            read => read?,
        }
        bucket.put_manifest(&file).await?;
        info!("{} is archived: {} bytes", file.name, file.bytes);
        ARCHIVED_BYTES.fetch_add(file.bytes, Ordering::Relaxed);
        self.shared.error.send_replace(None);
        Ok(())
    }

    async fn read_back(&self, mut download: Download) -> Result<(), ArchiveError> {
        while let Some(block) = download.next().await? {
            self.shared.throttle.rest(block.len()).await;
        }
        Ok(())
    }

    /// Reads the file to complete its manifest, and uploads it if `mode` is given.
    async fn copy(
        &self,
        bucket: &Bucket,
        file: &Manifest,
        mode: Option<PutMode>,
    ) -> Result<Arc<Manifest>, String> {
        let mut upload = mode.map(|mode| Upload::new(bucket, file, mode));
        let read = self.read(file, &mut upload).await;
        if let (Err(_), Some(upload)) = (&read, upload) {
            upload.give_up().await;
        }
        read.map(Arc::new)
            .map_err(|text| bucket.failed(&file.name, "archived", text))
    }

    async fn read(&self, file: &Manifest, upload: &mut Option<Upload>) -> Result<Manifest, String> {
        let mut own = LocalFile::open(&self.dumps, "the archive", &file.name)?;
        let (mut survey, mut digest) = (FileScanner::default(), Sha256::new());
        while let Some(bytes) = own.next().await? {
            survey.take(&bytes)?;
            digest.update(&bytes);
            if let Some(upload) = upload {
                upload.take(&bytes).await?;
            }
            self.shared.throttle.rest(bytes.len()).await;
        }
        survey.finish(&file.gtids)?;
        if let Some(upload) = upload {
            upload.finish().await?;
        }
        Ok(Manifest {
            bytes: survey.bytes,
            sha256: hex(&digest.finalize()),
            whole: survey.is_whole(),
            first_commit: survey.commits_us.map(|(first, _)| timestamp::text(first)),
            last_commit: survey.commits_us.map(|(_, last)| timestamp::text(last)),
            ..file.clone()
        })
    }

    async fn expire(&mut self, seen: &Listing, status: &Status) -> Result<(), String> {
        let keep_s = seen.bucket.settings().keep_s.unwrap_or(u64::MAX);
        let expired = seen
            .inventory
            .expired(&RetainedStart::from(status), os::unix_time(), keep_s);
        let Some(last) = expired
            .last()
            .filter(|_| self.deletes_from <= Instant::now())
        else {
            return Ok(());
        };
        match seen.bucket.delete_up_to(last).await {
            Ok(()) => info!(
                "{} and the files before it have expired, and left the archive",
                last.name
            ),
            Err(text) => {
                info!("files that have expired stay for another hour: {text}");
                self.deletes_from = Instant::now() + PAUSE_LOCKED;
            }
        }
        self.archive.list(status).await.map(|_| ())
    }
}

/// Checks that the listed archive is still there. An unmounted disk leaves its mount point behind.
async fn check_mounted(seen: &Listing) -> Result<(), String> {
    match seen.inventory.files().last() {
        Some(last) if !seen.bucket.has_manifest(&last.name).await? => {
            Err(seen.bucket.failed(&last.name, "read", "it is gone"))
        }
        Some(_) | None => Ok(()),
    }
}
