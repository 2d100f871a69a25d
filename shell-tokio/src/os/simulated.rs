//! The operating system of a turmoil host. All hosts of a simulation share one thread.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::io::{self, IoSlice};
use std::net::SocketAddr;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use axum::serve::Listener;
use object_store::ObjectStore;
use rand::distr::{Distribution, StandardUniform};
use rand::rngs::StdRng;
use rand::{Rng, SeedableRng};
use tokio::sync::oneshot;
pub use turmoil::fs::shim::std::fs::{
    DirBuilder, File, OpenOptions, create_dir_all, read_dir, read_to_string, remove_file, rename,
};
pub use turmoil::net::tcp::{OwnedReadHalf, OwnedWriteHalf};
pub use turmoil::net::{TcpListener, TcpStream};

use super::Thread;

thread_local! {
    static STATE: RefCell<State> = RefCell::new(State {
        random: StdRng::seed_from_u64(0),
        disk: Disk::default(),
        unsynced: BTreeMap::new(),
        durable: Vec::new(),
    });
}

thread_local! {
    /// What stands in the place of every bucket.
    pub static OBJECT_STORE: RefCell<Option<Arc<dyn ObjectStore>>> = const { RefCell::new(None) };
}

struct State {
    random: StdRng,
    disk: Disk,
    /// What was written to each file since it was made durable.
    unsynced: BTreeMap<PathBuf, Vec<Vec<u8>>>,
    durable: Vec<(PathBuf, Vec<u8>)>,
}

/// What disks are like.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Disk {
    /// Longest time to make a file durable or to read from one, in milliseconds.
    pub ms_max: u64,
    /// Says that it made a write durable, and did nothing.
    pub lies: bool,
}

/// Begins a simulation on this thread: all randomness comes from `seed`.
pub fn begin(seed: u64, disk: Disk) {
    let random = StdRng::seed_from_u64(seed);
    STATE.set(State {
        random,
        disk,
        unsynced: BTreeMap::new(),
        durable: Vec::new(),
    });
}

/// What became durable since this was asked last: file and slice of a write.
pub fn durable() -> Vec<(PathBuf, Vec<u8>)> {
    draw(|state| std::mem::take(&mut state.durable))
}

/// What was not durable in the files of this folder is gone.
pub fn crashed(folder: &Path) {
    draw(|state| state.unsynced.retain(|file, _| !file.starts_with(folder)));
}

fn draw<T>(draw: impl FnOnce(&mut State) -> T) -> T {
    STATE.with_borrow_mut(draw)
}

/// The disk takes its time.
async fn disk() {
    let ms = draw(|state| state.random.random_range(0..=state.disk.ms_max));
    tokio::time::sleep(Duration::from_millis(ms)).await;
}

/// Takes the file for this process alone: each host runs one at a time.
pub fn lock(_file: &File) -> io::Result<()> {
    Ok(())
}

/// Makes the names in a folder durable.
pub fn sync_folder(folder: &Path) -> io::Result<()> {
    turmoil::fs::shim::std::fs::sync_dir(folder)
}

/// Makes durable what another process wrote to a file. The model's files have no page cache to forget.
pub fn settle(file: &File) -> io::Result<()> {
    file.sync_all()?;
    became_durable(file);
    Ok(())
}

/// The model's file system has no such reads.
pub fn read_direct(_path: &Path, _offset: u64, _len: usize) -> io::Result<bytes::Bytes> {
    Err(io::ErrorKind::InvalidInput.into())
}

/// The model's files have no page cache.
pub fn uncache(_file: &File, _offset: u64, _len: usize) {}

/// The model's files have no page cache to pass by.
pub fn open_direct(_path: &Path) -> io::Result<File> {
    Err(io::ErrorKind::Unsupported.into())
}

/// The first byte that comes, which stays to be read.
pub async fn first_byte(stream: &mut TcpStream) -> io::Result<u8> {
    let mut byte = [0];
    match stream.peek(&mut byte).await? {
        0 => Err(io::ErrorKind::UnexpectedEof.into()),
        _ => Ok(byte[0]),
    }
}

/// Gives a file its length.
pub fn allocate(file: &File, len: u64) -> io::Result<()> {
    file.set_len(len)
}

/// The model's disks never fill.
pub fn free_bytes(_folder: &Path) -> io::Result<u64> {
    Ok(u64::MAX)
}

/// The model's hosts have one user.
pub fn keep_files_private() {}

/// Reads up to so many bytes from `offset` on; returns how many, 0 at the file's end.
pub fn read_at(file: &File, bytes: &mut [u8], offset: u64) -> io::Result<usize> {
    file.read_at(bytes, offset)
}

/// Writes the slices, one after the other, at `offset`; returns how many bytes.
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

/// Makes what was written durable, after some time in which a crash may come.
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

/// The model's connections end only by the time-outs of those who use them.
pub fn give_up_after(_stream: &TcpStream, _silence: Duration) -> io::Result<()> {
    Ok(())
}

/// The model's connections are never looked after.
pub fn keep_alive(_stream: &TcpStream) -> io::Result<()> {
    Ok(())
}

/// The model's connections have bounds of their own.
pub fn queue_at_most(_stream: &OwnedWriteHalf, _bytes: u32) -> io::Result<()> {
    Ok(())
}

/// All hosts have the one thread.
pub fn adopt(stream: TcpStream) -> io::Result<TcpStream> {
    Ok(stream)
}

/// As many as most small machines have.
pub fn processors() -> usize {
    2
}

/// The listener as the HTTP server takes it.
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

/// Tasks take no processor from each other.
pub fn take_short_turns() {}

/// Nor do they interrupt each other.
pub fn take_next_turns() {}

/// Nor do long ones.
pub fn take_usual_turns() {}

/// Nor does one wait for the others.
pub fn work_in_background() {}

/// Nor do they keep it from each other.
pub fn let_others_run() {}

/// The model's hosts have no such limit.
pub fn raise_open_files() -> u64 {
    u64::MAX
}

/// The model's hosts leave none.
pub fn dump_no_core() {}

/// The name of this machine.
pub fn hostname() -> String {
    "simulated".to_owned()
}

/// Seconds since 1970.
pub fn unix_time() -> u64 {
    turmoil::since_epoch().map_or(0, |since| since.as_secs())
}

/// Random bytes or numbers, from the seed.
pub fn random<T>() -> T
where
    StandardUniform: Distribution<T>,
{
    draw(|state| state.random.random())
}

/// Does what waits for the disk, also when nobody waits for the answer.
pub fn blocking<T: Send + 'static>(
    work: impl FnOnce() -> T + Send + 'static,
) -> impl Future<Output = Option<T>> {
    let answer = tokio::spawn(async {
        disk().await;
        work()
    });
    async { answer.await.ok() }
}

/// Does what takes the processor for long, in no time.
pub async fn computing<T>(work: impl FnOnce() -> T) -> Option<T> {
    Some(work())
}

/// Starts a task; what it waits for on the disk takes time, but no thread.
pub fn spawn(_name: &str, run: impl Future<Output = ()> + Send + 'static) -> Thread {
    let (alive, ended) = oneshot::channel();
    tokio::spawn(async move {
        let _alive: oneshot::Sender<()> = alive;
        run.await;
    });
    Thread(ended)
}
