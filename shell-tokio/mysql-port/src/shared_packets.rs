//! Shares framed packets among the clients of one thread. Clients at nearby log positions get the
//! same events and differ only in packet sequence numbers, so most need no copy of their own.

use std::collections::VecDeque;
use std::future::poll_fn;
use std::io;
use std::pin::Pin;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use kingbus_base::types::Slice;
use kingbus_platform::os;
use kingbus_server::{Extent, Packets};
use tokio::io::AsyncWrite;
use tokio::time::timeout;

use super::outbox::{HOLD_MAX, Outbox, after_write};
use super::split_stream::ToClient;

/// Large enough for a chunk full of short events.
const PACKETS_BYTES_MAX: usize = 1152 << 10;
/// Number of slices whose packets are cached for the next client.
const KEPT_MAX: usize = 4;
/// Number of recently sent slices to remember: a few for each client that a thread may have.
const SENT_MAX: usize = 512;

/// A log and a slice of it.
type Key = (u64, Slice);

/// The packets of a slice's first events. Each client sending them holds a reference.
type CachedPackets = (Key, Arc<Mutex<Packets>>);

/// A client's handle to the packets shared on its thread.
#[derive(Clone, Debug, Default)]
pub(crate) struct Shared {
    thread: Arc<Mutex<Thread>>,
    /// The previous slice sent to this client.
    before: Option<Key>,
    /// The log that this client reads.
    pub(crate) log: u64,
}

/// State shared by a thread's clients, oldest entries first.
#[derive(Debug, Default)]
struct Thread {
    /// Recently framed packets.
    kept: VecDeque<CachedPackets>,
    /// Recently sent slices, one entry per client and slice.
    sent: VecDeque<Key>,
}

impl Shared {
    /// Whether other clients are reading near this one: they were sent `slice` or this client's
    /// previous slice. Packets that are not shared cost more than they save.
    pub(crate) fn has_nearby_readers(&mut self, slice: Slice) -> bool {
        let slice = (self.log, slice);
        let sent = &mut lock(&self.thread).sent;
        let times = |of| sent.iter().filter(|sent| **sent == of).count();
        let company = times(slice) > 0 || self.before.is_some_and(|before| times(before) > 1);
        if sent.len() == SENT_MAX {
            sent.pop_front();
        }
        sent.push_back(slice);
        self.before = Some(slice);
        company
    }

    /// Returns the packets of a slice's first events, or `None` if all cache entries are in use.
    fn packets(&self, slice: Slice, events: &[u8]) -> Option<Arc<Mutex<Packets>>> {
        let slice = (self.log, slice);
        let kept = &mut lock(&self.thread).kept;
        let found = kept.iter().position(|(of, _)| *of == slice);
        let packets = match found {
            Some(at) => kept.remove(at)?.1,
            None if kept.len() < KEPT_MAX => Arc::default(),
            None => {
                let free = kept.iter().position(|(_, of)| Arc::strong_count(of) == 1);
                kept.remove(free?)?.1
            }
        };
        if found.is_none() {
            lock(&packets).fill(events, PACKETS_BYTES_MAX);
        }
        kept.push_back((slice, packets.clone()));
        Some(packets)
    }

    /// Sends a slice's first events with sequence numbers from `seq`, at most `write_max` bytes per
    /// write. What the client does not accept goes into the empty `out`, as far as it fits. Returns
    /// the extent sent or buffered, which is empty if all cache entries are in use.
    pub(crate) async fn send(
        &self,
        (slice, events): (Slice, &[u8]),
        seq: u8,
        write_max: usize,
        stream: &mut ToClient,
        out: &mut Outbox,
    ) -> io::Result<Extent> {
        let Some(packets) = self.packets(slice, events) else {
            return Ok(Extent::default());
        };
        // Framing the packets took as long as a long write.
        os::yield_cpu();
        let all = lock(&packets).all();
        let mut gone = 0;
        while gone < all.bytes {
            // Renumber on every poll, since other clients overwrite the numbers while this one
            // waits.
            let writing = poll_fn(|cx| {
                let mut packets = lock(&packets);
                let left = &packets.numbered_from(seq)[gone..];
                let piece = &left[..left.len().min(write_max)];
                Pin::new(&mut *stream).poll_write(cx, piece)
            });
            let Ok(written) = timeout(HOLD_MAX, writing).await else {
                let mut packets = lock(&packets);
                let first = packets.prefix_of(gone + out.room().len());
                out.push(&packets.numbered_from(seq)[gone..first.bytes]);
                return Ok(first);
            };
            let written = written?;
            if written == 0 {
                return Err(io::ErrorKind::WriteZero.into());
            }
            gone += written;
            after_write(written);
        }
        Ok(all)
    }
}

