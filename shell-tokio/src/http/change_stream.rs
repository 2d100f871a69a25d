//! Decodes one reader's change stream and passes its lines to the HTTP response.
//!
//! ```text
//! Node ──events──> LocalDump ──> rows::Changes ──lines──> two buffers ──> HTTP
//! ```
//!
//! A slow reader stalls only its own dump, and holds no read window meanwhile.

use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use kingbus_core::base::budget::Budget;
use kingbus_core::base::types::Slice;
use kingbus_core::binlog::scn::Scn;
use kingbus_core::rows::Changes;
use kingbus_core::rows::resume::HEARTBEAT_MS;
use tokio::sync::{Semaphore, mpsc};
use tokio::time::{Instant, sleep, timeout};
use tracing::warn;

use super::connections::ConnectionSlot;
use crate::node::handle::NodeHandle;
use crate::replicas::local_dump::{LocalDump, Piece};
use crate::source::schema_tracker::SchemaTracker;

/// Lines are flushed at this size, or when no more are pending.
const LINES_BYTES: usize = 64 << 10;

/// Longer lines are passed on in pieces, so that the response never holds more than the allowance.
const BUFFER_BYTES_MAX: usize = LINES_BYTES + LINES_BYTES / 2;

/// Shorter runs of events are decoded without waiting for a turn.
const TURN_BYTES_MIN: usize = 16 << 10;

/// Slightly shorter than the node's heartbeat interval, so that every node heartbeat produces a
/// heartbeat line.
const HEARTBEAT: Duration = Duration::from_millis(HEARTBEAT_MS * 9 / 10);

/// A stream that has to wait this long releases its read window.
const HOLD_MAX: Duration = Duration::from_millis(10);

/// How often a stream asks again for memory that was denied, and when it gives up.
const SHORTAGE_RETRY: Duration = Duration::from_millis(50);
const SHORTAGE_MAX: Duration = Duration::from_secs(60);

/// A reader that accepts nothing for this long is disconnected if it holds memory of the budget while
/// other clients are denied theirs.
const STALL_MAX: Duration = Duration::from_secs(20);

/// One reader's change stream.
pub(super) struct Stream {
    pub(super) changes: Changes,
    pub(super) dump: LocalDump,
    pub(super) to: mpsc::Sender<Option<Bytes>>,
    pub(super) connection: ConnectionSlot,
    pub(super) budget: Budget,
    pub(super) turns: Arc<Semaphore>,
    pub(super) tracker: Arc<SchemaTracker>,
    pub(super) node: Arc<NodeHandle>,
    /// Lines not yet sent.
    pub(super) out: Vec<u8>,
    /// When lines were last sent.
    pub(super) flushed: Instant,
}

/// Events that are being decoded.
struct Events {
    /// None while the read window is released.
    bytes: Option<Bytes>,
    /// Where they can be read again; None if they are not from the log.
    slice: Option<Slice>,
}

impl Events {
    /// Awaits `waiting`, and releases the read window if that takes long.
    async fn hold_briefly<T>(&mut self, waiting: impl Future<Output = T>) -> T {
        let mut waiting = pin!(waiting);
        if let Ok(done) = timeout(HOLD_MAX, &mut waiting).await {
            return done;
        }
        self.bytes.take_if(|_| self.slice.is_some());
        waiting.await
    }
}

impl Stream {
    /// Sends lines until the requested end is reached or the client disconnects.
    pub(super) async fn run(mut self) {
        let to = self.to.clone();
        let ended = tokio::select! {
            ended = self.lines() => ended,
            () = to.closed() => return,
        };
        match &ended {
            Ok(()) => self.changes.put_heartbeat(&mut self.out),
            Err(text) => self.changes.put_error(&mut self.out, text),
        }
        let flushed = tokio::select! {
            biased;
            () = to.closed() => return,
            flushed = self.flush() => flushed,
        };
        drop(self);
        if flushed.is_ok() && ended.is_err() {
            // Aborting the response signals an error to every HTTP client. Anything still unsent by
            // then is dropped.
            sleep(HEARTBEAT / 4).await;
            let _ = to.send(None).await;
        }
    }

