//! Runs the thread that maintains the index, answers read requests from it and executes the node's
//! maintenance jobs.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::time::Duration;

use kingbus_log::state::index::IndexOp;
use kingbus_log::{Bookmarks, Done};
use kingbus_node::io::{DiskEffect, DiskInput};
use tokio::sync::mpsc::UnboundedReceiver;
use tokio::time::{Instant, sleep};
use tracing::warn;

use super::index::IndexError;
use super::reader::Reader;
use super::space::Space;
use super::storage::{BOOKMARK, Storage};
use super::{DiskResponses, bytes_of};

/// Retry delay when the disk is full.
const FULL_PAUSE: Duration = Duration::from_millis(500);

const MEASURE_INTERVAL: Duration = Duration::from_secs(10);

/// The state of the index thread.
pub(super) struct IndexThread {
    pub(super) storage: Storage,
    pub(super) bookmarks: Bookmarks,
    pub(super) reader: Reader,
    pub(super) answers: DiskResponses,
    pub(super) space: Arc<Space>,
    pub(super) stop: Arc<AtomicBool>,
    /// Bytes queued for the index.
    pub(super) unindexed: Arc<AtomicUsize>,
}

impl IndexThread {
    /// Runs until the job channel is closed.
    pub(super) async fn run(mut self, mut jobs: UnboundedReceiver<DiskEffect>) {
        let mut measured: Option<Instant> = None;
        while let Some(job) = jobs.recv().await {
            super::take_turns(&jobs).await;
            let answer = match job {
                DiskEffect::Index(ops) => {
                    let put = self.put(&ops).await;
                    self.unindexed.fetch_sub(bytes_of(&ops), Ordering::Relaxed);
                    if let Some(bookmark) = self.bookmarks.next(&ops) {
                        self.storage.keep(BOOKMARK, &bookmark);
                    }
                    if measured.is_none_or(|at| at.elapsed() >= MEASURE_INTERVAL) {
                        measured = Some(Instant::now());
                        self.measure();
                    }
                    put.map(|()| None)
                }
                question => self.answer(question),
            };
            let Some(answer) =
                answer.unwrap_or_else(|error| Some(DiskInput::IndexFailed(error.to_string())))
            else {
                continue;
            };
            if let DiskInput::IndexFailed(why) | DiskInput::Done(Done::IndexFailed(why)) = &answer {
                warn!(
                    "the index in {} failed: {why}",
                    self.storage.index.directory().display()
                );
                self.storage.is_gone = true;
            }
            // The send fails only if the node has stopped.
            let _ = self.answers.send(answer);
        }
    }

    fn measure(&self) {
        let volumes = std::fs::read_dir(self.storage.index.directory())
            .into_iter()
            .flatten();
        let bytes = volumes.filter_map(|volume| Some(volume.ok()?.metadata().ok()?.len()));
        self.reader
            .index_bytes()
            .store(bytes.sum(), Ordering::Relaxed);
    }

    /// Applies `ops`, waiting for free space if necessary, unless kingbus is stopped first.
    async fn put(&mut self, ops: &[IndexOp]) -> Result<(), IndexError> {
        let mut full = None;
        while !self.storage.is_gone {
            match self.storage.index.put(ops) {
                Err(IndexError::Full) if !self.stop.load(Ordering::Relaxed) => {
                    full = full.or_else(|| Some(self.space.none()));
                }
                done => return done,
            }
            sleep(FULL_PAUSE).await;
        }
        Ok(())
    }

    fn answer(&mut self, question: DiskEffect) -> Result<Option<DiskInput>, IndexError> {
        let index = &self.storage.index;
        Ok(Some(match question {
            DiskEffect::Job(given) => {
                DiskInput::Done(given.0.carry_out(&given.1, &mut self.storage))
            }
            DiskEffect::ReadBody { token, span } => match self.reader.read_blocking(span) {
                Ok(body) => DiskInput::Body { token, body },
                // The reader has already reported the error.
                Err(_) => return Ok(None),
            },
            _ if self.storage.is_gone => return Ok(None),
            DiskEffect::ReadRows {
                token,
                from,
                to,
                rows_max,
            } => DiskInput::Rows {
                token,
                rows: index.rows(from, to, rows_max)?,
            },
            DiskEffect::ReadCheckpoint { token, at } => DiskInput::Checkpoint {
                token,
                checkpoint: index.checkpoint(at)?.map(Box::new),
            },
            DiskEffect::FindCheckpoint {
                token,
                has,
                from,
                to,
            } => DiskInput::Checkpoint {
                token,
                checkpoint: index.checkpoint_within(&has, from, to)?,
            },
            DiskEffect::ReadFile { token, at } => DiskInput::File {
                token,
                file: index.file(at)?,
            },
            DiskEffect::ReadFiles {
                token,
                from,
                files_max,
            } => DiskInput::Files {
                token,
                files: index.files(from, files_max)?,
            },
            DiskEffect::Create { .. }
            | DiskEffect::Write { .. }
            | DiskEffect::Forget { .. }
            | DiskEffect::Index(_) => unreachable!("it is no question"),
        }))
    }
}
