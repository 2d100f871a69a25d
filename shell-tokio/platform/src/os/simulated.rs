//! Implements the OS abstraction for a turmoil host. All hosts in a simulation share one thread.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::io::{self, IoSlice};
use std::net::SocketAddr;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use axum::serve::Listener;
use kingbus_node::links::TcpSample;
use object_store::ObjectStore;
use rand::distr::{Distribution, StandardUniform};
use rand::rngs::StdRng;
use rand::{Rng, SeedableRng};
use tokio::sync::oneshot;
use tracing::Instrument as _;
pub use turmoil::fs::shim::std::fs::{
    DirBuilder, create_dir_all, read_dir, read_to_string, remove_file, rename,
};
pub use turmoil::net::tcp::{OwnedReadHalf, OwnedWriteHalf};
pub use turmoil::net::{TcpListener, TcpStream};

use super::Thread;
pub use super::simulated_file::{File, OpenOptions, open_paths};

thread_local! {
    static STATE: RefCell<State> = RefCell::new(State {
        random: StdRng::seed_from_u64(0),
        disk: Disk::default(),
        unsynced: BTreeMap::new(),
        durable: Vec::new(),
    });
}

thread_local! {
    /// The object store that replaces every bucket.
    pub static OBJECT_STORE: RefCell<Option<Arc<dyn ObjectStore>>> = const { RefCell::new(None) };
    /// Whether the next HTTPS client finds CA certificates. They are gone again afterwards.
    pub static HAS_CA_CERTIFICATES: Cell<bool> = const { Cell::new(false) };
}

struct State {
    random: StdRng,
    disk: Disk,
    /// Each file's writes since its last sync.
    unsynced: BTreeMap<PathBuf, Vec<Vec<u8>>>,
    durable: Vec<(PathBuf, Vec<u8>)>,
}

/// The behavior of simulated disks.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Disk {
    /// Maximum latency of a sync or a read, in milliseconds.
    pub ms_max: u64,
    /// Whether a sync reports success without making anything durable.
    pub lies: bool,
}

/// Starts a simulation on this thread, with all randomness derived from `seed`.
pub fn begin(seed: u64, disk: Disk) {
    let random = StdRng::seed_from_u64(seed);
    STATE.set(State {
        random,
        disk,
        unsynced: BTreeMap::new(),
        durable: Vec::new(),
    });
}

/// Returns the file and data of each write that became durable since the last call.
pub fn durable() -> Vec<(PathBuf, Vec<u8>)> {
    draw(|state| std::mem::take(&mut state.durable))
}

/// Discards the unsynced writes to the files in `directory`.
pub fn crashed(directory: &Path) {
    draw(|state| {
        state
            .unsynced
            .retain(|file, _| !file.starts_with(directory))
    });
}

fn draw<T>(draw: impl FnOnce(&mut State) -> T) -> T {
    STATE.with_borrow_mut(draw)
}

/// Simulates disk latency.
async fn disk() {
    let ms = draw(|state| state.random.random_range(0..=state.disk.ms_max));
    tokio::time::sleep(Duration::from_millis(ms)).await;
}

/// Does nothing, because each host runs one process at a time.
pub fn lock(_file: &File) -> io::Result<()> {
    Ok(())
}

/// Fails unless [`HAS_CA_CERTIFICATES`] is set.
pub fn https_client(builder: reqwest::ClientBuilder) -> reqwest::Result<reqwest::Client> {
    if !HAS_CA_CERTIFICATES.take() {
        // A `reqwest::Error` has no constructor.
        return builder.user_agent("\n").build();
    }
    builder.tls_certs_only([]).build()
}

/// Responds with 503 within a second, because every simulated webhook is down.
pub async fn send_http(_request: reqwest::RequestBuilder) -> reqwest::Result<reqwest::Response> {
    tokio::time::sleep(Duration::from_millis(random::<u64>() % 1_000)).await;
    let mut response = axum::http::Response::new("");
    *response.status_mut() = reqwest::StatusCode::SERVICE_UNAVAILABLE;
    Ok(response.into())
}

