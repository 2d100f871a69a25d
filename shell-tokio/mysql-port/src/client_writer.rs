//! Holds everything needed to send to a client, behind a lock whose holder may send.
//!
//! While a caught-up client waits for the next commit, its thread lends the lock to the node's
//! thread. That thread then sends a short commit directly, which is faster than waking the client's
//! thread.

use std::io;
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use kingbus_base::types::Slice;
use kingbus_node::config::REPLICA_DRAINED_BYTES;
use kingbus_node::io::ReplicaEffect;
use kingbus_server::Session;
use kingbus_store::disk::Cache;
use tokio::io::AsyncWriteExt;
use tokio::sync::mpsc::{self, UnboundedReceiver, UnboundedSender};
use tokio::sync::{Mutex, MutexGuard, oneshot, watch};
use tokio::time::timeout;

use super::outbox::{HOLD_MAX, Outbox};
use super::split_stream::ToClient;

/// A client that accepts no bytes for this long is disconnected.
const WRITE_TIMEOUT: Duration = Duration::from_secs(60);

/// Maximum number of clients that the node's thread sends to directly, since it does nothing else
/// meanwhile.
pub(crate) const DIRECT_SEND_CLIENTS_MAX: usize = 4;

/// Longer events are left to the client's thread.
const SHORT_BYTES_MAX: u32 = 8 << 10;

/// The sending side of a client connection.
#[derive(Debug)]
pub(crate) struct ClientWriter {
    pub(crate) stream: ToClient,
    pub(crate) session: Session,
    pub(crate) out: Outbox,
    /// Dump packets waiting to be compressed into the outbox, for a client that uses compression.
    pub(crate) block: Option<Outbox>,
    /// Event bytes passed to the outbox and not yet reported to the node.
    pub(crate) drained: u64,
    /// Whether the node's thread may send. It must not after the client's thread has failed, since
    /// events or the end of one may be missing.
    pub(crate) lent: bool,
    pub(crate) rate: Rate,
}

/// The bytes per second that a socket may send, while the node paces its client.
pub(crate) type Rate = watch::Receiver<Option<u64>>;

/// Returns the rate of a client that has no dump.
pub(crate) fn unlimited() -> Rate {
    watch::channel(None).1
}

/// The node's end of the effect channel to a client with a dump.
#[derive(Debug)]
pub(crate) struct EffectSender {
    queue: UnboundedSender<ReplicaEffect>,
    /// Number of effects that the client's thread has not started executing.
    waiting: Arc<AtomicUsize>,
    /// The sender and the hot cache, if the node's thread may send directly.
    direct: Option<(Arc<Mutex<ClientWriter>>, Arc<Cache>)>,
    /// Receives the next effect instead of the client, if that effect is a refusal.
    pub(crate) refusals: Option<oneshot::Sender<ReplicaEffect>>,
    /// Bypasses the queue, which a client on a saturated link takes seconds to get through.
    pub(crate) rate: watch::Sender<Option<u64>>,
}

/// The client thread's end of the effect channel.
#[derive(Debug)]
pub(crate) struct EffectReceiver {
    queue: UnboundedReceiver<ReplicaEffect>,
    waiting: Arc<AtomicUsize>,
}

fn silent() -> io::Error {
    io::Error::other("the client read nothing for a minute")
}

/// Creates the effect channel to a client.
pub(crate) fn way(
    direct: Option<(Arc<Mutex<ClientWriter>>, Arc<Cache>)>,
) -> (EffectSender, EffectReceiver) {
    // The queue is bounded by the client's credit.
    let (to, queue) = mpsc::unbounded_channel();
    let waiting = Arc::<AtomicUsize>::default();
    let way = EffectSender {
        queue: to,
        waiting: waiting.clone(),
        direct,
        refusals: None,
        rate: watch::Sender::new(None),
    };
    (way, EffectReceiver { queue, waiting })
}

