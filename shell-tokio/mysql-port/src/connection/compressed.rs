//! Sends events to a client that uses compression. They are buffered until they fill a compressed
//! packet or no more are pending.

use std::time::Duration;

use kingbus_server::{PACKETS_BUFFER_MIN, Session};
use tokio::time::{Instant, timeout};

use super::super::client_writer::ClientWriter;
use super::super::outbox::{HOLD_MAX, Outbox, reset_time_slice_and_yield};
use super::sending::Sent;
use super::{CloseReason, Connection};

/// Returns the buffer for uncompressed packets, if the client uses compression.
pub(super) fn block(session: &Session) -> Option<Outbox> {
    let compression = session.compression()?;
    Some(Outbox::with_capacity(compression.block_bytes_max()))
}

/// Minimum write size while more events are pending. A compressed packet may be only a hundred
/// bytes.
const WRITTEN_BYTES_MIN: usize = 32 << 10;

/// The task yields after this long.
const TIME_SLICE: Duration = Duration::from_micros(500);

/// The result of buffering events.
enum Gathered<'a> {
    /// All events are in the block.
    All,
    /// The block is full.
    Full,
    /// The next item is a piece of a long event that fills a compressed packet on its own.
    Long(&'a [u8]),
}

impl Connection<'_> {
    /// Continues sending `events`. Returns true once all are in the block or sent. Returns false if
    /// the client is not accepting data, in which case the outbox must be flushed first.
    pub(super) async fn send_compressed(
        &self,
        line: &mut ClientWriter,
        events: &[u8],
        sent: &mut Sent,
    ) -> Result<bool, CloseReason> {
        // Output left from earlier events is written without waiting for these.
        let mut written_min = 1;
        let mut began = Instant::now();
        loop {
            while line.out.len() >= written_min {
                let writing = line.out.write_some(&mut line.stream, &[]);
                match timeout(HOLD_MAX, writing).await {
                    Ok(written) => written?,
                    Err(_) => return Ok(false),
                };
            }
            written_min = WRITTEN_BYTES_MIN;
            match gather(line, events, sent) {
                Gathered::All => return Ok(true),
                Gathered::Full => line.pack(),
                Gathered::Long(piece) => line.pack_with(piece),
            }
            if began.elapsed() >= TIME_SLICE {
                reset_time_slice_and_yield();
                tokio::task::yield_now().await;
                began = Instant::now();
            }
        }
    }
}

/// Frames events into the block, which may have to be sent before there is space for more.
fn gather<'a>(line: &mut ClientWriter, events: &'a [u8], sent: &mut Sent) -> Gathered<'a> {
    let block = line.block.as_mut().expect("the client compresses");
    loop {
        let direct = &events[sent.bytes..sent.framed];
        if let Some(piece) = direct.get(..block.capacity()) {
            sent.bytes += piece.len();
            return Gathered::Long(piece);
        }
        sent.bytes += block.take(direct);
        let room = block.room();
        let is_full = sent.bytes < sent.framed || room.len() < PACKETS_BUFFER_MIN;
        if is_full || line.session.ends_block() {
            return Gathered::Full;
        }
        let framed = line.session.frame(&events[sent.bytes..], room);
        block.added(framed.filled);
        if framed.is_done() {
            return Gathered::All;
        }
        sent.framed = events.len() - framed.rest.len();
        sent.bytes = sent.framed - framed.direct.len();
    }
}
