//! Writes backups and the records of drills, and parses them.

use std::sync::Arc;

use kingbus_archive::{Backup, Drill, ManifestRead, ObjectKind, ObjectName, Part};
use object_store::{ObjectStoreExt, PutMode};
use serde_json::Value;
use sha2::{Digest, Sha256};

use crate::{ArchiveError, Bucket, ObjectFault, Upload, manifests};

/// How much of a backup one object holds. Some services take only 1,000 parts of an upload.
const PIECE_BYTES: u64 = if cfg!(test) { 3 << 19 } else { 1 << 30 };

/// Uploads a backup of any size in bounded memory.
pub struct BackupUpload {
    bucket: Bucket,
    started: Backup,
    pieces: Vec<Part>,
    current: Option<Piece>,
}

struct Piece {
    upload: Upload,
    digest: Sha256,
    bytes: u64,
}

impl BackupUpload {
    /// Announces a backup, which keeps the binlog after its GTIDs from expiring.
    pub async fn start(bucket: &Bucket, mut backup: Backup) -> Result<BackupUpload, ArchiveError> {
        let bucket = bucket.retrying()?;
        backup.key = bucket.settings().keys.first().map(|key| key.fingerprint());
        bucket.put_backup(&backup, ObjectKind::Started).await?;
        Ok(BackupUpload {
            bucket,
            started: backup,
            pieces: Vec::new(),
            current: None,
        })
    }

    pub async fn take(&mut self, mut bytes: &[u8]) -> Result<(), ArchiveError> {
        while !bytes.is_empty() {
            let name = self.piece_name(self.pieces.len());
            let piece = self.current.get_or_insert_with(|| Piece {
                upload: Upload::new(&self.bucket, name.clone(), PutMode::Create),
                digest: Sha256::new(),
                bytes: 0,
            });
            let room = usize::try_from(PIECE_BYTES - piece.bytes).unwrap_or(usize::MAX);
            let (now, later) = bytes.split_at(bytes.len().min(room));
            bytes = later;
            piece.digest.update(now);
            piece.bytes += now.len() as u64;
            let written = piece.upload.take(now).await;
            written.map_err(|fault| self.bucket.write_error(&name, fault))?;
            if piece.bytes == PIECE_BYTES {
                self.end_piece().await?;
            }
        }
        Ok(())
    }

    /// Stores the rest of the data, and returns the manifest as far as it is known.
    pub async fn end(&mut self) -> Result<Backup, ArchiveError> {
        self.end_piece().await?;
        Ok(Backup {
            pieces: self.pieces.clone(),
            ..self.started.clone()
        })
    }

    /// Checks that all pieces are still there, and writes the manifest. The backup then exists.
    pub async fn commit(&self, backup: &Backup) -> Result<(), ArchiveError> {
        assert!(self.current.is_none() && backup.pieces == self.pieces);
        if !self.bucket.has(&backup.object(ObjectKind::Started)).await? {
            let backup = backup.name.clone();
            return Err(ArchiveError::Removed { backup });
        }
        for (number, piece) in self.pieces.iter().enumerate() {
            let name = self.piece_name(number);
            let stored = self.bucket.store.head(&self.bucket.path(&name)).await;
            let bytes = stored
                .map_err(|error| self.bucket.read_error(&name, &error))?
                .size;
            if bytes != piece.object_bytes {
                let why = format!("it has {bytes} bytes instead of {}", piece.object_bytes);
                let fault = ObjectFault::StoredCorrupt { why };
                return Err(self.bucket.write_error(&name, fault));
            }
        }
        self.bucket.put_backup(backup, ObjectKind::Backup).await
    }

    /// Deletes what it has written, as far as the storage allows. The leader deletes any rest later.
    pub async fn abort(mut self) {
        if let Some(piece) = self.current.take() {
            piece.upload.abort().await;
        }
        let pieces = (0..=self.pieces.len()).map(|number| self.piece_name(number));
        let names = [self.started.object(ObjectKind::Backup)]
            .into_iter()
            .chain(pieces)
            .chain([self.started.object(ObjectKind::Started)]);
        for name in names {
            if self.bucket.delete(&name).await.is_err() {
                return;
            }
        }
    }

    async fn end_piece(&mut self) -> Result<(), ArchiveError> {
        let name = self.piece_name(self.pieces.len());
        let Some(piece) = &mut self.current else {
            return Ok(());
        };
        let finished = piece.upload.finish().await;
        finished.map_err(|fault| self.bucket.write_error(&name, fault))?;
        self.pieces.push(Part {
            id: self.pieces.len() as u32,
            bytes: piece.bytes,
            sha256: hex::encode(piece.digest.finalize_reset()),
            object_bytes: piece.upload.object_bytes(),
            end: self.pieces.last().map_or(0, |last| last.end) + piece.bytes,
        });
        self.current = None;
        Ok(())
    }

