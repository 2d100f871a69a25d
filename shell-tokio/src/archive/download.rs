//! Downloads a file from the archive. Each block is verified before any of it is returned.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use futures_util::stream::{self, BoxStream};
use futures_util::{FutureExt, StreamExt};
use kingbus_core::archive::Manifest;
use object_store::{GetOptions, GetResultPayload, ObjectStoreExt};
use sha2::{Digest, Sha256};
use tokio::time::sleep;

use super::blocks::{self, BLOCK_BYTES_MAX, Table};
use super::{ArchiveError, Bucket};
use crate::metrics::counters::{ARCHIVE_READ_BYTES, ARCHIVE_READERS};
use crate::metrics::gauge::CountGuard;
use crate::os;
use crate::secret::archive_key::sealed_len;
use crate::secret::hex;

/// Maximum number of concurrent downloads. Each uses about 8 MiB of memory on its way to a client.
const READERS_MAX: usize = 32;

/// Maximum number of consecutive requests that return no data, and the delay between them.
const TRIES_MAX: u32 = 3;
const PAUSE: Duration = Duration::from_millis(200);

/// Read size for a directory archive.
const DIRECTORY_BYTES: u64 = 1 << 20;

/// Downloads one file block by block. An interrupted response is resumed where it ended.
pub struct Download {
    bucket: Bucket,
    file: Arc<Manifest>,
    /// The object's size, once known, and the number of bytes received.
    size: Option<u64>,
    received: u64,
    body: BoxStream<'static, object_store::Result<Bytes>>,
    /// Received bytes that do not yet form a complete block.
    packed: BytesMut,
    table: Table,
    /// Uncompressed bytes returned so far.
    bytes: u64,
    digest: Option<Sha256>,
    _counted: CountGuard<'static>,
}

impl Download {
    /// Creates a download for a reader, without sending a request yet.
    pub fn new(bucket: &Bucket, file: &Arc<Manifest>) -> Result<Download, ArchiveError> {
        if ARCHIVE_READERS.load(Ordering::Relaxed) >= READERS_MAX {
            let text =
                format!("{READERS_MAX} clients read the archive here already: try again later");
            return Err(ArchiveError::Unavailable(text));
        }
        Ok(Download {
            digest: None,
            ..Download::with_digest(bucket, file)?
        })
    }

    /// Creates a download that also verifies the manifest's SHA-256 at the end.
    pub fn with_digest(bucket: &Bucket, file: &Arc<Manifest>) -> Result<Download, ArchiveError> {
        bucket.check_key(file).map_err(ArchiveError::Unavailable)?;
        Ok(Download {
            bucket: bucket.clone(),
            file: file.clone(),
            size: None,
            received: 0,
            body: stream::empty().boxed(),
            packed: BytesMut::new(),
            table: Table::default(),
            bytes: 0,
            digest: Some(Sha256::new()),
            _counted: CountGuard::new(&ARCHIVE_READERS),
        })
    }

    /// Returns the next block, or `None` at the expected end of the file.
    pub async fn next(&mut self) -> Result<Option<Vec<u8>>, ArchiveError> {
        if self.bytes >= self.file.bytes {
            return self.end().await.map(|()| None);
        }
        let len_of = if self.file.key.is_some() {
            sealed_len
        } else {
            blocks::packed_len
        };
        let len = loop {
            if let Some(len) = len_of(&self.packed) {
                break len;
            }
            if !self.receive().await? {
                return Err(self.corrupt());
            }
        };
        let (bucket, file, number) = (self.bucket.clone(), self.file.clone(), self.table.count());
        let (packed, mut digest) = (self.packed.split_to(len), self.digest.take());
        let unpacked = os::cpu_bound(move || {
            let mut keys = bucket.settings().keys.iter();
            let block = match file.key {
                Some(_) => {
                    blocks::unpack(&keys.find_map(|key| key.open((&file.name, number), &packed))?)?
                }
                None => blocks::unpack(&packed)?,
            };
            digest.iter_mut().for_each(|digest| digest.update(&block));
            Some((block, digest))
        });
        let Some((block, digest)) = unpacked.await.flatten() else {
            return Err(self.corrupt());
        };
        self.digest = digest;
        self.table.add(len, block.len());
        self.bytes += block.len() as u64;
        ARCHIVE_READ_BYTES.fetch_add(block.len() as u64, Ordering::Relaxed);
        Ok(Some(block))
    }

    async fn end(&mut self) -> Result<(), ArchiveError> {
        while self.receive().await? {}
        let is_right = self.digest.take().is_none_or(|digest| {
            let table = if self.file.key.is_some() {
                Vec::new()
            } else {
                self.table.encode()
            };
            hex(&digest.finalize()) == self.file.sha256 && self.packed == table
        });
        match is_right && self.bytes == self.file.bytes {
            true => Ok(()),
            false => Err(self.corrupt()),
        }
    }

    /// Waits for more data. Returns false at the end of the object, or if too much has arrived
    /// without a complete block.
    async fn receive(&mut self) -> Result<bool, ArchiveError> {
        let mut last_error = ArchiveError::Unavailable(self.bucket.failed(
            &self.file.name,
            "read",
            "answers end too early",
        ));
        for tries in 0..=TRIES_MAX {
            if self.size.is_some_and(|size| self.received >= size)
                || self.packed.len() > BLOCK_BYTES_MAX
            {
                return Ok(false);
            }
            match self.body.next().await {
                Some(Ok(bytes)) => {
                    self.received += bytes.len() as u64;
                    self.packed.extend_from_slice(&bytes);
                    return Ok(true);
                }
                Some(Err(error)) => last_error = self.bucket.read_error(&self.file.name, &error),
                None => {}
            }
            self.body = stream::empty().boxed();
            if tries == TRIES_MAX {
                break;
            } else if tries > 0 {
                sleep(PAUSE).await;
            }
            if let Err(error) = self.request().await {
                last_error = self.bucket.read_error(&self.file.name, &error);
            }
        }
        Err(last_error)
    }

    async fn request(&mut self) -> object_store::Result<()> {
        let (store, path) = (&self.bucket.store, self.bucket.path_of(&self.file));
        let size = match self.size {
            Some(size) => size,
            None => *self.size.insert(store.head(&path).await?.size),
        };
        let options = GetOptions {
            range: Some((self.received..size).into()),
            ..GetOptions::default()
        };
        let mut got = store.get_opts(&path, options).await?;
        self.body = match got.payload {
            GetResultPayload::Stream(body) => body,
            // Streaming the file would wake a thread for every 8 KiB.
            GetResultPayload::File(..) => {
                got.range.end = got.range.end.min(self.received + DIRECTORY_BYTES);
                got.bytes().into_stream().boxed()
            }
        };
        Ok(())
    }

    fn corrupt(&self) -> ArchiveError {
        let what = format!(
            "it is damaged, behind {} of its {} bytes",
            self.bytes, self.file.bytes
        );
        ArchiveError::Lost(self.bucket.failed(&self.file.name, "read", what))
    }
}
