//! Uploads a file to the archive in bounded memory, regardless of its size.

use std::collections::VecDeque;

use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use kingbus_archive::ObjectName;
use kingbus_platform::os;
use object_store::{MultipartUpload, ObjectStoreExt, PutMode, PutPayloadMut};
use tokio::task::JoinSet;

use crate::blocks::{self, BLOCK_BYTES, Table};
use crate::{Bucket, ObjectFault};

/// Size of one upload part. S3 allows 10,000 parts, or 80 GB of compressed binlog.
const PART_BYTES: usize = 8 * BLOCK_BYTES;

/// Maximum number of blocks compressed, and of parts uploaded, concurrently.
const BLOCKS_MAX: usize = 2;
const PARTS_MAX: usize = 2;

pub struct Upload {
    bucket: Bucket,
    name: ObjectName,
    mode: PutMode,
    /// Data not yet compressed.
    block: Vec<u8>,
    /// Blocks being compressed, each with its uncompressed length.
    packing: VecDeque<(usize, BoxFuture<'static, Option<Vec<u8>>>)>,
    table: Table,
    /// The size of the object so far.
    object_bytes: u64,
    /// Data not yet sent.
    part: PutPayloadMut,
    /// The multipart upload, once there is more than one part.
    parts: Option<Box<dyn MultipartUpload>>,
    sending: JoinSet<object_store::Result<()>>,
}

impl Upload {
    /// Creates an upload. `mode` applies only to single-part objects; a multipart upload always
    /// overwrites.
    pub fn new(bucket: &Bucket, name: ObjectName, mode: PutMode) -> Upload {
        Upload {
            bucket: bucket.clone(),
            name,
            mode,
            block: Vec::new(),
            packing: VecDeque::new(),
            table: Table::default(),
            object_bytes: 0,
            part: PutPayloadMut::new(),
            parts: None,
            sending: JoinSet::new(),
        }
    }

    /// Appends the next bytes of the file.
    pub async fn take(&mut self, mut bytes: &[u8]) -> Result<(), ObjectFault> {
        while !bytes.is_empty() {
            let room = BLOCK_BYTES - self.block.len();
            let (now, later) = bytes.split_at(bytes.len().min(room));
            self.block.reserve_exact(room);
            self.block.extend_from_slice(now);
            bytes = later;
            if self.block.len() == BLOCK_BYTES {
                self.pack();
                self.packed(BLOCKS_MAX - 1).await?;
            }
        }
        Ok(())
    }

    /// Completes the upload, after which the object exists. The caller has to read it back.
    pub async fn finish(&mut self) -> Result<(), ObjectFault> {
        if !self.block.is_empty() {
            self.pack();
        }
        self.packed(0).await?;
        if self.bucket.settings().keys.is_empty() {
            self.put(self.table.encode())
                .await
                .map_err(|error| ObjectFault::from(&error))?;
        }
        self.complete()
            .await
            .map_err(|error| ObjectFault::from(&error))
    }

    /// Returns the size that the finished object must have.
    pub(crate) fn object_bytes(&self) -> u64 {
        self.object_bytes
    }

    /// Aborts the upload and deletes its parts, if the storage is still reachable.
    pub async fn abort(mut self) {
        self.sending.shutdown().await;
        if let Some(parts) = &mut self.parts {
            // The original error is the one to report.
            let _ = parts.abort().await;
        }
    }

    fn pack(&mut self) {
        let (block, bucket, name) = (
            std::mem::take(&mut self.block),
            self.bucket.clone(),
            self.name.encryption_context(),
        );
        let (len, number) = (block.len(), self.table.count() + self.packing.len());
        let packed = os::cpu_bound(move || {
            let packed = blocks::pack(&block).ok()?;
            Some(match bucket.settings().keys.first() {
                Some(key) => key.seal((&name, number), &packed),
                // Release the buffer's spare capacity.
                None => packed.into_boxed_slice().into(),
            })
        });
        self.packing
            .push_back((len, packed.map(Option::flatten).boxed()));
    }

    /// Waits until at most `left` blocks are being compressed.
    async fn packed(&mut self, left: usize) -> Result<(), ObjectFault> {
        while self.packing.len() > left {
            let (len, packed) = self.packing.pop_front().expect("there is one");
            let packed = packed.await.ok_or(ObjectFault::Compression)?;
            self.table.add(packed.len(), len);
            self.put(packed)
                .await
                .map_err(|error| ObjectFault::from(&error))?;
        }
        Ok(())
    }

    /// Appends to the current part. Some servers require all parts but the last to be the same
    /// size.
    async fn put(&mut self, bytes: Vec<u8>) -> object_store::Result<()> {
        self.object_bytes += bytes.len() as u64;
        let mut bytes = bytes::Bytes::from(bytes);
        while !bytes.is_empty() {
            if self.part.content_length() == PART_BYTES {
                self.send(PARTS_MAX - 1).await?;
            }
            self.part
                .push(bytes.split_to(bytes.len().min(PART_BYTES - self.part.content_length())));
        }
        Ok(())
    }

    /// Sends a part and waits until at most `left` are in flight.
    async fn send(&mut self, left: usize) -> object_store::Result<()> {
        let parts = match &mut self.parts {
            Some(parts) => parts,
            none => {
                let path = self.bucket.path(&self.name);
                none.insert(self.bucket.store.put_multipart(&path).await?)
            }
        };
        self.sending
            .spawn(parts.put_part(std::mem::take(&mut self.part).freeze()));
        while self.sending.len() > left {
            self.sending.join_next().await.expect("there is one")??;
        }
        Ok(())
    }

    async fn complete(&mut self) -> object_store::Result<()> {
        if self.parts.is_none() {
            let (all, mode) = (std::mem::take(&mut self.part).freeze(), self.mode.clone());
            return self.bucket.put(&self.name, all, mode).await;
        }
        self.send(0).await?;
        self.parts
            .as_mut()
            .expect("parts were sent")
            .complete()
            .await
            .map(|_| ())
    }
}
