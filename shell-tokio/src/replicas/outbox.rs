//! What is gathered for a client's socket.

use std::cell::RefCell;
use std::io::{self, IoSlice};
use std::mem;
use std::pin::pin;
use std::sync::atomic::Ordering;
use std::time::Duration;

use tokio::io::AsyncWriteExt;

use super::halves::ToClient;
use crate::metrics::counters::SENT_BYTES;
use crate::os;

/// A client that takes nothing for so long holds no stored bytes while it is waited for.
pub(super) const HOLD_MAX: Duration = Duration::from_millis(10);

/// So many bytes are gathered before they are written: the more, the fewer calls of the system, and the
/// seldomer is the client woken.
const GATHERED_BYTES_MAX: usize = 512 << 10;
/// With many clients it is less, so that all of them together do not need much more than this.
const GATHERED_BYTES_OF_ALL: usize = 8 << 20;
/// But not less than this.
const GATHERED_BYTES_MIN: usize = 64 << 10;
/// So many clients' sockets take as much as the kernel likes, up to 4 MiB as most systems are set.
const QUEUES_UNBOUND: usize = 64;
/// Each further one takes about this much beyond what is on its way: hundreds of them would take gigabytes.
const QUEUE_BYTES_MAX: u32 = 64 << 10;
/// Who writes so much at once has more to send: whoever waits for the processor comes first, since it may be
/// for a commit.
const LONG_WRITE_BYTES: usize = 32 << 10;

/// Buffers kept for whoever of a thread's clients is next.
const SPARE_MAX: usize = 8;
/// One that a long compressed packet has made longer is not kept.
const SPARE_BYTES_MAX: usize = 2 * GATHERED_BYTES_MAX;

thread_local! {
    /// The one that was used last comes first: the processor's cache still has it.
    static SPARE: RefCell<Vec<Vec<u8>>> = const { RefCell::new(Vec::new()) };
}

/// Bounds what the kernel queues for the last of so many clients.
pub(super) fn bound_queue(stream: &ToClient, clients: usize) -> io::Result<()> {
    if clients > QUEUES_UNBOUND {
        stream.queue_at_most(QUEUE_BYTES_MAX)?;
    }
    Ok(())
}

/// Counts the bytes that were written to a client at once, and lets others go first if they were many.
pub(super) fn after_write(written: usize) {
    SENT_BYTES.fetch_add(written as u64, Ordering::Relaxed);
    if written >= LONG_WRITE_BYTES {
        let_others_go_first();
    }
}

/// For who has had the processor for long, and has more to do.
pub(super) fn let_others_go_first() {
    os::take_usual_turns();
    os::let_others_run();
}

/// Bytes for a socket.
#[derive(Debug)]
pub(super) struct Outbox {
    /// A buffer of the thread, while there is something in it.
    bytes: Vec<u8>,
    /// So many are gathered.
    room: usize,
    /// How many of them are for the socket, and how many of these are gone.
    filled: usize,
    written: usize,
}

impl Outbox {
    /// For one of so many clients, itself among them.
    pub(super) fn of_one_among(clients: usize) -> Outbox {
        let room = GATHERED_BYTES_OF_ALL / clients.max(1);
        Outbox::with_room(room.clamp(GATHERED_BYTES_MIN, GATHERED_BYTES_MAX))
    }

    /// In which so many bytes are gathered.
    pub(super) fn with_room(room: usize) -> Outbox {
        Outbox {
            bytes: Vec::new(),
            room,
            filled: 0,
            written: 0,
        }
    }

    pub(super) fn is_empty(&self) -> bool {
        self.filled == 0
    }

    /// How many bytes are gathered at most.
    pub(super) fn capacity(&self) -> usize {
        self.room
    }

    /// Bytes that are gathered and not gone.
    pub(super) fn len(&self) -> usize {
        self.filled - self.written
    }

    fn take_buffer(&mut self) {
        if self.bytes.is_empty() {
            self.bytes = SPARE.with_borrow_mut(Vec::pop).unwrap_or_default();
        }
    }

    fn let_go(&mut self) {
        let bytes = mem::take(&mut self.bytes);
        SPARE.with_borrow_mut(|spare| {
            if !bytes.is_empty() && bytes.capacity() <= SPARE_BYTES_MAX && spare.len() < SPARE_MAX {
                spare.push(bytes);
            }
        });
    }

