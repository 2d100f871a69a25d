//! Downloads a backup, and records in the archive what reading it has shown.

use kingbus_archive::{Backup, ObjectKind, ObjectName, Part};
use object_store::PutMode;

use crate::{ArchiveError, Bucket, Download, ObjectFault};

/// Verifies each block before it returns it, and the SHA-256 at the end of each piece.
pub struct BackupDownload<'a> {
    bucket: Bucket,
    backup: &'a Backup,
    /// The pieces that have not been read to their end.
    pieces: &'a [Part],
    current: Option<Download>,
}

impl<'a> BackupDownload<'a> {
    pub fn new(bucket: &Bucket, backup: &'a Backup) -> Result<BackupDownload<'a>, ArchiveError> {
        bucket.check_key_of(&backup.name, backup.key.as_ref())?;
        Ok(BackupDownload {
            bucket: bucket.retrying()?,
            backup,
            pieces: &backup.pieces,
            current: None,
        })
    }

    /// Returns the next block, or `None` at the end. It marks a piece that is corrupt.
    pub async fn next(&mut self) -> Result<Option<Vec<u8>>, ArchiveError> {
        while let Some((piece, later)) = self.pieces.split_first() {
            let download = self
                .current
                .get_or_insert_with(|| Download::of_piece(&self.bucket, self.backup, piece));
            match download.next().await {
                Ok(Some(block)) => return Ok(Some(block)),
                Ok(None) => (self.pieces, self.current) = (later, None),
                Err(error) if is_corruption(&error) => {
                    return Err(mark_corrupt(&self.bucket, self.backup, piece, error).await);
                }
                Err(error) => return Err(error),
            }
        }
        Ok(None)
    }
}

impl Bucket {
    /// Reads a backup, and records that it may replace older ones.
    pub async fn check_backup(&self, backup: &Backup) -> Result<(), ArchiveError> {
        let mut download = BackupDownload::new(self, backup)?;
        while download.next().await?.is_some() {}
        self.put_marker(backup.object(ObjectKind::Checked)).await
    }

    pub(crate) async fn put_marker(&self, name: ObjectName) -> Result<(), ArchiveError> {
        let written = self.put(&name, "\n".into(), PutMode::Overwrite).await;
        written.map_err(|error| self.write_error(&name, ObjectFault::from(&error)))
    }
}

/// A marked backup can expire, so a second read has to confirm the first. Returns the error to report.
async fn mark_corrupt(
    bucket: &Bucket,
    backup: &Backup,
    piece: &Part,
    error: ArchiveError,
) -> ArchiveError {
    let mut again = Download::of_piece(bucket, backup, piece);
    let confirmed = loop {
        match again.next().await {
            Ok(Some(_)) => {}
            Ok(None) => {
                let name = backup.object(ObjectKind::Piece(piece.id));
                return bucket.failed(format_args!("read {name}"), ObjectFault::CorruptInTransit);
            }
            Err(second) => break is_corruption(&second),
        }
    };
    if confirmed
        && let Err(also) = bucket
            .put_marker(backup.object(ObjectKind::Corrupt(piece.id)))
            .await
    {
        return ArchiveError::Unmarked {
            error: Box::new(error),
            also: Box::new(also),
        };
    }
    error
}

pub(crate) fn is_corruption(error: &ArchiveError) -> bool {
    matches!(
        error,
        ArchiveError::Request {
            fault: ObjectFault::Corrupt { .. },
            ..
        }
    )
}
