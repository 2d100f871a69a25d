//! Tests process-level behavior of the binary: thread scheduling, the allocator, file permissions
//! and slow startup.

use std::fs::{self, File};
use std::io::Read;
use std::net::TcpStream;
use std::os::unix::fs::PermissionsExt;
use std::path::Path;
use std::process::Command;

use kingbus_harness::dump::Dump;
use kingbus_harness::kingbus::Cluster;
use kingbus_harness::mysqld::Server;
use kingbus_harness::scratch::Scratch;
use kingbus_harness::{binaries, disk, http, report, wait};

/// The scheduling policy constant from `linux/sched.h`.
const SCHED_BATCH: u64 = 3;

#[test]
fn commit_path_threads_have_short_time_slices() {
    // Before Linux 6.12 all threads have the same time slice, and the kernel does not report it.
    if time_slice("/proc/thread-self".as_ref()).is_none() {
        return report::skipped("the kernel reports no time slices before Linux 6.12");
    }
    let scratch = Scratch::new("threads");
    let mut cluster = Cluster::start(&scratch, 1);
    let tasks = format!("/proc/{}/task", cluster.nodes[0].process().id());
    let wait_until_short = |names: &[&str]| {
        // A thread sets its own name and time slice shortly after it starts.
        wait::until("only these threads have short time slices", || {
            (short(&tasks)? == names).then_some(())
        });
    };
    wait_until_short(&["log", "node"]);
    let source = Server::start(&scratch, "source", &[]);
    cluster.follow(source.port(), "earliest");
    cluster.wait_serving();
    let _waits = Dump::start(cluster.nodes[0].port(), 77, &source.executed());
    wait_until_short(&["clients", "log", "node"]);
    // The leader's node thread has more work after waking the log thread, so the log thread must
    // not preempt it.
    let tasks = fs::read_dir(&tasks).expect("threads");
    let tasks = tasks.map(|task| task.expect("a thread").path());
    let patient = tasks.filter(|task| number(task, "policy ") == Some(SCHED_BATCH));
    let names = patient.map(|task| fs::read_to_string(task.join("comm")).expect("a name"));
    assert_eq!(names.collect::<Vec<_>>(), ["log\n"]);
}

/// Returns the names of the threads whose time slice is shorter than the longest in the process.
fn short(tasks: &str) -> Option<Vec<String>> {
    let tasks = fs::read_dir(tasks).expect("threads");
    let tasks = tasks.map(|task| task.expect("a thread").path());
    // A thread that has just exited has no time slice.
    let turns = tasks.filter_map(|task| {
        Some((
            fs::read_to_string(task.join("comm")).ok()?,
            time_slice(&task)?,
        ))
    });
    let turns: Vec<(String, u64)> = turns.collect();
    let longest = turns.iter().map(|(_, time_slice)| *time_slice).max()?;
    let short = turns
        .into_iter()
        .filter(|(_, time_slice)| *time_slice < longest);
    let mut names: Vec<String> = short.map(|(name, _)| name.trim().to_owned()).collect();
    names.sort();
    Some(names)
}

/// Returns a thread's time slice.
fn time_slice(task: &Path) -> Option<u64> {
    number(task, "se.slice ")
}

/// Reads a field from a thread's `sched` file in procfs.
fn number(task: &Path, name: &str) -> Option<u64> {
    let text = fs::read_to_string(task.join("sched")).ok()?;
    let line = text.lines().find(|line| line.starts_with(name))?;
    line.rsplit(' ').next()?.parse().ok()
}

#[test]
fn memory_comes_from_jemalloc() {
    let output = Command::new(binaries::kingbus())
        .arg("--version")
        .env("MALLOC_CONF", "stats_print:true")
        .output()
        .expect("the program runs");
    let text = String::from_utf8_lossy(&output.stderr);
    assert!(text.contains("jemalloc statistics"), "{text}");
}

#[test]
fn version_names_the_binary() {
    let output = Command::new(binaries::kingbus()).arg("--version").output();
    let expected = format!("kingbus {}\n", env!("CARGO_PKG_VERSION"));
    assert_eq!(output.expect("it runs").stdout, expected.as_bytes());
}

#[test]
fn segments_are_not_world_accessible() {
    let scratch = Scratch::new("modes");
    let mut cluster = Cluster::prepare(&scratch, 1, false);
    let data = cluster.nodes[0].data();
    fs::create_dir_all(&data).expect("a directory that was there before");
    cluster.bootstrap();
    // After a clean stop, all files have been written.
    cluster.nodes[0].stop();
    for segment in disk::segments(&data) {
        let mode = fs::metadata(&segment)
            .expect("a segment")
            .permissions()
            .mode();
        assert_eq!(mode & 0o007, 0, "{}", segment.display());
    }
}

#[test]
fn a_node_whose_log_takes_long_to_open_says_so() {
    let scratch = Scratch::new("opening");
    let mut cluster = Cluster::start(&scratch, 1);
    let node = &mut cluster.nodes[0];
    node.stop();
    // Opening a FIFO blocks until a writer opens it, which stalls the node's startup.
    let volume = disk::index(&node.data()).join("00000001.volume");
    fs::remove_file(&volume).expect("a file");
    let made = Command::new("mkfifo").arg(&volume).status();
    assert!(made.expect("mkfifo").success());
    node.start();

    let healthy = wait::until("an answer", || {
        http::request(node.admin(), "GET", "/healthz", "").ok()
    });
    assert_eq!(healthy.code, 503, "{healthy:?}");
    assert!(healthy.body.contains("opening its Raft log"), "{healthy:?}");
    let (text, done) = node.command(&["status"], None);
    assert!(!done && text.contains("opening its Raft log"), "{text}");
    // An error instead of the handshake makes a replica move on to its next source.
    let mut client = TcpStream::connect(("127.0.0.1", node.port())).expect("a connection");
    client.set_read_timeout(Some(wait::timeout())).expect("set");
    let mut told = Vec::new();
    client.read_to_end(&mut told).expect("an answer");
    assert_eq!(told.get(4), Some(&0xff));
    assert!(String::from_utf8_lossy(&told).contains("opening its Raft log"));

    // The node reads nothing from the FIFO, later finds the file missing, and rebuilds the index.
    let pipe = File::options().write(true).open(&volume);
    fs::remove_file(&volume).expect("removed");
    drop(pipe.expect("a pipe"));
    cluster.leader();
}
