//! Runs the thread that writes segments with group commit: it writes everything queued, calls
//! `fdatasync` once and acknowledges once.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;
use std::{io, iter};

use bytes::Bytes;
use kingbus_base::types::SegmentId;
use kingbus_host::disk_scheduler::TURN_BYTES;
use kingbus_node::io::DiskInput;
use kingbus_platform::metrics::histogram;
use kingbus_platform::os::{self, File};
use tokio::sync::mpsc::{Sender, UnboundedReceiver, UnboundedSender};
use tokio::time::{Instant, sleep};
use tracing::warn;

use super::DiskResponses;
use super::cache::Cache;
use super::direct::Direct;
use super::files::{self, Files};
use super::space::{Full, Space};
use super::turns::Turns;
use super::zero_fill::ZeroFill;

/// Retry delay when the disk is full.
const FULL_PAUSE: Duration = Duration::from_millis(500);

/// Writes that take this long are logged, since that may be the only explanation for a leader
/// change.
const SLOW: Duration = Duration::from_secs(1);

/// Maximum number of jobs in one group. Bounds the latency of the first acknowledgement.
const GROUP_JOBS_MAX: usize = 256;

/// A job for the log thread.
#[derive(Debug)]
pub(super) enum LogJob {
    /// Creates a segment file.
    Create { segment: SegmentId, len: u64 },
    /// Frees the space after the seal of a segment.
    Trim { segment: SegmentId, end: u64 },
    /// Schedules the deletion of the segments before `before`.
    Forget { before: SegmentId },
    /// Writes to a segment.
    Write {
        seq: u64,
        segment: SegmentId,
        offset: u64,
        parts: Vec<Bytes>,
        sync: bool,
    },
}

impl LogJob {
    fn bytes(&self) -> usize {
        match self {
            LogJob::Write { parts, .. } => parts.iter().map(Bytes::len).sum(),
            LogJob::Create { .. } | LogJob::Trim { .. } | LogJob::Forget { .. } => 0,
        }
    }
}

/// Returns how many of the jobs a backlog does in one turn.
fn jobs_in_turn(jobs: &[LogJob]) -> usize {
    let mut bytes = 0;
    let last = jobs.iter().position(|job| {
        bytes += job.bytes();
        bytes >= TURN_BYTES
    });
    last.map_or(jobs.len(), |last| last + 1)
}

/// Why a job failed.
enum LogError {
    /// kingbus is shutting down while the disk is full.
    Stopped,
    /// The disk cannot be trusted.
    Broken(String),
}

/// The state of the log thread.
pub(super) struct LogThread {
    files: Arc<Files>,
    cache: Arc<Cache>,
    answers: DiskResponses,
    /// Tells the purge thread to delete the segments before the given one.
    purge: UnboundedSender<SegmentId>,
    /// Tells the preallocation thread to create the next segment file with the given size.
    next: Sender<u64>,
    /// The current segment, and its size until the next one has been requested.
    open: (SegmentId, Option<u64>),
    has_trim_failed: bool,
    space: Arc<Space>,
    stop: Arc<AtomicBool>,
    /// Segments written since their last sync.
    dirty: BTreeMap<SegmentId, Arc<File>>,
    direct: Direct,
    ahead: ZeroFill,
    full: Option<Full>,
}

impl LogThread {
    pub(super) fn new(
        files: Arc<Files>,
        cache: Arc<Cache>,
        answers: DiskResponses,
        (purge, next): (UnboundedSender<SegmentId>, Sender<u64>),
        (space, stop): (Arc<Space>, Arc<AtomicBool>),
    ) -> LogThread {
        LogThread {
            files,
            cache,
            answers,
            purge,
            next,
            open: (SegmentId(0), None),
            has_trim_failed: false,
            space,
            stop,
            dirty: BTreeMap::new(),
            direct: Direct::default(),
            ahead: ZeroFill::default(),
            full: None,
        }
    }

