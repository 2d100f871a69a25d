//! Measures the limits of this machine's disk and loopback interface.

use std::fs::File;
use std::io::{Read, Write};
use std::net::{TcpListener, TcpStream};
use std::os::unix::fs::FileExt;
use std::thread;
use std::time::{Duration, Instant};

use kingbus_harness::scratch::Scratch;
use rustix::time::{ClockId, clock_gettime};

use super::results::{Results, cpu_s_per_gb, percentile, rate};
use super::{Arguments, cpu_baseline};

/// Size of one write to the loopback interface.
pub(crate) const PIECE_BYTES: usize = 64 * 1024;
/// Size of one socket read by the benchmark's reader.
pub(crate) const READ_BYTES: usize = 256 * 1024;
/// Number of small writes to time.
const SYNCS: u64 = 1_000;
/// Number and spacing of paced small writes, which resemble the commits of a lightly loaded source.
const PACED_SYNCS: u64 = 200;
const PACE: Duration = Duration::from_millis(5);
/// Number of files written simultaneously, as by the nodes of a cluster.
const FILES: usize = 3;

/// Measures sequential writes, small durable writes and the loopback interface.
pub(crate) fn limits(arguments: &Arguments, figures: &mut Results) {
    println!("plain sequential write of one file, fdatasync per MiB; fdatasync of 4 KiB; loopback");
    for _ in 0..arguments.runs() {
        let bytes = arguments.backlog_bytes();
        figures.add("plain_write_fdatasync_1mib", "MB/s", plain_write(bytes));
        let syncs = short_writes(1, SYNCS, Duration::ZERO);
        figures.add("fdatasync_4k_p50_ms", "ms", percentile(&syncs, 0.5));
        figures.add("fdatasync_4k_p99_ms", "ms", percentile(&syncs, 0.99));
        for (name, files) in [("paced", 1), ("paced_3", FILES)] {
            let syncs = short_writes(files, PACED_SYNCS, PACE);
            let name = format!("fdatasync_4k_{name}_p50_ms");
            figures.add(&name, "ms", percentile(&syncs, 0.5));
        }
        let cpu = cpu_baseline::cpu_s_of_three(bytes);
        figures.add("plain_large_3_cpu_s_per_gb", "s", cpu);
        let (mbs, _) = loopback(4 * bytes, 1, PIECE_BYTES);
        figures.add("loopback_64k_mbs", "MB/s", mbs);
        for connections in [16, 256] {
            let (mbs, cpu) = loopback(4 * bytes, connections, READ_BYTES);
            figures.add(&format!("loopback_{connections}_mbs"), "MB/s", mbs);
            figures.add(&format!("loopback_{connections}_cpu_s_per_gb"), "s", cpu);
        }
    }
}

fn plain_write(bytes: u64) -> f64 {
    let scratch = Scratch::new("plain");
    let mut file = File::create(scratch.path().join("file")).expect("a file");
    let piece = vec![0x5a; 1 << 20];
    let start = Instant::now();
    for _ in 0..bytes >> 20 {
        file.write_all(&piece).expect("a write");
        file.sync_data().expect("fdatasync");
    }
    rate(bytes, start.elapsed())
}

/// Times `count` writes of 4 KiB to each of `files` files, `pace` apart, into previously written
/// blocks. Returns the sorted latencies in milliseconds.
fn short_writes(files: usize, count: u64, pace: Duration) -> Vec<f64> {
    let scratch = Scratch::new("syncs");
    let files: Vec<File> = (0..files)
        .map(|n| {
            let file = File::create(scratch.path().join(n.to_string())).expect("a file");
            let zeros = vec![0; 4096 * count as usize];
            file.write_all_at(&zeros, 0).expect("a write");
            file.sync_all().expect("a sync");
            file
        })
        .collect();
    let begin = Instant::now();
    let write = |file: &File, at: u64| {
        let due = begin + pace * at as u32;
        thread::sleep(due.saturating_duration_since(Instant::now()));
        let start = Instant::now();
        file.write_all_at(&[0x5a; 4096], at * 4096)
            .expect("a write");
        file.sync_data().expect("fdatasync");
        start.elapsed().as_secs_f64() * 1e3
    };
    let mut times: Vec<f64> = thread::scope(|scope| {
        let all = files.iter().map(|file| {
            scope.spawn(move || (0..count).map(|at| write(file, at)).collect::<Vec<_>>())
        });
        let all: Vec<_> = all.collect();
        let times = all.into_iter().flat_map(|one| one.join().expect("a disk"));
        times.collect()
    });
    times.sort_by(f64::total_cmp);
    times
}

/// Sends `bytes` in total over concurrent loopback connections, from writer threads to reader
/// threads. Returns the throughput, and the CPU time of both ends per gigabyte.
pub(crate) fn loopback(bytes: u64, connections: u64, read_bytes: usize) -> (f64, f64) {
    let listener = TcpListener::bind(("127.0.0.1", 0)).expect("a port");
    let port = listener.local_addr().expect("its address").port();
    let (start, cpu) = (Instant::now(), own_cpu());
    let pieces = bytes / connections / PIECE_BYTES as u64;
    thread::scope(|scope| {
        for _ in 0..connections {
            let stream = TcpStream::connect(("127.0.0.1", port)).expect("a connection");
            let (accepted, _) = listener.accept().expect("a connection");
            scope.spawn(move || write_pieces(accepted, pieces));
            scope.spawn(move || read_all(stream, read_bytes));
        }
    });
    let bytes = pieces * connections * PIECE_BYTES as u64;
    (
        rate(bytes, start.elapsed()),
        cpu_s_per_gb(bytes, own_cpu() - cpu),
    )
}

fn write_pieces(mut stream: TcpStream, pieces: u64) {
    let piece = vec![0x5a; PIECE_BYTES];
    for _ in 0..pieces {
        stream.write_all(&piece).expect("a write");
    }
}

/// Reads until the end of the stream.
pub(crate) fn read_all(mut stream: TcpStream, read_bytes: usize) {
    let mut piece = vec![0; read_bytes];
    while stream.read(&mut piece).expect("a read") > 0 {}
}

/// Returns this process's CPU time so far.
pub(crate) fn own_cpu() -> Duration {
    let cpu = clock_gettime(ClockId::ProcessCPUTime);
    cpu.try_into().expect("a time that only grows")
}
