//! Tests disk faults on a node: torn writes, lost files, flipped bits and a full disk.

use std::path::PathBuf;
use std::time::Duration;

use kingbus_harness::check::{
    assert_same_data, assert_same_events, follow, wait_row, wait_same_executed,
};
use kingbus_harness::kingbus::Cluster;
use kingbus_harness::load::{self, Load};
use kingbus_harness::mysqld::Server;
use kingbus_harness::scratch::{Scratch, copy_directory};
use kingbus_harness::topology::Topology;
use kingbus_harness::wait::{self, seconds};
use kingbus_harness::{alerts, disk};
use rustix::process::{Pid, Resource, Rlimit, getrlimit, prlimit};

/// Asserts that every node has all transactions and serves them byte for byte.
fn assert_intact(stage: &Topology) {
    stage.cluster.wait_serving();
    stage.cluster.wait_executed(&stage.source.executed());
    wait_same_executed(&stage.source, &stage.replica);
    assert_same_data(&stage.source, &stage.replica);
    assert_same_events(&stage.scratch, &stage.source, &stage.cluster);
}

#[test]
fn a_torn_record_and_a_lost_index_are_repaired_and_a_flipped_bit_is_refused() {
    let mut stage = Topology::new("disk", 3, &[]);
    load::prepare(&stage.source);
    let write = |stage: &Topology, worker| {
        let load = Load::start(&stage.source, worker, 2, Duration::ZERO);
        wait::until("some rows", || (load.committed() > 2000).then_some(()));
        load
    };

    // Kill the node while it writes and leave a torn record at the end, as after a power loss.
    let load = write(&stage, 10);
    let victim = stage.cluster.leader();
    stage.cluster.nodes[victim].kill();
    load.stop();
    let data = stage.cluster.nodes[victim].data();
    disk::leave_torn_record(disk::segments(&data).last().expect("a segment"));
    stage.cluster.nodes[victim].start();
    assert_intact(&stage);

    // The index is lost.
    let load = write(&stage, 20);
    stage.cluster.nodes[victim].kill();
    std::fs::remove_dir_all(disk::index(&data)).expect("an index to remove");
    stage.cluster.nodes[victim].start();
    load.stop();
    assert_intact(&stage);

    // A bit flips, and there is no index to identify the affected entry.
    stage.cluster.nodes[victim].kill();
    std::fs::remove_dir_all(disk::index(&data)).expect("an index to remove");
    let segment = disk::segments(&data).remove(0);
    let middle = disk::used_bytes(&segment) / 2;
    disk::flip_bit(&segment, middle);
    stage.cluster.nodes[victim].start();
    let node = &mut stage.cluster.nodes[victim];
    wait::until("the node reports the corruption", || {
        let told = node.log() + &node.text("/disk/error").unwrap_or_default();
        let told = told.to_lowercase();
        (told.contains("segment") && told.contains("offset")).then_some(())
    });
    let running = node.is_running();
    assert!(!running || node.text("/disk/state").as_deref() == Some("damaged"));
    let of_victim = Some(victim as u64 + 1);
    for at in [victim, (victim + 1) % 3] {
        wait::until("the corruption is the only alert", || {
            let found = stage.cluster.nodes[at].alerts()?;
            (found == [("disk-damaged".to_owned(), of_victim)]).then_some(())
        });
    }
    let other = &stage.cluster.nodes[(victim + 1) % 3];
    alerts::wait_raised(&stage.scratch, other, "disk-damaged");
    let node = &mut stage.cluster.nodes[victim];
    wait::throughout("a damaged node does not serve", seconds(3), || {
        !node.serves()
    });
    // The other nodes continue, and so does the replica.
    stage
        .source
        .run(&["INSERT INTO load_.rows_ VALUES (99, 1, 'with two nodes')"]);
    let count = "SELECT COUNT(*) FROM load_.rows_ WHERE worker = 99";
    wait_row(&stage.replica, count, std::time::Instant::now());
}

