//! The disk of a node: segment files that are made, written and deleted by a thread each, the index kept by a
//! fourth, and a reader for everybody who needs stored bytes.
//!
//! Payload is written once, to the segments. A write is readable by its
//! [`Span`](kingbus_core::base::types::Span) from the moment it is given to [`Disk::carry_out`]: until it is in
//! the file it is in the hot cache.

mod ahead;
mod cache;
pub mod data_dir;
mod direct;
pub(crate) mod files;
pub mod index;
mod index_thread;
mod log_thread;
mod next_thread;
pub mod open;
mod purge_thread;
mod reader;
pub(crate) mod shelf;
mod shortage;
mod space;
mod windows;

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};

use bytes::Bytes;
use kingbus_core::base::checksum::crc32c;
use kingbus_core::base::types::Slice;
use kingbus_core::log::Bookmarks;
use kingbus_core::log::state::index::IndexOp;
use kingbus_core::node::port::{DiskEffect, DiskInput};
use tokio::sync::mpsc::{self, UnboundedSender};

pub use self::cache::{CACHE_BYTES_MAX, Cache};
pub use self::files::Files;
use self::index_thread::IndexThread;
use self::log_thread::{LogJob, LogThread};
pub use self::reader::{Reader, Unreadable};
pub use self::shelf::Shelf;
use self::space::Space;
use crate::os;

/// Folder of the segment files, inside the data folder.
pub fn log_folder(data: &Path) -> PathBuf {
    data.join("log")
}

/// Folder of the index, inside the data folder. It may be deleted while kingbus does not run.
pub fn index_folder(data: &Path) -> PathBuf {
    data.join("index")
}

/// A body, and the CRC32C that its record has of it.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Stored {
    /// The bytes.
    pub bytes: Bytes,
    /// Their checksum.
    pub crc: u32,
}

impl Stored {
    /// With its checksum, which is made here.
    pub fn new(bytes: Bytes) -> Stored {
        let crc = crc32c(&bytes);
        Stored { bytes, crc }
    }

    /// The part that is wanted of it.
    pub fn part(&self, slice: Slice) -> &[u8] {
        let part = self.bytes.get(slice.from as usize..slice.to as usize);
        part.expect("a slice lies in its span")
    }
}

/// Changes of the index put together at most.
const PUTS_MAX: usize = 4096;

/// The node hears of the bytes that wait for the index in steps of so many.
const UNINDEXED_STEP: usize = 1 << 20;

/// Ticks from one time that the index is told of its changes to the next.
const PUTS_TICKS: u32 = 10;

/// Where answers of the disk go: to the node.
pub type Answers = UnboundedSender<DiskInput>;

/// The threads of the disk, and what they share.
pub struct Disk {
    files: Arc<Files>,
    cache: Arc<Cache>,
    log: UnboundedSender<LogJob>,
    index: UnboundedSender<DiskEffect>,
    /// Bytes in that queue, and how many the node knows of.
    unindexed: Arc<AtomicUsize>,
    unindexed_told: usize,
    answers: Answers,
    /// For the index, which is told of it now and then, and before a question: nobody waits for a put, and a
    /// thread that is woken by each takes the processor from those who wait for a commit.
    puts: Vec<IndexOp>,
    /// Since the index was told last.
    ticks: u32,
    stop: Arc<AtomicBool>,
    threads: [os::Thread; 4],
}

