//! Caches windows, recently read ranges of segments that nearby readers share. One reader loads a
//! window while the others wait, and its records are verified once. The number of windows is fixed
//! regardless of the number of readers, and their buffers are reused.

use std::collections::{BTreeMap, VecDeque};
use std::future::ready;
use std::ops::Range;
use std::pin::pin;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use bytes::Bytes;
use kingbus_base::types::{SegmentId, Span};
use kingbus_log::error::LogError;
use kingbus_log::{Kind, RECORD_HEADER_LEN, RecordHeader, check_body};
use kingbus_platform::metrics::gauge::CountGuard;
use tokio::sync::{OwnedSemaphorePermit, Semaphore, watch};
use tokio::time::{Instant, timeout};

use super::Stored;

/// Read size for sequential readers. A longer record is read whole. A client's first read fetches
/// only its record.
pub(super) const WINDOW_BYTES: usize = 1 << 20;

/// Maximum number of windows in memory, including evicted ones still being sent from.
pub(super) const WINDOWS_MAX: usize = 32;

/// After waiting this long for a slot, a reader evicts a window even if a lagging client still
/// needs it.
const EVICTION_DELAY: Duration = Duration::from_millis(20);

/// A client that lags a window by more than this is not waited for.
const LAG_BYTES_MAX: u64 = (WINDOWS_MAX * WINDOW_BYTES) as u64;

/// Nor is a client that has not read for this long.
pub(super) const STALL_TIMEOUT: Duration = Duration::from_millis(250);

/// A log and one of its segments.
type Key = (u64, SegmentId);

/// A range of a segment, as it was when read from the file.
#[derive(Debug)]
struct Window {
    segment: Key,
    start: u64,
    bytes: Bytes,
    /// The verified bodies in the window and their checksums, sorted by offset.
    bodies: Vec<(Span, u32)>,
}

/// One log's handle to the pool of windows.
#[derive(Clone, Debug)]
pub(super) struct Windows {
    /// Tells apart the logs that share the pool.
    pub(super) log: u64,
    held: Arc<Mutex<State>>,
    places: Arc<Semaphore>,
    /// Number of readers waiting for a slot.
    waiting: Arc<AtomicUsize>,
    spare: Arc<Mutex<Vec<Vec<u8>>>>,
}

#[derive(Debug, Default)]
struct State {
    /// Most recently used first.
    windows: VecDeque<Window>,
    /// Reads in progress. The receiver is notified when the read ends.
    reading: Vec<(Key, Range<u64>, watch::Receiver<()>)>,
    /// Positions of sequential readers, by log and client ID.
    clients: BTreeMap<(u64, u64), Position>,
    last_log: u64,
}

/// A client's read position.
#[derive(Debug)]
struct Position {
    segment: Key,
    at: u64,
    since: Instant,
}

/// The result of looking up a body.
pub(super) enum Found {
    /// The body is in a window.
    Body(Stored),
    /// Another reader is loading it. Wait until the sender is dropped, then retry.
    BeingRead(watch::Receiver<()>),
    /// The caller must load it. Others wait while the guard lives.
    Unread(ReadGuard),
}

/// A guard for a window read in progress.
pub(super) struct ReadGuard {
    windows: Arc<Windows>,
    segment: Key,
    range: Range<u64>,
    _over: watch::Sender<()>,
}

impl ReadGuard {
    /// Returns the size of the window.
    pub(super) fn len(&self) -> usize {
        (self.range.end - self.range.start) as usize
    }
}

impl Drop for ReadGuard {
    fn drop(&mut self) {
        let mut held = self.windows.held();
        held.reading
            .retain(|(segment, range, _)| (*segment, range) != (self.segment, &self.range));
    }
}

/// A window's buffer, which returns to the pool on drop.
#[derive(Debug)]
pub(super) struct Buffer {
    pub(super) bytes: Vec<u8>,
    spare: Arc<Mutex<Vec<Vec<u8>>>>,
    _place: OwnedSemaphorePermit,
}

impl AsRef<[u8]> for Buffer {
    fn as_ref(&self) -> &[u8] {
        &self.bytes
    }
}

impl Drop for Buffer {
    fn drop(&mut self) {
        let bytes = std::mem::take(&mut self.bytes);
        lock(&self.spare).push(bytes);
    }
}