    /// Adds all of this.
    pub(super) fn push(&mut self, bytes: &[u8]) {
        self.take_buffer();
        let end = self.filled + bytes.len();
        if self.bytes.len() < end {
            self.bytes.resize(end, 0);
        }
        self.bytes[self.filled..end].copy_from_slice(bytes);
        self.filled = end;
    }

    /// Adds what `make` appends to the buffer.
    pub(super) fn append(&mut self, make: impl FnOnce(&mut Vec<u8>)) {
        self.take_buffer();
        self.bytes.truncate(self.filled);
        make(&mut self.bytes);
        self.filled = self.bytes.len();
    }

    /// Takes out all that is gathered; nothing of it was written.
    pub(super) fn take_all(&mut self, to: impl FnOnce(&[u8])) {
        assert!(self.written == 0, "what was begun is to be written");
        to(&self.bytes[..self.filled]);
        self.filled = 0;
        self.let_go();
    }

    /// Where bytes may be added, to be followed by [`added`](Self::added).
    pub(super) fn room(&mut self) -> &mut [u8] {
        self.take_buffer();
        if self.bytes.len() < self.room {
            self.bytes.resize(self.room, 0);
        }
        &mut self.bytes[self.filled..self.room.max(self.filled)]
    }

    /// So many bytes were added.
    pub(super) fn added(&mut self, len: usize) {
        self.filled += len;
    }

    /// Adds as much of this as there is room for, and returns how much.
    pub(super) fn take(&mut self, bytes: &[u8]) -> usize {
        let room = self.room();
        let taken = bytes.len().min(room.len());
        room[..taken].copy_from_slice(&bytes[..taken]);
        self.filled += taken;
        taken
    }

    /// Waits until the socket takes some of what is gathered, then of `direct`; returns how much of `direct`
    /// is gone.
    pub(super) async fn write_some(
        &mut self,
        stream: &mut ToClient,
        direct: &[u8],
    ) -> io::Result<usize> {
        let gathered = &self.bytes[self.written..self.filled];
        let slices = [IoSlice::new(gathered), IoSlice::new(direct)];
        let written = stream.write_vectored(&slices).await?;
        if written == 0 {
            return Err(io::ErrorKind::WriteZero.into());
        }
        let of_gathered = written.min(gathered.len());
        self.written += of_gathered;
        if self.written == self.filled {
            (self.filled, self.written) = (0, 0);
            self.let_go();
        }
        after_write(written);
        Ok(written - of_gathered)
    }

    /// Waits for something. What is gathered does not wait with it: it may be the first that a client gets.
    pub(super) async fn write_while<T>(
        &mut self,
        stream: &mut ToClient,
        waiting: impl Future<Output = T>,
    ) -> io::Result<T> {
        let mut waiting = pin!(waiting);
        tokio::select! {
            biased;
            there = &mut waiting => Ok(there),
            written = self.write_some(stream, &[]), if !self.is_empty() => {
                written?;
                Ok(waiting.await)
            }
        }
    }
}

#[cfg(test)]
pub(super) mod tests {
    use std::future::ready;
    use std::sync::Arc;
    use std::sync::atomic::AtomicU32;
    use std::thread;

    use rustix::thread::{CpuSet, sched_getaffinity, sched_setaffinity};
    use tokio::io::AsyncReadExt;
    use tokio::net::TcpListener;
    use tokio::time::timeout;

    use super::*;
    use crate::os::TcpStream;

    /// The way to a client, and its end of the connection.
    pub(crate) async fn connection() -> (ToClient, TcpStream) {
        let listener = TcpListener::bind("127.0.0.1:0").await.expect("a port");
        let address = listener.local_addr().expect("an address");
        let stream = TcpStream::connect(address).await.expect("connected");
        let (client, _) = listener.accept().await.expect("accepted");
        (ToClient::Plain(stream.into_split().1), client)
    }

    #[tokio::test]
    async fn clients_of_a_thread_use_the_same_memory_in_turn() {
        let (mut stream, _client) = connection().await;
        let mut all = [Outbox::of_one_among(1), Outbox::of_one_among(64)];
        for out in &mut all {
            out.push(b"abc");
            let room = out.room;
            assert_eq!(out.room().len(), room - 3);
            out.write_some(&mut stream, &[]).await.expect("written");
            assert!(out.is_empty() && out.bytes.is_empty());
        }
        assert_eq!(SPARE.with_borrow(Vec::len), 1);
    }

