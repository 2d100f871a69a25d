//! Inspects a node's files from outside, and injects faults into them.

use std::fs::{self, File, OpenOptions};
use std::io::{Read, Seek, SeekFrom, Write};
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};

/// Returns the node's segment files, oldest first.
pub fn segments(data: &Path) -> Vec<PathBuf> {
    let mut found = Vec::new();
    collect(data, &mut |path, _| {
        if path.extension().is_some_and(|ending| ending == "seg") {
            found.push(path.to_owned());
        }
    });
    found.sort();
    assert!(!found.is_empty(), "no segments in {}", data.display());
    found
}

/// Returns the index directory, which contains the volumes.
pub fn index(data: &Path) -> PathBuf {
    let mut found = None;
    collect(data, &mut |path, is_index| {
        if is_index {
            found = path.parent().map(Path::to_owned);
        }
    });
    found.unwrap_or_else(|| panic!("no index in {}", data.display()))
}

fn collect(directory: &Path, each: &mut dyn FnMut(&Path, bool)) {
    let is_index = directory.ends_with("index");
    for entry in fs::read_dir(directory).expect("a directory").flatten() {
        let path = entry.path();
        if path.is_dir() {
            collect(&path, each)
        } else {
            each(&path, is_index)
        }
    }
}

/// Returns the offset after a segment's last nonzero byte. Segments are preallocated.
pub fn used_bytes(segment: &Path) -> u64 {
    let mut file = File::open(segment).expect("a segment");
    let mut at = file.seek(SeekFrom::End(0)).expect("a length");
    let mut buffer = vec![0; 1 << 20];
    while at > 0 {
        let len = at.min(buffer.len() as u64);
        at -= len;
        file.seek(SeekFrom::Start(at))
            .expect("a place in the segment");
        let part = &mut buffer[..usize::try_from(len).expect("at most the buffer's length")];
        file.read_exact(part).expect("a part of the segment");
        if let Some(last) = part.iter().rposition(|&byte| byte != 0) {
            return at + last as u64 + 1;
        }
    }
    0
}

/// Appends a partial header after the last record, as a write torn by a power failure would leave
/// it.
pub fn leave_torn_record(segment: &Path) {
    let end = used_bytes(segment).next_multiple_of(8);
    let file = OpenOptions::new()
        .read(true)
        .write(true)
        .open(segment)
        .expect("a segment");
    // There is always a record after the segment's header.
    let mut header = [0; 40];
    file.read_exact_at(&mut header, 64)
        .expect("a record's header");
    file.write_all_at(&header, end)
        .expect("a write into the segment");
}

/// Flips one bit at offset `at`.
pub fn flip_bit(segment: &Path, at: u64) {
    let file = OpenOptions::new()
        .read(true)
        .write(true)
        .open(segment)
        .expect("a segment");
    let mut byte = [0];
    file.read_exact_at(&mut byte, at)
        .expect("a byte of the segment");
    file.write_all_at(&[byte[0] ^ 0x10], at)
        .expect("a write into the segment");
}

/// Fills the file system that contains `file` until only `left` bytes are free.
pub fn fill(file: &Path, left: u64) {
    let mut ballast = File::create(file).expect("a file of ballast");
    for len in [1 << 20, 4096] {
        while ballast.write_all(&vec![1; len]).is_ok() {}
    }
    let len = ballast.metadata().expect("just written").len();
    ballast.set_len(len - left).expect("a shorter file");
}

/// Returns the command that gives a process mounts of its own, or reports the test as skipped.
pub fn private_mounts() -> Option<[&'static str; 3]> {
    let unshare = ["unshare", "--mount", "--map-root-user"];
    let possible = std::process::Command::new(unshare[0])
        .args(&unshare[1..])
        .args(["mount", "-t", "tmpfs", "tmpfs", "/mnt"])
        .status();
    if !possible.is_ok_and(|status| status.success()) {
        crate::report::skipped("cannot mount a tmpfs, which needs root or user namespaces");
        return None;
    }
    Some(unshare)
}
