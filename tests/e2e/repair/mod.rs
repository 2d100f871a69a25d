//! Tests that corruption on a node's disk is detected and repaired while the node keeps voting and
//! serves the intact data.

mod corruption_matrix;
mod failing_disk;
mod lost_index;
mod rejoin;

use std::fs;
use std::path::Path;

use kingbus_harness::check::{assert_same_events, follow, replica_status};
use kingbus_harness::dump::Dump;
use kingbus_harness::kingbus::{Cluster, Node};
use kingbus_harness::mysqld::Server;
use kingbus_harness::scratch::Scratch;
use kingbus_harness::{alerts, disk, load, wait};

/// Scrubs every second instead of every two weeks.
const EAGER: &str = "scrub_within = \"1s\"";

/// Starts nodes with two segments. The first holds the rows `mark-0` to `mark-9` and a multi-part
/// transaction.
fn stage(scratch: &Scratch, nodes: usize, prepare: impl Fn(&mut Node)) -> (Cluster, Server) {
    let mut cluster = Cluster::prepare(scratch, nodes, false);
    for node in &mut cluster.nodes {
        node.configure("segment_mib = 8");
        prepare(node);
    }
    cluster.bootstrap();
    let source = Server::start(scratch, "source", &[]);
    cluster.follow(source.port(), "earliest");
    load::prepare(&source);
    for mark in 0..10 {
        insert(&cluster, &source, mark);
    }
    source.run(&[
        "CREATE TABLE load_.big (id INT PRIMARY KEY, v LONGBLOB)",
        "INSERT INTO load_.big VALUES (1, REPEAT('long', 2300000))",
        "FLUSH BINARY LOGS",
    ]);
    insert(&cluster, &source, 10);
    (cluster, source)
}

/// Commits a row in its own Raft log entry, and waits until all running nodes have it.
fn insert(cluster: &Cluster, source: &Server, mark: usize) {
    source.run(&[&format!(
        "INSERT INTO load_.rows_ VALUES (0, {mark}, 'mark-{mark}.')"
    )]);
    cluster.wait_executed(&source.executed());
}

fn offset_of(segment: &Path, mark: usize) -> u64 {
    let (bytes, mark) = (
        fs::read(segment).expect("a segment"),
        format!("mark-{mark}."),
    );
    bytes
        .windows(mark.len())
        .position(|bytes| bytes == mark.as_bytes())
        .expect("it has the row") as u64
}

/// Flips a bit of a row in the first segment.
fn corrupt_row(node: &Node, mark: usize) {
    let segment = &disk::segments(&node.data())[0];
    disk::flip_bit(segment, offset_of(segment, mark));
}

fn number(node: &Node, pointer: &str) -> u64 {
    wait::until(pointer, || node.status()?.pointer(pointer)?.as_u64())
}

fn wait_repaired(node: &Node) {
    wait::until("it is repaired", || {
        let disk = &node.status()?["disk"];
        (disk["repaired"].as_u64()? > 0 && disk["damage"][0].is_null()).then_some(())
    });
    // Metrics reflect the most recently sampled status.
    wait::until("the metrics count the repair", || {
        let metrics = alerts::metrics(node);
        let value = |name: &str| {
            let name = format!("kingbus_{name} ");
            let text = metrics.lines().find_map(|line| line.strip_prefix(&name));
            text?.parse::<f64>().ok()
        };
        value("damaged_entries").and(value("scrub_passes_total"))?;
        (value("repairs_total")? >= 1.0 && value("scrub_progress_ratio")? <= 1.0).then_some(())
    });
    let (text, _) = node.command(&["status"], None);
    assert!(
        text.contains("% of the current pass") && !text.contains("repairs since startup: 0"),
        "{text}"
    );
}

/// Asserts that the segments alone, without cache or index, hold all of the source's bytes.
fn assert_segments_intact(scratch: &Scratch, source: &Server, cluster: &mut Cluster) {
    for node in &mut cluster.nodes {
        node.kill();
        fs::remove_dir_all(disk::index(&node.data())).expect("an index");
    }
    cluster.start_all();
    cluster.wait_serving();
    cluster.wait_executed(&source.executed());
    assert_same_events(scratch, source, cluster);
}

#[test]
fn three_corrupt_nodes_repair_each_other_for_a_new_one() {
    let scratch = Scratch::new("three-damaged");
    let (mut cluster, source) = stage(&scratch, 3, |_| {});
    for (mark, node) in cluster.nodes.iter_mut().enumerate() {
        node.stop();
        corrupt_row(node, mark);
    }
    cluster.start_all();
    cluster.wait_serving();
    // No scrub has run yet. The leader detects its corruption when it reads the whole log for the
    // new node.
    let (leader, address) = (cluster.leader(), cluster.join(&scratch));
    let (text, done) =
        cluster.nodes[leader].command(&["members", "add", "4", &address, "--voter"], None);
    assert!(done, "{text}");
    assert!(
        number(&cluster.nodes[3], "/disk/scrub/passes") > 0,
        "it votes, and has read nothing back"
    );
    for node in &cluster.nodes[..3] {
        // The other nodes detect theirs when a client reads.
        wait::until("all can be read", || {
            node.command(&["verify"], None).1.then_some(())
        });
        wait_repaired(node);
    }
    assert_segments_intact(&scratch, &source, &mut cluster);
}