    /// Runs until the job channel is closed or the disk fails. A failed write is never retried,
    /// because the kernel may have dropped the dirty pages.
    pub(super) async fn run(mut self, mut jobs: UnboundedReceiver<LogJob>, mut turns: Turns) {
        let mut group = Vec::new();
        while !group.is_empty() || jobs.recv_many(&mut group, GROUP_JOBS_MAX).await > 0 {
            let turn = turns.wait(group.iter().map(LogJob::bytes).sum()).await;
            let room = GROUP_JOBS_MAX - group.len();
            group.extend(iter::from_fn(|| jobs.try_recv().ok()).take(room));
            let count = if turn.is_some() {
                jobs_in_turn(&group)
            } else {
                group.len()
            };
            let begun = Instant::now();
            let written = self.group(group.drain(..count), &mut turns).await;
            drop(turn);
            match written {
                Ok(()) if begun.elapsed() < SLOW => {}
                Ok(()) => warn!("disk: a write took {} s", begun.elapsed().as_secs()),
                Err(LogError::Stopped) => return,
                Err(LogError::Broken(text)) => {
                    self.answer(DiskInput::Corrupt { text });
                    break;
                }
            }
            super::take_turns(&jobs).await;
        }
        // The node may keep sending jobs, but nothing more is written.
        while jobs.recv().await.is_some() {}
    }

    async fn group(
        &mut self,
        jobs: impl Iterator<Item = LogJob>,
        turns: &mut Turns,
    ) -> Result<(), LogError> {
        let start = Instant::now();
        let mut bytes = 0;
        let mut last = None;
        for job in jobs {
            bytes += job.bytes();
            match job {
                LogJob::Create { segment, len } => self.create(segment, len).await?,
                LogJob::Trim { segment, end } => self.trim(segment, end),
                LogJob::Forget { before } => self.forget(before),
                LogJob::Write {
                    seq,
                    segment,
                    offset,
                    parts,
                    sync,
                } => {
                    self.write(segment, offset, &parts).await?;
                    if sync {
                        last = Some(seq);
                    }
                }
            }
        }
        let Some(seq) = last else { return Ok(()) };
        while let Some((segment, file)) = self.dirty.pop_first() {
            let begun = Instant::now();
            os::sync_data(&file)
                .await
                .map_err(|error| self.broken("synced", segment, &error))?;
            histogram::SYNC.observe(begun.elapsed().as_secs_f64());
        }
        self.answer(DiskInput::Written { seq });
        turns.written(bytes, start);
        self.write_ahead().await
    }

    async fn write_ahead(&mut self) -> Result<(), LogError> {
        let Some((segment, due)) = self.ahead.due() else {
            return Ok(());
        };
        let write = async {
            let file = self.files.get(segment)?;
            let end = due.end.min(file.metadata()?.len());
            let zeros = vec![0; end.saturating_sub(due.start) as usize];
            files::write_at(&file, due.start, &[zeros.into()])?;
            os::sync_data(&file).await
        };
        match write.await {
            // Possible on a copy-on-write file system. The next log write hits the same error and
            // handles it.
            Err(error) if files::is_full(&error) => Ok(()),
            written => written.map_err(|error| self.broken("written", segment, &error)),
        }
    }

    async fn create(&mut self, segment: SegmentId, len: u64) -> Result<(), LogError> {
        while let Err(error) = self.files.create(segment, len) {
            self.wait_for_space("made", segment, &error).await?;
        }
        self.full = None;
        Ok(())
    }

    fn trim(&mut self, segment: SegmentId, end: u64) {
        if let Err(error) = self.files.trim(segment, end)
            && !self.has_trim_failed
        {
            self.has_trim_failed = true;
            warn!(
                "disk: cannot free the unused end of {}: {error}. The Raft log can grow to twice its \
                 retention limit or more. Use a file system that can punch holes, such as ext4 or XFS",
                self.files.path(segment).display()
            );
        }
    }

    /// Releases the purged segments, which the purge thread deletes.
    fn forget(&mut self, before: SegmentId) {
        self.dirty = self.dirty.split_off(&before);
        self.direct.forget(before);
        // That thread exits only when the disk shuts down.
        let _ = self.purge.send(before);
    }

    async fn write(
        &mut self,
        segment: SegmentId,
        offset: u64,
        parts: &[Bytes],
    ) -> Result<(), LogError> {
        let file = self.files.get(segment);
        let file = file.map_err(|error| self.broken("opened", segment, &error))?;
        // Pending index updates accumulate in memory, so the log also waits while the index has no
        // space.
        while self.space.is_full() {
            self.pause().await?;
        }
        while let Err(error) = self
            .direct
            .write_at(&self.files, segment, &file, offset, parts)
        {
            self.wait_for_space("written", segment, &error).await?;
        }
        self.full = None;
        let len = parts.iter().map(|part| part.len() as u64).sum();
        self.ahead.written(segment, offset + len, len);
        self.ask_for_next(segment, &file, offset + len);
        self.dirty.insert(segment, file);
        self.cache.written(parts);
        Ok(())
    }

