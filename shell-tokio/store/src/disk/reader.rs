//! Reads stored bytes by span, from the hot cache, a recently read window of a segment, or the
//! file. Everything read from a file is verified against the record's checksums.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use bytes::Bytes;
use kingbus_base::types::Span;
use kingbus_log::error::LogError;
use kingbus_log::{RECORD_HEADER_LEN, check_body};
use kingbus_node::io::DiskInput;
use kingbus_platform::metrics::counters::READ_BYTES;
use kingbus_platform::os;

use super::cache::Cache;
use super::files::{self, Files};
use super::read_windows::{Buffer, Found, ReadGuard, WINDOWS_MAX, Windows, record_bytes, start_of};
use super::{DiskResponses, Stored};

/// The error for a span that is purged or corrupt. The node has already been notified.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Unreadable;

/// Reads spans. Cheap to clone.
#[derive(Clone, Debug)]
pub struct Reader {
    shared: Arc<Shared>,
    client: Option<Arc<Client>>,
}

/// Registers a sequential reader, for which readers ahead of it wait briefly.
#[derive(Debug)]
struct Client {
    number: u64,
    shared: Arc<Shared>,
}

impl Drop for Client {
    fn drop(&mut self) {
        self.shared.windows.left(self.number);
    }
}

#[derive(Debug)]
struct Shared {
    files: Arc<Files>,
    cache: Arc<Cache>,
    windows: Arc<Windows>,
    index_bytes: AtomicU64,
    answers: DiskResponses,
}

/// Read windows for many logs.
pub struct WindowPool(Windows);

impl Default for WindowPool {
    fn default() -> WindowPool {
        WindowPool(Windows::new(WINDOWS_MAX))
    }
}

impl WindowPool {
    pub fn reader(&self, files: Arc<Files>, cache: Arc<Cache>, answers: DiskResponses) -> Reader {
        Reader::with_pool(files, cache, answers, self.0.for_next_log())
    }
}

impl Reader {
    /// Creates a reader of `files` that reports corruption to `answers`.
    pub fn new(files: Arc<Files>, cache: Arc<Cache>, answers: DiskResponses) -> Reader {
        Reader::with_windows(files, cache, answers, WINDOWS_MAX)
    }

    fn with_windows(
        files: Arc<Files>,
        cache: Arc<Cache>,
        answers: DiskResponses,
        windows: usize,
    ) -> Reader {
        Reader::with_pool(files, cache, answers, Windows::new(windows))
    }

    fn with_pool(
        files: Arc<Files>,
        cache: Arc<Cache>,
        answers: DiskResponses,
        windows: Windows,
    ) -> Reader {
        let windows = Arc::new(windows);
        Reader {
            shared: Arc::new(Shared {
                files,
                cache,
                index_bytes: AtomicU64::new(0),
                windows,
                answers,
            }),
            client: None,
        }
    }

    /// Identifies the log within this process. The same span means other bytes in another log.
    pub fn log(&self) -> u64 {
        self.shared.windows.log
    }

    /// Returns the body at `span` if it was written recently.
    pub fn cached(&self, span: Span) -> Option<Stored> {
        match span.len {
            0 => Some(Stored::default()),
            _ => self.shared.cache.get(span),
        }
    }

    /// Returns a reader for the client with this ID.
    pub fn of_client(&self, number: u64) -> Reader {
        let shared = self.shared.clone();
        Reader {
            shared: shared.clone(),
            client: Some(Arc::new(Client { number, shared })),
        }
    }

    /// Returns the size of the index, which the index thread keeps up to date.
    pub fn index_bytes(&self) -> &AtomicU64 {
        &self.shared.index_bytes
    }

    /// Returns the cache of recent writes.
    pub fn cache(&self) -> &Arc<Cache> {
        &self.shared.cache
    }

    /// Returns the body at `span`, reading the file on another thread if necessary. Windows are
    /// scarce, so holding a body longer than it takes to send it stalls other readers.
    pub async fn read(&self, span: Span) -> Result<Stored, Unreadable> {
        if let Some(body) = self.cached(span) {
            return Ok(body);
        }
        let client = self.client.as_ref().map(|client| client.number);
        loop {
            match self.shared.windows.find(span, client) {
                Found::Body(body) => return Ok(body),
                // Completes when the other read finishes or is abandoned.
                Found::BeingRead(mut over) => drop(over.changed().await),
                Found::Unread(reading) => {
                    let buffer = self.shared.windows.buffer().await;
                    let read = self.shared.clone().load_window(span, buffer, reading);
                    return read.await.unwrap_or(Err(Unreadable));
                }
            }
        }
    }

