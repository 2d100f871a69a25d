//! Builds a data directory with a very long log. Everything is real except most entry bodies, which
//! are holes in sparse segment files. It is built once and cached.

use std::fs::{self, File};
use std::io;
use std::path::{Path, PathBuf};

use kingbus_base::types::Epoch;
use kingbus_binlog::gtid::Uuid;
use kingbus_harness::scratch::cache;
use kingbus_harness::synthetic::{Binlog, CHUNK_TRANSACTIONS, executed};
use kingbus_store::disk::{index_directory, log_directory};

use super::node::LogWriter;

/// Increment this whenever previously cached directories become unusable.
const VERSION: u32 = 1;
/// Approximate binlog size of a chunk.
const CHUNK_BYTES: u64 = 256 << 10;
/// Number of chunks whose bodies are stored at each position. This exceeds what a node sends to a
/// reader that reads only a little.
const KEPT_CHUNKS: u64 = 64;
/// Number of positions at which bodies are stored.
const PLACES: u64 = 32;
/// Bytes stored in full at the end of the log, which exceeds what recovery reads.
const TAIL_BYTES: u64 = (256 + 64) << 20;
/// Number of chunks in the last segment. The last checkpoint precedes that segment, which is the
/// worst case for recovery.
const LAST_CHUNKS: u64 = 32;

/// A cached model. No other process uses it in the meantime.
pub(crate) struct Model {
    directory: PathBuf,
    /// Minimum size of its log.
    bytes: u64,
    /// Number of chunks.
    chunks: u64,
    _lock: File,
}

impl Model {
    /// Returns a model with `bytes` of log, building it if it is not cached.
    pub(crate) fn of(bytes: u64, cluster: Uuid) -> Model {
        let name = format!("{VERSION}-{}mib", bytes >> 20);
        let directory = cache().join("models").join(name);
        fs::create_dir_all(&directory).expect("a directory in the cache");
        let lock = File::create(directory.join("lock")).expect("a lock file in the cache");
        lock.lock().expect("the lock of the model");
        let done = directory.join("done");
        if !done.exists() {
            let data = directory.join("data");
            let _ = fs::remove_dir_all(&data);
            let chunks = build(&data, bytes, cluster);
            rustix::fs::sync();
            fs::write(&done, chunks.to_string()).expect("a mark in the cache");
        }
        let chunks = fs::read_to_string(&done).expect("the mark");
        Model {
            directory,
            bytes,
            chunks: chunks.parse().expect("a number of chunks"),
            _lock: lock,
        }
    }

    /// Returns the first chunk of each position from which a dump can be read.
    pub(crate) fn places(&self) -> Vec<u64> {
        let last = self.chunks - LAST_CHUNKS / 2;
        places(self.bytes).chain([last]).collect()
    }

    /// Returns the number of transactions.
    pub(crate) fn transactions(&self) -> u64 {
        self.chunks * CHUNK_TRANSACTIONS
    }

    /// Copies the model for a node on the same file system. Files that a node never modifies are
    /// hard-linked.
    pub(crate) fn copy_to(&self, data: &Path) {
        let from = self.directory.join("data");
        copy(&index_directory(&from), &index_directory(data), &|name| {
            name.ends_with(".sst")
        });
        let log = log_directory(&from);
        let last = names(&log).pop().expect("a segment");
        copy(&log, &log_directory(data), &|name| name != last);
    }
}

/// Returns positions spread evenly over a log of `bytes`.
fn places(bytes: u64) -> impl Iterator<Item = u64> {
    (0..PLACES).map(move |n| n * (bytes / CHUNK_BYTES / PLACES))
}

fn build(data: &Path, bytes: u64, cluster: Uuid) -> u64 {
    let chunks = bytes / CHUNK_BYTES;
    println!("  making a model of {chunks} chunks");
    let mut writing = LogWriter::begin(data, cluster, executed(u64::MAX >> 2));
    let mut binlog = Binlog::start();
    let tail = chunks - TAIL_BYTES / CHUNK_BYTES;
    let (mut ends, mut segments) = (u64::MAX, u64::MAX);
    while binlog.next < ends {
        let number = binlog.next;
        let near = places(bytes).any(|place| (place..place + KEPT_CHUNKS).contains(&number));
        let kept = near || number >= tail;
        let epoch: Epoch = writing.epoch();
        let (body, begins_file) = binlog.chunk(epoch, kept);
        writing.chunk(body, kept || begins_file);
        if number == chunks {
            segments = writing.segments;
        }
        if ends == u64::MAX && writing.segments > segments {
            ends = number + LAST_CHUNKS;
        }
    }
    writing.end();
    ends
}

/// Returns the sorted file names in a directory.
fn names(directory: &Path) -> Vec<String> {
    let entries = fs::read_dir(directory).expect("a directory of the model");
    let names = entries.map(|entry| entry.expect("an entry").file_name());
    let mut names: Vec<String> = names.filter_map(|name| name.into_string().ok()).collect();
    names.sort();
    names
}

/// Copies a directory's files, hard-linking those that are `shared`.
fn copy(from: &Path, to: &Path, shared: &dyn Fn(&str) -> bool) {
    fs::create_dir_all(to).expect("a directory for the copy");
    for name in names(from) {
        let (from, to) = (from.join(&name), to.join(&name));
        let done = match shared(&name) {
            true => fs::hard_link(&from, &to),
            false => copy_with_holes(&from, &to),
        };
        done.unwrap_or_else(|e| panic!("cannot copy {}: {e}", from.display()));
    }
}

fn copy_with_holes(from: &Path, to: &Path) -> io::Result<()> {
    use std::io::{Read, Seek, SeekFrom, Write};
    let (mut from, mut to) = (File::open(from)?, File::create(to)?);
    let mut buffer = vec![0; 1 << 20];
    to.set_len(from.metadata()?.len())?;
    loop {
        let read = from.read(&mut buffer)?;
        if read == 0 {
            return Ok(());
        }
        if buffer[..read].iter().all(|byte| *byte == 0) {
            to.seek(SeekFrom::Current(read as i64))?;
        } else {
            to.write_all(&buffer[..read])?;
        }
    }
}
