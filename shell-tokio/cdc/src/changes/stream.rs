//! Decodes one reader's change stream and passes its lines on.
//!
//! ```text
//! Node ──events──> LocalDump ──> rows::Changes ──lines──> two buffers ──> HTTP, a sink or a scan
//! ```
//!
//! A slow reader stalls only its own dump, and holds no read window meanwhile.

use std::ops::Range;
use std::pin::pin;
use std::time::Duration;

use bytes::Bytes;
use kingbus_api::refusal::Refusal;
use kingbus_base::budget::Share;
use kingbus_base::types::Slice;
use kingbus_cdc::Changes;
use kingbus_cdc::event::Event;
use kingbus_cdc::resume::{self, HEARTBEAT_MS};
use kingbus_mysql_port::local_dump::{Body, Ended, LocalDump, Piece};
use kingbus_platform::os;
use kingbus_store::node::handle::NODE_UNRESPONSIVE;
use tokio::sync::mpsc;
use tokio::time::{Instant, sleep, timeout};
use tracing::warn;

use super::outlet::{Control, Outlet};
use super::snapshots::Snapshots;
use super::{Reader, Streams};
use crate::schema::subscriber::SchemaSubscriber;

/// Lines are flushed at this size, or when no more are pending.
const LINES_BYTES: usize = 64 << 10;

/// Longer lines are passed on in pieces, so that the response never holds more than the allowance.
const BUFFER_BYTES_MAX: usize = LINES_BYTES + LINES_BYTES / 2;

/// A sink's stream keeps the memory of longer lines reserved while the sink is busy.
const LARGE_LINES_BYTES: usize = 1 << 20;

/// Shorter runs of events are decoded without waiting for a turn.
const TURN_BYTES_MIN: usize = 16 << 10;

/// A busy stream yields its thread this often. Each time costs system calls, and may wake another thread.
const TIME_SLICE: Duration = Duration::from_millis(1);

/// Slightly shorter than the node's heartbeat interval, so that every node heartbeat produces a
/// heartbeat line.
const HEARTBEAT: Duration = Duration::from_millis(HEARTBEAT_MS * 9 / 10);

/// The longest silence inside a transaction. Proxies usually time out after a minute.
const KEEPALIVE: Duration = Duration::from_secs(15);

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
    pub(super) streams: Streams,
    pub(super) reader: Reader,
    pub(super) snapshots: Snapshots,
    pub(super) share: Share,
    pub(super) to: Outlet,
    /// Only a sink's stream has them.
    pub(super) controls: Option<mpsc::Receiver<Control>>,
    pub(super) schema: SchemaSubscriber,
    /// Lines not yet sent.
    pub(super) out: Vec<u8>,
    /// When lines were last sent.
    pub(super) flushed: Instant,
    pub(super) yielded: Instant,
}

/// Events that are being decoded.
#[derive(Default)]
struct Events {
    /// None while the read window is released.
    bytes: Option<Bytes>,
    /// Where they can be read again; None if they are not from the log.
    slice: Option<Slice>,
    unread: Range<usize>,
}

impl Events {
    fn of(head: Bytes, body: Option<Body>) -> [Events; 2] {
        let (slice, bytes) = body.map(|body| (body.slice(), body.into_events())).unzip();
        let body = Events {
            unread: 0..bytes.as_ref().map_or(0, Bytes::len),
            // The stream may have to wait while it decodes the head.
            bytes: bytes.filter(|_| head.is_empty()),
            slice,
        };
        [
            Events {
                unread: 0..head.len(),
                bytes: Some(head),
                slice: None,
            },
            body,
        ]
    }

    /// Releases the read window.
    fn release(&mut self) {
        self.bytes.take_if(|_| self.slice.is_some());
    }

    /// Awaits `waiting`, and releases the read window if that takes long.
    async fn hold_briefly<T>(&mut self, waiting: impl Future<Output = T>) -> T {
        let mut waiting = pin!(waiting);
        if let Ok(done) = timeout(HOLD_MAX, &mut waiting).await {
            return done;
        }
        self.release();
        waiting.await
    }
}

impl Stream {
    /// Sends lines until the requested end is reached or the client disconnects.
    pub(super) async fn run(mut self, dump: LocalDump) {
        let to = self.to.clone();
        let ended = tokio::select! {
            biased;
            ended = self.lines(dump) => ended,
            () = to.closed() => return,
        };
        match &ended {
            Ok(()) => self.changes.finish(&mut self.out),
            Err(error) => self.changes.put_error(&mut self.out, error),
        }
        let flushed = tokio::select! {
            biased;
            () = to.closed() => return,
            flushed = self.flush() => flushed,
        };
        drop(self);
        if flushed.is_ok()
            && ended.is_ok()
            && let Outlet::Lines(to) = to
        {
            let _ = to.send(None).await;
        }
    }

