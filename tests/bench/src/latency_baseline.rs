//! Implements a minimal baseline for commit latency: what three nodes must add if they do nothing
//! but the necessary system calls. It reads from the source, durably writes a record of each
//! transaction to three files, and passes it to a reader on a follower once two of the three have
//! it.
//!
//! ```text
//!  source -> leader -+-> file 1 -----------+
//!                    +-> follower -> file 2 +-> two of three -> follower -> reader
//!                    +-> follower -> file 3 +
//! ```
//!
//! It uses one blocking thread per event source, and loopback connections. There are no checksums,
//! no index, no elections and no retention for later readers. Records that arrive together are
//! processed as a batch. Like a node, each member is a separate process, and its threads use the
//! same time slice as a node's.

use std::env::current_exe;
use std::fs::{File, OpenOptions};
use std::io::{Read, Write};
use std::net::{TcpListener, TcpStream};
use std::os::unix::fs::FileExt;
use std::path::Path;
use std::process::Command;
use std::sync::mpsc::{Receiver, channel};
use std::sync::{Arc, Mutex};
use std::thread;

use kingbus_binlog::gtid::{Gtid, Tsid, Uuid};
use kingbus_harness::dump::Dump;
use kingbus_harness::process::Process;
use kingbus_harness::{ports, wait};
use kingbus_platform::os;

use super::limits;

/// Size of a record, which matches a small transaction.
const RECORD_BYTES: usize = 512;
/// Size of each prewritten file.
const FILE_BYTES: usize = 64 << 20;
/// Maximum number of records in one read from a connection.
const TOGETHER: usize = 128;

/// The server ID with which the leader connects to the source.
const SERVER_ID: u32 = 930_000;

type Record = [u8; RECORD_BYTES];

/// Starts the three members as separate processes, replicating from a source after the GTIDs
/// `executed`.
pub(crate) fn start(source: u16, executed: &str, directory: &Path) -> Reader {
    let place = |name: &str, arguments: &[&str]| {
        let mut command = Command::new(current_exe().expect("this program is somewhere"));
        command.arg("--plain").arg(directory.join(name));
        command.args(arguments);
        Process::start(name, command, &directory.join(format!("{name}.log")))
    };
    let [first, second] = [ports::free(), ports::free()].map(|port| port.to_string());
    let followers = [("plain-1", &first), ("plain-2", &second)];
    let mut places = Vec::from(followers.map(|(name, port)| place(name, &[port])));
    // Each follower accepts a reader connection, but only one is used.
    let [mut stream, _] = [&first, &second].map(|port| connect(port));
    let source = source.to_string();
    places.push(place("plain-0", &[&source, executed, &first, &second]));
    records(&mut stream);
    Reader {
        stream,
        _places: places,
    }
}

/// Runs one of the three members until it is killed. The arguments are `FILE PORT` for a follower,
/// and `FILE SOURCE EXECUTED FIRST SECOND` for the leader, with the ports of the source and both
/// followers.
pub(crate) fn place(arguments: &[String]) {
    os::set_short_time_slice();
    match arguments {
        [file, port] => follow(open(Path::new(file)), port),
        [file, source, executed, first, second] => {
            let file = open(Path::new(file));
            let dump = Dump::start(source.parse().expect("a port"), SERVER_ID, executed);
            lead(dump, file, [first, second].map(|port| connect(port)));
        }
        other => panic!("{other:?} is no place"),
    }
}

/// The reader's end of the connection.
pub(crate) struct Reader {
    stream: TcpStream,
    _places: Vec<Process>,
}

impl Reader {
    /// Calls `seen` for each transaction as it arrives, until `seen` returns true.
    pub(crate) fn read(mut self, mut seen: impl FnMut(Gtid) -> bool) {
        loop {
            for record in records(&mut self.stream) {
                if seen(gtid(&record)) {
                    return;
                }
            }
        }
    }
}

/// Writes a file of the backlog's size for [`send_backlog`].
pub(crate) fn write_backlog(path: &Path, bytes: u64) {
    let mut file = File::create(path).expect("a file");
    let piece = vec![0x5a; 1 << 20];
    for _ in 0..bytes >> 20 {
        file.write_all(&piece).expect("a write");
    }
    file.sync_all().expect("a sync");
}

/// Sends a file's content to a reader as fast as possible.
pub(crate) fn send_backlog(path: &Path) {
    let mut file = File::open(path).expect("a file");
    let listener = TcpListener::bind(address("0")).expect("a port");
    let port = listener.local_addr().expect("its address").port();
    let reader = connect(&port.to_string());
    let mut stream = accept(&listener);
    thread::scope(|scope| {
        scope.spawn(move || limits::read_all(reader, limits::READ_BYTES));
        let mut piece = vec![0; limits::PIECE_BYTES];
        loop {
            let read = file.read(&mut piece).expect("a read");
            if read == 0 {
                break;
            }
            stream.write_all(&piece[..read]).expect("a write");
        }
        drop(stream);
    });
}

struct Leader {
    state: Mutex<State>,
    /// The connection to the follower that has the reader.
    first: Mutex<TcpStream>,
}

#[derive(Default)]
struct State {
    /// Number of durable records on each of the three members.
    durable: [u64; 3],
    /// Number of records that are durable on at least two members.
    committed: u64,
}

impl Leader {
    /// Records that `count` records are durable on one member.
    fn durable(&self, place: usize, count: u64) {
        let mut state = self.state.lock().expect("nobody fails");
        state.durable[place] = count;
        let mut sorted = state.durable;
        sorted.sort_unstable();
        if sorted[1] > state.committed {
            state.committed = sorted[1];
            send(&self.first, &news(state.committed));
        }
    }
}

