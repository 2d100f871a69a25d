//! A file on its way out of the archive. No byte of a block is given out before the block is verified.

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
use super::key::sealed_len;
use super::{Bucket, Trouble, hex};
use crate::metrics::counters::{ARCHIVE_READ_BYTES, ARCHIVE_READERS};
use crate::metrics::gauge::Counted;
use crate::os;

/// Files that are read at once. Each takes about 8 MiB of memory on its way to a client.
const READERS_MAX: usize = 32;

/// Requests in a row that bring no byte, and the pause between them.
const TRIES_MAX: u32 = 3;
const PAUSE: Duration = Duration::from_millis(200);

/// Read from a folder at once.
const FOLDER_BYTES: u64 = 1 << 20;

/// One file, block by block. A broken answer is asked for again from where it ended.
pub struct Download {
    bucket: Bucket,
    file: Arc<Manifest>,
    /// The object's length, once it is known, and how much of it came.
    size: Option<u64>,
    received: u64,
    body: BoxStream<'static, object_store::Result<Bytes>>,
    /// What came, and is no whole block yet.
    packed: BytesMut,
    table: Table,
    /// Of the file, so far.
    bytes: u64,
    digest: Option<Sha256>,
    _counted: Counted<'static>,
}

impl Download {
    /// For a reader. Nothing is sent yet.
    pub fn new(bucket: &Bucket, file: &Arc<Manifest>) -> Result<Download, Trouble> {
        if ARCHIVE_READERS.load(Ordering::Relaxed) >= READERS_MAX {
            let text =
                format!("{READERS_MAX} clients read the archive here already: try again later");
            return Err(Trouble::Away(text));
        }
        Ok(Download {
            digest: None,
            ..Download::proving(bucket, file)?
        })
    }

    /// One that proves at the end that the bytes have the SHA-256 of the manifest.
    pub fn proving(bucket: &Bucket, file: &Arc<Manifest>) -> Result<Download, Trouble> {
        bucket.check_key(file).map_err(Trouble::Away)?;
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
            _counted: Counted::new(&ARCHIVE_READERS),
        })
    }

    /// The next block. None: the file has ended, as it should.
    pub async fn next(&mut self) -> Result<Option<Vec<u8>>, Trouble> {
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
                return Err(self.damaged());
            }
        };
        let (bucket, file, number) = (self.bucket.clone(), self.file.clone(), self.table.count());
        let (packed, mut digest) = (self.packed.split_to(len), self.digest.take());
        let unpacked = os::computing(move || {
            let mut keys = bucket.given().keys.iter();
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
            return Err(self.damaged());
        };
        self.digest = digest;
        self.table.add(len, block.len());
        self.bytes += block.len() as u64;
        ARCHIVE_READ_BYTES.fetch_add(block.len() as u64, Ordering::Relaxed);
        Ok(Some(block))
    }

    async fn end(&mut self) -> Result<(), Trouble> {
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
            false => Err(self.damaged()),
        }
    }

    /// Waits for more of the object. False: there is none, or too much has come without a block.
    async fn receive(&mut self) -> Result<bool, Trouble> {
        let mut trouble = Trouble::Away(self.bucket.failed(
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
                Some(Err(error)) => trouble = self.bucket.unread(&self.file.name, &error),
                None => {}
            }
            self.body = stream::empty().boxed();
            if tries == TRIES_MAX {
                break;
            } else if tries > 0 {
                sleep(PAUSE).await;
            }
            if let Err(error) = self.request().await {
                trouble = self.bucket.unread(&self.file.name, &error);
            }
        }
        Err(trouble)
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
            // As a stream, it would wake a thread for each 8 KiB.
            GetResultPayload::File(..) => {
                got.range.end = got.range.end.min(self.received + FOLDER_BYTES);
                got.bytes().into_stream().boxed()
            }
        };
        Ok(())
    }

    fn damaged(&self) -> Trouble {
        let what = format!(
            "it is damaged, behind {} of its {} bytes",
            self.bytes, self.file.bytes
        );
        Trouble::Lost(self.bucket.failed(&self.file.name, "read", what))
    }
}
