//! Buffers output for a client's socket.

use std::cell::RefCell;
use std::io::{self, IoSlice};
use std::mem;
use std::pin::pin;
use std::sync::atomic::Ordering;
use std::time::Duration;

use kingbus_platform::metrics::counters::SENT_BYTES;
use kingbus_platform::os;
use tokio::io::AsyncWriteExt;

use super::split_stream::ToClient;

/// A client that accepts nothing for this long releases its stored bytes while it is waited for.
pub(crate) const HOLD_MAX: Duration = Duration::from_millis(10);

/// Maximum bytes buffered before a write. Larger writes mean fewer system calls and fewer client
/// wakeups.
const BUFFER_BYTES_MAX: usize = 512 << 10;
/// With many clients the buffers shrink, so that their total stays near this size.
const BUFFER_BYTES_TOTAL: usize = 8 << 20;
/// Minimum buffer size.
const BUFFER_BYTES_MIN: usize = 64 << 10;
/// This many clients get the kernel's full send buffer, up to 4 MiB on most systems.
const QUEUES_UNBOUND: usize = 64;
/// Each further client may queue about this much beyond what is in flight. Hundreds of full buffers
/// would take gigabytes.
const QUEUE_BYTES_MAX: u32 = 64 << 10;
/// A write this large means that more is pending, so the thread yields afterwards: a commit may be
/// waiting for the CPU.
const LONG_WRITE_BYTES: usize = 32 << 10;

/// Maximum number of buffers pooled per thread.
const SPARE_MAX: usize = 8;
/// A buffer that a long compressed packet has grown beyond this size is not pooled.
const SPARE_BYTES_MAX: usize = 2 * BUFFER_BYTES_MAX;

thread_local! {
    /// The buffer pool. The most recently used buffer is reused first, while it is still in the CPU
    /// cache.
    static SPARE: RefCell<Vec<Vec<u8>>> = const { RefCell::new(Vec::new()) };
}

/// Sizes the send queues of the kernel and of TLS for the newest of `clients` clients.
pub(crate) fn bound_queue(stream: &ToClient, clients: usize) -> io::Result<()> {
    if clients > QUEUES_UNBOUND {
        stream.limit_send_queue(QUEUE_BYTES_MAX)?;
    } else {
        stream.enlarge_tls_buffer();
    }
    Ok(())
}

/// Counts bytes written to a client, and yields after a large write.
pub(crate) fn after_write(written: usize) {
    SENT_BYTES.fetch_add(written as u64, Ordering::Relaxed);
    if written >= LONG_WRITE_BYTES {
        reset_time_slice_and_yield();
    }
}

/// Resets the time slice and yields, for a thread that has run for a long time and has more to do.
pub(crate) fn reset_time_slice_and_yield() {
    os::reset_time_slice();
    os::yield_cpu();
}

/// The output buffer of a socket.
#[derive(Debug)]
pub(crate) struct Outbox {
    /// Borrowed from the thread's pool while it holds data.
    bytes: Vec<u8>,
    /// Capacity in bytes.
    room: usize,
    /// Bytes buffered, and how many of them have been written.
    filled: usize,
    written: usize,
}

impl Outbox {
    /// Creates an outbox sized for one of `clients` clients.
    pub(crate) fn for_client_count(clients: usize) -> Outbox {
        let room = BUFFER_BYTES_TOTAL / clients.max(1);
        Outbox::with_capacity(room.clamp(BUFFER_BYTES_MIN, BUFFER_BYTES_MAX))
    }

    /// Creates an outbox with a capacity of `room` bytes.
    pub(crate) fn with_capacity(room: usize) -> Outbox {
        Outbox {
            bytes: Vec::new(),
            room,
            filled: 0,
            written: 0,
        }
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.filled == 0
    }

    /// Returns the maximum number of buffered bytes.
    pub(crate) fn capacity(&self) -> usize {
        self.room
    }

    /// Returns the number of buffered bytes not yet written.
    pub(crate) fn len(&self) -> usize {
        self.filled - self.written
    }

    fn take_buffer(&mut self) {
        if self.bytes.is_empty() {
            self.bytes = SPARE.with_borrow_mut(Vec::pop).unwrap_or_default();
        }
    }

    fn release_buffer(&mut self) {
        let bytes = mem::take(&mut self.bytes);
        SPARE.with_borrow_mut(|spare| {
            if !bytes.is_empty() && bytes.capacity() <= SPARE_BYTES_MAX && spare.len() < SPARE_MAX {
                spare.push(bytes);
            }
        });
    }

    /// Frees the excess of a pooled buffer that is larger than this outbox needs.
    pub(crate) fn shrink(&mut self) {
        let needed = self.room.max(self.filled);
        if self.bytes.capacity() > needed {
            self.bytes.truncate(needed);
            self.bytes.shrink_to_fit();
        }
    }

    /// Appends all of `bytes`.
    pub(crate) fn push(&mut self, bytes: &[u8]) {
        self.take_buffer();
        let end = self.filled + bytes.len();
        if self.bytes.len() < end {
            self.bytes.resize(end, 0);
        }
        self.bytes[self.filled..end].copy_from_slice(bytes);
        self.filled = end;
    }