    /// Requests the next segment file once this one is half full, so that a small log does not take
    /// the space of two.
    fn ask_for_next(&mut self, segment: SegmentId, file: &File, end: u64) {
        if self.open.0 != segment {
            self.open = (segment, file.metadata().ok().map(|file| file.len()));
        }
        if let Some(len) = self.open.1.take_if(|len| end > *len / 2) {
            // If the channel is full, the thread already has a request.
            let _ = self.next.try_send(len);
        }
    }

    async fn wait_for_space(
        &mut self,
        what: &str,
        segment: SegmentId,
        error: &io::Error,
    ) -> Result<(), LogError> {
        if !files::is_full(error) {
            return Err(self.broken(what, segment, error));
        }
        if self.full.is_none() {
            self.full = Some(self.space.none());
        }
        self.pause().await
    }

    /// Waits before retrying a full disk.
    async fn pause(&self) -> Result<(), LogError> {
        if self.stop.load(Ordering::Relaxed) {
            return Err(LogError::Stopped);
        }
        sleep(FULL_PAUSE).await;
        Ok(())
    }

    fn broken(&self, what: &str, segment: SegmentId, error: &io::Error) -> LogError {
        let path = self.files.path(segment);
        LogError::Broken(format!(
            "segment {segment} ({}) cannot be {what}: {error}",
            path.display()
        ))
    }

    fn answer(&self, answer: DiskInput) {
        // The send fails only if the node has stopped.
        let _ = self.answers.send(answer);
    }
}

#[cfg(test)]
mod tests {
    use tokio::sync::mpsc::{channel, unbounded_channel};

    use super::*;
    use crate::disk::turns::tests::congested_disk;

    /// Returns channels with no threads behind them.
    fn nobody() -> (UnboundedSender<SegmentId>, Sender<u64>) {
        (unbounded_channel().0, channel(1).0)
    }

    /// Queues all `jobs` at once, runs them and returns the responses.
    async fn run(directory: &std::path::Path, jobs: Vec<LogJob>) -> UnboundedReceiver<DiskInput> {
        run_in_turns(directory, jobs, Turns::default()).await
    }

    async fn run_in_turns(
        directory: &std::path::Path,
        jobs: Vec<LogJob>,
        turns: Turns,
    ) -> UnboundedReceiver<DiskInput> {
        let files = Arc::new(Files::open(directory).expect("opened"));
        let (answers, answered) = unbounded_channel();
        let shared = (
            Space::new(answers.clone()),
            Arc::new(AtomicBool::new(false)),
        );
        let thread = LogThread::new(files, Arc::new(Cache::new(0)), answers, nobody(), shared);
        let (to, queue) = unbounded_channel();
        for job in jobs {
            to.send(job).expect("queued");
        }
        drop(to);
        thread.run(queue, turns).await;
        answered
    }

    fn write(seq: u64, offset: u64, sync: bool) -> LogJob {
        let parts = vec![Bytes::from(vec![seq as u8; 8])];
        let segment = SegmentId(1);
        LogJob::Write {
            seq,
            segment,
            offset,
            parts,
            sync,
        }
    }

    #[tokio::test]
    async fn backlog_is_written_in_turns_while_it_slows_another_stream() {
        let directory = tempfile::tempdir().expect("a directory");
        let segment = SegmentId(1);
        let mut jobs = vec![LogJob::Create {
            segment,
            len: 8 << 20,
        }];
        jobs.extend((1..=2).map(|seq| LogJob::Write {
            seq,
            segment,
            offset: seq * TURN_BYTES as u64,
            parts: vec![Bytes::from(vec![1; TURN_BYTES])],
            sync: true,
        }));
        let [_, backlog, _] = congested_disk();
        let mut answers = run_in_turns(directory.path(), jobs, backlog).await;
        for expected in 1..=2 {
            assert!(
                matches!(answers.try_recv(), Ok(DiskInput::Written { seq }) if seq == expected)
            );
        }
    }