/// Uncontended: all holders run on one thread and hold it only briefly.
fn lock<T>(of: &Mutex<T>) -> MutexGuard<'_, T> {
    of.lock().unwrap_or_else(PoisonError::into_inner)
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::Ordering;

    use kingbus_base::types::{SegmentId, Span};
    use kingbus_platform::metrics::counters::SENT_BYTES;
    use kingbus_platform::os::TcpStream;
    use tokio::io::AsyncReadExt;

    use super::super::outbox::tests::connection;
    use super::*;

    const EVENT_LEN: usize = 250;

    /// Returns `count` events of `len` bytes each, in a record of their own.
    fn events(offset: u64, len: usize, count: usize) -> (Slice, Vec<u8>) {
        let to = (len * count) as u32;
        let span = Span {
            segment: SegmentId(1),
            offset,
            len: to,
        };
        let mut event = vec![offset as u8; len];
        event[9..13].copy_from_slice(&(len as u32).to_le_bytes());
        (Slice { span, from: 0, to }, event.repeat(count))
    }

    /// Reads `count` packets with events of [`EVENT_LEN`] bytes, starting at sequence number
    /// `first`.
    async fn expect(client: &mut TcpStream, first: u8, count: usize) {
        let mut packet = [0; 5 + EVENT_LEN];
        for n in 0..count {
            client.read_exact(&mut packet).await.expect("a packet");
            let number = first.wrapping_add(n as u8);
            assert_eq!(packet[..5], [EVENT_LEN as u8 + 1, 0, 0, number, 0], "{n}");
        }
    }

    #[tokio::test]
    async fn clients_get_the_same_packets_with_numbers_of_their_own() {
        let shared = Shared::default();
        let (slice, events) = events(7, EVENT_LEN, 1000);
        for first in [1, 200, 200, 3] {
            let counted = SENT_BYTES.load(Ordering::Relaxed);
            let (mut stream, mut client) = connection().await;
            let mut out = Outbox::for_client_count(1);
            let sending = shared.send((slice, &events), first, 10_000, &mut stream, &mut out);
            let (sent, ()) = tokio::join!(sending, expect(&mut client, first, 1000));
            let sent = sent.expect("sent");
            assert_eq!((sent.packets, sent.event_bytes()), (1000, events.len()));
            assert!(out.is_empty());
            assert_eq!(lock(&shared.thread).kept.len(), 1);
            assert!(SENT_BYTES.load(Ordering::Relaxed) >= counted + sent.bytes as u64);
        }
    }

    /// The client already has the transactions that follow.
    #[tokio::test]
    async fn client_missing_a_chunk_prefix_gets_only_that_prefix() {
        let shared = Shared::default();
        let (whole, events) = events(7, EVENT_LEN, 1000);
        for count in [1000, 600, 1000] {
            let (mut stream, mut client) = connection().await;
            let mut out = Outbox::for_client_count(1);
            let lacks = &events[..count * EVENT_LEN];
            let to = lacks.len() as u32;
            let sending = shared.send(
                (Slice { to, ..whole }, lacks),
                1,
                usize::MAX,
                &mut stream,
                &mut out,
            );
            let (sent, ()) = tokio::join!(sending, expect(&mut client, 1, count));
            assert_eq!(sent.expect("sent").packets, count);
        }
    }

    #[tokio::test]
    async fn what_a_slow_client_does_not_take_is_gathered_for_it() {
        // The kernel's buffers may fill up so near the end of a batch that the rest fits the outbox.
        for batch in [4000, 3700, 3400, 3100] {
            if send_until_blocked(batch).await % batch != 0 {
                return;
            }
        }
        panic!("no batch was cut short");
    }

    /// Sends batches of events until the client blocks, checks what it receives, and returns the count.
    async fn send_until_blocked(batch: usize) -> usize {
        let shared = Shared::default();
        let (mut stream, mut client) = connection().await;
        let mut out = Outbox::for_client_count(100);
        let mut packets = 0;
        // Send until the socket buffers are full.
        for at in 0.. {
            let (slice, events) = events(at, EVENT_LEN, batch);
            let sending = shared.send(
                (slice, &events),
                packets as u8,
                usize::MAX,
                &mut stream,
                &mut out,
            );
            packets += sending.await.expect("sent").packets;
            if !out.is_empty() {
                break;
            }
        }
        assert_eq!(lock(&shared.thread).kept.len(), KEPT_MAX);
        let rest = async {
            while !out.is_empty() {
                out.write_some(&mut stream, &[]).await.expect("written");
            }
        };
        tokio::join!(rest, expect(&mut client, 0, packets));
        packets
    }

    #[tokio::test]
    async fn packets_in_use_are_not_evicted() {
        let shared = Shared::default();
        let (slice, events) = events(0, EVENT_LEN, 1);
        let packets = |from: usize| {
            let from = from as u32;
            shared.packets(Slice { from, ..slice }, &events)
        };
        let held = (0..KEPT_MAX).map(packets);
        let mut held: Vec<_> = held.collect();
        assert!(held.iter().all(Option::is_some));
        assert!(packets(KEPT_MAX).is_none());
        assert!(packets(1).is_some(), "the same");
        held.remove(2);
        assert!(packets(KEPT_MAX).is_some());
        assert!(packets(2).is_some(), "in turn");
        assert_eq!(lock(&shared.thread).kept.len(), KEPT_MAX);
    }

    #[test]
    fn nearby_readers_are_those_sent_the_same_slices() {
        let slice = |at| events(at, EVENT_LEN, 1).0;
        let mut first = Shared::default();
        let (mut second, mut far) = (first.clone(), first.clone());
        assert!(!first.has_nearby_readers(slice(0)), "nobody else is here");
        assert!(!first.has_nearby_readers(slice(1)));
        assert!(second.has_nearby_readers(slice(0)), "just behind the first");
        assert!(!first.has_nearby_readers(slice(2)), "two slices ahead");
        assert!(second.has_nearby_readers(slice(1)));
        assert!(second.has_nearby_readers(slice(2)));
        assert!(
            first.has_nearby_readers(slice(3)),
            "one that comes behind it"
        );
        assert!(!far.has_nearby_readers(slice(100)));
        assert!(!far.has_nearby_readers(slice(101)));
        for at in 0..SENT_MAX as u64 {
            assert!(!far.has_nearby_readers(slice(200 + at)));
        }
        assert!(!second.has_nearby_readers(slice(3)), "long forgotten");
        assert_eq!(lock(&first.thread).sent.len(), SENT_MAX);
    }
}
