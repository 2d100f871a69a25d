//! Fetches binlog from a server or a node with `mysqlbinlog`, and compares it event by event.

use std::fs::{self, File};
use std::io::{BufReader, Read};
use std::path::{Path, PathBuf};
use std::process::Command;

use crate::binaries;
use crate::mysqld::REPL;

/// The magic number of a binlog file.
const MAGIC: [u8; 4] = [0xfe, b'b', b'i', b'n'];
/// Size of an event header.
const HEADER_LEN: usize = 19;
/// Not part of any transaction: STOP, ROTATE, FORMAT_DESCRIPTION, heartbeats, PREVIOUS_GTIDS, and MariaDB's
/// BINLOG_CHECKPOINT and GTID_LIST.
const CONTROL: [u8; 8] = [3, 4, 15, 27, 35, 41, 161, 163];
/// GTID, GTID_TAGGED and MariaDB's GTID.
const GTIDS: [u8; 3] = [33, 42, 162];

/// Fetches all binlog from a server on 127.0.0.1 into `directory`, keeping the server's file names.
pub fn fetch(port: u16, first_file: &str, directory: &Path) {
    if let Err(errors) = try_fetch(port, first_file, directory) {
        panic!("mysqlbinlog from port {port}: {errors}");
    }
}

/// Like [`fetch`], but returns the errors that `mysqlbinlog` prints.
pub fn try_fetch(port: u16, first_file: &str, directory: &Path) -> Result<(), String> {
    try_fetch_with(port, first_file, directory, &[])
}

/// Like [`try_fetch`], with more options.
pub fn try_fetch_with(
    port: u16,
    first_file: &str,
    directory: &Path,
    options: &[&str],
) -> Result<(), String> {
    fs::create_dir_all(directory)
        .unwrap_or_else(|e| panic!("cannot make {}: {e}", directory.display()));
    let output = Command::new(binaries::mysql_tool("mysqlbinlog"))
        .args([
            "--no-defaults",
            "--read-from-remote-source=BINLOG-DUMP-GTIDS",
            "--raw",
        ])
        .args([
            "--to-last-log",
            "--get-server-public-key",
            "--host=127.0.0.1",
        ])
        .args([
            format!("--port={port}"),
            format!("--user={REPL}"),
            format!("--password={REPL}"),
        ])
        .args(options)
        .arg(format!("--result-file={}/", directory.display()))
        .arg(first_file)
        .output()
        .unwrap_or_else(|e| panic!("cannot run mysqlbinlog: {e}"));
    let errors = String::from_utf8_lossy(&output.stderr);
    if output.status.success() {
        Ok(())
    } else {
        Err(errors.into_owned())
    }
}

/// Iterates over the events of binlog files, skipping those that are not part of a transaction.
#[derive(Debug)]
pub struct Events {
    files: std::vec::IntoIter<PathBuf>,
    file: Option<BufReader<File>>,
}

/// One event, header and checksum included.
#[derive(Debug, PartialEq, Eq)]
pub struct Event {
    pub bytes: Vec<u8>,
}

impl Event {
    /// Returns the event's type code.
    pub fn kind(&self) -> u8 {
        self.bytes[4]
    }

    /// Whether the event starts a transaction.
    pub fn is_gtid(&self) -> bool {
        GTIDS.contains(&self.kind())
    }
}

impl Events {
    /// Reads all binlog files in a directory, in order of name.
    pub fn of_directory(directory: &Path) -> Events {
        let mut files: Vec<PathBuf> = fs::read_dir(directory)
            .unwrap_or_else(|e| panic!("cannot read {}: {e}", directory.display()))
            .flatten()
            .map(|entry| entry.path())
            .filter(|path| {
                path.extension()
                    .is_some_and(|e| e.to_string_lossy().parse::<u32>().is_ok())
            })
            .collect();
        files.sort();
        Events {
            files: files.into_iter(),
            file: None,
        }
    }

    fn read(file: &mut BufReader<File>) -> Option<Event> {
        let mut header = [0; HEADER_LEN];
        let mut have = 0;
        while have < HEADER_LEN {
            let read = file.read(&mut header[have..]).expect("a readable file");
            if read == 0 {
                assert!(have == 0, "a file ends inside an event's header");
                return None;
            }
            have += read;
        }
        let len = u32::from_le_bytes([header[9], header[10], header[11], header[12]]) as usize;
        assert!(len >= HEADER_LEN, "an event of {len} bytes");
        let mut bytes = Vec::with_capacity(len);
        bytes.extend_from_slice(&header);
        bytes.resize(len, 0);
        file.read_exact(&mut bytes[HEADER_LEN..])
            .expect("a whole event");
        Some(Event { bytes })
    }
}

impl Iterator for Events {
    type Item = Event;

    fn next(&mut self) -> Option<Event> {
        loop {
            if let Some(file) = &mut self.file {
                match Events::read(file) {
                    Some(event) if CONTROL.contains(&event.kind()) => continue,
                    Some(event) => return Some(event),
                    None => self.file = None,
                }
            }
            let path = self.files.next()?;
            let mut file = BufReader::with_capacity(1 << 20, File::open(&path).expect("a file"));
            let mut magic = [0; 4];
            file.read_exact(&mut magic)
                .expect("a binlog file's first bytes");
            assert_eq!(magic, MAGIC, "{} is no binlog file", path.display());
            self.file = Some(file);
        }
    }
}

/// Asserts that two directories of binlog files contain the same transactions, byte for byte and in
/// the same order. Returns the number of transactions.
///
/// # Panics
/// At the first event that differs, reporting its position.
pub fn assert_same(wanted: &Path, found: &Path) -> u64 {
    let mut transactions = 0;
    let mut events = 0_u64;
    let (mut left, mut right) = (Events::of_directory(wanted), Events::of_directory(found));
    loop {
        match (left.next(), right.next()) {
            (None, None) => return transactions,
            (Some(a), Some(b)) => {
                transactions += u64::from(a.is_gtid());
                events += 1;
                if a != b {
                    let at = a
                        .bytes
                        .iter()
                        .zip(&b.bytes)
                        .take_while(|(x, y)| x == y)
                        .count();
                    panic!(
                        "event {events} (in transaction {transactions}): wanted kind {} with {} \
                         bytes, found kind {} with {} bytes; they differ from byte {at}",
                        a.kind(),
                        a.bytes.len(),
                        b.kind(),
                        b.bytes.len(),
                    );
                }
            }
            (a, b) => panic!(
                "after {events} events, {transactions} transactions: {}; wanted in {}, found in {}",
                if a.is_none() {
                    "more than wanted"
                } else {
                    "the rest is missing"
                },
                if b.is_none() {
                    wanted.display()
                } else {
                    found.display()
                },
                found.display(),
            ),
        }
    }
}