/// Removes a directory, including the real files of an index in it.
pub fn remove_dir_all(directory: &Path) -> io::Result<()> {
    // There may be no index.
    let _ = std::fs::remove_dir_all(directory);
    turmoil::fs::shim::std::fs::remove_dir_all(directory)
}

/// Syncs a directory.
pub fn sync_directory(directory: &Path) -> io::Result<()> {
    turmoil::fs::shim::std::fs::sync_dir(directory)
}

/// Syncs what another process wrote to a file. Simulated files have no page cache to drop.
pub fn sync_and_uncache(file: &File) -> io::Result<()> {
    file.sync_all()?;
    became_durable(file);
    Ok(())
}

/// Fails, because the simulated file system has no direct I/O.
pub fn read_direct(_path: &Path, _offset: u64, _len: usize) -> io::Result<bytes::Bytes> {
    Err(io::ErrorKind::InvalidInput.into())
}

/// Does nothing, because simulated files have no page cache.
pub fn uncache(_file: &File, _offset: u64, _len: usize) {}

/// Fails, because simulated files have no page cache to bypass.
pub fn open_direct(_path: &Path) -> io::Result<File> {
    Err(io::ErrorKind::Unsupported.into())
}

/// Peeks at the first byte of a stream.
pub async fn first_byte(stream: &mut TcpStream) -> io::Result<u8> {
    let mut byte = [0];
    match stream.peek(&mut byte).await? {
        0 => Err(io::ErrorKind::UnexpectedEof.into()),
        _ => Ok(byte[0]),
    }
}

/// Sets a file's length.
pub fn allocate(file: &File, len: u64) -> io::Result<()> {
    file.set_len(len)
}

/// Writes zeros, so that a simulation notices if the range had data.
pub fn deallocate(file: &File, offset: u64, len: u64) -> io::Result<()> {
    file.write_all_at(&vec![0; len as usize], offset)
}

/// Simulated disks never fill up.
pub fn free_bytes(_directory: &Path) -> io::Result<u64> {
    Ok(u64::MAX)
}

/// Does nothing, because simulated hosts have a single user.
pub fn set_private_umask() {}

/// Reads from `offset` and returns the number of bytes read, which is 0 at the end of the file.
pub fn read_at(file: &File, bytes: &mut [u8], offset: u64) -> io::Result<usize> {
    file.read_at(bytes, offset)
}

