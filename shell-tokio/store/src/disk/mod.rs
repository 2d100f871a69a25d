//! Implements a node's disk I/O: one thread each creates, writes and deletes segment files, a
//! fourth maintains the index, and a shared reader returns stored bytes.
//!
//! Payload is written once, to the segments. A write is readable by its
//! [`Span`](kingbus_base::types::Span) as soon as it is passed to [`Disk::carry_out`], because it
//! stays in the hot cache until it is in the file.

mod budget;
mod cache;
pub mod copies;
pub mod data_dir;
mod direct;
pub mod error;
pub mod files;
pub mod index;
mod index_thread;
mod log_thread;
pub mod open;
mod preallocate_thread;
mod purge_thread;
mod read_windows;
mod reader;
mod retry;
mod space;
pub(crate) mod storage;
mod turns;
mod zero_fill;

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};

use bytes::Bytes;
use kingbus_base::checksum::crc32c;
use kingbus_base::types::{Slice, StreamId};
use kingbus_host::Share;
use kingbus_log::Bookmarks;
use kingbus_log::state::index::IndexOp;
use kingbus_node::io::{DiskEffect, DiskInput};
use kingbus_platform::os::{self, Executor, Shards};
use kingbus_platform::tasks::restart_on_panic;
use tokio::sync::mpsc::{self, UnboundedReceiver, UnboundedSender};
use tokio::sync::watch;
use tokio::task::JoinSet;

pub use self::budget::DiskBudget;
pub use self::cache::Cache;
pub use self::files::Files;
use self::index_thread::IndexThread;
use self::log_thread::{LogJob, LogThread};
pub use self::reader::{Reader, Unreadable, WindowPool};
use self::space::Space;
pub use self::storage::Storage;
use self::turns::{Device, Turns};
use crate::node::host::SharedMap;

/// Returns the segment directory inside the data directory.
pub fn log_directory(data: &Path) -> PathBuf {
    data.join("log")
}

/// Returns the index directory inside the data directory. It may be deleted while kingbus is
/// stopped.
pub fn index_directory(data: &Path) -> PathBuf {
    data.join("index")
}

/// A record body and its CRC32C from the record header.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Stored {
    pub bytes: Bytes,
    pub crc: u32,
}

impl Stored {
    /// Computes the checksum of `bytes`.
    pub fn new(bytes: Bytes) -> Stored {
        let crc = crc32c(&bytes);
        Stored { bytes, crc }
    }

    /// Returns the part of the body that `slice` selects.
    pub fn part(&self, slice: Slice) -> &[u8] {
        let part = self.bytes.get(slice.from as usize..slice.to as usize);
        part.expect("a slice lies in its span")
    }
}

/// Maximum number of index updates in one batch.
const PUTS_MAX: usize = 4096;

/// Granularity with which the index backlog is reported to the node.
const UNINDEXED_STEP: usize = 1 << 20;

/// Ticks between flushes of index updates.
const PUTS_TICKS: u32 = 10;

/// The channel for the disk's responses to the node.
pub type DiskResponses = UnboundedSender<DiskInput>;

/// This many logs can be written at once, and this many indexes.
const LOG_THREADS: usize = 64;
const INDEX_THREADS: usize = 16;

/// The disk threads of all logs.
pub struct DiskThreads {
    log: Shards,
    index: Shards,
    purge: Executor,
    next: Executor,
    devices: SharedMap<Option<u64>, Arc<Device>>,
}

impl Default for DiskThreads {
    fn default() -> DiskThreads {
        DiskThreads {
            // Do not preempt the node's thread: after waking this one, a leader still has to
            // send to its followers.
            log: Shards::new(LOG_THREADS, || {
                Executor::without_sockets("log", os::set_batch_time_slice)
            }),
            index: Shards::new(INDEX_THREADS, || Executor::without_sockets("index", || {})),
            purge: Executor::without_sockets("purge", || {}),
            next: Executor::without_sockets("next", || {}),
            devices: SharedMap::default(),
        }
    }
}

/// Lets other logs use the thread if this one has more to do.
async fn take_turns<T>(jobs: &UnboundedReceiver<T>) {
    if !jobs.is_empty() {
        tokio::task::yield_now().await;
    }
}

/// The disk's tasks and their shared state.
pub struct Disk {
    files: Arc<Files>,
    cache: Arc<Cache>,
    share: watch::Sender<Share>,
    log: UnboundedSender<LogJob>,
    index: UnboundedSender<DiskEffect>,
    /// Bytes in the index queue, and the value last reported to the node.
    unindexed: Arc<AtomicUsize>,
    unindexed_told: usize,
    answers: DiskResponses,
    /// Pending index updates, flushed periodically and before each read request. Nothing waits for
    /// a put, and waking the thread for each one would take CPU from commits.
    puts: Vec<IndexOp>,
    /// Ticks since the last flush.
    ticks: u32,
    stop: Arc<AtomicBool>,
    threads: [os::Thread; 4],
}