    /// Prefetches the window containing `span`, unless it is already loaded or no slot is free.
    pub fn read_ahead(&self, span: Span) {
        let shared = &self.shared;
        if shared.cache.get(span).is_none()
            && let Found::Unread(reading) = shared.windows.find(span, None)
            && let Some(buffer) = shared.windows.try_buffer()
        {
            // A read error is reported when the span is requested later.
            drop(shared.clone().load_window(span, buffer, reading));
        }
    }

    /// Returns the body at `span`, blocking on the disk if necessary. If a slot is free, the body
    /// stays cached for a dump that starts inside it.
    pub fn read_blocking(&self, span: Span) -> Result<Bytes, Unreadable> {
        let shared = &self.shared;
        if let Some(body) = shared.cache.get(span).or_else(|| shared.windows.get(span)) {
            return Ok(body.bytes);
        }
        match shared.windows.try_buffer() {
            Some(buffer) => {
                let body = shared.read_window(span, buffer, record_bytes(span));
                body.map(|body| body.bytes)
            }
            None => shared.told(span, shared.read_single_record(span)),
        }
    }
}

impl Shared {
    /// Reads a window, even if the returned future is never polled. Waiters on `reading` resume as
    /// soon as it is loaded.
    fn load_window(
        self: Arc<Self>,
        span: Span,
        buffer: Buffer,
        reading: ReadGuard,
    ) -> impl Future<Output = Option<Result<Stored, Unreadable>>> {
        os::blocking(move || {
            let read = self.read_window(span, buffer, reading.len());
            drop(reading);
            read
        })
    }

    fn read_window(
        &self,
        span: Span,
        mut buffer: Buffer,
        len: usize,
    ) -> Result<Stored, Unreadable> {
        let read = self.read_file(span, &mut buffer.bytes, len);
        // A bad sector may lie after this record, so retry with the record alone.
        let read = read.or_else(|_| self.read_file(span, &mut buffer.bytes, record_bytes(span)));
        self.told(span, read.and_then(|()| self.windows.put(span, buffer)))
    }

    /// Reads only this body, without a window.
    fn read_single_record(&self, span: Span) -> Result<Bytes, LogError> {
        let mut bytes = Vec::new();
        let len = record_bytes(span);
        self.read_file(span, &mut bytes, len)?;
        if bytes.len() < len {
            return Err(LogError::Truncated);
        }
        let mut body = Bytes::from(bytes);
        let head = body.split_to(RECORD_HEADER_LEN as usize);
        check_body(span, &head, &body)?;
        Ok(body)
    }

    /// Reads `len` bytes from the start of this body's record.
    fn read_file(&self, span: Span, bytes: &mut Vec<u8>, len: usize) -> Result<(), LogError> {
        READ_BYTES.fetch_add(len as u64, Ordering::Relaxed);
        let file = self.files.get(span.segment);
        let read = file.and_then(|file| files::read_into(bytes, &file, start_of(span), len));
        read.map_err(|error| LogError::Disk(error.into()))
    }

    /// Reports a read error to the node, unless the segment is purged.
    fn told<T>(&self, span: Span, read: Result<T, LogError>) -> Result<T, Unreadable> {
        read.map_err(|what| {
            if !self.files.is_purged(span.segment) {
                let text = format!(
                    "segment {} is corrupt at offset {}: {what} ({})",
                    span.segment,
                    start_of(span),
                    self.files.path(span.segment).display()
                );
                // The corruption may be only in the page cache, or the file may have been replaced.
                if let Ok(file) = self.files.get(span.segment) {
                    os::uncache(&file, start_of(span), record_bytes(span));
                }
                self.files.close(span.segment);
                // The send fails only if the node has stopped.
                let _ = self.answers.send(DiskInput::Unreadable { span, text });
            }
            Unreadable
        })
    }
}

#[cfg(test)]
mod tests {
    use std::future::poll_fn;
    use std::pin::{Pin, pin};
    use std::task::Poll;
    use std::time::{Duration, Instant};

    use bytes::BytesMut;
    use kingbus_base::types::{Index, SegmentId, Term};
    use kingbus_log::{Kind, RecordHeader, record_len};
    use tokio::sync::mpsc;

    use super::super::files::write_at;
    use super::super::read_windows::{STALL_TIMEOUT, WINDOW_BYTES};
    use super::*;

    const SEGMENT: SegmentId = SegmentId(3);

    fn record(at: u64, body: &[u8]) -> Bytes {
        let header = RecordHeader {
            len: body.len() as u32,
            kind: Kind::Entry,
            entry_type: 0,
            segment: SEGMENT,
            term: Term(1),
            index: Index(1),
            commit: Index(0),
            durable: 0,
            opening: 0,
            body_crc: crc32c::crc32c(body),
            previous: 0,
            offset: at,
        };
        let mut out = BytesMut::from(&header.encode()[..]);
        out.extend_from_slice(body);
        out.resize(record_len(body.len()) as usize, 0);
        out.freeze()
    }