/// Releases the lock until `waiting` completes. It is lent to the node's thread only if the client
/// is caught up, because otherwise its own thread must see when it catches up.
pub(crate) async fn lend<'a, T>(
    line: &'a Mutex<ClientWriter>,
    mut held: MutexGuard<'a, ClientWriter>,
    has_all: bool,
    waiting: impl Future<Output = T>,
) -> (MutexGuard<'a, ClientWriter>, T) {
    held.lent = has_all;
    drop(held);
    let there = waiting.await;
    let mut held = line.lock().await;
    held.lent = false;
    (held, there)
}

impl EffectSender {
    /// Sends directly if possible, and otherwise queues the effect for the client's thread. Never
    /// blocks.
    pub(crate) fn carry_out(&self, mut effect: ReplicaEffect) {
        if self.waiting.load(Ordering::SeqCst) == 0
            && let Some((line, cache)) = &self.direct
            && let Ok(mut line) = line.try_lock()
            && line.try_send_direct(&mut effect, cache)
        {
            return;
        }
        self.waiting.fetch_add(1, Ordering::SeqCst);
        // A closed connection has notified the node or is about to.
        let _ = self.queue.send(effect);
    }
}

impl EffectReceiver {
    /// Waits for the next effect without holding the lock. Call [`begun`](Self::begun) once the
    /// lock is held.
    pub(crate) async fn next(&mut self) -> Option<ReplicaEffect> {
        self.queue.recv().await
    }

    /// Marks an effect as started. The lock must be held, so that later effects cannot overtake it.
    pub(crate) fn begun(&self) {
        self.waiting.fetch_sub(1, Ordering::SeqCst);
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.queue.is_empty()
    }

    /// Returns an effect that is already queued. The caller must hold the lock.
    pub(crate) fn queued(&mut self) -> Option<ReplicaEffect> {
        let effect = self.queue.try_recv().ok()?;
        self.begun();
        Some(effect)
    }
}

impl ClientWriter {
    /// Writes all buffered output.
    pub(crate) async fn write(&mut self) -> io::Result<()> {
        self.pack();
        while !self.out.is_empty() {
            let writing = self.out.write_some(&mut self.stream, &[]);
            if let Ok(written) = timeout(HOLD_MAX, writing).await {
                written?;
                continue;
            }
            // Stalled clients must not accumulate the pool's large buffers.
            self.out.shrink();
            match timeout(WRITE_TIMEOUT, self.write_when_ready()).await {
                Ok(written) => written?,
                Err(_) if self.rate.borrow().is_some() => {}
                Err(_) => return Err(silent()),
            }
        }
        if self.stream.is_encrypted() {
            // TLS may still have data buffered for the socket.
            let flushed = timeout(WRITE_TIMEOUT, self.stream.flush()).await;
            flushed.map_err(|_| silent())??;
        }
        Ok(())
    }

    /// Waits until the socket accepts something, and follows changes of the rate meanwhile.
    async fn write_when_ready(&mut self) -> io::Result<()> {
        loop {
            tokio::select! {
                biased;
                Ok(()) = self.rate.changed() => self.apply_rate()?,
                written = self.out.write_some(&mut self.stream, &[]) => return written.map(drop),
            }
        }
    }

    /// Gives the socket the current rate.
    pub(crate) fn apply_rate(&mut self) -> io::Result<()> {
        self.stream.limit_send_rate(*self.rate.borrow_and_update())
    }

    /// Compresses the buffered packets, if the client uses compression.
    pub(crate) fn pack(&mut self) {
        let (session, out) = (&mut self.session, &mut self.out);
        if let Some(block) = self.block.as_mut().filter(|block| !block.is_empty()) {
            block.take_all(|packets| out.append(|out| session.pack(packets, out)));
        }
    }

    /// Like `pack`, then compresses a piece of a long event without copying it first.
    pub(crate) fn pack_with(&mut self, piece: &[u8]) {
        self.pack();
        self.out.append(|out| self.session.pack(piece, out));
    }

