//! A disk that fails while it is used: a FUSE file system over the leader's open segment.

use std::collections::BTreeSet;
use std::fs::File;
use std::os::unix::fs::FileExt;
use std::sync::{Arc, Mutex};
use std::time::{Duration, UNIX_EPOCH};

use fuser::{
    FileAttr, FileType, Filesystem, ReplyAttr, ReplyData, ReplyEmpty, ReplyWrite, Request,
};
use kingbus_core::log::BLOCK_BYTES;
use kingbus_tests::disk;
use kingbus_tests::scratch::Scratch;
use kingbus_tests::wait::{self, seconds};
use rustix::io::Errno;

use super::rounds::wait_clean;
use super::{EAGER, assert_sound, insert, number, offset_of, stage};

/// Longer than any election time-out, and shorter than what a leader hands over for.
const SLOW: Duration = Duration::from_millis(1_200);

/// One file. A bad block fails until it is written as a whole, and syncs are slow while there is one.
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

#[test]
fn a_leader_rewrites_bad_blocks_of_a_slow_disk_and_stays_the_leader() {
    let scratch = Scratch::new("failing-disk");
    let (mut cluster, source) = stage(&scratch, 3, |node| node.configure(EAGER));
    (11..30).for_each(|mark| insert(&cluster, &source, mark));
    // Of equal followers, the last one is handed the lead.
    cluster.nodes[2].stop();
    let segment = disk::segments(&cluster.nodes[2].data())
        .pop()
        .expect("a segment");
    // In a long body, and where one binlog file ends and the next begins.
    let blocks = [40, offset_of(&segment, 10) / BLOCK_BYTES];
    let (file, bad) = (
        File::options()
            .read(true)
            .write(true)
            .open(&segment)
            .expect("a segment"),
        Arc::default(),
    );
    let mounted = match fuser::spawn_mount2(
        Failing {
            file,
            bad: Arc::clone(&bad),
        },
        &segment,
        &[],
    ) {
        Ok(mounted) => mounted,
        Err(error) => return eprintln!("not tried: this machine lets nobody mount FUSE ({error})"),
    };
    // Dropped before the file system.
    let mut cluster = cluster;
    cluster.start_all();
    cluster.wait_serving();
    wait::until("the node leads", seconds(60), || {
        let leader = cluster.leader();
        (leader == 2)
            .then_some(())
            .or_else(|| cluster.admin("POST", "/handover", "").and(None))
    });
    insert(&cluster, &source, 30);
    let node = &cluster.nodes[2];
    let term = number(node, "/term");
    bad.lock().expect("nobody panics").extend(blocks);
    wait::until("the blocks are written anew", seconds(90), || {
        bad.lock().ok()?.is_empty().then_some(())
    });
    wait_clean(node);
    assert!(node.log().contains("Input/output error"));
    assert_eq!(number(node, "/term"), term);
    cluster.nodes[2].kill();
    drop(mounted);
    assert_sound(&scratch, &source, &mut cluster);
}