impl Disk {
    /// Starts the threads on an opened log and index. `reader` serves what this disk writes.
    pub fn start(shelf: Shelf, reader: &Reader, answers: Answers) -> Disk {
        let files = shelf.files.clone();
        let stop = Arc::new(AtomicBool::new(false));
        let cache = reader.cache().clone();
        // What is queued is bounded by what the node has in flight.
        let (log, log_jobs) = mpsc::unbounded_channel();
        let (index_to, index_jobs) = mpsc::unbounded_channel();
        let (purge, purged) = mpsc::unbounded_channel();
        let (next, lengths) = mpsc::channel(1);
        let space = Space::new(answers.clone());
        let unindexed = Arc::<AtomicUsize>::default();
        let thread = LogThread::new(
            files.clone(),
            cache.clone(),
            answers.clone(),
            (purge, next),
            (space.clone(), stop.clone()),
        );
        let looks = space::watch(files.folder().to_owned(), answers.clone());
        let of_index = IndexThread {
            shelf,
            bookmarks: Bookmarks::default(),
            reader: reader.clone(),
            answers: answers.clone(),
            space,
            stop: stop.clone(),
            unindexed: unindexed.clone(),
        };
        let threads = [
            os::spawn("log", async {
                // A leader's thread has the other nodes to tell, too, when it has woken this one.
                os::take_next_turns();
                thread.run(log_jobs).await;
            }),
            os::spawn("index", async {
                tokio::spawn(looks);
                of_index.run(index_jobs).await;
            }),
            os::spawn("purge", purge_thread::run(files.clone(), purged)),
            os::spawn("next", next_thread::run(files.clone(), lengths)),
        ];
        Disk {
            files,
            cache,
            log,
            index: index_to,
            unindexed,
            unindexed_told: 0,
            answers,
            puts: Vec::new(),
            ticks: 0,
            stop,
            threads,
        }
    }

    /// Takes an effect of the node; never waits. False: a thread is gone, and with it the disk.
    pub fn carry_out(&mut self, effect: DiskEffect) -> bool {
        let to_log = |job| self.log.send(job).is_ok();
        match effect {
            DiskEffect::Create { segment, len } => to_log(LogJob::Create { segment, len }),
            DiskEffect::Write {
                seq,
                segment,
                offset,
                parts,
                sync,
            } => {
                self.cache.write(segment, offset, &parts);
                to_log(LogJob::Write {
                    seq,
                    segment,
                    offset,
                    parts,
                    sync,
                })
            }
            DiskEffect::Forget { before } => {
                self.files.purge(before);
                to_log(LogJob::Forget { before })
            }
            DiskEffect::Index(ops) => {
                self.puts.extend(ops);
                self.puts.len() < PUTS_MAX || self.put()
            }
            // The index has everything that was to be put before.
            DiskEffect::ReadRows { .. }
            | DiskEffect::ReadCheckpoint { .. }
            | DiskEffect::FindCheckpoint { .. }
            | DiskEffect::ReadFile { .. }
            | DiskEffect::ReadFiles { .. }
            | DiskEffect::ReadBody { .. }
            | DiskEffect::Chore(_) => self.put() && self.index.send(effect).is_ok(),
        }
    }

    /// Time passes. False: the thread of the index is gone.
    pub fn tick(&mut self) -> bool {
        self.ticks += 1;
        self.ticks < PUTS_TICKS || self.put()
    }

    /// Tells the index what is to be put into it. False: its thread is gone.
    fn put(&mut self) -> bool {
        self.ticks = 0;
        let waiting = self
            .unindexed
            .fetch_add(bytes_of(&self.puts), Ordering::Relaxed);
        let waiting = waiting / UNINDEXED_STEP * UNINDEXED_STEP;
        if std::mem::replace(&mut self.unindexed_told, waiting) != waiting {
            // Without a node there is nobody left to tell.
            let _ = self.answers.send(DiskInput::Unindexed(waiting));
        }
        if self.puts.is_empty() {
            return true;
        }
        let puts = std::mem::take(&mut self.puts);
        self.index.send(DiskEffect::Index(puts)).is_ok()
    }

    /// Carries out what was given, unless the disk is full, and ends the threads.
    pub async fn stop(mut self) {
        self.put();
        self.stop.store(true, Ordering::Relaxed);
        drop((self.log, self.index));
        for thread in self.threads {
            thread.ended().await;
        }
    }
}

/// What these changes count in the index's queue.
fn bytes_of(ops: &[IndexOp]) -> usize {
    ops.iter().map(IndexOp::bytes).sum()
}

#[cfg(test)]
mod tests;
