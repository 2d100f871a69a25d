//! Archives one binlog file: uploads it, reads it back, and then writes its manifest.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use kingbus_core::archive::{FileScanner, Manifest};
use object_store::PutMode;
use sha2::{Digest, Sha256};
use tracing::info;

use super::throttle::Throttle;
use super::upload::Upload;
use crate::archive::{ArchiveError, Bucket, Download};
use crate::metrics::counters::ARCHIVED_BYTES;
use crate::os::timestamp;
use crate::replicas::local_dump::{LocalDumps, LocalFile};
use crate::secret::hex;

/// Copies files from the node to the storage.
pub(super) struct FileArchiver<'a> {
    pub(super) dumps: &'a LocalDumps,
    pub(super) throttle: &'a Throttle,
}

impl FileArchiver<'_> {
    /// Archives the file that the partial manifest `file` describes.
    pub(super) async fn archive(&self, bucket: &Bucket, file: Manifest) -> Result<(), String> {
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
        Ok(())
    }

    async fn read_back(&self, mut download: Download) -> Result<(), ArchiveError> {
        while let Some(block) = download.next().await? {
            self.throttle.rest(block.len()).await;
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
        let mut own = LocalFile::open(self.dumps, "the archive", &file.name)?;
        let (mut scanner, mut digest) = (FileScanner::default(), Sha256::new());
        while let Some(bytes) = own.next().await? {
            scanner.take(&bytes)?;
            digest.update(&bytes);
            if let Some(upload) = upload {
                upload.take(&bytes).await?;
            }
            self.throttle.rest(bytes.len()).await;
        }
        scanner.finish(&file.gtids)?;
        if let Some(upload) = upload {
            upload.finish().await?;
        }
        Ok(Manifest {
            bytes: scanner.bytes,
            sha256: hex(&digest.finalize()),
            whole: scanner.is_whole(),
            first_commit: scanner.commits_us.map(|(first, _)| timestamp::text(first)),
            last_commit: scanner.commits_us.map(|(_, last)| timestamp::text(last)),
            ..file.clone()
        })
    }
}
