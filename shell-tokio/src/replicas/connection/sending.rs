//! Events on their way from the log to the client.

use kingbus_core::base::types::{Slice, Span};
use kingbus_core::server::{PACKETS_ROOM_MIN, Packets};
use tokio::time::timeout;

use super::super::line::Line;
use super::super::outbox::HOLD_MAX;
use super::{Connection, Over};
use crate::disk::Stored;

/// Stored bytes written at once while other clients wait for the next commit. A kernel that is not preempted
/// copies all it is given before any other thread of that processor runs, those of the commit too. A longer
/// piece costs less.
const PIECE_BYTES: usize = 64 << 10;

/// Fewer bytes of short events in a row are not shared, but gathered with what comes behind them.
const PACKETS_BYTES_MIN: usize = 64 << 10;

impl Connection<'_> {
    /// Sends events that the node made, or that come from the archive.
    pub(super) async fn made(&mut self, line: &mut Line, events: &[u8]) -> Result<(), Over> {
        let mut sent = Sent::default();
        while !self.send(line, events, &mut sent).await? {
            line.write().await?;
        }
        line.drained += events.len() as u64;
        self.tell_drained(line).await
    }

    /// Sends stored events.
    pub(super) async fn stored(&mut self, line: &mut Line, slice: Slice) -> Result<(), Over> {
        let shared = self.shared(line, slice).await?;
        if shared < slice.len() as usize {
            self.alone(line, slice, shared).await?;
        }
        line.drained += u64::from(slice.len());
        self.tell_drained(line).await
    }

    /// Sends stored events in packets that others of this thread are sent, too; returns how much of them.
    async fn shared(&mut self, line: &mut Line, slice: Slice) -> Result<usize, Over> {
        let alone = line.block.is_some() || (slice.len() as usize) < PACKETS_BYTES_MIN;
        if alone || !self.shared.has_company(slice) {
            return Ok(0);
        }
        let Some(seq) = line.session.next_event_seq() else {
            return Ok(0);
        };
        let mut body = self.read(line, slice.span).await?;
        if !Packets::are_in(body.part(slice), PACKETS_BYTES_MIN) {
            return Ok(0);
        }
        if !line.out.is_empty() {
            drop(body);
            line.write().await?;
            body = self.read(line, slice.span).await?;
        }
        let write_max = self.write_max();
        let (stream, out) = (&mut line.stream, &mut line.out);
        let events = (slice, body.part(slice));
        let sent = self
            .shared
            .send(events, seq, write_max, stream, out)
            .await?;
        line.session.passed(sent.packets);
        drop(body);
        if sent.packets > 0 {
            // Whoever else is here gets them while they are in the processor's cache.
            tokio::task::yield_now().await;
        }
        Ok(sent.event_bytes())
    }

    /// Sends stored events from the byte `sent` on. While the client takes nothing they are let go: there is
    /// no room for those of all clients that are slow.
    async fn alone(&mut self, line: &mut Line, slice: Slice, sent: usize) -> Result<(), Over> {
        let mut sent = Sent {
            bytes: sent,
            framed: sent,
        };
        loop {
            let body = self.read(line, slice.span).await?;
            if self.send(line, body.part(slice), &mut sent).await? {
                return Ok(());
            }
            drop(body);
            line.write().await?;
        }
    }

    async fn read(&self, line: &mut Line, span: Span) -> Result<Stored, Over> {
        let dump = self.dump.as_ref().expect("only a dump is sent events");
        let reading = dump.reader.read(span);
        let read = line.out.write_while(&mut line.stream, reading).await?;
        read.map_err(|_| Over("its events cannot be read from the disk".to_owned()))
    }

    /// Goes on sending `events`. True: all are in the outbox or beyond. False: the client takes nothing at
    /// the moment, and the outbox is to be written before this goes on.
    async fn send(&self, line: &mut Line, events: &[u8], sent: &mut Sent) -> Result<bool, Over> {
        if line.block.is_some() {
            return self.send_compressed(line, events, sent).await;
        }
        loop {
            let room = line.out.room();
            if sent.bytes == sent.framed && room.len() >= PACKETS_ROOM_MIN {
                let framed = line.session.frame(&events[sent.bytes..], room);
                line.out.added(framed.filled);
                if framed.is_done() {
                    return Ok(true);
                }
                sent.framed = events.len() - framed.rest.len();
                sent.bytes = sent.framed - framed.direct.len();
            }
            let direct = &events[sent.bytes..sent.framed];
            let direct = &direct[..direct.len().min(self.write_max())];
            let writing = line.out.write_some(&mut line.stream, direct);
            match timeout(HOLD_MAX, writing).await {
                Ok(written) => sent.bytes += written?,
                Err(_) => {
                    sent.bytes += line.out.take(direct);
                    return Ok(false);
                }
            }
        }
    }

    /// How many stored bytes are written at once.
    fn write_max(&self) -> usize {
        match self.port.registry.somebody_waits() {
            true => PIECE_BYTES,
            false => usize::MAX,
        }
    }
}

/// How far some events are on their way.
#[derive(Debug, Default)]
pub(super) struct Sent {
    /// Bytes that went to the outbox or to the socket.
    pub(super) bytes: usize,
    /// Bytes whose packets' headers did; those in between go to the socket as they are.
    pub(super) framed: usize,
}
