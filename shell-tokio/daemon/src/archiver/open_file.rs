//! Uploads what the open binlog file has gained since its last upload.

use kingbus_archive::{Manifest, ObjectKind, OpenStep, Part};
use kingbus_mysql_port::local_dump::LocalFile;

use super::archive_file::{CLIENT, FileArchiver, PartUpload, Summary};
use crate::archiver::error::ArchiverError;

/// The summary of the bytes that were uploaded last. It saves reading the file from its start.
#[derive(Default)]
pub(super) struct OpenFile(Option<Summary>);

impl OpenFile {
    /// Stores a new part, and returns the completed `draft`.
    pub(super) async fn store(
        &mut self,
        files: &FileArchiver<'_>,
        step: &OpenStep<'_>,
        draft: &Manifest,
    ) -> Result<Manifest, ArchiverError> {
        let resumed = match step.base.filter(|base| base.key == draft.key) {
            Some(base) => self.resume(files, base).await,
            None => Ok(None),
        };
        let (mut summary, kept) = match resumed.map_err(|error| files.failed(draft, error))? {
            Some(summary) => (summary, step.kept_parts()),
            None => (Summary::default(), &[][..]),
        };
        let mut upload = PartUpload::new(files.bucket, draft, ObjectKind::Part);
        let written = copy(files, draft, kept, &mut summary, &mut upload).await;
        let part = Part {
            end: summary.scanner.position(),
            ..upload.finish(written, files, draft).await?
        };
        let file = Manifest {
            parts: [kept, &[part]].concat(),
            ..summary.describe(draft)
        };
        self.0 = Some(summary);
        Ok(file)
    }

    /// Returns the summary of the archived bytes, unless the node's file starts with different ones.
    async fn resume(
        &mut self,
        files: &FileArchiver<'_>,
        base: &Manifest,
    ) -> Result<Option<Summary>, ArchiverError> {
        if let Some(cached) = self.0.take().filter(|one| one.sha256() == base.sha256) {
            return Ok(Some(cached));
        }
        let mut own = LocalFile::open(files.dumps, CLIENT, &base.name)?;
        let mut summary = Summary::default();
        while summary.scanner.bytes < base.bytes
            && let Some(bytes) = own.next().await?
        {
            let len = (base.bytes - summary.scanner.bytes).min(bytes.len() as u64);
            summary.take(&bytes[..len as usize])?;
        }
        Ok(Some(summary).filter(|summary| summary.sha256() == base.sha256))
    }
}

/// Uploads everything after the `kept` parts, and extends the summary by what is new.
async fn copy(
    files: &FileArchiver<'_>,
    draft: &Manifest,
    kept: &[Part],
    summary: &mut Summary,
    upload: &mut PartUpload,
) -> Result<(), ArchiverError> {
    let mut own = match kept.last() {
        Some(last) => LocalFile::open_at(files.dumps, CLIENT, &draft.name, last.end)?,
        None => LocalFile::open(files.dumps, CLIENT, &draft.name)?,
    };
    let mut offset: u64 = kept.iter().map(|part| part.bytes).sum();
    while let Some(bytes) = own.next().await? {
        let known = (summary.scanner.bytes - offset).min(bytes.len() as u64);
        summary.take(&bytes[known as usize..])?;
        upload.take(&bytes).await?;
        offset += bytes.len() as u64;
        files.throttle.rest(bytes.len()).await;
    }
    // More transactions may have arrived since the file was listed.
    let mut expected = summary.scanner.gtids.clone();
    expected.union(&draft.gtids);
    Ok(summary.scanner.finish(&expected)?)
}
