//! Implements the OS abstraction with real system calls.

use std::cell::Cell;
pub use std::fs::{
    DirBuilder, File, OpenOptions, create_dir_all, read_dir, read_to_string, remove_dir_all,
    remove_file, rename,
};
use std::io::{self, IoSlice};
use std::net::SocketAddr;
use std::os::unix::fs::{FileExt, MetadataExt, OpenOptionsExt};
use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use axum::serve::Listener;
use bytes::Bytes;
use kingbus_base::buffers::BLOCK_BYTES;
use kingbus_node::links::TcpSample;
use rand::distr::{Distribution, StandardUniform};
use rustix::fs::{FallocateFlags, Mode, OFlags};
use rustix::io::Errno;
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
pub use tokio::net::tcp::{OwnedReadHalf, OwnedWriteHalf};
pub use tokio::net::{TcpListener, TcpStream};
use tokio::runtime::{Builder, Handle};
use tokio::sync::oneshot;
use tracing::Instrument as _;

use super::Thread;

/// The time slice requested by [`set_short_time_slice`]. The kernel's default is 0.7 ms or more. At 0.1
/// ms, such threads preempt each other in the middle of their work.
const TIME_SLICE: Duration = Duration::from_micros(500);

/// Locks the file exclusively. Fails with `WouldBlock` if another process holds the lock.
pub fn lock(file: &File) -> io::Result<()> {
    Ok(file.try_lock()?)
}

/// Builds a client that trusts the system's CA certificates.
pub fn https_client(builder: reqwest::ClientBuilder) -> reqwest::Result<reqwest::Client> {
    builder.build()
}

/// Sends an HTTP request.
pub async fn send_http(request: reqwest::RequestBuilder) -> reqwest::Result<reqwest::Response> {
    request.send().await
}

/// Syncs a directory.
pub fn sync_directory(directory: &Path) -> io::Result<()> {
    File::open(directory)?.sync_all()
}

/// Syncs what another process wrote to a file, and drops its cached pages if possible so that the
/// next read comes from disk.
pub fn sync_and_uncache(file: &File) -> io::Result<()> {
    file.sync_all()?;
    // Advisory: if it is ignored, reads use the cached pages.
    let _ = rustix::fs::fadvise(file, 0, None, rustix::fs::Advice::DontNeed);
    Ok(())
}

/// Advises the kernel to drop a range of a file from the page cache.
pub fn uncache(file: &File, offset: u64, len: usize) {
    use rustix::fs::{Advice, fadvise};
    // Only whole pages are dropped.
    let (from, to) = (
        offset / BLOCK_BYTES * BLOCK_BYTES,
        (offset + len as u64).next_multiple_of(BLOCK_BYTES),
    );
    let _ = fadvise(
        file,
        from,
        std::num::NonZeroU64::new(to - from),
        Advice::DontNeed,
    );
}

/// Reads up to `len` bytes directly from disk, leaving the page cache untouched. Fails with
/// `InvalidInput` if the file system does not support direct I/O.
pub fn read_direct(path: &Path, offset: u64, len: usize) -> io::Result<Bytes> {
    let file = OpenOptions::new()
        .read(true)
        .custom_flags(OFlags::DIRECT.bits() as i32)
        .open(path)?;
    let (block, before) = (BLOCK_BYTES as usize, (offset % BLOCK_BYTES) as usize);
    let whole = (before + len).next_multiple_of(block);
    let mut memory = super::read_buffer(whole + block);
    let (start, from) = (memory.as_ptr().align_offset(block), offset - before as u64);
    let due = file
        .metadata()?
        .len()
        .saturating_sub(from)
        .min((before + len) as u64) as usize;
    let mut filled = 0;
    while filled < due {
        match read_at(
            &file,
            &mut memory[start + filled..start + whole],
            from + filled as u64,
        )? {
            0 => break,
            read => filled += read,
        }
    }
    Ok(Bytes::from(memory).slice(start + before..start + filled.clamp(before, before + len)))
}