    #[tokio::test]
    async fn writes_that_wait_are_answered_together() {
        let directory = tempfile::tempdir().expect("a directory");
        let create = LogJob::Create {
            segment: SegmentId(1),
            len: 4096,
        };
        let jobs = vec![
            create,
            write(1, 0, true),
            write(2, 8, true),
            write(3, 16, false),
        ];
        let mut answers = run(directory.path(), jobs).await;
        assert!(matches!(
            answers.try_recv(),
            Ok(DiskInput::Written { seq: 2 })
        ));
        assert!(answers.try_recv().is_err());
        let bytes = std::fs::read(directory.path().join("0000000000000001.seg")).expect("read");
        assert_eq!(
            (bytes.len(), &bytes[8..24]),
            (4096, &[[2; 8], [3; 8]].concat()[..])
        );
    }

    #[tokio::test]
    async fn blocks_are_written_before_the_log_gets_there() {
        let directory = tempfile::tempdir().expect("a directory");
        let files = Arc::new(Files::open(directory.path()).expect("opened"));
        let segment = SegmentId(1);
        files.create(segment, 120_000).expect("made");
        let (answers, mut answered) = unbounded_channel();
        let shared = (
            Space::new(answers.clone()),
            Arc::new(AtomicBool::new(false)),
        );
        let cache = Arc::new(Cache::new(0));
        let thread = LogThread::new(files.clone(), cache, answers, nobody(), shared);
        let (to, queue) = unbounded_channel();
        let running = tokio::spawn(thread.run(queue, Turns::default()));
        let file = files.get(segment).expect("there");
        let mut expected = Vec::new();
        for seq in 1..=99 {
            let parts = vec![Bytes::from(vec![seq as u8; 1_000])];
            expected.extend_from_slice(&parts[0]);
            let offset = 1_000 * (seq - 1);
            let job = LogJob::Write {
                seq,
                segment,
                offset,
                parts,
                sync: true,
            };
            to.send(job).expect("queued");
            assert!(matches!(
                answered.recv().await,
                Some(DiskInput::Written { .. })
            ));
        }
        drop(to);
        running.await.expect("ended");
        // An allocated but unwritten block would show up as a hole. The file has not grown either.
        let hole = rustix::fs::seek(&*file, rustix::fs::SeekFrom::Hole(0));
        assert_eq!(hole, Ok(120_000));
        expected.resize(120_000, 0);
        assert!(files::read_at(&file, 0, 200_000).expect("read") == expected);
    }

    #[tokio::test]
    async fn log_waits_while_the_index_finds_no_space() {
        let directory = tempfile::tempdir().expect("a directory");
        let files = Arc::new(Files::open(directory.path()).expect("opened"));
        files.create(SegmentId(1), 4096).expect("made");
        let (answers, mut answered) = unbounded_channel();
        let space = Space::new(answers.clone());
        let of_index = space.none();
        let shared = (space, Arc::new(AtomicBool::new(false)));
        let thread = LogThread::new(files, Arc::new(Cache::new(0)), answers, nobody(), shared);
        let (to, queue) = unbounded_channel();
        to.send(write(1, 0, true)).expect("queued");
        let running = tokio::spawn(thread.run(queue, Turns::default()));
        sleep(FULL_PAUSE / 5).await;
        assert!(matches!(answered.recv().await, Some(DiskInput::Full(true))));
        assert!(answered.try_recv().is_err(), "nothing is written");
        drop(of_index);
        assert!(matches!(
            answered.recv().await,
            Some(DiskInput::Full(false))
        ));
        assert!(matches!(
            answered.recv().await,
            Some(DiskInput::Written { seq: 1 })
        ));
        drop(to);
        running.await.expect("ended");
    }

    #[tokio::test]
    async fn nothing_is_written_after_an_error() {
        let directory = tempfile::tempdir().expect("a directory");
        let create = LogJob::Create {
            segment: SegmentId(1),
            len: 4096,
        };
        let mut answers = run(
            directory.path(),
            vec![write(1, 0, true), create, write(2, 8, true)],
        )
        .await;
        match answers.try_recv() {
            Ok(DiskInput::Corrupt { text }) => assert!(text.contains("0000000000000001.seg")),
            other => panic!("damage, not {other:?}"),
        }
        assert!(answers.try_recv().is_err());
    }
}