impl Disk {
    /// Starts the threads on an open log and index. `reader` serves what this disk writes.
    pub fn start(storage: Storage, reader: &Reader, answers: DiskResponses) -> Disk {
        Disk::start_on(
            &DiskThreads::default(),
            StreamId::DEFAULT,
            storage,
            reader,
            answers,
        )
    }

    /// Like [`start`](Self::start), on existing threads.
    pub fn start_on(
        threads: &DiskThreads,
        stream: StreamId,
        mut storage: Storage,
        reader: &Reader,
        answers: DiskResponses,
    ) -> Disk {
        if stream != StreamId::DEFAULT {
            storage.index.shorten_volumes();
        }

        let files = storage.files.clone();
        let stop = Arc::new(AtomicBool::new(false));
        let cache = reader.cache().clone();
        // These queues are bounded by what the node has in flight.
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
        let (share, shares) = watch::channel(Share::MIN);
        let looks = restart_on_panic("disk space monitor", {
            let directory = files.directory().to_owned();
            let answers = answers.clone();
            move || space::watch(directory.clone(), shares.clone(), answers.clone())
        });
        let of_index = IndexThread {
            storage,
            bookmarks: Bookmarks::default(),
            reader: reader.clone(),
            answers: answers.clone(),
            space,
            stop: stop.clone(),
            unindexed: unindexed.clone(),
        };
        let device = os::device(files.directory());
        let device = threads.devices.lock().entry(device).or_default().clone();
        let threads = [
            threads
                .log
                .thread(stream)
                .spawn(thread.run(log_jobs, Turns::new(device, stream))),
            threads.index.thread(stream).spawn(async move {
                let mut watcher = JoinSet::new();
                watcher.spawn(looks);
                of_index.run(index_jobs).await;
            }),
            threads
                .purge
                .spawn(purge_thread::run(files.clone(), purged)),
            threads
                .next
                .spawn(preallocate_thread::run(files.clone(), lengths)),
        ];
        Disk {
            files,
            cache,
            share,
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

    pub fn budget(&self) -> DiskBudget {
        DiskBudget {
            files: self.files.clone(),
            cache: self.cache.clone(),
            share: self.share.clone(),
        }
    }

    /// Executes an effect without blocking. Returns false if a thread has exited, which makes the
    /// disk unusable.
    pub fn carry_out(&mut self, effect: DiskEffect) -> bool {
        let to_log = |job| self.log.send(job).is_ok();
        match effect {
            DiskEffect::Create {
                segment,
                len,
                previous_end,
            } => {
                let trim = previous_end.map(|(segment, end)| LogJob::Trim { segment, end });
                trim.into_iter()
                    .chain([LogJob::Create { segment, len }])
                    .all(to_log)
            }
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
            // Flush first, so that the read sees all earlier updates.
            DiskEffect::ReadRows { .. }
            | DiskEffect::ReadCheckpoint { .. }
            | DiskEffect::FindCheckpoint { .. }
            | DiskEffect::ReadFile { .. }
            | DiskEffect::ReadFiles { .. }
            | DiskEffect::ReadBody { .. }
            | DiskEffect::Job(_) => self.put() && self.index.send(effect).is_ok(),
        }
    }

    /// Advances one tick. Returns false if the index thread has exited.
    pub fn tick(&mut self) -> bool {
        self.ticks += 1;
        self.ticks < PUTS_TICKS || self.put()
    }

    /// Flushes the pending updates to the index thread. Returns false if it has exited.
    fn put(&mut self) -> bool {
        self.ticks = 0;
        let waiting = self
            .unindexed
            .fetch_add(bytes_of(&self.puts), Ordering::Relaxed);
        let waiting = waiting / UNINDEXED_STEP * UNINDEXED_STEP;
        if std::mem::replace(&mut self.unindexed_told, waiting) != waiting {
            // The send fails only if the node has stopped.
            let _ = self.answers.send(DiskInput::Unindexed(waiting));
        }
        if self.puts.is_empty() {
            return true;
        }
        let puts = std::mem::take(&mut self.puts);
        self.index.send(DiskEffect::Index(puts)).is_ok()
    }

    /// Finishes the queued work, unless the disk is full, and stops the threads.
    pub async fn stop(mut self) {
        self.put();
        self.stop.store(true, Ordering::Relaxed);
        drop((self.log, self.index));
        for thread in self.threads {
            thread.ended().await;
        }
    }
}

/// Returns the size that `ops` count for in the index queue.
fn bytes_of(ops: &[IndexOp]) -> usize {
    ops.iter().map(IndexOp::bytes).sum()
}

#[cfg(test)]
mod tests;