/// Starts the first node on a private 700 MiB tmpfs that disappears with it, with 16 MiB segments.
/// Returns its data directory as seen from other processes, or `None` if this machine does not
/// allow the mount.
fn start_on_small_disk(cluster: &mut Cluster) -> Option<PathBuf> {
    let node = &mut cluster.nodes[0];
    let data = node.data();
    let mount = format!(
        "mkdir -p {0} && mount -t tmpfs -o size=700m tmpfs {0} && exec \"$@\"",
        data.display()
    );
    let unshare = disk::private_mounts()?;
    let config = std::fs::read_to_string(node.config()).expect("just written");
    std::fs::write(node.config(), format!("segment_mib = 16\n{config}")).expect("written");
    node.wrap(&[&unshare[..], &["sh", "-c", &mount, "sh"]].concat());
    cluster.start_all();
    cluster.leader();
    let process = cluster.nodes[0].process().id();
    Some(format!("/proc/{process}/root{}", data.display()).into())
}

/// Commits a transaction of `count` MiB.
fn write_mib(source: &Server, from: u32, count: u32) {
    source.run(&[
        "CREATE TABLE IF NOT EXISTS load_.big (id INT PRIMARY KEY, v LONGBLOB)",
        &format!(
            "INSERT INTO load_.big WITH RECURSIVE n (i) AS (SELECT {from} UNION ALL SELECT i + 1 FROM n \
             WHERE i < {from} + {count} - 1) SELECT i, REPEAT(SHA2(i, 256), 1048576 / 64) FROM n"
        ),
    ]);
}

fn wait_disk(cluster: &Cluster, what: &str, is: impl Fn(&str) -> bool) {
    wait::until(what, || {
        is(&cluster.nodes[0].text("/disk/state")?).then_some(())
    });
}

#[test]
fn a_full_disk_alerts_corrupts_nothing_and_resumes_when_space_is_freed() {
    let scratch = Scratch::new("full");
    let source = Server::start(&scratch, "source", &[]);
    let mut cluster = Cluster::prepare(&scratch, 1, false);
    let Some(seen) = start_on_small_disk(&mut cluster) else {
        return;
    };
    cluster.follow(source.port(), "earliest");
    cluster.wait_source("streaming");
    load::prepare(&source);
    cluster.wait_executed(&source.executed());

    disk::fill(&seen.join("ballast"), 0);
    write_mib(&source, 0, 300);
    source.run(&["INSERT INTO load_.rows_ VALUES (1, 1, 'after the large one')"]);
    wait_disk(&cluster, "the status says that the disk is full", |state| {
        state.ends_with("full")
    });
    wait::until("the log reports the full disk", || {
        let log = cluster.nodes[0].log();
        (log.contains("no space") || log.contains("of disk space is left")).then_some(())
    });
    // Given enough time, ingest pauses before the disk is completely full.
    let name = match cluster.nodes[0].text("/disk/state").as_deref() {
        Some("full") => "disk-full",
        _ => "disk-nearly-full",
    };
    let text = alerts::wait_raised(&scratch, &cluster.nodes[0], name);
    assert!(cluster.nodes[0].is_running());
    assert_ne!(cluster.nodes[0].text("/executed"), Some(source.executed()));

    std::fs::remove_file(seen.join("ballast")).expect("the ballast to remove");
    cluster.wait_executed(&source.executed());
    wait_disk(&cluster, "space is available again", |state| state == "ok");
    alerts::wait_cleared(&scratch, &cluster.nodes[0], name, &text);

    // The files are consistent if the node crashes now.
    let copy = scratch.directory("copy");
    copy_directory(&seen, &copy).expect("a copy of the node's files");
    cluster.nodes[0].kill();
    copy_directory(&copy, &cluster.nodes[0].data()).expect("a copy of the node's files");
    cluster.nodes[0].wrap(&[]);
    cluster.bootstrap();
    cluster.wait_serving();
    let replica = Server::start(&scratch, "replica", &[]);
    follow(&replica, &cluster.ports());
    wait_same_executed(&source, &replica);
    assert_same_data(&source, &replica);
    assert_same_events(&scratch, &source, &cluster);
}