    async fn lines(&mut self, mut dump: LocalDump) -> Result<(), Refusal> {
        while let Piece::Events { head, body, is_all } = self.next(&mut dump).await? {
            for mut events in Events::of(head, body) {
                self.decode(Some(&mut dump), &mut events).await?;
                while self.changes.wants_rewind() {
                    events.release();
                    self.rewind().await?;
                    self.decode(Some(&mut dump), &mut events).await?;
                }
                if self.changes.is_done() {
                    return Ok(());
                }
            }
            self.flush_if_due(is_all).await?;
        }
        Ok(())
    }

    /// Waits for the next piece of binlog, and advances the snapshot meanwhile.
    async fn next(&mut self, dump: &mut LocalDump) -> Result<Piece, Refusal> {
        let mut next = pin!(dump.next());
        loop {
            self.snapshots.read_next(&mut self.changes)?;
            if self.changes.has_more() {
                self.decode(None, &mut Events::default()).await?;
                self.flush().await?;
                if self.changes.is_done() {
                    return Ok(Piece::End);
                }
                continue;
            }
            let update = tokio::select! {
                biased;
                update = self.snapshots.next() => update,
                Some(control) = async { self.controls.as_mut()?.recv().await } => {
                    match control {
                        Control::Reread(jobs) => jobs.into_iter().for_each(|job| self.changes.reread(job)),
                        Control::ResumeSnapshot => self.changes.resume_snapshot(),
                    }
                    continue;
                }
                piece = &mut next => return Ok(piece?),
            };
            self.snapshots
                .apply(update, &mut self.changes, &mut self.out)
                .await?;
        }
    }

    /// Supplies the earlier binlog in which an XA transaction was prepared.
    async fn rewind(&mut self) -> Result<(), Refusal> {
        let unresponsive = || Refusal::unavailable(NODE_UNRESPONSIVE);
        let mut status = self.streams.node.status().await.ok_or_else(unresponsive)?;
        let archive = self.streams.dumps.archive();
        archive.extend_start(&mut status);
        let Some(after) = self.changes.rewind(status.first_scn, &mut self.out)? else {
            return Ok(());
        };
        let executed = archive
            .executed_through(&self.streams.node, &status, after)
            .await?;
        let executed = executed.map_err(|error| Refusal::unavailable(error.to_string()))?;
        let dump = self.streams.dumps.begin_for(
            resume::request(&self.reader.client, executed, true),
            self.share.clone(),
        );
        let mut dump = dump.ok_or_else(unresponsive)?;
        while let Piece::Events { head, body, .. } = dump.next().await? {
            for mut events in Events::of(head, body) {
                self.decode(Some(&mut dump), &mut events).await?;
                if !self.changes.is_rewound() {
                    return Ok(());
                }
            }
            self.flush_if_due(false).await?;
        }
        Err(Ended::Unreadable.into())
    }

    async fn flush_if_due(&mut self, has_caught_up: bool) -> Result<(), Refusal> {
        let now = Instant::now();
        let silence = now - self.flushed;
        if silence >= HEARTBEAT && self.out.is_empty() {
            self.changes.put_heartbeat(&mut self.out);
        }
        if silence >= KEEPALIVE && self.out.is_empty() {
            self.changes.put_keepalive(&mut self.out);
        }
        if has_caught_up || silence >= HEARTBEAT {
            self.flush().await?;
        }
        self.yield_if_due(now).await;
        Ok(())
    }

    async fn yield_if_due(&mut self, now: Instant) {
        if now - self.yielded >= TIME_SLICE {
            tokio::task::yield_now().await;
            self.yielded = Instant::now();
        }
    }

    /// Decodes the events, or those before the point where the stream needs another dump.
    async fn decode(
        &mut self,
        mut dump: Option<&mut LocalDump>,
        events: &mut Events,
    ) -> Result<(), Refusal> {
        let (is_rewound, mut denied_since) = (self.changes.is_rewound(), None);
        while (!events.unread.is_empty() || self.changes.has_more())
            && !self.changes.is_done()
            && !self.changes.wants_rewind()
            && self.changes.is_rewound() == is_rewound
        {
            if self.changes.awaits_read() {
                events.release();
                self.flush_if_due(true).await?;
                self.snapshots
                    .await_read(&mut self.changes, &mut self.out)
                    .await?;
                continue;
            }
            if self.schema.is_due(&self.changes) {
                self.update_schema(events).await?;
            }
            if let (None, Some(slice), Some(dump)) = (&events.bytes, events.slice, &mut dump) {
                events.bytes = Some(dump.read(slice).await?.into_events());
            }
            let bytes = events.bytes.as_deref().unwrap_or_default();
            events.unread.start += self.take(&bytes[events.unread.clone()]).await?;
            if self.out.len() >= LINES_BYTES {
                events.hold_briefly(self.flush()).await?;
                self.out.reserve(BUFFER_BYTES_MAX);
            }
            let Some(shortage) = self.changes.shortage() else {
                denied_since = None;
                continue;
            };
            if denied_since.get_or_insert_with(Instant::now).elapsed() >= SHORTAGE_MAX {
                return Err(Refusal::unavailable(shortage.to_string()));
            }
            events.release();
            self.flush().await?;
            sleep(SHORTAGE_RETRY).await;
        }
        Ok(())
    }

