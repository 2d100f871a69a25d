//! Archives one closed binlog file: uploads it, reads it back, and then writes its manifest. The open
//! file and the schema history go through the same steps as a [`Part`].

use std::sync::atomic::Ordering;

use kingbus_archive::{FileScanner, Manifest, ObjectKind, ObjectName, Part};
use kingbus_archive_storage::{ArchiveError, Bucket, Download, Upload};
use kingbus_mysql_port::local_dump::{LocalDumps, LocalFile};
use kingbus_platform::metrics::counters::ARCHIVED_BYTES;
use kingbus_platform::os::{self, timestamp};
use object_store::PutMode;
use sha2::{Digest, Sha256};
use tracing::info;

use super::throttle::Throttle;
use crate::archiver::error::ArchiverError;

/// The name under which the status lists the archiver's dumps.
pub(super) const CLIENT: &str = "the archive";

/// Copies files from the node to the storage.
pub(super) struct FileArchiver<'a> {
    pub(super) dumps: &'a LocalDumps,
    pub(super) throttle: &'a Throttle,
    pub(super) bucket: &'a Bucket,
}

/// What is known of a file's bytes so far.
#[derive(Default)]
pub(super) struct Summary {
    pub(super) scanner: FileScanner,
    digest: Sha256,
}

impl Summary {
    pub(super) fn take(&mut self, bytes: &[u8]) -> Result<(), ArchiverError> {
        self.digest.update(bytes);
        Ok(self.scanner.take(bytes)?)
    }

    pub(super) fn sha256(&self) -> String {
        hex::encode(self.digest.clone().finalize())
    }

    /// Completes a manifest.
    pub(super) fn describe(&self, draft: &Manifest) -> Manifest {
        let commits_us = self.scanner.commits_us;
        Manifest {
            bytes: self.scanner.bytes,
            sha256: self.sha256(),
            whole: self.scanner.is_whole(),
            gtids: self.scanner.gtids.clone(),
            first_commit: commits_us.map(|(first, _)| timestamp::text(first)),
            last_commit: commits_us.map(|(_, last)| timestamp::text(last)),
            ..draft.clone()
        }
    }
}

