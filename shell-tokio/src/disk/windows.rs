//! Windows: stretches of segments read lately, shared by all who read near each other. One of them reads, the
//! others wait for it; what it holds is checked once. Windows are few, whatever the number of readers, and
//! their memory is used again and again.

use std::collections::{BTreeMap, VecDeque};
use std::future::ready;
use std::ops::Range;
use std::pin::pin;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use bytes::Bytes;
use kingbus_core::base::types::{SegmentId, Span};
use kingbus_core::log::{Kind, RECORD_HEADER_LEN, RecordHeader, check_body};
use tokio::sync::{OwnedSemaphorePermit, Semaphore, watch};
use tokio::time::{Instant, timeout};

use super::Stored;
use crate::metrics::gauge::Counted;

/// Bytes read at once, for those who read on from there; a longer record is read whole. Who has read nothing
/// before waits for its record alone.
pub(super) const WINDOW_BYTES: usize = 1 << 20;

/// Windows in memory at once, with those that somebody still sends from.
pub(super) const WINDOWS_MAX: usize = 32;

/// Who waits for a place has a window given up after so long, though a client behind is to come to it.
const GIVE_UP_PAUSE: Duration = Duration::from_millis(20);

/// A client further behind a window than this is not waited for.
const BEHIND_MAX: u64 = (WINDOWS_MAX * WINDOW_BYTES) as u64;

/// Nor is one that did not read on for so long.
pub(super) const STANDING: Duration = Duration::from_millis(250);

/// A stretch of a segment, as it was in the file when it was read.
#[derive(Debug)]
struct Window {
    segment: SegmentId,
    start: u64,
    bytes: Bytes,
    /// The bodies in it that are what was written, by their offsets, ascending, with their checksums.
    bodies: Vec<(Span, u32)>,
}

/// All windows.
#[derive(Debug)]
pub(super) struct Windows {
    held: Mutex<Held>,
    places: Arc<Semaphore>,
    /// How many wait for a place.
    waiting: AtomicUsize,
    spare: Arc<Mutex<Vec<Vec<u8>>>>,
}

#[derive(Debug, Default)]
struct Held {
    /// The one that somebody sent from last comes first.
    windows: VecDeque<Window>,
    /// Where somebody reads at the moment; the receiver learns when that is over.
    reading: Vec<(SegmentId, Range<u64>, watch::Receiver<()>)>,
    /// Where clients are that read on, by their numbers.
    clients: BTreeMap<u64, Position>,
}

/// Where a client reads.
#[derive(Debug)]
struct Position {
    segment: SegmentId,
    at: u64,
    since: Instant,
}

/// What is to be done for a body.
pub(super) enum Found {
    /// Nothing: here it is.
    Body(Stored),
    /// Somebody reads there: wait for the sender to go, and look again.
    BeingRead(watch::Receiver<()>),
    /// Read it; others wait for that while this lives.
    Unread(Reading),
}

/// That somebody reads a window.
pub(super) struct Reading {
    windows: Arc<Windows>,
    segment: SegmentId,
    range: Range<u64>,
    _over: watch::Sender<()>,
}

impl Reading {
    /// Bytes of the window.
    pub(super) fn len(&self) -> usize {
        (self.range.end - self.range.start) as usize
    }
}

impl Drop for Reading {
    fn drop(&mut self) {
        let mut held = self.windows.held();
        held.reading
            .retain(|(segment, range, _)| (*segment, range) != (self.segment, &self.range));
    }
}