    #[tokio::test]
    async fn what_is_gathered_does_not_wait_for_the_disk() {
        let (mut stream, mut client) = connection().await;
        let mut out = Outbox::of_one_among(1);
        let nothing = out.write_while(&mut stream, ready(1)).await;
        assert_eq!(nothing.expect("there"), 1);
        out.push(b"abc");
        let mut got = [0; 3];
        let waiting = timeout(Duration::from_secs(20), client.read_exact(&mut got));
        let waited = out.write_while(&mut stream, waiting).await;
        waited.expect("written").expect("in time").expect("read");
        assert!(out.is_empty() && got == *b"abc");
    }

    /// Bytes that the kernel takes for the last of so many clients, which reads nothing.
    async fn queued(clients: usize) -> usize {
        let (stream, _client) = connection().await;
        bound_queue(&stream, clients).expect("an option of the socket");
        let mut queued = 0;
        // The other end's queue grows a little later.
        while let Ok(written) = timeout(HOLD_MAX, write(&stream)).await {
            queued += written;
        }
        queued
    }

    async fn write(stream: &ToClient) -> usize {
        let ToClient::Plain(stream) = stream else {
            panic!("it is not encrypted");
        };
        loop {
            stream.writable().await.expect("a connection");
            if let Ok(written) = stream.try_write(&[1; 16 << 10]) {
                return written;
            }
        }
    }

    #[tokio::test]
    async fn kernel_queues_little_for_each_of_many_clients() {
        let (few, many) = (queued(64).await, queued(65).await);
        assert!(many < 512 << 10 && many < few / 2, "{many} of {few}");
    }

    /// How often another thread of the same processor runs during 32 long writes.
    async fn runs_of_another_thread() -> u32 {
        let (mut stream, _client) = connection().await;
        let runs = Arc::new(AtomicU32::new(0));
        let counted = Arc::downgrade(&runs);
        let other = thread::spawn(move || {
            while let Some(runs) = counted.upgrade() {
                runs.fetch_add(1, Ordering::Relaxed);
                drop(runs);
                thread::yield_now();
            }
        });
        let mut out = Outbox::of_one_among(1);
        let before = runs.load(Ordering::Relaxed);
        for _ in 0..32 {
            out.push(&[1; 2 * LONG_WRITE_BYTES]);
            let written = out.write_some(&mut stream, &[]).await;
            written.expect("what the kernel has room for");
        }
        let during = runs.load(Ordering::Relaxed) - before;
        drop(runs);
        other.join().expect("ended");
        during
    }

    #[tokio::test]
    async fn others_run_after_each_long_write() {
        let allowed = sched_getaffinity(None).expect("processors");
        let first = (0..CpuSet::MAX_CPU).find(|cpu| allowed.is_set(*cpu));
        let mut one = CpuSet::new();
        one.set(first.expect("a processor"));
        sched_setaffinity(None, &one).expect("one of its own");
        let mut most = 0;
        // The machine may be busy with other things.
        for _ in 0..20 {
            most = most.max(runs_of_another_thread().await);
        }
        assert!(most >= 24, "{most}");
    }

    /// How long this thread may go on when others wait, in nanoseconds, where the kernel says so.
    fn turn() -> Option<u64> {
        let text = std::fs::read_to_string("/proc/thread-self/sched").ok()?;
        let line = text.lines().find(|line| line.starts_with("se.slice "))?;
        line.rsplit(' ').next()?.parse().ok()
    }

    #[tokio::test]
    async fn short_turns_end_with_a_long_write() {
        let Some(usual) = turn() else { return };
        let (mut stream, _client) = connection().await;
        let mut out = Outbox::of_one_among(1);
        for (len, as_before) in [(LONG_WRITE_BYTES - 1, false), (LONG_WRITE_BYTES, true)] {
            os::take_short_turns();
            out.push(&vec![1; len]);
            let written = out.write_some(&mut stream, &[]).await;
            written.expect("what the kernel has room for");
            assert_eq!(turn() == Some(usual), as_before, "after {len} bytes");
        }
    }

    #[test]
    fn few_clients_gather_much_and_many_not_too_much_together() {
        let room = |clients| Outbox::of_one_among(clients).room().len();
        assert_eq!(
            [1, 16, 32, 64, 128, 5000].map(room),
            [512, 512, 256, 128, 64, 64].map(|kib| kib << 10)
        );
        // They come one after the other.
        let all: usize = (1..=256).map(room).sum();
        assert!(all < 34 << 20, "{all}");
    }
}