fn lead(mut dump: Dump, file: File, [first, mut second]: [TcpStream; 2]) {
    let (to_disk, queue) = channel();
    let answers_of = [clone(&first), clone(&second)];
    let leader = Arc::new(Leader {
        state: Mutex::default(),
        first: Mutex::new(first),
    });
    for (place, stream) in (1..).zip(answers_of) {
        let leader = Arc::clone(&leader);
        thread::spawn(move || answers(&leader, place, stream));
    }
    let of_disk = Arc::clone(&leader);
    thread::spawn(move || disk(&file, &queue, |durable| of_disk.durable(0, durable)));
    loop {
        let record = record(dump.read_gtid());
        send(&leader.first, &record);
        second.write_all(&record).expect("a write");
        to_disk.send(record).expect("a disk");
    }
}

fn answers(leader: &Leader, place: usize, mut stream: TcpStream) {
    let mut answer = [0; 8];
    while stream.read_exact(&mut answer).is_ok() {
        leader.durable(place, u64::from_le_bytes(answer));
    }
}

/// Receives records from the leader, and forwards them once they are committed. An initial record
/// tells the reader that everything is ready.
fn follow(file: File, port: &str) {
    let listener = TcpListener::bind(address(port)).expect("a free port");
    let [mut reader, mut leader] = [accept(&listener), accept(&listener)];
    reader.write_all(&[0; RECORD_BYTES]).expect("a write");
    let mut answer = clone(&leader);
    let (to_disk, queue) = channel();
    thread::spawn(move || {
        disk(&file, &queue, |durable| {
            answer.write_all(&durable.to_le_bytes()).expect("a write");
        });
    });
    let (mut held, mut given) = (Vec::new(), 0);
    loop {
        let mut out = Vec::new();
        for record in records(&mut leader) {
            match committed(&record) {
                Some(count) => {
                    let now = (count - given) as usize;
                    given = count;
                    held.drain(..now)
                        .for_each(|record: Record| out.extend_from_slice(&record));
                }
                None => {
                    to_disk.send(record).expect("a disk");
                    held.push(record);
                }
            }
        }
        reader.write_all(&out).expect("a write");
    }
}

/// Writes the queued records, and reports how many are durable.
fn disk(file: &File, queue: &Receiver<Record>, mut durable: impl FnMut(u64)) {
    let mut count = 0;
    while let Ok(record) = queue.recv() {
        let mut bytes = record.to_vec();
        let more = queue.try_iter().flatten();
        bytes.extend(more);
        let at = count as usize * RECORD_BYTES % (FILE_BYTES / 2);
        file.write_all_at(&bytes, at as u64).expect("a write");
        file.sync_data().expect("fdatasync");
        count += (bytes.len() / RECORD_BYTES) as u64;
        durable(count);
    }
}

fn open(path: &Path) -> File {
    let mut options = OpenOptions::new();
    let file = options.write(true).create(true).truncate(true).open(path);
    let file = file.expect("a file");
    file.write_all_at(&vec![0; FILE_BYTES], 0).expect("a write");
    file.sync_all().expect("a sync");
    file
}

fn address(port: &str) -> String {
    format!("127.0.0.1:{port}")
}

/// Connects to a member, which may still be starting.
fn connect(port: &str) -> TcpStream {
    let connected = || TcpStream::connect(address(port)).ok();
    at_once(wait::until("a place is there", connected))
}

fn accept(listener: &TcpListener) -> TcpStream {
    let (stream, _) = listener.accept().expect("a connection");
    at_once(stream)
}

fn at_once(stream: TcpStream) -> TcpStream {
    stream.set_nodelay(true).expect("an option of the socket");
    stream
}

fn clone(stream: &TcpStream) -> TcpStream {
    stream.try_clone().expect("another handle")
}

fn send(stream: &Mutex<TcpStream>, record: &Record) {
    let mut stream = stream.lock().expect("nobody fails");
    // The follower may have exited.
    let _ = stream.write_all(record);
}

/// Reads the whole records that are available.
fn records(stream: &mut TcpStream) -> Vec<Record> {
    let mut bytes = vec![0; TOGETHER * RECORD_BYTES];
    let len = stream.read(&mut bytes).expect("a read");
    assert!(len > 0, "the other end is gone");
    let rest = len.next_multiple_of(RECORD_BYTES);
    stream
        .read_exact(&mut bytes[len..rest])
        .expect("the rest of a record");
    let (records, _) = bytes[..rest].as_chunks();
    records.to_vec()
}

/// Builds the record of a transaction.
fn record(gtid: Gtid) -> Record {
    let mut record = [0; RECORD_BYTES];
    record[..16].copy_from_slice(&gtid.tsid.uuid.0);
    record[16..24].copy_from_slice(&gtid.gno.to_le_bytes());
    record
}

fn gtid(record: &Record) -> Gtid {
    let [uuid, gno] = [&record[..16], &record[16..24]];
    Gtid {
        tsid: Tsid::untagged(Uuid(uuid.try_into().expect("16 bytes"))),
        gno: u64::from_le_bytes(gno.try_into().expect("8 bytes")),
    }
}

/// Builds a commit notification.
fn news(committed: u64) -> Record {
    let mut record = [0; RECORD_BYTES];
    record[24] = 1;
    record[25..33].copy_from_slice(&committed.to_le_bytes());
    record
}

fn committed(record: &Record) -> Option<u64> {
    let count = record[25..33].try_into().expect("8 bytes");
    (record[24] == 1).then(|| u64::from_le_bytes(count))
}