/// Memory of a window. It goes back to the others when nobody reads it any more.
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
    /// So many windows.
    pub(super) fn new(places: usize) -> Windows {
        Windows {
            held: Mutex::default(),
            places: Arc::new(Semaphore::new(places)),
            waiting: AtomicUsize::new(0),
            spare: Arc::default(),
        }
    }

    /// The body at `span`, if a window has it.
    pub(super) fn get(&self, span: Span) -> Option<Stored> {
        self.held().get(span)
    }

    /// Like [`get`](Self::get); if there is none, who has to read it. The client with this number goes on to
    /// here.
    pub(super) fn find(self: &Arc<Self>, span: Span, client: Option<u64>) -> Found {
        let (segment, start) = (span.segment, start_of(span));
        let mut len = WINDOW_BYTES.max(record_bytes(span));
        let mut held = self.held();
        if let Some(client) = client {
            let position = Position {
                segment,
                at: start,
                since: Instant::now(),
            };
            if held.clients.insert(client, position).is_none() {
                len = record_bytes(span);
            }
            if self.waiting.load(Ordering::Relaxed) > 0 {
                held.give_up_passed();
            }
        }
        if let Some(body) = held.get(span) {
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
        Found::Unread(Reading {
            windows: self.clone(),
            segment,
            range,
            _over: over,
        })
    }

    /// Memory for a window, once there is a place. A client that waits here holds no window; a connection to
    /// another node holds those of at most one message and what it sends before it, of few connections.
    pub(super) async fn buffer(&self) -> Buffer {
        let place = match self.places.clone().try_acquire_owned() {
            Ok(place) => place,
            Err(_) => self.place().await,
        };
        self.buffer_in(place)
    }

    /// Memory for a window, if there is a place without waiting for anybody.
    pub(super) fn buffer_at_once(&self) -> Option<Buffer> {
        let place = || self.places.clone().try_acquire_owned().ok();
        let place = place().or_else(|| {
            self.held().give_up_passed();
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

    /// This client reads no more.
    pub(super) fn left(&self, client: u64) {
        self.held().clients.remove(&client);
    }

    /// The next place that becomes free; one does, since a window is given up for it. Who is ahead of others
    /// waits a little for them: so they stay together, and each window is read once for all.
    async fn place(&self) -> OwnedSemaphorePermit {
        let _waiting = Counted::new(&self.waiting);
        let mut place = pin!(self.places.clone().acquire_owned());
        loop {
            // It stands in the queue from here on: what is given up for it goes to nobody else.
            tokio::select! {
                biased;
                place = &mut place => return place.expect("places are never closed"),
                () = ready(()) => self.held().give_up_passed(),
            }
            // Somebody may send from that one for long.
            if let Ok(place) = timeout(GIVE_UP_PAUSE, &mut place).await {
                return place.expect("places are never closed");
            }
            self.held().give_up_oldest();
        }
    }

    /// Keeps what was read from where `span`'s record begins. Error: what is wrong with that record.
    pub(super) fn put(&self, span: Span, buffer: Buffer) -> Result<Stored, String> {
        let bytes = Bytes::from_owner(buffer);
        let (segment, start) = (span.segment, start_of(span));
        let bodies = bodies(segment, start, &bytes)?;
        let window = Window {
            segment,
            start,
            bytes,
            bodies,
        };
        let body = window.body(span).ok_or("a record of another length")?;
        let mut held = self.held();
        held.windows.push_front(window);
        // There may have been none to give up when they began to wait.
        if self.waiting.load(Ordering::Relaxed) > 0 {
            held.give_up_passed();
        }
        Ok(body)
    }

    fn held(&self) -> MutexGuard<'_, Held> {
        lock(&self.held)
    }
}

impl Held {
    fn get(&mut self, span: Span) -> Option<Stored> {
        let mut windows = self.windows.iter().enumerate();
        let (at, body) = windows.find_map(|(at, window)| Some((at, window.body(span)?)))?;
        // Whoever is behind the others still finds what these were sent.
        let window = self.windows.remove(at)?;
        self.windows.push_front(window);
        Some(body)
    }

    /// Leaves the window that nobody took from for longest to those who still send from it. Clients that
    /// stand are not waited for again before they read on.
    fn give_up_oldest(&mut self) {
        self.windows.pop_back();
        self.clients
            .retain(|_, position| position.since.elapsed() < STANDING);
    }

    /// Leaves one window to those who still send from it: of those that no client is to come to, the one that
    /// nobody took from for longest.
    fn give_up_passed(&mut self) {
        let clients = &self.clients;
        let is_passed =
            |window: &Window| !clients.values().any(|client| window.is_ahead_of(client));
        if let Some(at) = self.windows.iter().rposition(is_passed) {
            self.windows.remove(at);
        }
    }
}

impl Window {
    /// Whether a client that reads on from there comes to this window soon, or is in it.
    fn is_ahead_of(&self, client: &Position) -> bool {
        let last = self.bodies.last().map_or(0, |(body, _)| start_of(*body));
        client.segment == self.segment && client.at <= last && self.start < client.at + BEHIND_MAX
    }

    fn body(&self, span: Span) -> Option<Stored> {
        if self.segment != span.segment || span.offset < self.start {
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

/// Where the record of this body begins.
pub(super) fn start_of(span: Span) -> u64 {
    span.offset.saturating_sub(RECORD_HEADER_LEN)
}

/// Bytes of this body's record, up to the body's end.
pub(super) fn record_bytes(span: Span) -> usize {
    RECORD_HEADER_LEN as usize + span.len as usize
}

/// The bodies of the whole records from the beginning of these bytes on, as far as they are what was written;
/// at least that of the first record. What follows the last one may not have been written yet.
fn bodies(segment: SegmentId, start: u64, bytes: &[u8]) -> Result<Vec<(Span, u32)>, String> {
    let mut bodies = Vec::new();
    let mut at = 0;
    let wrong = loop {
        let body_at = at + RECORD_HEADER_LEN as usize;
        let Some(head) = bytes.get(at..body_at) else {
            break "the file is shorter than the record";
        };
        let Some(header) = RecordHeader::parse(head) else {
            break "a record header with a wrong checksum";
        };
        let Some(body) = bytes.get(body_at..body_at + header.len as usize) else {
            break "the file is shorter than the record";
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
        return Err(wrong.to_owned());
    }
    Ok(bodies)
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}