impl Windows {
    /// Creates a pool of `places` windows.
    pub(super) fn new(places: usize) -> Windows {
        Windows {
            log: 0,
            held: Arc::default(),
            places: Arc::new(Semaphore::new(places)),
            waiting: Arc::default(),
            spare: Arc::default(),
        }
    }

    /// Returns a handle for another log.
    pub(super) fn for_next_log(&self) -> Windows {
        let mut held = self.held();
        held.last_log += 1;
        Windows {
            log: held.last_log,
            ..self.clone()
        }
    }

    /// Returns the body at `span` if a window contains it.
    pub(super) fn get(&self, span: Span) -> Option<Stored> {
        self.held().get(self.log, span)
    }

    /// Like [`get`](Self::get), but on a miss also decides who loads the window. Records `span` as
    /// the position of `client`.
    pub(super) fn find(self: &Arc<Self>, span: Span, client: Option<u64>) -> Found {
        let (segment, start) = ((self.log, span.segment), start_of(span));
        let mut len = WINDOW_BYTES.max(record_bytes(span));
        let mut held = self.held();
        if let Some(client) = client {
            let position = Position {
                segment,
                at: start,
                since: Instant::now(),
            };
            if held.clients.insert((self.log, client), position).is_none() {
                len = record_bytes(span);
            }
            if self.waiting.load(Ordering::Relaxed) > 0 {
                held.evict_passed();
            }
        }
        if let Some(body) = held.get(self.log, span) {
            return Found::Body(body);
        }
        let reads = held.reading.iter();
        let end = start + record_bytes(span) as u64;
        let mut reads = reads
            .filter(|(of, range, _)| *of == segment && range.start <= start && end <= range.end);
        if let Some((_, _, over)) = reads.next() {
            return Found::BeingRead(over.clone());
        }
        let (over, receiver) = watch::channel(());
        let range = start..start + len as u64;
        held.reading.push((segment, range.clone(), receiver));
        Found::Unread(ReadGuard {
            windows: self.clone(),
            segment,
            range,
            _over: over,
        })
    }

    /// Waits for a slot and returns its buffer. A client waiting here holds no window. A peer
    /// connection holds only those of one message and the data before it, and there are few such
    /// connections.
    pub(super) async fn buffer(&self) -> Buffer {
        let place = match self.places.clone().try_acquire_owned() {
            Ok(place) => place,
            Err(_) => self.place().await,
        };
        self.buffer_in(place)
    }

    /// Returns a buffer if a slot is available without waiting.
    pub(super) fn try_buffer(&self) -> Option<Buffer> {
        let place = || self.places.clone().try_acquire_owned().ok();
        let place = place().or_else(|| {
            self.held().evict_passed();
            place()
        });
        place.map(|place| self.buffer_in(place))
    }

    fn buffer_in(&self, place: OwnedSemaphorePermit) -> Buffer {
        let bytes = lock(&self.spare).pop().unwrap_or_default();
        Buffer {
            bytes,
            spare: self.spare.clone(),
            _place: place,
        }
    }

    /// Unregisters a client.
    pub(super) fn left(&self, client: u64) {
        self.held().clients.remove(&(self.log, client));
    }

    /// Waits for a slot, evicting a window to free one. A reader that is ahead waits briefly for
    /// the others, so that they stay together and each window is read only once.
    async fn place(&self) -> OwnedSemaphorePermit {
        let _waiting = CountGuard::new(&self.waiting);
        let mut place = pin!(self.places.clone().acquire_owned());
        loop {
            // Join the semaphore's queue before evicting, so that no one else takes the freed slot.
            tokio::select! {
                biased;
                place = &mut place => return place.expect("places are never closed"),
                () = ready(()) => self.held().evict_passed(),
            }
            // The evicted window may still be in use for a long time.
            if let Ok(place) = timeout(EVICTION_DELAY, &mut place).await {
                return place.expect("places are never closed");
            }
            self.held().evict_oldest();
        }
    }

