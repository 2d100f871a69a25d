//! Tests a disk that fails in use, through a FUSE file system mounted over the leader's open
//! segment.

use std::collections::BTreeSet;
use std::fs::File;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex};
use std::time::{Duration, UNIX_EPOCH};

use fuser::{
    BackgroundSession, FileAttr, FileType, Filesystem, ReplyAttr, ReplyData, ReplyEmpty,
    ReplyWrite, Request,
};
use kingbus_base::buffers::BLOCK_BYTES;
use kingbus_harness::kingbus::{Cluster, Node};
use kingbus_harness::scratch::Scratch;
use kingbus_harness::wait::{self, seconds};
use kingbus_harness::{disk, report};
use rustix::io::Errno;

use super::corruption_matrix::wait_clean;
use super::{EAGER, assert_segments_intact, insert, number, offset_of, stage};

/// Longer than any election timeout, and shorter than the stall that triggers a leadership
/// transfer.
const SLOW: Duration = Duration::from_millis(1_200);

/// A single-file file system. A bad block fails until it is completely overwritten, and syncs are
/// slow while any block is bad.
struct Failing {
    file: File,
    bad: Arc<Mutex<BTreeSet<u64>>>,
}

impl Failing {
    fn is_bad(&self, from: u64, to: u64) -> bool {
        let bad = self.bad.lock().expect("nobody panics");
        bad.range(from / BLOCK_BYTES..to.div_ceil(BLOCK_BYTES))
            .next()
            .is_some()
    }
}

impl Filesystem for Failing {
    fn getattr(&mut self, asker: &Request<'_>, ino: u64, _: Option<u64>, reply: ReplyAttr) {
        let size = self.file.metadata().expect("a length").len();
        let [atime, mtime, ctime, crtime] = [UNIX_EPOCH; 4];
        let attributes = FileAttr {
            ino,
            size,
            blocks: size / 512,
            atime,
            mtime,
            ctime,
            crtime,
            kind: FileType::RegularFile,
            perm: 0o600,
            nlink: 1,
            uid: asker.uid(),
            gid: asker.gid(),
            rdev: 0,
            blksize: BLOCK_BYTES as u32,
            flags: 0,
        };
        reply.attr(&seconds(60), &attributes);
    }

    fn read(
        &mut self,
        _: &Request<'_>,
        _: u64,
        _: u64,
        at: i64,
        len: u32,
        _: i32,
        _: Option<u64>,
        reply: ReplyData,
    ) {
        if self.is_bad(at as u64, at as u64 + u64::from(len)) {
            return reply.error(Errno::IO.raw_os_error());
        }
        let mut bytes = vec![0; len as usize];
        let len = self.file.read_at(&mut bytes, at as u64).expect("read");
        reply.data(&bytes[..len]);
    }

    fn write(
        &mut self,
        _: &Request<'_>,
        _: u64,
        _: u64,
        at: i64,
        bytes: &[u8],
        _: u32,
        _: i32,
        _: Option<u64>,
        reply: ReplyWrite,
    ) {
        let (from, to) = (at as u64, at as u64 + bytes.len() as u64);
        if self.is_bad(from, from) || self.is_bad(to, to) {
            return reply.error(Errno::IO.raw_os_error());
        }
        self.file.write_all_at(bytes, from).expect("written");
        self.bad
            .lock()
            .expect("nobody panics")
            .retain(|block| !(from..to).contains(&(block * BLOCK_BYTES)));
        reply.written(bytes.len() as u32);
    }

    fn fsync(&mut self, _: &Request<'_>, _: u64, _: u64, _: bool, reply: ReplyEmpty) {
        if self.is_bad(0, u64::MAX) {
            std::thread::sleep(SLOW);
        }
        reply.ok();
    }
}

