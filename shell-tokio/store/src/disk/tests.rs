//! Tests the disk threads together.

use std::os::unix::fs::MetadataExt;
use std::time::Duration;

use kingbus_base::types::{Index as LogIndex, SegmentId};
use tokio::sync::mpsc::UnboundedReceiver;
use tokio::time::{sleep, timeout};

use super::*;

#[test]
fn index_updates_are_flushed_periodically_and_before_reads() {
    let directory = tempfile::tempdir().expect("a directory");
    let (log, _log_jobs) = mpsc::unbounded_channel();
    let (index, mut jobs) = mpsc::unbounded_channel();
    let ended = || os::spawn("nothing", async {});
    let (answers, mut answered) = mpsc::unbounded_channel();
    let mut disk = Disk {
        share: watch::Sender::new(Share::MIN),
        files: Arc::new(Files::open(directory.path()).expect("opened")),
        cache: Arc::new(Cache::new(0)),
        log,
        index,
        puts: Vec::new(),
        ticks: 0,
        unindexed: Arc::default(),
        unindexed_told: 0,
        answers,
        stop: Arc::default(),
        threads: [ended(), ended(), ended(), ended()],
    };
    let change = || DiskEffect::Index(vec![IndexOp::Forget(LogIndex(1))]);
    let is_put = |job| matches!(job, Ok(DiskEffect::Index(ops)) if ops.len() == 2);
    assert!(disk.carry_out(change()) && disk.carry_out(change()));
    for _ in 1..PUTS_TICKS {
        assert!(disk.tick() && jobs.try_recv().is_err());
    }
    assert!(disk.tick() && is_put(jobs.try_recv()));

    assert!(disk.carry_out(change()) && disk.carry_out(change()));
    let (token, at) = (1, LogIndex(1));
    assert!(disk.carry_out(DiskEffect::ReadFile { token, at }));
    assert!(is_put(jobs.try_recv()));
    assert!(matches!(jobs.try_recv(), Ok(DiskEffect::ReadFile { .. })));

    // Nothing drains the queue, so the node is notified of the backlog, and again when it clears.
    let one = IndexOp::Forget(LogIndex(1));
    let many = vec![one.clone(); UNINDEXED_STEP.div_ceil(one.bytes())];
    assert!(disk.carry_out(DiskEffect::Index(many)) && disk.put());
    assert!(matches!(
        answered.try_recv(),
        Ok(DiskInput::Unindexed(UNINDEXED_STEP))
    ));
    disk.unindexed.store(0, Ordering::Relaxed);
    assert!(disk.put());
    assert!(matches!(answered.try_recv(), Ok(DiskInput::Unindexed(0))));
}

const SEGMENT_BYTES: u64 = 4096;

/// A running disk and the sequence number of its last write.
struct Running {
    disk: Disk,
    answered: UnboundedReceiver<DiskInput>,
    seq: u64,
    end: Option<(SegmentId, u64)>,
}

impl Running {
    fn start(data: &Path) -> Running {
        let files = Arc::new(Files::open(&log_directory(data)).expect("opened"));
        let (answers, answered) = mpsc::unbounded_channel();
        let reader = Reader::new(files.clone(), Arc::new(Cache::new(0)), answers.clone());
        let index = index::Index::open(&index_directory(data)).expect("opened");
        let storage = Storage {
            files,
            index,
            is_gone: false,
        };
        Running {
            disk: Disk::start(storage, &reader, answers),
            answered,
            seq: 0,
            end: None,
        }
    }