/// Opens a file for direct writes. Fails with `InvalidInput` if the file system does not support
/// direct I/O.
pub fn open_direct(path: &Path) -> io::Result<File> {
    let flags = OFlags::DIRECT.bits() as i32;
    OpenOptions::new()
        .write(true)
        .custom_flags(flags)
        .open(path)
}

/// Peeks at the first byte of a stream.
pub async fn first_byte(stream: &mut TcpStream) -> io::Result<u8> {
    let mut byte = [0];
    match stream.peek(&mut byte).await? {
        0 => Err(io::ErrorKind::UnexpectedEof.into()),
        _ => Ok(byte[0]),
    }
}

/// Sets a file's length, allocating all its blocks if the file system supports that.
pub fn allocate(file: &File, len: u64) -> io::Result<()> {
    match rustix::fs::fallocate(file, FallocateFlags::empty(), 0, len) {
        Ok(()) => Ok(()),
        // On such a file system, a full disk is detected only later.
        Err(Errno::OPNOTSUPP | Errno::NOSYS) => file.set_len(len),
        Err(error) => Err(error.into()),
    }
}

/// Frees a range of a file's blocks. They then read as zeros, and the file keeps its length.
pub fn deallocate(file: &File, offset: u64, len: u64) -> io::Result<()> {
    let flags = FallocateFlags::PUNCH_HOLE | FallocateFlags::KEEP_SIZE;
    Ok(rustix::fs::fallocate(file, flags, offset, len)?)
}

/// Returns the bytes available to this user on a directory's file system.
pub fn free_bytes(directory: &Path) -> io::Result<u64> {
    let system = rustix::fs::statvfs(directory)?;
    Ok(system.f_bavail.saturating_mul(system.f_frsize))
}

/// Whether a directory is on tmpfs.
pub fn is_in_memory(directory: &Path) -> bool {
    const TMPFS_MAGIC: rustix::fs::FsWord = 0x0102_1994;
    rustix::fs::statfs(directory).is_ok_and(|system| system.f_type == TMPFS_MAGIC)
}

/// Identifies the device that stores a directory.
pub fn device(directory: &Path) -> Option<u64> {
    Some(directory.metadata().ok()?.dev())
}

/// Sets the umask so that only this user and its group can read new files.
pub fn set_private_umask() {
    rustix::process::umask(Mode::from_raw_mode(0o027));
}

/// Reads from `offset` and returns the number of bytes read, which is 0 at the end of the file.
pub fn read_at(file: &File, bytes: &mut [u8], offset: u64) -> io::Result<usize> {
    file.read_at(bytes, offset)
}

