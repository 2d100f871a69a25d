//! Downloads a file from the archive. Each block is verified before any of it is returned.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use futures_util::stream::{self, BoxStream};
use futures_util::{FutureExt, StreamExt};
use kingbus_archive::{Backup, Manifest, ObjectKind, ObjectName, Part};
use kingbus_base::version::Version;
use kingbus_platform::metrics::counters::{ARCHIVE_READ_BYTES, ARCHIVE_READERS};
use kingbus_platform::metrics::gauge::CountGuard;
use kingbus_platform::os;
use kingbus_platform::secret::archive_key::sealed_len;
use kingbus_schema::History;
use object_store::{Error, GetOptions, GetResultPayload, ObjectStoreExt};
use sha2::{Digest, Sha256};
use tokio::time::sleep;

use super::blocks::{self, BLOCK_BYTES_MAX, Table};
use super::bucket::is_cold;
use super::{ArchiveError, Bucket};
use crate::ObjectFault;
use crate::backup_download::is_corruption;
use crate::retries::OUTAGE_MAX;

/// Maximum number of concurrent downloads. Each uses about 8 MiB of memory on its way to a client.
const READERS_MAX: usize = 32;

/// Maximum number of consecutive requests that return no data, and the delay between them.
const TRIES_MAX: u32 = 3;
const PAUSE: Duration = Duration::from_millis(200);

/// A response that hangs takes a minute to fail.
const RETRYING_TRIES_MAX: u32 = (OUTAGE_MAX.as_secs() / 60) as u32;

/// Read size for a directory archive.
const DIRECTORY_BYTES: u64 = 1 << 20;

/// Downloads one file block by block.
pub struct Download {
    current: ObjectReader,
    /// The remaining parts of an open file, the last one first.
    later: Vec<ObjectReader>,
    marks_corruption: bool,
    _counted: CountGuard<'static>,
}

impl Download {
    /// Creates a download for a client, without sending a request yet.
    pub fn new(bucket: &Bucket, file: &Manifest) -> Result<Download, ArchiveError> {
        if ARCHIVE_READERS.load(Ordering::Relaxed) >= READERS_MAX {
            return Err(ArchiveError::Busy {
                readers: READERS_MAX,
            });
        }
        let mut download = Download::with_digest(bucket, file)?;
        download.current.digest = None;
        Ok(download)
    }

    /// Creates a download that also verifies the SHA-256 at the end of each object.
    pub fn with_digest(bucket: &Bucket, file: &Manifest) -> Result<Download, ArchiveError> {
        assert!(!file.is_summary(), "a summary has no data");
        bucket.check_key(file)?;
        let parts = file.parts.iter().rev();
        let mut later: Vec<_> = parts
            .map(|part| ObjectReader::of_part(bucket, file, ObjectKind::Part(part.id), part))
            .collect();
        let whole = || {
            ObjectReader::new(
                bucket,
                file.key.is_some(),
                file.data_object(),
                file.bytes,
                &file.sha256,
            )
        };
        Ok(Download {
            current: later.pop().unwrap_or_else(whole),
            later,
            marks_corruption: true,
            _counted: CountGuard::new(&ARCHIVE_READERS),
        })
    }

    /// Like [`with_digest`](Self::with_digest), for a caller that replaces corrupt data. A marker could have
    /// the same time as the replacement, and would then apply to it.
    pub fn of_upload(bucket: &Bucket, file: &Manifest) -> Result<Download, ArchiveError> {
        Ok(Download {
            marks_corruption: false,
            ..Download::with_digest(bucket, file)?
        })
    }

    /// Creates a download of one part or schema history of a file.
    pub fn of_part(
        bucket: &Bucket,
        file: &Manifest,
        kind: ObjectKind,
        part: &Part,
    ) -> Result<Download, ArchiveError> {
        bucket.check_key(file)?;
        Ok(Download {
            current: ObjectReader::of_part(bucket, file, kind, part),
            later: Vec::new(),
            marks_corruption: false,
            _counted: CountGuard::new(&ARCHIVE_READERS),
        })
    }

    /// Creates a download of one piece of a backup.
    pub(crate) fn of_piece(bucket: &Bucket, backup: &Backup, piece: &Part) -> Download {
        let name = backup.object(ObjectKind::Piece(piece.id));
        Download {
            current: ObjectReader::new(
                bucket,
                backup.key.is_some(),
                name,
                piece.bytes,
                &piece.sha256,
            ),
            later: Vec::new(),
            marks_corruption: false,
            _counted: CountGuard::new(&ARCHIVE_READERS),
        }
    }

    /// Downloads the schema history that was archived with a file, if any.
    pub async fn schemas(
        bucket: &Bucket,
        file: &Manifest,
    ) -> Result<Option<History>, ArchiveError> {
        let Some(part) = &file.schemas else {
            return Ok(None);
        };
        let mut download = Download::of_part(bucket, file, ObjectKind::Schemas(part.id), part)?;
        let mut bytes = Vec::new();
        while bytes.len() <= History::bytes_max(Version::LAST)
            && let Some(block) = download.next().await?
        {
            bytes.extend(block);
        }
        let undecodable = || {
            let action = format_args!("read {}", download.current.name);
            bucket.failed(action, ObjectFault::Undecodable)
        };
        History::decode(&bytes).map(Some).ok_or_else(undecodable)
    }

    /// Returns the next block, or `None` at the expected end of the file.
    pub async fn next(&mut self) -> Result<Option<Vec<u8>>, ArchiveError> {
        loop {
            match self.current.next().await {
                Ok(Some(block)) => return Ok(Some(block)),
                Ok(None) => {}
                Err(error) if !self.marks_corruption => return Err(error),
                Err(error) => return Err(self.current.mark_corrupt(error).await),
            }
            match self.later.pop() {
                Some(next) => self.current = next,
                None => return Ok(None),
            }
        }
    }