#[test]
fn startup_skips_corruption_in_the_open_segment() {
    let scratch = Scratch::new("open-segment");
    let (mut cluster, source) = stage(&scratch, 3, |_| {});
    insert(&cluster, &source, 11);
    let node = &mut cluster.nodes[0];
    node.stop();
    let segment = disk::segments(&node.data()).pop().expect("a segment");
    disk::flip_bit(&segment, offset_of(&segment, 10));
    node.start();
    wait_repaired(node);
    assert_segments_intact(&scratch, &source, &mut cluster);
}

#[test]
fn slow_data_lost_on_all_nodes_is_reported_and_never_skipped() {
    let scratch = Scratch::new("lost");
    let (mut cluster, source) = stage(&scratch, 3, |node| node.configure(EAGER));
    let (all, uuid) = (
        source.executed(),
        source.row::<String>("SELECT @@server_uuid").expect("one"),
    );
    let last: u64 = all
        .rsplit('-')
        .next()
        .and_then(|last| last.parse().ok())
        .expect("one interval");
    let lost = format!("{uuid}:{}", last - 7);
    let segment = disk::segments(&cluster.nodes[2].data()).remove(0);
    let backup = fs::read(&segment).expect("a segment");
    cluster.nodes.iter_mut().for_each(Node::stop);
    cluster.nodes.iter().for_each(|node| corrupt_row(node, 5));

    // The node that is down may have an intact copy. The corrupt nodes form a quorum.
    cluster.nodes[..2].iter_mut().for_each(Node::start);
    insert(&cluster, &source, 11);
    let text = alerts::wait_raised(&scratch, &cluster.nodes[0], "data-damaged");
    assert!(
        text.contains(&lost) && text.contains("0000000000000001.seg"),
        "{text}"
    );

    // The corruption is still known after a restart, before any scrub.
    let node = &mut cluster.nodes[0];
    node.kill();
    let config = fs::read_to_string(node.config()).expect("it was written");
    fs::write(node.config(), config.replace(EAGER, "")).expect("written");
    cluster.start_all();
    let node = &cluster.nodes[0];
    assert_eq!(number(node, "/disk/damage/0/segment"), 1);

    let replica = Server::start(&scratch, "replica", &[]);
    wait::until("it is lost", || {
        (node.status()?["disk"]["damage"][0]["lost"] == true).then_some(())
    });
    assert!(alerts::wait_raised(&scratch, node, "data-lost").contains(&lost));
    follow(&replica, &[node.port()]);
    wait::until("the replica stops at the lost GTID", || {
        let error = replica_status(&replica, "Last_IO_Error");
        (error.contains("1236")
            && error.contains(&lost)
            && replica.executed() == format!("{uuid}:1-{}", last - 8))
        .then_some(())
    });
    Dump::start(node.port(), 77, &format!("{uuid}:1-{}", last - 7)).read_transactions(8);

    // One copy restored from a backup repairs all nodes.
    fs::write(&segment, backup).expect("written");
    cluster.nodes[..2].iter().for_each(wait_repaired);
    assert_segments_intact(&scratch, &source, &mut cluster);
}

#[test]
fn a_standalone_node_is_repaired_from_the_archive() {
    let scratch = Scratch::new("from-archive");
    let section = format!("url = \"{}\"\n", scratch.directory("archive").display());
    let (mut cluster, source) = stage(&scratch, 1, |node| {
        node.configure(EAGER);
        node.archive(&section);
    });
    let node = &cluster.nodes[0];
    wait::until("it is archived", || {
        node.log().find("Archived binlog.000001")
    });
    // Corrupt every binlog record in the segment: the file header, whole transactions and parts. In
    // every second record, the record header is hit.
    let segment = disk::segments(&node.data()).remove(0);
    let before = fs::read(&segment).expect("a segment");
    let bodies = |bytes: &[u8]| {
        let all = corruption_matrix::records(bytes).into_iter().map(|header| {
            (
                header.offset,
                corruption_matrix::body(bytes, &header).to_vec(),
            )
        });
        all.filter(|(_, body)| kingbus_log::chunk::Chunk::parse(body).is_ok())
            .collect::<Vec<_>>()
    };
    for (nth, (offset, _)) in bodies(&before).iter().enumerate() {
        disk::flip_bit(&segment, offset + if nth % 2 == 0 { 100 } else { 20 });
    }
    corruption_matrix::wait_clean(node);
    assert!(bodies(&before) == bodies(&fs::read(&segment).expect("a segment")));
    assert_segments_intact(&scratch, &source, &mut cluster);
}