/// Writes a prefix of `slices` at `offset` and returns the number of bytes written.
pub fn write_at(file: &File, slices: &[IoSlice<'_>], offset: u64) -> io::Result<usize> {
    Ok(rustix::io::pwritev(file, slices, offset)?)
}

/// Calls `fdatasync`. Must be called on a thread that may block.
pub async fn sync_data(file: &File) -> io::Result<()> {
    file.sync_data()
}

/// Makes the kernel drop a connection whose data stays unacknowledged for `silence`.
pub fn set_user_timeout(stream: &TcpStream, silence: Duration) -> io::Result<()> {
    socket2::SockRef::from(stream).set_tcp_user_timeout(Some(silence))
}

/// Returns the kernel's statistics for a connection.
#[allow(unsafe_code, reason = "no safe library has TCP_INFO")]
pub fn tcp_sample(stream: &TcpStream) -> Option<TcpSample> {
    let socket = std::os::fd::AsRawFd::as_raw_fd(stream);
    let mut len = size_of::<libc::tcp_info>() as libc::socklen_t;
    // SAFETY: the struct consists of integers, and the kernel writes at most `len` bytes of it.
    let (result, info) = unsafe {
        let mut info: libc::tcp_info = std::mem::zeroed();
        let value = (&raw mut info).cast();
        let result = libc::getsockopt(
            socket,
            libc::IPPROTO_TCP,
            libc::TCP_INFO,
            value,
            &raw mut len,
        );
        (result, info)
    };
    (result == 0).then(|| TcpSample {
        round_trip_ms: u64::from(info.tcpi_rtt / 1_000),
        deviation_ms: u64::from(info.tcpi_rttvar / 1_000),
        retransmitted: info.tcpi_total_retrans.into(),
        unacknowledged_ms: (info.tcpi_retransmits > 0).then_some(info.tcpi_last_ack_recv.into()),
    })
}

/// Enables TCP keepalive, to detect the loss of a client that only reads.
pub fn keep_alive(stream: &TcpStream) -> io::Result<()> {
    let keepalive = socket2::TcpKeepalive::new()
        .with_time(Duration::from_secs(30))
        .with_interval(Duration::from_secs(10))
        .with_retries(3);
    socket2::SockRef::from(stream).set_tcp_keepalive(&keepalive)
}

/// Limits the unsent data that the kernel queues for a connection to about `bytes`.
pub fn limit_send_queue(stream: &OwnedWriteHalf, bytes: u32) -> io::Result<()> {
    socket2::SockRef::from(stream.as_ref()).set_tcp_notsent_lowat(bytes)
}

/// Limits the rate at which the kernel sends on a connection, or lifts the limit.
#[allow(unsafe_code, reason = "no safe library has SO_MAX_PACING_RATE")]
pub fn limit_send_rate(stream: &OwnedWriteHalf, bytes_s: Option<u64>) -> io::Result<()> {
    let socket = std::os::fd::AsRawFd::as_raw_fd(stream.as_ref());
    let rate = bytes_s.and_then(|rate| u32::try_from(rate).ok());
    let rate = rate.unwrap_or(u32::MAX);
    // SAFETY: the kernel reads one integer of the given size.
    let result = unsafe {
        libc::setsockopt(
            socket,
            libc::SOL_SOCKET,
            libc::SO_MAX_PACING_RATE,
            (&raw const rate).cast(),
            size_of::<u32>() as libc::socklen_t,
        )
    };
    if result == 0 {
        Ok(())
    } else {
        Err(io::Error::last_os_error())
    }
}

/// Moves a connection accepted on another thread to this thread's runtime.
pub fn adopt(stream: TcpStream) -> io::Result<TcpStream> {
    TcpStream::from_std(stream.into_std()?)
}

/// Like [`adopt`], for a connection that its owner cannot give up.
pub fn adopt_in_place(stream: &mut TcpStream) -> io::Result<()> {
    let socket = std::os::fd::AsFd::as_fd(stream).try_clone_to_owned()?;
    *stream = TcpStream::from_std(socket.into())?;
    Ok(())
}

/// Returns the available parallelism.
pub fn processors() -> usize {
    std::thread::available_parallelism().map_or(1, usize::from)
}

/// Adapts a listener for the HTTP server.
pub fn http(listener: TcpListener) -> impl Listener<Io = TcpStream, Addr = SocketAddr> {
    listener
}

/// A thread's scheduling policy and time slice. A zero slice means the kernel's default.
type Scheduling = (libc::c_int, Duration);

const DEFAULT_SCHEDULING: Scheduling = (libc::SCHED_OTHER, Duration::ZERO);

thread_local! {
    /// The scheduling that this thread last requested.
    static SCHEDULING: Cell<Scheduling> = const { Cell::new(DEFAULT_SCHEDULING) };
}

/// Requests a short time slice, which makes the kernel run this thread ahead of others when it
/// wakes (`sched_setattr`, sched(7); Linux 6.12 and later).
pub fn set_short_time_slice() {
    set_scheduling((libc::SCHED_OTHER, TIME_SLICE));
}

/// Requests a short time slice without wakeup preemption (`SCHED_BATCH`), for a thread whose waker
/// has more to do.
pub fn set_batch_time_slice() {
    set_scheduling((libc::SCHED_BATCH, TIME_SLICE));
}

/// Keeps this thread from preempting others. A new thread inherits the scheduling of its parent.
pub fn set_bulk_scheduling() {
    set_scheduling((libc::SCHED_BATCH, Duration::ZERO));
}

/// Restores default scheduling for this thread.
pub fn reset_time_slice() {
    set_scheduling(DEFAULT_SCHEDULING);
}

#[allow(unsafe_code, reason = "no safe library has these calls by themselves")]
fn set_scheduling(turns: Scheduling) {
    let before = SCHEDULING.replace(turns);
    if before == turns {
        return;
    }
    let (policy, turn) = turns;
    let size = size_of::<libc::sched_attr>() as libc::c_uint;
    // SAFETY: `sched_attr` holds only integers, and the kernel reads or writes no more than the
    // given size.
    unsafe {
        let mut attributes: libc::sched_attr = std::mem::zeroed();
        let known = libc::syscall(libc::SYS_sched_getattr, 0, &raw mut attributes, size, 0);
        // Respect a policy that was set externally. A failure affects only latency.
        if known == 0 && attributes.sched_policy == before.0 as u32 {
            attributes.sched_policy = policy as u32;
            attributes.sched_runtime = turn.as_nanos() as u64;
            libc::syscall(libc::SYS_sched_setattr, 0, &raw const attributes, 0);
        }
    }
}

/// Runs this thread, and the threads it starts, at low priority: on idle CPUs, or for about a
/// thirtieth of the time under contention. Linux keeps a nice value per thread (setpriority(2)).
pub fn set_background_priority() {
    set_scheduling((libc::SCHED_BATCH, Duration::ZERO));
    // A failure is harmless.
    let _ = rustix::process::setpriority_process(Some(rustix::thread::gettid()), 15);
}

/// Yields the CPU to waiting threads.
pub fn yield_cpu() {
    std::thread::yield_now();
}

/// Raises the open file limit to the hard limit and returns the resulting value.
pub fn raise_open_files() -> u64 {
    let limit = getrlimit(Resource::Nofile);
    let raised = Rlimit {
        current: limit.maximum,
        ..limit
    };
    // On failure, the current limit stays in effect.
    let _ = setrlimit(Resource::Nofile, raised);
    getrlimit(Resource::Nofile).current.unwrap_or(u64::MAX)
}

/// Disables core dumps, which would contain secrets.
pub fn disable_core_dumps() {
    let none = Rlimit {
        current: Some(0),
        maximum: Some(0),
    };
    // Lowering a limit is always permitted.
    let _ = setrlimit(Resource::Core, none);
}

/// Returns this machine's host name.
pub fn hostname() -> String {
    let system = rustix::system::uname();
    system.nodename().to_string_lossy().into_owned()
}

/// Returns the IP addresses of this machine's interfaces, as far as the kernel shows them.
pub fn local_addresses() -> Vec<std::net::IpAddr> {
    let read = |name| std::fs::read_to_string(format!("/proc/self/net/{name}")).unwrap_or_default();
    let routes = read("fib_trie");
    let lines: Vec<&str> = routes.lines().map(str::trim).collect();
    let ipv4 = lines
        .windows(2)
        .filter(|pair| pair[1] == "/32 host LOCAL")
        .filter_map(|pair| pair[0].rsplit(' ').next()?.parse().ok());
    let interfaces = read("if_inet6");
    let ipv6 = interfaces
        .lines()
        .filter_map(|line| u128::from_str_radix(line.split(' ').next()?, 16).ok())
        .map(std::net::Ipv6Addr::from)
        .filter(|address| !address.is_unicast_link_local());
    ipv4.chain(ipv6.map(Into::into)).collect()
}

/// Returns the Unix time in seconds.
pub fn unix_time() -> u64 {
    SystemTime::now()
        .duration_since(UNIX_EPOCH)
        .map_or(0, |since| since.as_secs())
}

/// Returns the Unix time in microseconds.
pub fn unix_time_us() -> u64 {
    SystemTime::now()
        .duration_since(UNIX_EPOCH)
        .map_or(0, |since| since.as_micros() as u64)
}

/// Returns a cryptographically secure random value.
pub fn random<T>() -> T
where
    StandardUniform: Distribution<T>,
{
    rand::random()
}

/// Runs blocking I/O on the blocking thread pool, even if the result is never awaited. Yields
/// `None` if it panicked.
pub fn blocking<T: Send + 'static>(
    work: impl FnOnce() -> T + Send + 'static,
) -> impl Future<Output = Option<T>> {
    let answer = tokio::task::spawn_blocking(work);
    async { answer.await.ok() }
}

