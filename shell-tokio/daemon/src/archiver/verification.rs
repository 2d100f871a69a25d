//! Reads archived files again on the leader, and tells the node whether a purge may proceed. It also
//! reads a backup before that replaces others.

use std::time::Duration;

use kingbus_api::status::Status;
use kingbus_archive::{Interest, LogState, Manifest, ObjectKind, ObjectName, Recovery, Verifier};
use kingbus_archive_storage::{ArchiveError, Bucket, Download, Listing};
use kingbus_base::types::Index;
use kingbus_node::io::ListedFile;
use kingbus_platform::os;
use tokio::time::sleep;
use tracing::{info, warn};

use super::Shared;
use crate::archiver::error::ArchiverError;

/// Delay after a failure, unless a purge is waiting.
const RETRY_DELAY: Duration = Duration::from_secs(60);

/// Delay after a backup could not be read, since each attempt may transfer most of it.
const BACKUP_RETRY_DELAY: Duration = Duration::from_secs(900);

/// Answers the node's requests, and after each listing reads the files that have been modified.
pub(super) async fn run(shared: &Shared) {
    let (mut verifier, mut requests) = (Verifier::default(), shared.node.purge_check.subscribe());
    requests.mark_changed();
    let mut has_failed = false;
    loop {
        let listed = async {
            if has_failed {
                sleep(RETRY_DELAY).await;
            }
            shared.verification.wait().await;
        };
        let before = tokio::select! {
            biased;
            _ = requests.changed() => *requests.borrow_and_update(),
            () = listed => None,
        };
        let Some(status) = shared.node.next_status().await else {
            return;
        };
        let error = verify(shared, &mut verifier, &status, before).await.err();
        has_failed = error.is_some();
        if let Some(before) = before {
            shared
                .node
                .report_archive_verified(before, error.map(|error| error.to_string()))
                .await;
        }
    }
}

/// A backup can take hours to read, for which no purge must wait.
pub(super) async fn check_backups(shared: &Shared) {
    loop {
        shared.backup_checks.wait().await;
        let Some(status) = shared.node.next_status().await else {
            return;
        };
        if let Err(error) = check_backup(shared, &status).await {
            warn!("{error}");
            if !error.is_lost() {
                sleep(BACKUP_RETRY_DELAY).await;
            }
        }
    }
}

async fn check_backup(shared: &Shared, status: &Status) -> Result<(), ArchiveError> {
    let log = LogState::from(status);
    let Some(Listing {
        bucket, contents, ..
    }) = shared.archive().seen().filter(|_| log.is_leader)
    else {
        return Ok(());
    };
    let (keep_s, recovery) = (
        bucket.settings().keep_s,
        Recovery::new(&contents, Some(&log)),
    );
    let Some(backup) = keep_s.and_then(|keep_s| recovery.backup_to_check(keep_s, os::unix_time()))
    else {
        return Ok(());
    };
    let _turn = shared.uploads.checking.acquire().await;
    info!("Reading {} before older backups expire", backup.name);
    let checked = bucket.reopen()?.check_backup(backup).await;
    shared.archive().refresh(status, Interest::Recent).await?;
    checked
}

async fn verify(
    shared: &Shared,
    verifier: &mut Verifier,
    status: &Status,
    before: Option<Index>,
) -> Result<(), ArchiverError> {
    let (archive, log) = (shared.archive(), LogState::from(status));
    let listing = match before {
        Some(_) => {
            let files = purged_files(&shared.node.files().await?, before);
            let names = files
                .iter()
                .map(|listed| ObjectName::new(&listed.file.name, ObjectKind::Manifest));
            archive
                .refresh(status, Interest::Files(names.collect()))
                .await?
        }
        None => archive.seen().filter(|_| log.is_leader),
    };
    let Some(Listing {
        bucket, contents, ..
    }) = listing
    else {
        return Ok(());
    };
    let (files, mut has_failed) = (shared.node.files().await?, false);
    let due = verifier.due(&contents, &files, before, shared.now_ms());
    let files = purged_files(&{ files }, before);
    for file in due {
        let _turn = shared.uploads.verifying.acquire().await;
        match read(&bucket, &file).await {
            Ok(()) => verifier.passed(&contents, &file, shared.now_ms()),
            Err(error) if !error.is_lost() => return Err(error.into()),
            Err(error) => {
                warn!("{error}");
                has_failed = true;
            }
        }
    }
    // A new listing includes what the downloads have found, and wakes the task that repairs it.
    let relisted = match has_failed {
        true => archive.list(status).await?,
        false => None,
    };
    let contents = relisted.map_or(contents, |listing| listing.contents);
    let Some(file) = before.and_then(|before| verifier.unverified(&contents, &files, before))
    else {
        return Ok(());
    };
    if let Some((scn, entry)) = log.rewind(&contents, &files) {
        shared.set_position(scn, entry).await?;
    }
    Err(ArchiverError::Unverified {
        file: file.to_string(),
    })
}

/// Returns the files before an entry, and the one that follows them.
fn purged_files(files: &[ListedFile], before: Option<Index>) -> Vec<ListedFile> {
    let count = files.partition_point(|listed| Some(listed.file.first) < before);
    files.iter().take(count + 1).cloned().collect()
}

async fn read(bucket: &Bucket, file: &Manifest) -> Result<(), ArchiveError> {
    let mut download = Download::with_digest(bucket, file)?;
    loop {
        match download.next().await {
            Ok(Some(_)) => {}
            Ok(None) => break,
            // The listing has shown that it exists and has the right size.
            Err(_) if download.is_cold() => return Ok(()),
            Err(error) => return Err(error),
        }
    }
    Download::schemas(bucket, file).await.map(drop)
}