    /// Sends short, recently written events directly. Returns false if the client's thread must
    /// finish the effect.
    fn try_send_direct(&mut self, effect: &mut ReplicaEffect, cache: &Cache) -> bool {
        let ReplicaEffect::Send { head, body, .. } = effect else {
            return false;
        };
        let short = |slice: &Slice| slice.len() <= SHORT_BYTES_MAX;
        let Some(slice) = body.filter(short).filter(|_| head.is_empty()) else {
            return false;
        };
        let drained = self.drained + u64::from(slice.len());
        if !self.lent || !self.out.is_empty() || drained >= REPLICA_DRAINED_BYTES {
            return false;
        }
        let Some(stored) = cache.get(slice.span) else {
            return false;
        };
        let framed = self.session.frame(stored.part(slice), self.out.room());
        assert!(
            framed.is_done(),
            "an empty outbox has room for short events"
        );
        self.out.added(framed.filled);
        self.drained = drained;
        let mut context = Context::from_waker(Waker::noop());
        let written = {
            let writing = pin!(self.out.write_some(&mut self.stream, &[]));
            writing.poll(&mut context)
        };
        // An effect without events makes the client's thread write the remainder or hit the error.
        *body = None;
        let is_taken = matches!(written, Poll::Ready(Ok(_))) && self.out.is_empty();
        // TLS may still have data buffered for the socket.
        is_taken
            && (!self.stream.is_encrypted()
                || matches!(
                    pin!(self.stream.flush()).poll(&mut context),
                    Poll::Ready(Ok(()))
                ))
    }
}

#[cfg(test)]
pub(crate) mod tests {
    use std::time::Duration;

    use bytes::Bytes;
    use kingbus_base::checksum::crc32c;
    use kingbus_base::types::{Index, ReplicaId, SegmentId, Span, Term};
    use kingbus_binlog::gtid::Uuid;
    use kingbus_log::{Kind, RECORD_HEADER_LEN, RecordHeader};
    use kingbus_platform::os::TcpStream;
    use kingbus_protocol::auth::{Password, Plugin, scramble};
    use kingbus_protocol::compression::Algorithms;
    use kingbus_protocol::packet::write_packet;
    use kingbus_server::{Account, Greeting, Identity, Input, Output, Tls};
    use socket2::SockRef;
    use tokio::io::AsyncReadExt;
    use tokio::time::timeout;

    use super::super::outbox::tests::connection;
    use super::*;

    /// A client with a dump, and its end of the connection.
    struct Client {
        cache: Arc<Cache>,
        written: u64,
        line: Arc<Mutex<ClientWriter>>,
        way: EffectSender,
        effects: EffectReceiver,
        socket: TcpStream,
    }

    impl Client {
        async fn new() -> Client {
            let (stream, socket) = connection().await;
            let cache = Arc::new(Cache::new(1 << 20));
            let line = Arc::new(Mutex::new(ClientWriter {
                stream,
                session: dumping(),
                out: Outbox::for_client_count(1),
                block: None,
                drained: 0,
                lent: true,
                rate: unlimited(),
            }));
            let (way, effects) = way(Some((line.clone(), cache.clone())));
            Client {
                cache,
                written: 0,
                line,
                way,
                effects,
                socket,
            }
        }

        /// Writes an event of `len` bytes and returns the effect that sends it.
        fn committed(&mut self, len: usize) -> ReplicaEffect {
            let body = Bytes::from(event(len));
            let header = RecordHeader {
                len: len as u32,
                kind: Kind::Entry,
                entry_type: 0,
                segment: SegmentId(1),
                term: Term(1),
                index: Index(1),
                commit: Index(0),
                durable: 0,
                opening: 0,
                body_crc: crc32c(&body),
                previous: 0,
                offset: self.written,
            };
            let span = Span {
                segment: SegmentId(1),
                offset: self.written + RECORD_HEADER_LEN,
                len: len as u32,
            };
            let parts = [Bytes::copy_from_slice(&header.encode()), body];
            self.cache.write(SegmentId(1), self.written, &parts);
            self.written += header.record_len();
            let (from, to) = (0, len as u32);
            send(b"", Some(Slice { span, from, to }))
        }

        async fn got(&mut self, len: usize) -> Vec<u8> {
            let mut bytes = vec![0; len];
            let read = timeout(Duration::from_secs(120), self.socket.read_exact(&mut bytes)).await;
            read.expect("in time").expect("read");
            bytes
        }