impl FileArchiver<'_> {
    /// Stores the data of a file that has no manifest, and returns the completed `draft`.
    pub(super) async fn store(&self, draft: &Manifest) -> Result<Manifest, ArchiverError> {
        // An earlier leader may have uploaded the data, and an object lock may forbid overwriting
        // it.
        let exists = self.bucket.has(&draft.data_object()).await?;
        let file = self.copy(draft, (!exists).then_some(PutMode::Create));
        match self.verified(file.await?).await {
            Err(error) if error.is_lost() && self.bucket.has(&draft.object()).await? => {
                Err(error.into())
            }
            Err(error) if error.is_lost() => self.overwrite(draft).await,
            verified => Ok(verified?),
        }
    }

    /// Replaces the data of a file, unless it turns out to match the `stored` manifest.
    pub(super) async fn repair(
        &self,
        draft: &Manifest,
        stored: Option<&Manifest>,
    ) -> Result<Manifest, ArchiverError> {
        let file = match stored.filter(|stored| stored.key == draft.key) {
            Some(stored) => match self.verified(stored.clone()).await {
                Err(error) if error.is_lost() => self.overwrite(draft).await?,
                verified => verified?,
            },
            None => self.overwrite(draft).await?,
        };
        // A marker that stays is ignored, unless it is from the same second as the new data.
        let marker = ObjectName::corruption_marker(&draft.name);
        if let Err(error) = self.bucket.delete(&marker).await {
            info!("{error}");
        }
        Ok(file)
    }

    /// Stores the schema history, and then the manifest, which marks the file as archived.
    pub(super) async fn commit(
        &self,
        mut file: Manifest,
        schemas: Option<Vec<u8>>,
        mode: PutMode,
    ) -> Result<(), ArchiverError> {
        file.schemas = None;
        if let Some(history) = schemas {
            let mut part = PartUpload::new(self.bucket, &file, ObjectKind::Schemas);
            let written = part.take(&history).await;
            file.schemas = Some(part.finish(written, self, &file).await?);
        }
        self.bucket.put_manifest(&file, mode).await?;
        if !file.is_partial() {
            info!("Archived {} ({} bytes)", file.name, file.bytes);
            ARCHIVED_BYTES.fetch_add(file.bytes, Ordering::Relaxed);
        }
        Ok(())
    }

    pub(super) fn failed(&self, file: &Manifest, cause: ArchiverError) -> ArchiverError {
        ArchiverError::Store {
            file: file.name.clone(),
            url: self.bucket.settings().url.clone(),
            cause: Box::new(cause),
        }
    }

    async fn overwrite(&self, draft: &Manifest) -> Result<Manifest, ArchiverError> {
        let file = self.copy(draft, Some(PutMode::Overwrite)).await?;
        Ok(self.verified(file).await?)
    }

    async fn verified(&self, file: Manifest) -> Result<Manifest, ArchiveError> {
        let download = Download::of_upload(self.bucket, &file)?;
        Ok(Manifest {
            object_bytes: Some(self.read_back(download).await?),
            ..file
        })
    }

    /// Returns the object's size.
    async fn read_back(&self, mut download: Download) -> Result<u64, ArchiveError> {
        while let Some(block) = download.next().await? {
            self.throttle.rest(block.len()).await;
        }
        Ok(download.object_bytes())
    }

    /// Reads the file to complete its manifest, and uploads it if `mode` is given.
    async fn copy(
        &self,
        draft: &Manifest,
        mode: Option<PutMode>,
    ) -> Result<Manifest, ArchiverError> {
        let mut upload = mode.map(|mode| Upload::new(self.bucket, draft.data_object(), mode));
        let read = self.read(draft, &mut upload).await;
        if let (Err(_), Some(upload)) = (&read, upload) {
            upload.abort().await;
        }
        read.map_err(|error| self.failed(draft, error))
    }

    async fn read(
        &self,
        draft: &Manifest,
        upload: &mut Option<Upload>,
    ) -> Result<Manifest, ArchiverError> {
        let mut own = LocalFile::open(self.dumps, CLIENT, &draft.name)?;
        let mut summary = Summary::default();
        while let Some(bytes) = own.next().await? {
            summary.take(&bytes)?;
            if let Some(upload) = upload {
                upload.take(&bytes).await?;
            }
            self.throttle.rest(bytes.len()).await;
        }
        summary.scanner.finish(&draft.gtids)?;
        if let Some(upload) = upload {
            upload.finish().await?;
        }
        Ok(summary.describe(draft))
    }
}

/// Uploads an object under a new random ID.
pub(super) struct PartUpload {
    upload: Upload,
    kind: ObjectKind,
    part: Part,
    digest: Sha256,
}

impl PartUpload {
    pub(super) fn new(bucket: &Bucket, file: &Manifest, kind: fn(u32) -> ObjectKind) -> PartUpload {
        let id = os::random();
        PartUpload {
            upload: Upload::new(
                bucket,
                ObjectName::new(&file.name, kind(id)),
                PutMode::Create,
            ),
            kind: kind(id),
            part: Part {
                id,
                ..Part::default()
            },
            digest: Sha256::new(),
        }
    }

    pub(super) async fn take(&mut self, bytes: &[u8]) -> Result<(), ArchiverError> {
        self.part.bytes += bytes.len() as u64;
        self.digest.update(bytes);
        Ok(self.upload.take(bytes).await?)
    }

    /// Completes the upload and reads it back, or aborts it if `written` is an error.
    pub(super) async fn finish(
        mut self,
        written: Result<(), ArchiverError>,
        files: &FileArchiver<'_>,
        file: &Manifest,
    ) -> Result<Part, ArchiverError> {
        let finished = match written {
            Ok(()) => self.upload.finish().await.map_err(ArchiverError::from),
            Err(error) => Err(error),
        };
        if let Err(error) = finished {
            self.upload.abort().await;
            return Err(files.failed(file, error));
        }
        self.part.sha256 = hex::encode(self.digest.finalize());
        let download = Download::of_part(files.bucket, file, self.kind, &self.part)?;
        self.part.object_bytes = files.read_back(download).await?;
        Ok(self.part)
    }
}
