//! The operating system.

use std::cell::Cell;
pub use std::fs::{
    DirBuilder, File, OpenOptions, create_dir_all, read_dir, read_to_string, remove_file, rename,
};
use std::io::{self, IoSlice};
use std::net::SocketAddr;
use std::os::unix::fs::{FileExt, OpenOptionsExt};
use std::path::Path;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use axum::serve::Listener;
use bytes::Bytes;
use kingbus_core::base::buffers::BLOCK_BYTES;
use rand::distr::{Distribution, StandardUniform};
use rustix::fs::{FallocateFlags, Mode, OFlags};
use rustix::io::Errno;
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
pub use tokio::net::tcp::{OwnedReadHalf, OwnedWriteHalf};
pub use tokio::net::{TcpListener, TcpStream};
use tokio::sync::oneshot;

use super::Thread;

/// How long a thread of [`take_short_turns`] may go on when others wait. The kernel gives others 0.7 ms and
/// more. With 0.1 ms, threads of this kind interrupt each other in the middle of what they do.
const TURN: Duration = Duration::from_micros(500);

/// Takes the file for this process alone; an error of kind `WouldBlock`: another one has it.
pub fn lock(file: &File) -> io::Result<()> {
    Ok(file.try_lock()?)
}

/// Makes the names in a folder durable.
pub fn sync_folder(folder: &Path) -> io::Result<()> {
    File::open(folder)?.sync_all()
}

/// Makes durable what another process wrote to a file, and has the next read come from the disk, where the
/// system can do that.
pub fn settle(file: &File) -> io::Result<()> {
    file.sync_all()?;
    // Advice: a system that does not take it reads what it has.
    let _ = rustix::fs::fadvise(file, 0, None, rustix::fs::Advice::DontNeed);
    Ok(())
}