    /// Verifies and caches a buffer read from the start of `span`'s record. Fails if that record is
    /// corrupt.
    pub(super) fn put(&self, span: Span, buffer: Buffer) -> Result<Stored, LogError> {
        let bytes = Bytes::from_owner(buffer);
        let (segment, start) = ((self.log, span.segment), start_of(span));
        let bodies = bodies(span.segment, start, &bytes)?;
        let window = Window {
            segment,
            start,
            bytes,
            bodies,
        };
        let body = window.body(span).ok_or(LogError::WrongLength)?;
        let mut held = self.held();
        held.windows.push_front(window);
        // There may have been nothing to evict when they started waiting.
        if self.waiting.load(Ordering::Relaxed) > 0 {
            held.evict_passed();
        }
        Ok(body)
    }

    fn held(&self) -> MutexGuard<'_, State> {
        lock(&self.held)
    }
}

impl State {
    fn get(&mut self, log: u64, span: Span) -> Option<Stored> {
        let mut windows = self
            .windows
            .iter()
            .enumerate()
            .filter(|(_, window)| window.segment.0 == log);
        let (at, body) = windows.find_map(|(at, window)| Some((at, window.body(span)?)))?;
        // Keep it fresh, so that lagging readers still find what the others were sent.
        let window = self.windows.remove(at)?;
        self.windows.push_front(window);
        Some(body)
    }

    /// Evicts the least recently used window, which stays alive for readers still sending from it.
    /// Stalled clients are not waited for again until they resume reading.
    fn evict_oldest(&mut self) {
        self.windows.pop_back();
        self.clients
            .retain(|_, position| position.since.elapsed() < STALL_TIMEOUT);
    }

    /// Evicts the least recently used window that no client is approaching. It stays alive for
    /// readers still sending from it.
    fn evict_passed(&mut self) {
        let clients = &self.clients;
        let is_passed =
            |window: &Window| !clients.values().any(|client| window.is_ahead_of(client));
        if let Some(at) = self.windows.iter().rposition(is_passed) {
            self.windows.remove(at);
        }
    }
}

impl Window {
    /// Whether a sequential reader at this position is in the window or will reach it soon.
    fn is_ahead_of(&self, client: &Position) -> bool {
        let last = self.bodies.last().map_or(0, |(body, _)| start_of(*body));
        client.segment == self.segment
            && client.at <= last
            && self.start < client.at + LAG_BYTES_MAX
    }

    fn body(&self, span: Span) -> Option<Stored> {
        if self.segment.1 != span.segment || span.offset < self.start {
            return None;
        }
        let place = |(body, _): &(Span, u32)| body.offset;
        let at = self.bodies.binary_search_by_key(&span.offset, place).ok()?;
        let (body, crc) = self.bodies[at];
        let from = (span.offset - self.start) as usize;
        (body == span).then(|| Stored {
            bytes: self.bytes.slice(from..from + span.len as usize),
            crc,
        })
    }
}

/// Returns the offset of this body's record.
pub(super) fn start_of(span: Span) -> u64 {
    span.offset.saturating_sub(RECORD_HEADER_LEN)
}

/// Returns the length of this body's record, up to the end of the body.
pub(super) fn record_bytes(span: Span) -> usize {
    RECORD_HEADER_LEN as usize + span.len as usize
}

/// Returns the bodies of the leading complete, valid records in `bytes`. Fails unless the first one
/// is valid. Data after the last one may not have been written yet.
fn bodies(segment: SegmentId, start: u64, bytes: &[u8]) -> Result<Vec<(Span, u32)>, LogError> {
    let mut bodies = Vec::new();
    let mut at = 0;
    let wrong = loop {
        let body_at = at + RECORD_HEADER_LEN as usize;
        let Some(head) = bytes.get(at..body_at) else {
            break LogError::Truncated;
        };
        let Some(header) = RecordHeader::parse(head) else {
            break LogError::HeaderChecksum;
        };
        let Some(body) = bytes.get(body_at..body_at + header.len as usize) else {
            break LogError::Truncated;
        };
        let span = Span {
            segment,
            offset: start + body_at as u64,
            len: header.len,
        };
        if let Err(wrong) = check_body(span, head, body) {
            break wrong;
        }
        if header.kind != Kind::Padding {
            bodies.push((span, header.body_crc));
        }
        at += header.record_len() as usize;
    };
    if bodies.is_empty() {
        return Err(wrong);
    }
    Ok(bodies)
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}