        /// Returns the lengths of the events queued for the client's thread.
        fn queued(&mut self) -> Vec<Option<u32>> {
            let mut queued = Vec::new();
            while let Some(ReplicaEffect::Send { body, .. }) = self.effects.queued() {
                queued.push(body.map(|slice| slice.len()));
            }
            queued
        }
    }

    /// Returns a session that has logged in and requested a dump.
    pub(crate) fn dumping() -> Session {
        let identity = Identity {
            server_id: 1,
            server_uuid: Uuid([1; 16]),
        };
        let greeting = Greeting {
            version: "9.7.4".to_owned(),
            binlog_checksum: "NONE".to_owned(),
            variables: Default::default(),
            hostname: "db-cache-1".to_owned(),
            port: 3307,
            connection_id: 1,
            scramble: [1; 20],
            seed: [0; 32],
            compression: Algorithms::all(),
            tls: Tls::None,
        };
        let password = Password::new("repl");
        let account = Arc::new(Account::new("repl".to_owned(), &password));
        let mut session = Session::new(identity, account, None, "client", Ok(greeting));
        // PROTOCOL_41, SECURE_CONNECTION and PLUGIN_AUTH; the maximum packet size; utf8mb4.
        let mut login = 0x0008_8200_u32.to_le_bytes().to_vec();
        login.extend_from_slice(&(1_u32 << 30).to_le_bytes());
        login.push(45);
        login.extend_from_slice(&[0; 23]);
        login.extend_from_slice(b"repl\0\x20");
        login.extend_from_slice(&scramble(Plugin::CachingSha2, &[1; 20], &password));
        login.extend_from_slice(b"caching_sha2_password\0");
        // COM_BINLOG_DUMP_GTID with an empty GTID set.
        let mut dump = vec![0x1e, 0, 0, 9, 0, 0, 0, 0, 0, 0, 0, 4, 0, 0, 0, 0, 0, 0, 0];
        dump.extend_from_slice(&[8, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0]);
        for (mut seq, payload) in [(1, login), (0, dump)] {
            let mut bytes = Vec::new();
            write_packet(&mut bytes, &mut seq, &payload);
            let (bytes, unix_time) = (&bytes[..], 0);
            session.step(Input::Received { bytes, unix_time });
            let has_slot = true;
            session.step(Input::Admitted {
                has_slot,
                unix_time,
            });
        }
        let outputs: Vec<Output> = std::iter::from_fn(|| session.poll()).collect();
        assert!(
            matches!(outputs.last(), Some(Output::Dump(_))),
            "{outputs:?}"
        );
        session
    }

    pub(crate) fn event(len: usize) -> Vec<u8> {
        let mut event = vec![len as u8; len];
        event[9..13].copy_from_slice(&(len as u32).to_le_bytes());
        event
    }

    /// Returns the dump packet for an event. Sequence numbers start at 1.
    fn packet(seq: u8, len: usize) -> Vec<u8> {
        let len_bytes = (len as u32 + 1).to_le_bytes();
        [&len_bytes[..3], &[seq, 0], &event(len)].concat()
    }

    fn send(head: &'static [u8], body: Option<Slice>) -> ReplicaEffect {
        ReplicaEffect::Send {
            replica: ReplicaId(1),
            head: Bytes::from_static(head),
            body,
            is_all: true,
        }
    }

    #[tokio::test]
    async fn waiting_client_is_sent_short_commits_at_once() {
        let mut client = Client::new().await;
        for len in [40, 50] {
            let effect = client.committed(len);
            client.way.carry_out(effect);
        }
        let expected = [packet(1, 40), packet(2, 50)].concat();
        assert_eq!(client.got(expected.len()).await, expected);
        assert!(client.queued().is_empty());
        assert_eq!(client.line.lock().await.drained, 90);
    }