    fn span(at: u64, len: u32) -> Span {
        Span {
            segment: SEGMENT,
            offset: at + RECORD_HEADER_LEN,
            len,
        }
    }

    fn reader(directory: &std::path::Path) -> (Reader, mpsc::UnboundedReceiver<DiskInput>) {
        let files = Arc::new(Files::open(directory).expect("opened"));
        files.create(SEGMENT, 4096).expect("made");
        let (answers, told) = mpsc::unbounded_channel();
        let cache = Arc::new(Cache::new(0));
        (Reader::new(files, cache, answers), told)
    }

    #[test]
    fn record_written_after_its_window_was_read_is_read_again() {
        let directory = tempfile::tempdir().expect("a directory");
        let (reader, mut told) = reader(directory.path());
        let file = reader.shared.files.get(SEGMENT).expect("there");
        write_at(&file, 64, &[record(64, b"first")]).expect("written");
        assert_eq!(reader.read_blocking(span(64, 5)).expect("read"), "first");
        let next = 64 + record_len(5);
        write_at(&file, next, &[record(next, b"second")]).expect("written");
        assert_eq!(reader.read_blocking(span(next, 6)).expect("read"), "second");
        assert!(told.try_recv().is_err());
    }

    #[test]
    fn corruption_is_told_with_segment_and_offset() {
        let directory = tempfile::tempdir().expect("a directory");
        let (reader, mut told) = reader(directory.path());
        let file = reader.shared.files.get(SEGMENT).expect("there");
        write_at(&file, 64, &[record(64, b"body")]).expect("written");
        write_at(
            &file,
            64 + RECORD_HEADER_LEN,
            &[Bytes::from_static(b"bodx")],
        )
        .expect("written");
        assert_eq!(reader.read_blocking(span(64, 4)), Err(Unreadable));
        match told.try_recv() {
            Ok(DiskInput::Unreadable { text, .. }) => {
                assert!(
                    text.contains("segment 3") && text.contains("offset 64"),
                    "{text}"
                );
            }
            other => panic!("damage, not {other:?}"),
        }
    }

    /// Writes three records of a quarter window each, then several that each fill a window.
    fn long_records(files: &Files) -> Vec<Span> {
        let lens = [WINDOW_BYTES / 4; 3].into_iter().chain([WINDOW_BYTES; 12]);
        files.create(SEGMENT, 16 << 20).expect("made");
        let file = files.get(SEGMENT).expect("there");
        let mut at = 64;
        let mut spans = Vec::new();
        for (n, len) in lens.enumerate() {
            write_at(&file, at, &[record(at, &vec![n as u8; len])]).expect("written");
            spans.push(span(at, len as u32));
            at += record_len(len);
        }
        spans
    }

    /// Returns a reader of [`long_records`] with the given number of windows.
    fn of_long_records(windows: usize) -> (tempfile::TempDir, Reader, Arc<Vec<Span>>) {
        let directory = tempfile::tempdir().expect("a directory");
        let files = Arc::new(Files::open(directory.path()).expect("opened"));
        let spans = Arc::new(long_records(&files));
        let (answers, _) = mpsc::unbounded_channel();
        let reader = Reader::with_windows(files, Arc::new(Cache::new(0)), answers, windows);
        (directory, reader, spans)
    }

    #[tokio::test]
    async fn held_window_does_not_block_other_readers() {
        let (_directory, reader, spans) = of_long_records(2);
        let _kept = reader.read(spans[3]).await.expect("read");
        for span in &spans[4..7] {
            let read = tokio::time::timeout(Duration::from_secs(120), reader.read(*span));
            read.await.expect("a place").expect("read");
        }
    }

    #[tokio::test]
    async fn recently_used_window_is_kept() {
        let (_directory, reader, spans) = of_long_records(2);
        for span in &spans[3..5] {
            reader.read(*span).await.expect("read");
        }
        let is_there = |span| reader.shared.windows.get(span).is_some();
        assert!(is_there(spans[3]));
        reader.read(spans[5]).await.expect("read");
        assert!(is_there(spans[3]) && !is_there(spans[4]));
    }

    #[tokio::test]
    async fn unused_window_is_evicted_immediately() {
        let (_directory, reader, spans) = of_long_records(2);
        for span in &spans[3..6] {
            reader.read(*span).await.expect("read");
            let place = pin!(reader.shared.windows.buffer());
            assert!(now(place).await.is_some(), "without a pause");
        }
    }

    /// Polls a future once.
    async fn now<T>(mut future: Pin<&mut impl Future<Output = T>>) -> Option<T> {
        poll_fn(|context| match future.as_mut().poll(context) {
            Poll::Ready(value) => Poll::Ready(Some(value)),
            Poll::Pending => Poll::Ready(None),
        })
        .await
    }