/// Has the page cache forget a part of a file. It is advice.
pub fn uncache(file: &File, offset: u64, len: usize) {
    use rustix::fs::{Advice, fadvise};
    // Only whole pages are forgotten.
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

/// Up to `len` bytes as the disk has them; the page cache stays as it is. An error of kind `InvalidInput`:
/// the file system has no such reads.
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

/// Opens a file for writes past the page cache. An error of kind `InvalidInput`: the file system has no
/// such writes.
pub fn open_direct(path: &Path) -> io::Result<File> {
    let flags = OFlags::DIRECT.bits() as i32;
    OpenOptions::new()
        .write(true)
        .custom_flags(flags)
        .open(path)
}

/// The first byte that comes, which stays to be read.
pub async fn first_byte(stream: &mut TcpStream) -> io::Result<u8> {
    let mut byte = [0];
    match stream.peek(&mut byte).await? {
        0 => Err(io::ErrorKind::UnexpectedEof.into()),
        _ => Ok(byte[0]),
    }
}

/// Gives a file its length, with all its blocks where the file system can do that.
pub fn allocate(file: &File, len: u64) -> io::Result<()> {
    match rustix::fs::fallocate(file, FallocateFlags::empty(), 0, len) {
        Ok(()) => Ok(()),
        // Such a file system finds out later that it is full.
        Err(Errno::OPNOTSUPP | Errno::NOSYS) => file.set_len(len),
        Err(error) => Err(error.into()),
    }
}

/// Bytes that this user can still write to the file system of a folder.
pub fn free_bytes(folder: &Path) -> io::Result<u64> {
    let system = rustix::fs::statvfs(folder)?;
    Ok(system.f_bavail.saturating_mul(system.f_frsize))
}

/// Lets nobody but this user and its group read the files that this process makes.
pub fn keep_files_private() {
    rustix::process::umask(Mode::from_raw_mode(0o027));
}

/// Reads up to so many bytes from `offset` on; returns how many, 0 at the file's end.
pub fn read_at(file: &File, bytes: &mut [u8], offset: u64) -> io::Result<usize> {
    file.read_at(bytes, offset)
}

/// Writes some of the slices, one after the other, at `offset`; returns how many bytes.
pub fn write_at(file: &File, slices: &[IoSlice<'_>], offset: u64) -> io::Result<usize> {
    Ok(rustix::io::pwritev(file, slices, offset)?)
}

/// Makes what was written durable. To be called on a thread that may wait.
pub async fn sync_data(file: &File) -> io::Result<()> {
    file.sync_data()
}

/// Has the kernel give up a connection when nothing is acknowledged for so long.
pub fn give_up_after(stream: &TcpStream, silence: Duration) -> io::Result<()> {
    socket2::SockRef::from(stream).set_tcp_user_timeout(Some(silence))
}

/// Has the kernel look whether a client that only listens is still there.
pub fn keep_alive(stream: &TcpStream) -> io::Result<()> {
    let keepalive = socket2::TcpKeepalive::new()
        .with_time(Duration::from_secs(30))
        .with_interval(Duration::from_secs(10))
        .with_retries(3);
    socket2::SockRef::from(stream).set_tcp_keepalive(&keepalive)
}

/// Has the kernel take little more for a connection than so many bytes that it cannot send yet.
pub fn queue_at_most(stream: &OwnedWriteHalf, bytes: u32) -> io::Result<()> {
    socket2::SockRef::from(stream.as_ref()).set_tcp_notsent_lowat(bytes)
}

/// Has this thread look after a connection that another one accepted.
pub fn adopt(stream: TcpStream) -> io::Result<TcpStream> {
    TcpStream::from_std(stream.into_std()?)
}

/// How many threads can run at once.
pub fn processors() -> usize {
    std::thread::available_parallelism().map_or(1, usize::from)
}

/// The listener as the HTTP server takes it.
pub fn http(listener: TcpListener) -> impl Listener<Io = TcpStream, Addr = SocketAddr> {
    listener
}

/// How a thread gets a processor: a policy of the kernel, and how long it may go on when others wait. Zero is
/// what the kernel gives to everybody.
type Turns = (libc::c_int, Duration);

const USUAL: Turns = (libc::SCHED_OTHER, Duration::ZERO);

thread_local! {
    /// What this thread asked for last.
    static TURNS: Cell<Turns> = const { Cell::new(USUAL) };
}

/// Has this thread run soon after it is woken: it asks for short turns, and the kernel lets such threads go
/// before others (`sched_setattr`, sched(7); Linux 6.12 and later).
pub fn take_short_turns() {
    take_turns((libc::SCHED_OTHER, TURN));
}

/// Has this thread go before others too, but never interrupt one (`SCHED_BATCH`): whoever wakes it has more
/// to do.
pub fn take_next_turns() {
    take_turns((libc::SCHED_BATCH, TURN));
}

/// Has this thread run as all others do, whatever it asked for before.
pub fn take_usual_turns() {
    take_turns(USUAL);
}

#[allow(unsafe_code, reason = "no safe library has these calls by themselves")]
fn take_turns(turns: Turns) {
    let before = TURNS.replace(turns);
    if before == turns {
        return;
    }
    let (policy, turn) = turns;
    let size = size_of::<libc::sched_attr>() as libc::c_uint;
    // SAFETY: a struct of numbers, of which the kernel fills in or reads as many bytes as it is told.
    unsafe {
        let mut attributes: libc::sched_attr = std::mem::zeroed();
        let known = libc::syscall(libc::SYS_sched_getattr, 0, &raw mut attributes, size, 0);
        // Whoever gave this process another policy had a reason. Where it is refused, all else is the same.
        if known == 0 && attributes.sched_policy == before.0 as u32 {
            attributes.sched_policy = policy as u32;
            attributes.sched_runtime = turn.as_nanos() as u64;
            libc::syscall(libc::SYS_sched_setattr, 0, &raw const attributes, 0);
        }
    }
}

/// Has this thread, and those that it starts, run only when others leave a processor, and a thirtieth of the
/// time otherwise. Linux keeps a nice value for each thread (setpriority(2)).
pub fn work_in_background() {
    take_turns((libc::SCHED_BATCH, Duration::ZERO));
    // Where it is refused, all else is the same.
    let _ = rustix::process::setpriority_process(Some(rustix::thread::gettid()), 15);
}

/// Has threads that wait for this one's processor run first.
pub fn let_others_run() {
    std::thread::yield_now();
}

/// Lets this process have as many files and sockets open as it is allowed to; returns how many that are.
pub fn raise_open_files() -> u64 {
    let limit = getrlimit(Resource::Nofile);
    let raised = Rlimit {
        current: limit.maximum,
        ..limit
    };
    // Where that is refused, the present limit counts.
    let _ = setrlimit(Resource::Nofile, raised);
    getrlimit(Resource::Nofile).current.unwrap_or(u64::MAX)
}

/// Leaves no copy of this process's memory, with its secrets, when it dies.
pub fn dump_no_core() {
    let none = Rlimit {
        current: Some(0),
        maximum: Some(0),
    };
    // Less is always allowed.
    let _ = setrlimit(Resource::Core, none);
}

/// The name of this machine.
pub fn hostname() -> String {
    let system = rustix::system::uname();
    system.nodename().to_string_lossy().into_owned()
}

/// Seconds since 1970.
pub fn unix_time() -> u64 {
    SystemTime::now()
        .duration_since(UNIX_EPOCH)
        .map_or(0, |since| since.as_secs())
}

/// Random bytes or numbers, fit for secrets.
pub fn random<T>() -> T
where
    StandardUniform: Distribution<T>,
{
    rand::random()
}

/// Does what waits for the disk, on a thread that may wait, also when nobody waits for the answer. None: it
/// panicked.
pub fn blocking<T: Send + 'static>(
    work: impl FnOnce() -> T + Send + 'static,
) -> impl Future<Output = Option<T>> {
    let answer = tokio::task::spawn_blocking(work);
    async { answer.await.ok() }
}

/// The same for what takes the processor for long.
pub use self::blocking as computing;

/// Starts a named thread, which may wait for the disk. What it spawns runs on it, and ends with it.
pub fn spawn(name: &str, run: impl Future<Output = ()> + Send + 'static) -> Thread {
    let (alive, ended) = oneshot::channel();
    let thread = std::thread::Builder::new().name(name.to_owned());
    let body = move || {
        // Goes last, after all that the future held.
        let _alive: oneshot::Sender<()> = alive;
        let runtime = tokio::runtime::Builder::new_current_thread()
            .enable_all()
            .build();
        let runtime = runtime.expect("the system has room for timers and sockets");
        // As a task: one that others wake often is cheaper to wake than what the runtime itself waits for.
        let run = runtime.spawn(run);
        let _ = runtime.block_on(run);
    };
    thread
        .spawn(body)
        .expect("the system has room for a thread");
    Thread(ended)
}