    fn piece_name(&self, number: usize) -> ObjectName {
        self.started.object(ObjectKind::Piece(number as u32))
    }
}

impl Bucket {
    pub async fn put_drill(&self, drill: &Drill) -> Result<(), ArchiveError> {
        let name = ObjectName::new(&drill.name, ObjectKind::Drill);
        let text = serde_json::to_string_pretty(drill).expect("it has no maps");
        self.put_checked(&name, text, ManifestRead::Drill(Arc::new(drill.clone())))
            .await
    }

    async fn put_backup(&self, backup: &Backup, kind: ObjectKind) -> Result<(), ArchiveError> {
        let text = serde_json::to_string_pretty(backup).expect("it has no maps");
        let expected = ManifestRead::Backup(Arc::new(backup.clone()));
        self.put_checked(&backup.object(kind), text, expected).await
    }

    async fn put_checked(
        &self,
        name: &ObjectName,
        text: String,
        expected: ManifestRead,
    ) -> Result<(), ArchiveError> {
        let written = self.put(name, (text + "\n").into(), PutMode::Create).await;
        written.map_err(|error| self.write_error(name, ObjectFault::from(&error)))?;
        let stored = manifests::read(self, name, 0).await;
        if stored.map_err(|error| self.read_error(name, &error))? != expected {
            let why = "it reads back differently".to_owned();
            return Err(self.write_error(name, ObjectFault::StoredCorrupt { why }));
        }
        Ok(())
    }

    pub(crate) fn write_error(&self, name: &ObjectName, fault: ObjectFault) -> ArchiveError {
        self.failed(format_args!("write {name}"), fault)
    }
}

/// Parses a backup's manifest or a drill's record.
pub(crate) fn parse(json: Value, name: &ObjectName) -> Result<ManifestRead, String> {
    if name.kind == ObjectKind::Drill {
        let drill: Drill = serde_json::from_value(json).map_err(|error| error.to_string())?;
        if drill.name == name.file {
            return Ok(ManifestRead::Drill(Arc::new(drill)));
        }
    } else {
        let backup: Backup = serde_json::from_value(json).map_err(|error| error.to_string())?;
        if backup.belongs_in(name) {
            return Ok(ManifestRead::Backup(Arc::new(backup)));
        }
    }
    Err("its name or its pieces are wrong".to_owned())
}

#[cfg(test)]
mod tests {
    use kingbus_archive::FORMAT;
    use kingbus_platform::config;
    use kingbus_platform::secret::archive_key::Key;

    use super::*;
    use crate::{BackupDownload, Manifests};

    async fn download(bucket: &Bucket, backup: &Backup) -> Result<Vec<u8>, ArchiveError> {
        let (mut download, mut all) = (BackupDownload::new(bucket, backup)?, Vec::new());
        while let Some(block) = download.next().await? {
            all.extend(block);
        }
        Ok(all)
    }

    #[tokio::test]
    async fn backup_of_several_pieces_exists_only_while_all_of_them_do() {
        let data: Vec<u8> = (0..1_000_000_u32).flat_map(u32::to_le_bytes).collect();
        for keys in [Vec::new(), Key::all_in(&"ab".repeat(32)).expect("a key")] {
            let directory = tempfile::tempdir().expect("a directory");
            let mut settings =
                config::Archive::at(&directory.path().to_string_lossy()).expect("a path");
            settings.keys = keys;
            let bucket = Bucket::open(&settings).expect("opened");
            let listed = async || {
                let contents = Manifests::default().update(&bucket, 0).await;
                contents.expect("listed").backups().clone()
            };
            let draft = Backup {
                format: FORMAT,
                name: "b".to_owned(),
                ..Backup::default()
            };
            let mut upload = BackupUpload::start(&bucket, draft).await.expect("started");
            for part in data.chunks(700_001) {
                upload.take(part).await.expect("written");
            }
            let backup = upload.end().await.expect("written");
            assert_eq!(backup.pieces.len(), 3);
            assert!(listed().await.finished().is_empty());
            assert_eq!(listed().await.unfinished().len(), 1);

            upload.commit(&backup).await.expect("committed");
            assert_eq!(listed().await.finished()[0].corruption, None);
            assert!(download(&bucket, &backup).await.expect("read") == data);

            let [first, second] =
                [0, 1].map(|n| directory.path().join(format!("b.0000000{n}.piece")));
            std::fs::copy(first, &second).expect("copied");
            assert!(download(&bucket, &backup).await.is_err());
            let marker = directory.path().join("b.00000001.corrupt");
            std::fs::remove_file(marker).expect("it is marked");
            std::fs::remove_file(second).expect("removed");
            assert!(listed().await.finished()[0].corruption.is_some());
            assert!(upload.commit(&backup).await.is_err());

            std::fs::write(directory.path().join("b.00000003.piece#1"), "killed").expect("written");
            upload.abort().await;
            assert_eq!(directory.path().read_dir().expect("it exists").count(), 0);
        }
    }
}
