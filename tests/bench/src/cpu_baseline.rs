//! Measures a lower bound on the CPU time that three nodes need for a backlog of large
//! transactions. A minimal program reads the data from a socket, checksums it, forwards it to two
//! followers with their cipher, and makes it durable on three disks.
//!
//! ```text
//! source -> leader: checked twice, written -+-> follower: checked, written
//!                                           +-> follower: checked, written
//! ```

use std::fs::{File, OpenOptions};
use std::io::{Read, Write};
use std::net::{TcpListener, TcpStream};
use std::os::unix::fs::{FileExt, OpenOptionsExt};
use std::path::Path;
use std::thread;
use std::time::Duration;

use aws_lc_rs::aead::{AES_128_GCM, Aad, LessSafeKey, Nonce, UnboundKey};
use kingbus_base::checksum::crc32c;
use kingbus_harness::scratch::Scratch;
use rustix::fs::{FallocateFlags, OFlags, fallocate};
use rustix::time::{ClockId, clock_gettime};

use super::limits::own_cpu;
use super::results::cpu_s_per_gb;

/// Approximate size of a transaction.
const PIECE_BYTES: usize = 1 << 20;
/// Alignment required for direct writes.
const BLOCK_BYTES: usize = 4 << 10;
/// The size of a TLS record.
const RECORD_BYTES: usize = 16 << 10;
/// The source cycles through this many pieces, which exceeds the CPU cache.
const PIECES: usize = 64;

/// Returns the CPU seconds per gigabyte of the three receivers, excluding the source.
pub(crate) fn cpu_s_of_three(bytes: u64) -> f64 {
    let scratch = Scratch::new("carry");
    let pieces = bytes / PIECE_BYTES as u64;
    let before = own_cpu();
    let of_source = thread::scope(|scope| {
        let (to_leader, from_source) = connection();
        let (to_followers, from_leader): (Vec<_>, Vec<_>) =
            [connection(), connection()].into_iter().unzip();
        for (n, stream) in from_leader.into_iter().enumerate() {
            let file = file(&scratch.path().join(format!("follower{n}")), bytes);
            scope.spawn(move || carry(stream, 1, &file, Vec::new()));
        }
        let file = file(&scratch.path().join("leader"), bytes);
        scope.spawn(move || carry(from_source, 2, &file, to_followers));
        let source = scope.spawn(move || send(to_leader, pieces));
        source.join().expect("a thread that did not fail")
    });
    cpu_s_per_gb(bytes, own_cpu() - before - of_source)
}

fn connection() -> (TcpStream, TcpStream) {
    let listener = TcpListener::bind(("127.0.0.1", 0)).expect("a port");
    let to = TcpStream::connect(listener.local_addr().expect("its address")).expect("a connection");
    (to, listener.accept().expect("a connection").0)
}

/// Creates a preallocated file that bypasses the page cache, as nodes do for large writes.
fn file(path: &Path, bytes: u64) -> File {
    let mut options = OpenOptions::new();
    options.write(true).create(true);
    let direct = options
        .clone()
        .custom_flags(OFlags::DIRECT.bits() as i32)
        .open(path);
    let file = direct.or_else(|_| options.open(path)).expect("a file");
    fallocate(&file, FallocateFlags::empty(), 0, bytes).expect("room for it");
    file
}

/// Sends `pieces` pieces and returns the CPU time used.
fn send(mut to: TcpStream, pieces: u64) -> Duration {
    let all = vec![0x5a; PIECES * PIECE_BYTES];
    for piece in all.chunks(PIECE_BYTES).cycle().take(pieces as usize) {
        to.write_all(piece).expect("a write");
    }
    let cpu = clock_gettime(ClockId::ThreadCPUTime);
    cpu.try_into().expect("a time that only grows")
}

/// Receives all pieces, checksums and encrypts each one `passes` times, forwards it and makes it durable.
fn carry(mut from: TcpStream, passes: u32, file: &File, mut to: Vec<TcpStream>) {
    let mut memory = vec![0; PIECE_BYTES + BLOCK_BYTES];
    let begin = memory.as_ptr().align_offset(BLOCK_BYTES);
    let piece = &mut memory[begin..begin + PIECE_BYTES];
    let key = LessSafeKey::new(UnboundKey::new(&AES_128_GCM, &[0; 16]).expect("a key"));
    let mut at = 0;
    while from.read_exact(piece).is_ok() {
        for _ in 0..passes {
            std::hint::black_box(crc32c(piece));
            // The leader encrypts for each follower. Decrypting costs a follower the same.
            for record in piece.chunks_mut(RECORD_BYTES) {
                let nonce = Nonce::assume_unique_for_key([0; 12]);
                let _tag = key
                    .seal_in_place_separate_tag(nonce, Aad::empty(), record)
                    .expect("encrypted");
            }
        }
        for stream in &mut to {
            stream.write_all(piece).expect("a write");
        }
        file.write_all_at(piece, at).expect("a write");
        file.sync_data().expect("fdatasync");
        at += PIECE_BYTES as u64;
    }
}