    async fn lines(&mut self) -> Result<(), String> {
        while let Piece::Events { head, body, is_all } = self.dump.next().await? {
            let (slice, bytes) = body.map(|body| (body.slice(), body.into_events())).unzip();
            // The stream may have to wait while it decodes the head.
            let bytes = bytes.filter(|_| head.is_empty());
            let (head, body) = ((Some(head), None), (bytes, slice));
            for (bytes, slice) in [head, body] {
                self.decode(Events { bytes, slice }).await?;
                if self.changes.is_done() {
                    return Ok(());
                }
            }
            let is_due = self.flushed.elapsed() >= HEARTBEAT;
            if is_due && self.out.is_empty() {
                self.changes.put_heartbeat(&mut self.out);
            }
            if (is_all || is_due) && !self.out.is_empty() {
                self.flush().await?;
            }
            tokio::task::yield_now().await;
        }
        Ok(())
    }

    async fn decode(&mut self, mut events: Events) -> Result<(), String> {
        let len = match (events.slice, &events.bytes) {
            (Some(slice), _) => slice.len() as usize,
            (None, bytes) => bytes.as_ref().map_or(0, Bytes::len),
        };
        let (mut at, mut denied_since) = (0, None);
        while (at < len || self.changes.has_more()) && !self.changes.is_done() {
            if let (None, Some(slice)) = (&events.bytes, events.slice) {
                events.bytes = Some(self.dump.read(slice).await?.into_events());
            }
            let bytes = events.bytes.as_deref().unwrap_or_default();
            at += self.take(&bytes[at..]).await?;
            if self.out.len() >= LINES_BYTES {
                events.hold_briefly(self.flush()).await?;
                self.out.reserve(BUFFER_BYTES_MAX);
            }
            if self.changes.wants_history() {
                let read = Scn(self.changes.told()).number();
                let next = (self.tracker).for_consumer(&self.node, |file| file.scn.number() > read);
                let next = events.hold_briefly(next).await;
                self.changes.share_history(next.ok().flatten());
            }
            let Some(shortage) = self.changes.shortage() else {
                denied_since = None;
                continue;
            };
            if denied_since.get_or_insert_with(Instant::now).elapsed() >= SHORTAGE_MAX {
                return Err(shortage.to_string());
            }
            events.bytes.take_if(|_| events.slice.is_some());
            self.flush().await?;
            sleep(SHORTAGE_RETRY).await;
        }
        Ok(())
    }

    /// Decodes one batch and returns the bytes consumed.
    async fn take(&mut self, events: &[u8]) -> Result<usize, String> {
        let mut _turn = None;
        if events.len() >= TURN_BYTES_MIN || self.changes.has_more() {
            _turn = self.turns.acquire().await.ok();
            tokio::task::yield_now().await;
        }
        let taken = self.changes.take(events, &mut self.out);
        taken.map_err(|unreadable| unreadable.to_string())
    }

    /// Passes on the pending lines. Fails if the client has been disconnected.
    async fn flush(&mut self) -> Result<(), String> {
        let lines = std::mem::take(&mut self.out);
        if lines.is_empty() {
            return Ok(());
        }
        self.flushed = Instant::now();
        if lines.len() <= BUFFER_BYTES_MAX {
            self.send(lines.into()).await?;
        } else {
            for piece in lines.chunks(LINES_BYTES) {
                self.send(Bytes::copy_from_slice(piece)).await?;
            }
        }
        self.changes.sent();
        Ok(())
    }

    async fn send(&mut self, lines: Bytes) -> Result<(), String> {
        let gone = || "the reader has disconnected".to_owned();
        let mut sending = pin!(self.to.send(Some(lines)));
        while self.changes.holds_shared_memory() {
            let denials = self.budget.usage().denials;
            if let Ok(sent) = timeout(STALL_MAX, &mut sending).await {
                return sent.map_err(|_| gone());
            }
            if self.budget.usage().denials > denials {
                warn!(
                    "Disconnected a reader of /v1/changes that accepted nothing for {} s, because other \
                     clients need its memory. Raise client_memory if this recurs.",
                    STALL_MAX.as_secs()
                );
                self.connection.close();
                return Err(gone());
            }
        }
        sending.await.map_err(|_| gone())
    }
}