#[test]
fn slow_one_full_node_of_three_frees_itself() {
    let scratch = Scratch::new("one_full");
    let source = Server::start(&scratch, "source", &[]);
    let mut cluster = Cluster::prepare(&scratch, 3, false);
    for node in &cluster.nodes[1..] {
        let config = std::fs::read_to_string(node.config()).expect("just written");
        std::fs::write(node.config(), format!("segment_mib = 16\n{config}")).expect("written");
    }
    let Some(seen) = start_on_small_disk(&mut cluster) else {
        return;
    };
    cluster.follow(source.port(), "earliest");
    load::prepare(&source);
    let write = |from| {
        write_mib(&source, from, 40);
        source.run(&["FLUSH BINARY LOGS"]);
    };
    (0..3).for_each(|n| write(n * 1_000));
    cluster.wait_executed(&source.executed());

    wait::until("the node with the small disk leads", || {
        let leader = cluster.leader();
        if leader != 0 {
            cluster.nodes[leader].kill();
            cluster.leader_other_than(leader);
            cluster.nodes[leader].start();
        }
        (leader == 0).then_some(())
    });
    // Another process fills the leader's disk. It transfers leadership and leaves the remaining
    // space unused.
    disk::fill(&seen.join("other"), 24 << 20);
    cluster.leader_other_than(0);
    (3..6).for_each(|n| write(n * 1_000));
    wait::until("the others have all", || {
        let all = Some(source.executed());
        (1..3)
            .all(|at| cluster.nodes[at].text("/executed") == all)
            .then_some(())
    });
    wait::throughout("the full one lacks some", seconds(2), || {
        cluster.nodes[0].text("/executed") != Some(source.executed())
    });
    // The node purges three files and receives one. With two, its disk would be right at the
    // nearly-full threshold.
    let (text, done) = cluster.nodes[1].command(&["retention", "set", "--size", "30MB"], None);
    assert!(done, "{text}");
    cluster.wait_executed(&source.executed());
    wait_disk(&cluster, "space is available again", |state| state == "ok");
}

#[test]
fn slow_purge_frees_a_nearly_full_disk() {
    let scratch = Scratch::new("fills");
    let source = Server::start(&scratch, "source", &[]);
    let mut cluster = Cluster::prepare(&scratch, 1, false);
    let Some(seen) = start_on_small_disk(&mut cluster) else {
        return;
    };
    cluster.follow(source.port(), "earliest");
    load::prepare(&source);
    write_mib(&source, 0, 200);
    source.run(&["FLUSH BINARY LOGS"]);
    let newest = source.newest_binlog();
    cluster.wait_executed(&source.executed());

    disk::fill(&seen.join("other"), 40 << 20);
    wait_disk(&cluster, "it is nearly full", |state| {
        state == "nearly full"
    });
    write_mib(&source, 1_000, 100);
    wait::throughout("ingest is paused", seconds(2), || {
        cluster.nodes[0].text("/disk/state").as_deref() == Some("nearly full")
            && cluster.nodes[0].text("/executed") != Some(source.executed())
    });
    cluster.nodes[0].eventually(&["purge", "--before", &newest]);
    cluster.wait_executed(&source.executed());
    wait_disk(&cluster, "space is available again", |state| state == "ok");
}

#[test]
fn too_many_open_files_are_no_corruption() {
    let mut stage = Topology::new("no-files", 1, &[]);
    load::prepare(&stage.source);
    assert_intact(&stage);
    let node = &mut stage.cluster.nodes[0];
    let pid = Pid::from_raw(node.process().id() as i32);
    let none = Rlimit {
        current: Some(0),
        ..getrlimit(Resource::Nofile)
    };
    let before = prlimit(pid, Resource::Nofile, none).expect("a lower limit");
    stage.source.run(&["FLUSH BINARY LOGS"]);
    wait::until("the node logs the error", || {
        node.log()
            .contains("suspended until this error clears")
            .then_some(())
    });
    prlimit(pid, Resource::Nofile, before).expect("the former limit");
    stage
        .source
        .run(&["INSERT INTO load_.rows_ VALUES (99, 1, 'with files again')"]);
    assert_intact(&stage);
}