/// The same for CPU-intensive work.
pub use self::blocking as cpu_bound;

/// Runs long work that borrows from its task. Another thread takes over the runtime's other tasks and timers.
pub fn hold_thread<T>(work: impl FnOnce() -> T) -> T {
    match Handle::current().runtime_flavor() {
        tokio::runtime::RuntimeFlavor::MultiThread => tokio::task::block_in_place(work),
        _ => work(),
    }
}

/// A thread that runs tasks, which may block. It ends once this is dropped and its tasks have ended.
#[derive(Clone, Debug)]
pub struct Executor {
    runtime: Handle,
    alive: Arc<oneshot::Sender<()>>,
}

impl Executor {
    /// Starts the thread, which calls `prepare` first.
    pub fn new(name: &str, prepare: fn()) -> Executor {
        Executor::start(name, prepare, Builder::new_current_thread().enable_all())
    }

    /// Starts a thread that cannot use sockets, and therefore takes no file descriptors.
    pub fn without_sockets(name: &str, prepare: fn()) -> Executor {
        Executor::start(name, prepare, Builder::new_current_thread().enable_time())
    }

    fn start(name: &str, prepare: fn(), builder: &mut Builder) -> Executor {
        let runtime = builder.build().expect("a runtime can be created");
        let (alive, unused) = oneshot::channel();
        let executor = Executor {
            runtime: runtime.handle().clone(),
            alive: Arc::new(alive),
        };
        let thread = std::thread::Builder::new().name(name.to_owned());
        thread
            .spawn(move || {
                prepare();
                runtime.block_on(unused)
            })
            .expect("a thread can be spawned");
        executor
    }