    /// Returns the bytes received of the last object: its size, once it has been read.
    pub fn object_bytes(&self) -> u64 {
        self.current.received
    }

    /// Whether the download failed because the object is in a cold storage class.
    pub fn is_cold(&self) -> bool {
        self.current.is_cold
    }
}

/// Reads one object. An interrupted response is resumed where it ended.
struct ObjectReader {
    bucket: Bucket,
    name: Arc<ObjectName>,
    is_encrypted: bool,
    /// The length and SHA-256 that the content must have.
    expected: (u64, String),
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
    is_cold: bool,
}

impl ObjectReader {
    fn new(
        bucket: &Bucket,
        is_encrypted: bool,
        name: ObjectName,
        bytes: u64,
        sha256: &str,
    ) -> Self {
        ObjectReader {
            bucket: bucket.clone(),
            name: Arc::new(name),
            is_encrypted,
            expected: (bytes, sha256.to_owned()),
            size: None,
            received: 0,
            body: stream::empty().boxed(),
            packed: BytesMut::new(),
            table: Table::default(),
            bytes: 0,
            digest: Some(Sha256::new()),
            is_cold: false,
        }
    }

    fn of_part(bucket: &Bucket, file: &Manifest, kind: ObjectKind, part: &Part) -> Self {
        let name = ObjectName::new(&file.name, kind);
        ObjectReader::new(bucket, file.key.is_some(), name, part.bytes, &part.sha256)
    }

    async fn next(&mut self) -> Result<Option<Vec<u8>>, ArchiveError> {
        if self.bytes >= self.expected.0 {
            return self.end().await.map(|()| None);
        }
        let is_encrypted = self.is_encrypted;
        let len_of = if is_encrypted {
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
        let (bucket, name, number) = (self.bucket.clone(), self.name.clone(), self.table.count());
        let (packed, mut digest) = (self.packed.split_to(len), self.digest.take());
        let unpacked = os::cpu_bound(move || {
            let (mut keys, context) = (bucket.settings().keys.iter(), name.encryption_context());
            let block = match is_encrypted {
                true => {
                    blocks::unpack(&keys.find_map(|key| key.open((&context, number), &packed))?)?
                }
                false => blocks::unpack(&packed)?,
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

    /// Tells later listings about a closed file that a second read also finds corrupt. Returns the error to
    /// report.
    async fn mark_corrupt(&mut self, error: ArchiveError) -> ArchiveError {
        let is_file = matches!(self.name.kind, ObjectKind::Plain | ObjectKind::Encrypted);
        if !is_file || !is_corruption(&error) {
            return error;
        }
        let (name, (bytes, sha256)) = (ObjectName::clone(&self.name), &self.expected);
        let mut again = ObjectReader::new(&self.bucket, self.is_encrypted, name, *bytes, sha256);
        loop {
            match again.next().await {
                Ok(Some(_)) => {}
                Ok(None) => return self.failed(ObjectFault::CorruptInTransit),
                Err(second) if is_corruption(&second) => break,
                Err(_) => return error,
            }
        }
        let marker = ObjectName::corruption_marker(&self.name.file);
        match self.bucket.put_marker(marker).await {
            Ok(()) => error,
            Err(also) => ArchiveError::Unmarked {
                error: Box::new(error),
                also: Box::new(also),
            },
        }
    }

    async fn end(&mut self) -> Result<(), ArchiveError> {
        while self.receive().await? {}
        if self.bytes != self.expected.0 {
            return Err(self.corrupt());
        }
        if let Some(digest) = self.digest.take() {
            let table = (!self.is_encrypted).then(|| self.table.encode());
            if hex::encode(digest.finalize()) != self.expected.1
                || self.packed != table.unwrap_or_default()
            {
                return Err(self.corrupt());
            }
            self.bucket.failures.intact(&self.name);
        }
        Ok(())
    }

    /// Waits for more data. Returns false at the end of the object, or if too much has arrived
    /// without a complete block.
    async fn receive(&mut self) -> Result<bool, ArchiveError> {
        let mut last_error = None;
        let tries_max = if self.bucket.is_retrying {
            RETRYING_TRIES_MAX
        } else {
            TRIES_MAX
        };
        for tries in 0..=tries_max {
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
                Some(Err(error)) => last_error = Some(error),
                None => {}
            }
            self.body = stream::empty().boxed();
            self.is_cold = last_error.as_ref().is_some_and(is_cold);
            if tries == tries_max || self.is_cold {
                break;
            } else if tries > 0 {
                sleep(PAUSE).await;
            }
            if let Err(error) = self.request().await {
                self.is_cold = is_cold(&error);
                last_error = Some(error);
                if self.bucket.is_retrying {
                    break;
                }
            }
        }
        if let Some(Error::NotFound { .. }) = last_error {
            self.bucket.failures.missing();
        }
        Err(match last_error {
            Some(error) => self.bucket.read_error(&self.name, &error),
            None => self.failed(ObjectFault::Truncated),
        })
    }

    async fn request(&mut self) -> object_store::Result<()> {
        let (store, path) = (&self.bucket.store, self.bucket.path(&self.name));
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

    fn failed(&self, fault: ObjectFault) -> ArchiveError {
        self.bucket
            .failed(format_args!("read {}", self.name), fault)
    }

    fn corrupt(&self) -> ArchiveError {
        self.bucket.failures.corrupt(&self.name);
        let (read, all) = (self.bytes, self.expected.0);
        self.failed(ObjectFault::Corrupt { read, all })
    }
}