/// Starts node 3 with a failing file as its open segment, and makes it the leader. Returns `None`
/// if this machine cannot mount FUSE.
fn lead_on(
    cluster: &mut Cluster,
    segment: &Path,
    bad: &Arc<Mutex<BTreeSet<u64>>>,
) -> Option<BackgroundSession> {
    let file = File::options().read(true).write(true).open(segment);
    let (file, bad) = (file.expect("a segment"), Arc::clone(bad));
    let mounted = fuser::spawn_mount2(Failing { file, bad }, segment, &[])
        .inspect_err(|error| {
            report::skipped(&format!(
                "cannot mount FUSE, which needs root or the package fuse3: {error}"
            ))
        })
        .ok()?;
    cluster.start_all();
    cluster.wait_serving();
    // Among equally up-to-date followers, leadership is transferred to the last.
    wait::until("the node leads", || {
        let leader = cluster.leader();
        (leader == 2)
            .then_some(())
            .or_else(|| cluster.admin("POST", "/handover", "").and(None))
    });
    Some(mounted)
}

/// Stops node 3 and returns its open segment.
fn stop_third(cluster: &mut Cluster) -> PathBuf {
    cluster.nodes[2].stop();
    let mut segments = disk::segments(&cluster.nodes[2].data());
    segments.pop().expect("a segment")
}

#[test]
fn slow_leader_rewrites_bad_blocks_of_a_slow_disk_and_stays_the_leader() {
    let scratch = Scratch::new("failing-disk");
    let (mut cluster, source) = stage(&scratch, 3, |node| node.configure(EAGER));
    (11..30).for_each(|mark| insert(&cluster, &source, mark));
    let (segment, bad) = (stop_third(&mut cluster), Arc::default());
    // One block in a long record body, and one at the boundary between two binlog files.
    let blocks = [40, offset_of(&segment, 10) / BLOCK_BYTES];
    let Some(mounted) = lead_on(&mut cluster, &segment, &bad) else {
        return;
    };
    // Dropped before the file system.
    let mut cluster = cluster;
    insert(&cluster, &source, 30);
    let node = &cluster.nodes[2];
    let term = number(node, "/term");
    bad.lock().expect("nobody panics").extend(blocks);
    wait::until("the blocks are rewritten", || {
        bad.lock().ok()?.is_empty().then_some(())
    });
    wait_clean(node);
    assert!(node.log().contains("Input/output error"));
    assert_eq!(number(node, "/term"), term);
    cluster.nodes[2].kill();
    drop(mounted);
    assert_segments_intact(&scratch, &source, &mut cluster);
}

#[test]
fn commits_of_the_source_do_not_wait_for_the_leaders_slow_disk() {
    let scratch = Scratch::new("slow-leader");
    let (mut cluster, source) = stage(&scratch, 3, |_| {});
    source.run(&["INSTALL PLUGIN rpl_semi_sync_source SONAME 'semisync_source.so'"]);
    // The next leader reconnects and detects the plugin.
    cluster.nodes[..2].iter_mut().for_each(Node::kill);
    let (segment, bad) = (stop_third(&mut cluster), Arc::default());
    let Some(mounted) = lead_on(&mut cluster, &segment, &bad) else {
        return;
    };
    // Dropped before the file system.
    let mut cluster = cluster;
    source.semi_sync_on();
    insert(&cluster, &source, 11);
    // This block is never read or written.
    bad.lock().expect("nobody panics").insert(1 << 40);
    let mut mark = 11;
    wait::until("a commit returns before the leader has it", || {
        mark += 1;
        source.run(&[&format!("INSERT INTO load_.rows_ VALUES (0, {mark}, '')")]);
        let status = cluster.nodes[2].status()?;
        let lacks = status["executed"] != source.executed();
        (lacks && status["role"] == "leader").then_some(())
    });
    let unacknowledged = "SHOW GLOBAL STATUS LIKE 'Rpl_semi_sync_source_no_tx'";
    let (_, count): (String, u64) = source.row(unacknowledged).expect("a row");
    assert_eq!(count, 0);
    wait::until("the log names the slow disk", || {
        let log = cluster.nodes[2].log();
        log.contains("disk: a write took").then_some(())
    });
    // Acknowledged commits survive the loss of both the leader and the source.
    let executed = source.executed();
    drop(source);
    cluster.nodes[2].kill();
    drop(mounted);
    for node in &cluster.nodes[..2] {
        let found = wait::poll(|| node.text("/executed").filter(|found| *found == executed));
        assert!(
            found.is_some(),
            "node {} has lost part of {executed}",
            node.id
        );
    }
}
