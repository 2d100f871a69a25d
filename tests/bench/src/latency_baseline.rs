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
//!
//! As a semi-sync replica, it has no reader. It stores as many bytes as each commit group has, and
//! then acknowledges the group.

use std::collections::VecDeque;
use std::env::current_exe;
use std::fs::{File, OpenOptions};
use std::io::{BufReader, Read, Write};
use std::net::{TcpListener, TcpStream};
use std::os::unix::fs::FileExt;
use std::path::Path;
use std::process::Command;
use std::sync::mpsc::{Receiver, Sender, channel};
use std::sync::{Arc, Mutex};
use std::thread;

use kingbus_binlog::event::{HEADER_LEN, Header, kind};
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
    let [first, second] = [ports::free(), ports::free()].map(|port| port.to_string());
    let mut places = vec![
        spawn(directory, "plain-1", &["serve", &first]),
        spawn(directory, "plain-2", &["store", &second]),
    ];
    let mut stream = connect(&first);
    let arguments = ["relay", &source.to_string(), executed, &first, &second];
    places.push(spawn(directory, "plain-0", &arguments));
    records(&mut stream);
    Reader {
        stream,
        _places: places,
    }
}

/// Starts them as a semi-sync replica. `link` returns the port through which the leader reaches a
/// follower's.
pub(crate) fn start_semi_sync(
    source: u16,
    executed: &str,
    directory: &Path,
    mut link: impl FnMut(u16) -> u16,
) -> Vec<Process> {
    let mut members = Vec::new();
    let [first, second] = ["plain-1", "plain-2"].map(|name| {
        let port = ports::free();
        members.push(spawn(directory, name, &["store", &port.to_string()]));
        // It listens before it creates its file. A proxy would hide a refused connection.
        wait::until("a follower listens", || {
            directory.join(name).metadata().ok()
        });
        link(port).to_string()
    });
    let arguments = [
        "acknowledge",
        &source.to_string(),
        executed,
        &first,
        &second,
    ];
    members.push(spawn(directory, "plain-0", &arguments));
    members
}

fn spawn(directory: &Path, name: &str, arguments: &[&str]) -> Process {
    let mut command = Command::new(current_exe().expect("this program is somewhere"));
    command.arg("--plain").arg(directory.join(name));
    command.args(arguments);
    Process::start(name, command, &directory.join(format!("{name}.log")))
}

