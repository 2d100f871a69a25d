//! Reads and writes the summaries that stand for a thousand files each.

use std::collections::VecDeque;
use std::io::{self, BufRead, BufReader, Read, Write};
use std::sync::{Arc, Mutex};

use futures_util::{StreamExt, TryStreamExt, stream};
use kingbus_archive::{Inventory, Manifest, ManifestRead, ObjectKind, ObjectName, Summary};
use kingbus_binlog::gtid::GtidSet;
use kingbus_platform::os;
use object_store::{ObjectStoreExt, PutMode};
use tracing::info;

use crate::manifests::{FETCHES_MAX, parse, read};
use crate::{ArchiveError, Bucket, Listing, ObjectFault, locked};

/// A thousand manifests with GTID sets of 5,000 servers.
const COPY_BYTES_MAX: u64 = 256 << 20;

/// A change stream asks again after each file, so the files of this many summaries are kept.
const EXPANSIONS_MAX: usize = 4;

/// The summaries that were last used, with their files. The latest is first.
pub(crate) type Expansions = Mutex<VecDeque<(ObjectName, Vec<Arc<Manifest>>)>>;

impl Listing {
    /// Returns the inventory, with summaries replaced by their files until `find` returns none.
    pub async fn expanded(
        &self,
        find: impl Fn(&Inventory) -> Option<&Arc<Manifest>>,
    ) -> Result<Arc<Inventory>, ArchiveError> {
        let mut inventory = self.inventory.clone();
        while let Some(summary) = find(&inventory).filter(|one| one.is_summary()) {
            let files = self.bucket.files_of(summary).await?;
            inventory = Arc::new(inventory.expanded(summary, files));
        }
        Ok(inventory)
    }

    /// Returns the manifest of a closed file.
    pub async fn file(&self, name: &str) -> Result<Option<Arc<Manifest>>, ArchiveError> {
        let Some(found) = self.inventory.find(name) else {
            return Ok(None);
        };
        let files = self.bucket.files_of(found).await?;
        Ok(files.into_iter().find(|file| file.name == name))
    }
}

impl Bucket {
    /// Returns the manifests of the files in a summary, or else the manifest itself.
    pub async fn files_of(
        &self,
        entry: &Arc<Manifest>,
    ) -> Result<Vec<Arc<Manifest>>, ArchiveError> {
        let Some(summary) = &entry.summary else {
            return Ok(vec![entry.clone()]);
        };
        let name = entry.object();
        let known = locked(&self.expansions)
            .iter()
            .find(|(one, _)| *one == name)
            .cloned();
        let files = match known {
            Some((_, files)) => files,
            None => self.read_files(entry, summary).await?,
        };
        let mut expansions = locked(&self.expansions);
        expansions.retain(|(one, _)| *one != name);
        expansions.push_front((name, files.clone()));
        expansions.truncate(EXPANSIONS_MAX);
        Ok(files)
    }

    async fn read_files(
        &self,
        entry: &Manifest,
        summary: &Arc<Summary>,
    ) -> Result<Vec<Arc<Manifest>>, ArchiveError> {
        let copy = copy_of(entry, summary);
        if let Some(files) = self.read_copy(&copy, summary.clone()).await {
            return Ok(files);
        }
        info!(
            "Cannot read {copy} in the archive. Reading the manifest of each of its files instead"
        );
        let names = entry
            .files()
            .map(|(name, _)| ObjectName::new(name, ObjectKind::Manifest));
        let reads = stream::iter(Vec::from_iter(names)).map(|name| self.read_manifest(name));
        reads.buffered(FETCHES_MAX).try_collect().await
    }

    async fn read_copy(
        &self,
        copy: &ObjectName,
        summary: Arc<Summary>,
    ) -> Option<Vec<Arc<Manifest>>> {
        let got = self.store.get(&self.path(copy)).await.ok()?;
        let packed = got.bytes().await.ok()?;
        os::blocking(move || unpack(&packed, &summary)).await?
    }

    async fn read_manifest(&self, name: ObjectName) -> Result<Arc<Manifest>, ArchiveError> {
        match read(self, &name, 0).await {
            Ok(ManifestRead::Valid(file)) => Ok(file),
            Ok(_) => {
                self.failures.corrupt(&name);
                Err(self.failed(format_args!("read {name}"), ObjectFault::Undecodable))
            }
            Err(error) => Err(self.read_error(&name, &error)),
        }
    }

    /// Writes the copy of the manifests, and then the summary.
    pub async fn put_summary(
        &self,
        entry: &Manifest,
        files: &[Arc<Manifest>],
    ) -> Result<(), ArchiveError> {
        let summary = entry.summary.as_ref().expect("it is a summary");
        let packed = pack(files).expect("writing to memory succeeds");
        let text = serde_json::to_vec(entry).expect("a manifest is serializable");
        for (name, bytes) in [(copy_of(entry, summary), packed), (entry.object(), text)] {
            let written = self.put(&name, bytes.into(), PutMode::Create).await;
            written.map_err(|error| self.failed(format_args!("write {name}"), (&error).into()))?;
        }
        Ok(())
    }
}

fn copy_of(entry: &Manifest, summary: &Summary) -> ObjectName {
    ObjectName::new(
        &entry.object().file,
        ObjectKind::Manifests(summary.fingerprint),
    )
}

/// Compresses one manifest per line.
fn pack(files: &[Arc<Manifest>]) -> io::Result<Vec<u8>> {
    let mut encoder = zstd::Encoder::new(Vec::new(), 0)?;
    encoder.include_checksum(true)?;
    for file in files {
        let mut line = serde_json::to_vec(file)?;
        line.push(b'\n');
        encoder.write_all(&line)?;
    }
    encoder.finish()
}

fn unpack(packed: &[u8], summary: &Summary) -> Option<Vec<Arc<Manifest>>> {
    let decoder = zstd::Decoder::new(packed).ok()?;
    let mut lines = BufReader::new(decoder.take(COPY_BYTES_MAX)).split(b'\n');
    let mut common = Arc::<GtidSet>::default();
    let mut files = Vec::new();
    for (name, _) in &summary.files {
        let name = ObjectName::new(name, ObjectKind::Manifest);
        let ManifestRead::Valid(mut file) = parse(&lines.next()?.ok()?, &name, 0) else {
            return None;
        };
        Arc::make_mut(&mut file).before.share(&mut common);
        files.push(file);
    }
    // Reaching the end verifies the checksum.
    lines.next().is_none().then_some(files)
}