    /// Runs a task in the caller's span.
    pub fn spawn(&self, run: impl Future<Output = ()> + Send + 'static) -> Thread {
        let ((running, ended), alive) = (oneshot::channel(), self.alive.clone());
        let run = Box::pin(run.in_current_span());
        self.runtime.spawn(async move {
            let _held = (running, alive);
            run.await;
        });
        Thread(ended)
    }
}

/// Starts a named thread that may block on the disk. Tasks that it spawns run on it and end with
/// it.
pub fn spawn(name: &str, run: impl Future<Output = ()> + Send + 'static) -> Thread {
    let (alive, ended) = oneshot::channel();
    let thread = std::thread::Builder::new().name(name.to_owned());
    let run = run.in_current_span();
    let body = move || {
        // Dropped last, after everything that the future held.
        let _alive: oneshot::Sender<()> = alive;
        let runtime = Builder::new_current_thread().enable_all().build();
        let runtime = runtime.expect("a runtime can be created");
        // Spawned as a task, which is cheaper to wake than the future passed to `block_on`.
        let run = runtime.spawn(run);
        let _ = runtime.block_on(run);
    };
    thread.spawn(body).expect("a thread can be spawned");
    Thread(ended)
}

#[cfg(test)]
#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn other_tasks_run_while_a_thread_is_held() {
    let (sender, receiver) = std::sync::mpsc::channel();
    let holder = tokio::spawn(async move {
        tokio::spawn(async move { sender.send(()) });
        hold_thread(|| receiver.recv_timeout(std::time::Duration::from_secs(60)))
    });
    assert_eq!(holder.await.expect("no panic"), Ok(()));
}