/// Writes `slices` at `offset` and returns the number of bytes written.
pub fn write_at(file: &File, slices: &[IoSlice<'_>], offset: u64) -> io::Result<usize> {
    let bytes: Vec<u8> = slices
        .iter()
        .flat_map(|slice| slice.iter().copied())
        .collect();
    file.write_all_at(&bytes, offset)?;
    if let Some(path) = file.path() {
        let slices = slices.iter().map(|slice| slice.to_vec());
        draw(|state| state.unsynced.entry(path).or_default().extend(slices));
    }
    Ok(bytes.len())
}

/// Syncs a file after a delay during which a crash may occur.
pub async fn sync_data(file: &File) -> io::Result<()> {
    disk().await;
    if draw(|state| state.disk.lies) {
        return Ok(());
    }
    file.sync_data()?;
    became_durable(file);
    Ok(())
}

fn became_durable(file: &File) {
    let Some(path) = file.path() else { return };
    draw(|state| {
        let written = state.unsynced.remove(&path).unwrap_or_default();
        let written = written.into_iter().map(|slice| (path.clone(), slice));
        state.durable.extend(written);
    });
}

/// Does nothing. Simulated connections end only through their users' timeouts.
pub fn set_user_timeout(_stream: &TcpStream, _silence: Duration) -> io::Result<()> {
    Ok(())
}

/// Simulated connections have no statistics.
pub fn tcp_sample(_stream: &TcpStream) -> Option<TcpSample> {
    None
}

/// Does nothing. Simulated connections have no keepalive.
pub fn keep_alive(_stream: &TcpStream) -> io::Result<()> {
    Ok(())
}

/// Does nothing. Simulated connections have their own limits.
pub fn limit_send_queue(_stream: &OwnedWriteHalf, _bytes: u32) -> io::Result<()> {
    Ok(())
}

/// Does nothing, for the same reason.
pub fn limit_send_rate(_stream: &OwnedWriteHalf, _bytes_s: Option<u64>) -> io::Result<()> {
    Ok(())
}

/// Returns the stream unchanged, because all hosts share one thread.
pub fn adopt(stream: TcpStream) -> io::Result<TcpStream> {
    Ok(stream)
}

/// Does nothing, because a simulated host has one thread.
pub fn adopt_in_place(_stream: &mut TcpStream) -> io::Result<()> {
    Ok(())
}

/// A simulated host has one disk.
pub fn device(_directory: &Path) -> Option<u64> {
    Some(0)
}

/// The simulated disk is durable.
pub fn is_in_memory(_directory: &Path) -> bool {
    false
}

/// Returns the CPU count of a typical small machine.
pub fn processors() -> usize {
    2
}

/// Adapts a listener for the HTTP server.
pub fn http(listener: TcpListener) -> impl Listener<Io = TcpStream, Addr = SocketAddr> {
    Http(listener)
}

struct Http(TcpListener);

impl Listener for Http {
    type Io = TcpStream;
    type Addr = SocketAddr;

    async fn accept(&mut self) -> (TcpStream, SocketAddr) {
        let accepted = self.0.accept().await;
        accepted.expect("the model's listeners take every connection")
    }

    fn local_addr(&self) -> io::Result<SocketAddr> {
        self.0.local_addr()
    }
}

/// Does nothing, because simulated tasks do not compete for a CPU.
pub fn set_short_time_slice() {}

/// Does nothing in the simulation.
pub fn set_batch_time_slice() {}

/// Does nothing in the simulation.
pub fn reset_time_slice() {}

/// Does nothing in the simulation.
pub fn set_background_priority() {}

/// Does nothing in the simulation.
pub fn yield_cpu() {}

/// Simulated hosts have no open file limit.
pub fn raise_open_files() -> u64 {
    u64::MAX
}

/// Simulated hosts write no core dumps.
pub fn disable_core_dumps() {}

/// Returns a fixed host name.
pub fn hostname() -> String {
    "simulated".to_owned()
}

pub fn local_addresses() -> Vec<std::net::IpAddr> {
    Vec::new()
}

/// Returns the simulated Unix time in seconds.
pub fn unix_time() -> u64 {
    turmoil::since_epoch().map_or(0, |since| since.as_secs())
}

/// Returns the simulated Unix time in microseconds.
pub fn unix_time_us() -> u64 {
    turmoil::since_epoch().map_or(0, |since| since.as_micros() as u64)
}

/// Returns a random value derived from the seed.
pub fn random<T>() -> T
where
    StandardUniform: Distribution<T>,
{
    draw(|state| state.random.random())
}

/// Runs blocking I/O after a simulated delay, even if the result is never awaited.
pub fn blocking<T: Send + 'static>(
    work: impl FnOnce() -> T + Send + 'static,
) -> impl Future<Output = Option<T>> {
    let answer = tokio::spawn(async {
        disk().await;
        work()
    });
    async { answer.await.ok() }
}

/// Runs long work in zero simulated time.
pub fn hold_thread<T>(work: impl FnOnce() -> T) -> T {
    work()
}

/// Runs CPU-intensive work in zero simulated time.
pub async fn cpu_bound<T>(work: impl FnOnce() -> T) -> Option<T> {
    Some(work())
}

/// Does nothing in the simulation.
pub fn set_bulk_scheduling() {}

/// Stands in for threads. Its tasks run on the host's only one.
#[derive(Clone, Debug)]
pub struct Executor;

impl Executor {
    pub fn new(_name: &str, _prepare: fn()) -> Executor {
        Executor
    }

    pub fn without_sockets(_name: &str, _prepare: fn()) -> Executor {
        Executor
    }

    pub fn spawn(&self, run: impl Future<Output = ()> + Send + 'static) -> Thread {
        spawn("", run)
    }
}

/// Starts a task in place of a thread. Its disk waits take simulated time without blocking.
pub fn spawn(_name: &str, run: impl Future<Output = ()> + Send + 'static) -> Thread {
    let (alive, ended) = oneshot::channel();
    let run = run.in_current_span();
    tokio::spawn(async move {
        let _alive: oneshot::Sender<()> = alive;
        run.await;
    });
    Thread(ended)
}