    #[tokio::test]
    async fn leading_reader_waits_for_lagging_readers() {
        let (_directory, reader, spans) = of_long_records(2);
        let [behind, ahead] = [1, 2].map(|number| reader.of_client(number));
        behind.read(spans[3]).await.expect("read");
        ahead.read(spans[4]).await.expect("read");
        let mut place = pin!(reader.shared.windows.buffer());
        assert!(now(place.as_mut()).await.is_none());
        let is_there = |span| reader.shared.windows.get(span).is_some();
        assert!(is_there(spans[3]) && is_there(spans[4]));
        behind.read(spans[4]).await.expect("read");
        assert!(now(place).await.is_some());
        assert!(!is_there(spans[3]) && is_there(spans[4]));
    }

    #[tokio::test]
    async fn stalled_reader_is_not_waited_for_repeatedly() {
        let (_directory, reader, spans) = of_long_records(2);
        let [stands, ahead] = [1, 2].map(|number| reader.of_client(number));
        stands.read(spans[3]).await.expect("read");
        tokio::time::sleep(STALL_TIMEOUT).await;
        for span in &spans[4..6] {
            ahead.read(*span).await.expect("read");
        }
        for span in &spans[6..9] {
            let place = pin!(reader.shared.windows.buffer());
            assert!(now(place).await.is_some());
            ahead.read(*span).await.expect("read");
        }
    }

    #[tokio::test]
    async fn readers_near_each_other_share_a_window() {
        let (_directory, reader, spans) = of_long_records(WINDOWS_MAX);
        let (first, second) = tokio::join!(reader.read(spans[0]), reader.read(spans[1]));
        let third = reader.read(spans[2]).await.expect("read").bytes;
        let [first, second] = [first, second].map(|read| read.expect("read").bytes);
        let lies_at = |body: &Bytes| body.as_ptr() as usize;
        assert_eq!(
            lies_at(&second) - lies_at(&first),
            (spans[1].offset - spans[0].offset) as usize
        );
        assert_eq!(
            lies_at(&third) - lies_at(&first),
            (spans[2].offset - spans[0].offset) as usize
        );
    }

    #[tokio::test]
    async fn first_read_fetches_one_record_only() {
        let (_directory, reader, spans) = of_long_records(WINDOWS_MAX);
        let is_there = |span| reader.shared.windows.get(span).is_some();
        let client = reader.of_client(1);
        client.read(spans[0]).await.expect("read");
        assert!(!is_there(spans[1]));
        client.read(spans[1]).await.expect("read");
        assert!(is_there(spans[2]));
    }

    #[tokio::test]
    async fn body_read_by_the_index_thread_stays_cached() {
        let (_directory, reader, spans) = of_long_records(2);
        for span in &spans[3..6] {
            reader.read(*span).await.expect("read");
        }
        reader.read_blocking(spans[0]).expect("read");
        assert!(reader.shared.windows.get(spans[0]).is_some());
    }

    #[tokio::test]
    async fn what_is_read_ahead_comes_while_its_client_is_busy() {
        let (_directory, reader, spans) = of_long_records(WINDOWS_MAX);
        reader.read_ahead(spans[4]);
        let began = Instant::now();
        while reader.shared.windows.get(spans[4]).is_none() {
            assert!(began.elapsed() < Duration::from_secs(120), "it never came");
            // A client that is sending also blocks its thread.
            std::thread::sleep(Duration::from_millis(1));
        }
    }

    #[tokio::test]
    async fn nobody_waits_for_the_client_that_reads_for_all() {
        let (_directory, reader, spans) = of_long_records(WINDOWS_MAX);
        // Simulates a client whose thread is busy sending to others.
        let mut busy = pin!(reader.read(spans[4]));
        assert!(now(busy.as_mut()).await.is_none());
        let read = tokio::time::timeout(Duration::from_secs(120), reader.read(spans[4]));
        read.await.expect("in time").expect("read");
    }

    #[tokio::test(flavor = "multi_thread", worker_threads = 4)]
    async fn every_reader_eventually_gets_a_slot() {
        let (_directory, reader, spans) = of_long_records(2);
        let readers = (0..8_usize).map(|n| {
            let (reader, spans) = (reader.clone(), spans.clone());
            tokio::spawn(async move {
                for turn in 0..60 {
                    let at = (n * 5 + turn) % spans.len();
                    let read = reader.read(spans[at]).await.expect("read");
                    assert_eq!(read.bytes[..], vec![at as u8; spans[at].len as usize]);
                    // Simulates sending, which lets other tasks run.
                    tokio::task::yield_now().await;
                }
            })
        });
        let all = readers.collect::<tokio::task::JoinSet<_>>().join_all();
        tokio::time::timeout(std::time::Duration::from_secs(120), all)
            .await
            .expect("nobody waits for ever")
            .into_iter()
            .for_each(|ended| ended.expect("read all"));
    }
}