    /// Waits until the stream has the definitions that it needs. A long wait is reported.
    async fn update_schema(&mut self, events: &mut Events) -> Result<(), Refusal> {
        while !events
            .hold_briefly(self.schema.update(&mut self.changes))
            .await?
        {
            events.release();
            self.flush_if_due(true).await?;
            if self.schema.take_report() {
                self.report_schema_wait().await?;
            }
        }
        Ok(())
    }

    async fn report_schema_wait(&mut self) -> Result<(), Refusal> {
        let Outlet::Events(to) = self.to.clone() else {
            self.changes.put_schema_warning(&mut self.out);
            return self.flush().await;
        };
        let schema = self.streams.node.current_status().await?.schema;
        let error = (self.schema.order_error()).or(schema.and_then(|schema| schema.report.error));
        self.send(&to, vec![Event::AwaitingSchema(error)]).await
    }

    /// Decodes one batch and returns the bytes consumed.
    async fn take(&mut self, events: &[u8]) -> Result<usize, Refusal> {
        let mut _turn = None;
        if events.len() >= TURN_BYTES_MIN || self.changes.has_more() {
            _turn = self.streams.turns.clone().acquire_owned().await.ok();
            self.yield_if_due(Instant::now()).await;
        }
        // A large row can take longer than a sink's lease.
        if self.changes.holds_shared_memory() {
            return Ok(os::hold_thread(|| {
                self.changes.take(events, &mut self.out)
            })?);
        }
        Ok(self.changes.take(events, &mut self.out)?)
    }

    /// Passes on the pending lines. Fails if the client has been disconnected.
    async fn flush(&mut self) -> Result<(), Refusal> {
        let lines = std::mem::take(&mut self.out);
        match self.to.clone() {
            Outlet::Lines(to) => self.flush_lines(&to, lines).await?,
            Outlet::Events(to) => self.flush_events(&to, lines).await?,
        }
        self.changes.sent();
        Ok(())
    }

    async fn flush_lines(
        &mut self,
        to: &mpsc::Sender<Option<Bytes>>,
        lines: Vec<u8>,
    ) -> Result<(), Refusal> {
        if lines.is_empty() {
            return Ok(());
        }
        self.flushed = Instant::now();
        if lines.len() <= BUFFER_BYTES_MAX {
            self.send(to, Some(lines.into())).await?;
        } else {
            for piece in lines.chunks(LINES_BYTES) {
                self.send(to, Some(Bytes::copy_from_slice(piece))).await?;
            }
        }
        Ok(())
    }

    async fn flush_events(
        &mut self,
        to: &mpsc::Sender<Vec<Event>>,
        lines: Vec<u8>,
    ) -> Result<(), Refusal> {
        let is_large = lines.len() > LARGE_LINES_BYTES;
        let events = self.changes.events(lines);
        if !events.is_empty() {
            self.flushed = Instant::now();
            self.send(to, events).await?;
        }
        if is_large {
            // A sink reserves no memory of its own. The second message fits once the sink has taken the
            // first, and so has delivered its large rows.
            self.send(to, Vec::new()).await?;
            self.send(to, Vec::new()).await?;
        }
        Ok(())
    }

    async fn send<T>(&mut self, to: &mpsc::Sender<T>, message: T) -> Result<(), Refusal> {
        let gone = || Refusal::unavailable("the reader has disconnected");
        let mut sending = pin!(to.send(message));
        while self.changes.holds_shared_memory() {
            let denials = self.streams.budget.usage().denials;
            if let Ok(sent) = timeout(STALL_MAX, &mut sending).await {
                return sent.map_err(|_| gone());
            }
            if self.streams.budget.usage().denials > denials {
                warn!(
                    "Ended a change stream whose reader accepted nothing for {} s, because other \
                     clients need its memory. Raise client_memory if this recurs.",
                    STALL_MAX.as_secs()
                );
                self.reader.disconnect.iter().for_each(|close| close());
                return Err(gone());
            }
        }
        sending.await.map_err(|_| gone())
    }
}