    /// Creates a segment and waits until `filled` bytes of it are durable.
    async fn begin(&mut self, segment: u64, len: u64, filled: usize) -> std::fs::Metadata {
        let (segment, parts) = (SegmentId(segment), vec![Bytes::from(vec![7; filled])]);
        self.seq += 1;
        let (seq, offset, sync) = (self.seq, 0, true);
        let previous_end = self.end.replace((segment, filled as u64));
        assert!(self.disk.carry_out(DiskEffect::Create {
            segment,
            len,
            previous_end
        }));
        assert!(self.disk.carry_out(DiskEffect::Write {
            seq,
            segment,
            offset,
            parts,
            sync
        }));
        loop {
            match self.answered.recv().await.expect("the disk runs") {
                DiskInput::Written { seq: durable } if durable == seq => break,
                DiskInput::Free(_) => {}
                other => panic!("{other:?}"),
            }
        }
        let path = self.disk.files.path(segment);
        let mut expected = vec![7; filled];
        expected.resize(len as usize, 0);
        assert!(std::fs::read(&path).expect("read") == expected);
        std::fs::metadata(path).expect("it is there")
    }
}

async fn until(is_so: impl Fn() -> bool) {
    let waiting = async {
        while !is_so() {
            sleep(Duration::from_millis(20)).await;
        }
    };
    timeout(Duration::from_secs(60), waiting)
        .await
        .expect("it comes to that");
}

#[tokio::test]
async fn the_next_segment_is_made_while_this_one_fills() {
    let data = tempfile::tempdir().expect("a directory");
    let next = log_directory(data.path()).join("next");
    let mut running = Running::start(data.path());
    let files = running.disk.files.clone();
    let is_ready = || files.next().is_some();
    running.begin(1, SEGMENT_BYTES, 100).await;
    assert!(!next.exists(), "a small log takes the room of one segment");

    // Data that a crash left under this name must not end up in a segment.
    std::fs::write(&next, [9; SEGMENT_BYTES as usize]).expect("written");
    running.begin(2, SEGMENT_BYTES, 3_000).await;
    until(is_ready).await;
    let early = std::fs::metadata(&next).expect("it is there");
    assert_eq!(
        running.begin(3, SEGMENT_BYTES, 3_000).await.ino(),
        early.ino()
    );

    // A segment that must be larger is created on demand.
    until(is_ready).await;
    running.begin(4, 2 * SEGMENT_BYTES, 100).await;
    assert!(!next.exists());

    running.begin(5, SEGMENT_BYTES, 3_000).await;
    until(is_ready).await;
    running.disk.stop().await;
    assert!(!next.exists());
}

#[tokio::test]
async fn segment_that_is_sealed_early_keeps_only_the_blocks_of_its_records() {
    const LEN: u64 = 8 << 20;
    let data = tempfile::tempdir().expect("a directory");
    let mut running = Running::start(data.path());
    let path = running.disk.files.path(SegmentId(1));
    running.begin(1, LEN, 100_001).await;
    let before = std::fs::read(&path).expect("read");
    running.begin(2, LEN, 100).await;
    let allocated = std::fs::metadata(&path).expect("it is there").blocks() * 512;
    assert!(allocated < 200_000, "{allocated} bytes");
    assert!(std::fs::read(&path).expect("read") == before);
}

#[tokio::test]
async fn a_purge_of_ten_thousand_files_holds_back_no_write_and_no_stop() {
    const PURGED: u64 = 10_000;
    let data = tempfile::tempdir().expect("a directory");
    let mut running = Running::start(data.path());
    let files = running.disk.files.clone();
    for id in 1..=PURGED {
        std::fs::write(files.path(SegmentId(id)), []).expect("made");
    }
    let is_there = |id| files.path(SegmentId(id)).exists();
    let before = SegmentId(PURGED + 1);
    assert!(running.disk.carry_out(DiskEffect::Forget { before }));
    until(|| !is_there(1)).await;
    for id in 1..=20 {
        running.begin(PURGED + id, SEGMENT_BYTES, 3_000).await;
    }
    assert!(is_there(PURGED), "the writes have waited for the purge");
    // Shutdown does not wait either. The next startup deletes the rest.
    running.disk.stop().await;
    let left: Vec<u64> = files
        .list()
        .expect("listed")
        .keys()
        .map(|id| id.0)
        .collect();
    assert!(left[0] <= PURGED && left.iter().copied().eq(left[0]..=PURGED + 20));
}