    #[tokio::test]
    async fn failed_client_is_sent_nothing_more() {
        let mut client = Client::new().await;
        let line = client.line.clone();
        let (held, _) = lend(&line, line.lock().await, true, async {
            let effect = client.committed(40);
            client.way.carry_out(effect);
        })
        .await;
        assert_eq!(client.got(45).await, packet(1, 40));
        // Simulates the client's thread failing to read an event.
        drop(held);
        let effect = client.committed(41);
        client.way.carry_out(effect);
        assert_eq!(client.queued(), [Some(41)]);
    }

    #[tokio::test]
    async fn lagging_client_is_not_sent_to_directly() {
        let mut client = Client::new().await;
        let line = client.line.clone();
        let (_held, _) = lend(&line, line.lock().await, false, async {
            let effect = client.committed(40);
            client.way.carry_out(effect);
        })
        .await;
        assert_eq!(client.queued(), [Some(40)]);
    }

    #[tokio::test]
    async fn what_is_queued_is_not_overtaken() {
        for why in [
            "it is busy",
            "too long",
            "the node is to be told",
            "the node made it",
        ] {
            let mut client = Client::new().await;
            let line = client.line.clone();
            let mut line = line.lock().await;
            if why == "the node is to be told" {
                line.drained = REPLICA_DRAINED_BYTES - 40;
            }
            // A busy client thread holds the lock.
            let busy = (why == "it is busy").then_some(line);
            let first = match why {
                "the node made it" => send(b"an event of the node", None),
                "too long" => client.committed(SHORT_BYTES_MAX as usize + 1),
                _ => client.committed(40),
            };
            client.way.carry_out(first);
            drop(busy);
            let second = client.committed(41);
            client.way.carry_out(second);
            // Dequeued but not yet executed.
            assert!(client.effects.next().await.is_some());
            let third = client.committed(42);
            client.way.carry_out(third);
            client.effects.begun();
            assert_eq!(client.queued(), [Some(41), Some(42)], "{why}");

            let fourth = client.committed(43);
            client.line.lock().await.drained = 0;
            client.way.carry_out(fourth);
            assert_eq!(client.got(48).await, packet(1, 43), "{why}");
        }
    }

    #[tokio::test]
    async fn rate_applies_to_what_is_already_queued() {
        let mut client = Client::new().await;
        let mut line = client.line.lock().await;
        line.rate = client.way.rate.subscribe();
        let len = 64 << 20;
        line.out.push(&vec![0; len]);
        let mut writing = pin!(line.write());
        assert!(timeout(10 * HOLD_MAX, &mut writing).await.is_err());

        client.way.rate.send_replace(Some(1 << 20));
        assert!(timeout(HOLD_MAX, &mut writing).await.is_err());
        let mut bytes = vec![0; len];
        let mut both = pin!(async { tokio::join!(writing, client.socket.read_exact(&mut bytes)) });
        assert!(timeout(Duration::from_secs(1), &mut both).await.is_err());

        client.way.rate.send_replace(None);
        let (written, read) = timeout(Duration::from_secs(30), both)
            .await
            .expect("in time");
        assert_eq!((written.is_ok(), read.ok()), (true, Some(len)));
    }

    #[tokio::test]
    async fn what_the_socket_does_not_take_is_left_to_the_thread() {
        let mut cut = false;
        for len in [1_000, 3_500, 6_000] {
            let mut client = Client::new().await;
            let line = client.line.clone();
            if let ToClient::Plain(stream) = &line.lock().await.stream {
                SockRef::from(stream.as_ref())
                    .set_send_buffer_size(4 << 10)
                    .expect("an option of the socket");
            }
            SockRef::from(&client.socket)
                .set_recv_buffer_size(4 << 10)
                .expect("an option of the socket");
            let mut count = 0;
            while client.queued().is_empty() {
                let effect = client.committed(len);
                client.way.carry_out(effect);
                count += 1;
                assert!(count < 255, "a socket takes no end");
            }
            let line = client.line.clone();
            let mut line = line.lock().await;
            cut |= !line.out.is_empty();
            let expected: Vec<u8> = (1..=count).flat_map(|seq| packet(seq as u8, len)).collect();
            let (written, got) = tokio::join!(line.write(), client.got(expected.len()));
            written.expect("the rest");
            assert!(got == expected);
        }
        assert!(cut, "all was taken at once");
    }
}