/// Runs one of the three members until it is killed.
pub(crate) fn place(arguments: &[String]) {
    os::set_short_time_slice();
    let arguments: Vec<&str> = arguments.iter().map(String::as_str).collect();
    match arguments[..] {
        [file, role, port] => {
            let listener = TcpListener::bind(address(port)).expect("a free port");
            let file = open(Path::new(file));
            if role == "serve" {
                serve(file, &listener);
            } else {
                store(file, accept(&listener));
            }
        }
        [file, role, source, executed, first, second] => {
            let file = open(Path::new(file));
            let source = source.parse().expect("a port");
            if role == "relay" {
                let dump = Dump::start(source, SERVER_ID, executed);
                relay(dump, file, [first, second].map(connect));
            } else {
                let dump = Dump::semi_sync_socket(source, SERVER_ID, executed);
                acknowledge(dump, file, [first, second].map(connect));
            }
        }
        _ => panic!("invalid arguments: {arguments:?}"),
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

/// Counts the durable records of the three members.
struct Quorum<F> {
    durable: [u64; 3],
    /// Number of records that are durable on at least two members.
    committed: u64,
    on_commit: F,
}

impl<F: FnMut(u64)> Quorum<F> {
    fn record(&mut self, member: usize, count: u64) {
        self.durable[member] = count;
        let mut sorted = self.durable;
        sorted.sort_unstable();
        if sorted[1] > self.committed {
            self.committed = sorted[1];
            (self.on_commit)(self.committed);
        }
    }
}

/// Starts the leader's threads, and returns the queue of its disk.
fn lead(
    file: File,
    followers: [&TcpStream; 2],
    on_commit: impl FnMut(u64) + Send + 'static,
) -> Sender<Vec<Record>> {
    let quorum = Arc::new(Mutex::new(Quorum {
        durable: [0; 3],
        committed: 0,
        on_commit,
    }));
    let record = move |member, count| quorum.lock().expect("no panic").record(member, count);
    for (member, mut stream) in (1..).zip(followers.map(clone)) {
        let record = record.clone();
        thread::spawn(move || {
            let mut answer = [0; 8];
            while stream.read_exact(&mut answer).is_ok() {
                record(member, u64::from_le_bytes(answer));
            }
        });
    }
    let (to_disk, queue) = channel();
    thread::spawn(move || disk(&file, &queue, |count| record(0, count)));
    to_disk
}

/// Replicates each transaction, and announces commits to the first follower, which has the reader.
fn relay(mut dump: Dump, file: File, [first, mut second]: [TcpStream; 2]) {
    let to_first = Arc::new(Mutex::new(clone(&first)));
    let to_disk = lead(file, [&first, &second], {
        let to_first = Arc::clone(&to_first);
        move |count| send(&to_first, &news(count))
    });
    loop {
        let record = record(dump.read_gtid());
        send(&to_first, &record);
        second.write_all(&record).expect("a write");
        to_disk.send(vec![record]).expect("a disk");
    }
}

/// Replicates each commit group, and acknowledges it to the source once it is committed.
fn acknowledge(mut source: TcpStream, file: File, mut followers: [TcpStream; 2]) {
    let mut dump = BufReader::with_capacity(256 << 10, clone(&source));
    let (to_pending, queued) = channel::<(u64, Vec<u8>)>();
    let mut pending = VecDeque::new();
    let to_disk = lead(file, followers.each_ref(), move |committed| {
        pending.extend(queued.try_iter());
        while let Some((_, ack)) = pending.pop_front_if(|(count, _)| *count <= committed) {
            source.write_all(&ack).expect("a write");
        }
    });
    let mut binlog_file = Vec::new();
    let mut count = 0;
    loop {
        let (bytes, ack) = read_group(&mut dump, &mut binlog_file);
        let records = vec![[1; RECORD_BYTES]; bytes.div_ceil(RECORD_BYTES)];
        count += records.len() as u64;
        to_pending.send((count, ack)).expect("a quorum");
        for follower in &mut followers {
            follower.write_all(records.as_flattened()).expect("a write");
        }
        to_disk.send(records).expect("a disk");
    }
}

/// Reads up to the next event that the source waits for. Returns the size of the events, and the
/// packet that acknowledges them.
fn read_group(dump: &mut impl Read, binlog_file: &mut Vec<u8>) -> (usize, Vec<u8>) {
    const SEMI_SYNC_MAGIC: u8 = 0xef;
    let mut packet = Vec::new();
    let mut bytes = 0;
    loop {
        let mut header = [0; 4];
        dump.read_exact(&mut header).expect("a packet");
        packet.resize(u32::from_le_bytes(header) as usize & 0xff_ffff, 0);
        dump.read_exact(&mut packet).expect("a packet");
        let [0, SEMI_SYNC_MAGIC, is_awaited, event @ ..] = &packet[..] else {
            panic!("the dump ended: {}", String::from_utf8_lossy(&packet));
        };
        bytes += event.len();
        let header = Header::parse(event).expect("an event");
        if header.kind == kind::ROTATE {
            // The name lies between the position and the checksum.
            *binlog_file = event[HEADER_LEN + 8..event.len() - 4].to_vec();
        }
        if *is_awaited != 0 {
            let position = u64::from(header.next_position).to_le_bytes();
            let ack = [&[SEMI_SYNC_MAGIC][..], &position, binlog_file].concat();
            return (
                bytes,
                [&(ack.len() as u32).to_le_bytes()[..], &ack].concat(),
            );
        }
    }
}

/// Starts a follower's disk thread, which answers the leader, and returns its queue.
fn follow(file: File, mut leader: TcpStream) -> Sender<Vec<Record>> {
    let (to_disk, queue) = channel();
    thread::spawn(move || {
        disk(&file, &queue, |durable| {
            leader.write_all(&durable.to_le_bytes()).expect("a write");
        });
    });
    to_disk
}

/// Runs a follower without a reader.
fn store(file: File, mut leader: TcpStream) {
    let to_disk = follow(file, clone(&leader));
    loop {
        to_disk.send(records(&mut leader)).expect("a disk");
    }
}

/// Receives records from the leader, and forwards them once they are committed. An initial record
/// tells the reader that everything is ready.
fn serve(file: File, listener: &TcpListener) {
    let [mut reader, mut leader] = [accept(listener), accept(listener)];
    reader.write_all(&[0; RECORD_BYTES]).expect("a write");
    let to_disk = follow(file, clone(&leader));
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
                    to_disk.send(vec![record]).expect("a disk");
                    held.push(record);
                }
            }
        }
        reader.write_all(&out).expect("a write");
    }
}

/// Writes the queued records, and reports how many are durable.
fn disk(file: &File, queue: &Receiver<Vec<Record>>, mut durable: impl FnMut(u64)) {
    let mut count = 0;
    while let Ok(mut records) = queue.recv() {
        records.extend(queue.try_iter().flatten());
        let at = count as usize * RECORD_BYTES % (FILE_BYTES / 2);
        file.write_all_at(records.as_flattened(), at as u64)
            .expect("a write");
        file.sync_data().expect("fdatasync");
        count += records.len() as u64;
        durable(count);
    }
}

fn open(path: &Path) -> File {
    let mut options = OpenOptions::new();
    let file = options.write(true).create(true).truncate(true).open(path);
    let file = file.expect("a file");
    // One long write would leave large folios in the page cache, which make short writes expensive.
    let zeros = [0; 16 << 10];
    for at in (0..FILE_BYTES).step_by(zeros.len()) {
        file.write_all_at(&zeros, at as u64).expect("a write");
    }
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