    /// Lets `make` append to the buffer.
    pub(crate) fn append(&mut self, make: impl FnOnce(&mut Vec<u8>)) {
        self.take_buffer();
        self.bytes.truncate(self.filled);
        make(&mut self.bytes);
        self.filled = self.bytes.len();
    }

    /// Drains the buffer into `to`. None of it may have been written yet.
    pub(crate) fn take_all(&mut self, to: impl FnOnce(&[u8])) {
        assert!(self.written == 0, "a partial write must be completed first");
        to(&self.bytes[..self.filled]);
        self.filled = 0;
        self.release_buffer();
    }

    /// Returns the free space to fill. Call [`added`](Self::added) afterwards.
    pub(crate) fn room(&mut self) -> &mut [u8] {
        self.take_buffer();
        if self.bytes.len() < self.room {
            self.bytes.resize(self.room, 0);
        }
        &mut self.bytes[self.filled..self.room.max(self.filled)]
    }

    /// Records that `len` bytes were added.
    pub(crate) fn added(&mut self, len: usize) {
        self.filled += len;
    }

    /// Appends as much of `bytes` as fits and returns that length.
    pub(crate) fn take(&mut self, bytes: &[u8]) -> usize {
        let room = self.room();
        let taken = bytes.len().min(room.len());
        room[..taken].copy_from_slice(&bytes[..taken]);
        self.filled += taken;
        taken
    }

    /// Writes some of the buffered bytes, followed by `direct`. Returns how much of `direct` was
    /// written.
    pub(crate) async fn write_some(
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
            self.release_buffer();
        }
        after_write(written);
        Ok(written - of_gathered)
    }

    /// Awaits `waiting` while writing the buffered bytes, which may be the first that the client
    /// gets.
    pub(crate) async fn write_while<T>(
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
pub(crate) mod tests {
    use std::future::ready;
    use std::sync::Arc;
    use std::sync::atomic::AtomicU32;
    use std::thread;

    use kingbus_platform::os::TcpStream;
    use rustix::thread::{CpuSet, sched_getaffinity, sched_setaffinity};
    use tokio::io::AsyncReadExt;
    use tokio::net::TcpListener;
    use tokio::time::timeout;

    use super::*;

    /// Returns the write half of a connection, and the client's end.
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
        let mut all = [Outbox::for_client_count(1), Outbox::for_client_count(64)];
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
        let mut out = Outbox::for_client_count(1);
        let nothing = out.write_while(&mut stream, ready(1)).await;
        assert_eq!(nothing.expect("there"), 1);
        out.push(b"abc");
        let mut got = [0; 3];
        let waiting = timeout(Duration::from_secs(120), client.read_exact(&mut got));
        let waited = out.write_while(&mut stream, waiting).await;
        waited.expect("written").expect("in time").expect("read");
        assert!(out.is_empty() && got == *b"abc");
    }

    /// Returns how many bytes the kernel accepts for the newest of `clients` clients, which reads
    /// nothing.
    async fn queued(clients: usize) -> usize {
        let (stream, _client) = connection().await;
        bound_queue(&stream, clients).expect("an option of the socket");
        let mut queued = 0;
        // The receiver's buffer grows after a short delay.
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

    /// Counts how often another thread on the same CPU runs during 32 long writes.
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
        let mut out = Outbox::for_client_count(1);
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
        // The machine may be busy with other work.
        for _ in 0..20 {
            most = most.max(runs_of_another_thread().await);
        }
        assert!(most >= 24, "{most}");
    }

    /// Returns this thread's time slice in nanoseconds, if the kernel reports it.
    fn turn() -> Option<u64> {
        let text = std::fs::read_to_string("/proc/thread-self/sched").ok()?;
        let line = text.lines().find(|line| line.starts_with("se.slice "))?;
        line.rsplit(' ').next()?.parse().ok()
    }

    #[tokio::test]
    async fn long_write_resets_the_time_slice() {
        let Some(usual) = turn() else { return };
        let (mut stream, _client) = connection().await;
        let mut out = Outbox::for_client_count(1);
        for (len, as_before) in [(LONG_WRITE_BYTES - 1, false), (LONG_WRITE_BYTES, true)] {
            os::set_short_time_slice();
            out.push(&vec![1; len]);
            let written = out.write_some(&mut stream, &[]).await;
            written.expect("what the kernel has room for");
            assert_eq!(turn() == Some(usual), as_before, "after {len} bytes");
        }
    }

    #[test]
    fn few_clients_gather_much_and_many_not_too_much_together() {
        let room = |clients| Outbox::for_client_count(clients).room().len();
        assert_eq!(
            [1, 16, 32, 64, 128, 5000].map(room),
            [512, 512, 256, 128, 64, 64].map(|kib| kib << 10)
        );
        // Clients connect one after another.
        let all: usize = (1..=256).map(room).sum();
        assert!(all < 34 << 20, "{all}");
    }
}
