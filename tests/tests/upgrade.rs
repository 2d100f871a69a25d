//! Tests that data written by released versions opens intact, and that a rolling upgrade works
//! under load.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use kingbus_tests::check::{assert_same_data, assert_same_events, follow, wait_same_executed};
use kingbus_tests::kingbus::{Cluster, Node, SERVER_UUID};
use kingbus_tests::load::{self, Load};
use kingbus_tests::mysqld::Server;
use kingbus_tests::scratch::Scratch;
use kingbus_tests::topology::Topology;
use kingbus_tests::wait::{self, seconds};
use kingbus_tests::{binaries, binlog};

/// Prefix of the released nodes' `server_uuid`, whose last three digits are their `server_id`.
const RELEASED_UUID: &str = "6b1f1d0e-0000-4000-8000-000000000";

/// Returns the directories in `corpus/released`, each named after the commit whose binary wrote it.
fn releases() -> Vec<PathBuf> {
    let directory = Path::new(env!("CARGO_MANIFEST_DIR")).join("../corpus/released");
    let entries =
        fs::read_dir(&directory).unwrap_or_else(|e| panic!("{}: {e}", directory.display()));
    let mut all: Vec<_> = entries
        .map(|entry| entry.expect("an entry").path())
        .collect();
    all.sort();
    assert!(!all.is_empty(), "{} is empty", directory.display());
    all
}

fn commit(release: &Path) -> &str {
    release
        .file_name()
        .and_then(|name| name.to_str())
        .expect("a commit")
}

/// Runs a system command that must succeed.
fn run(program: &str, arguments: &[&str], directory: &Path) {
    let output = Command::new(program)
        .args(arguments)
        .current_dir(directory)
        .output()
        .unwrap_or_else(|e| panic!("cannot run {program}: {e}"));
    let errors = String::from_utf8_lossy(&output.stderr);
    assert!(output.status.success(), "{program} {arguments:?}: {errors}");
}

/// Gives a node the data directory and identity of a released node.
fn take_over(node: &Node, data: &Path, server_id: u32) {
    fs::rename(data, node.data()).expect("moved");
    let config = fs::read_to_string(node.config()).expect("a configuration");
    let config = config
        .replace(SERVER_UUID, &format!("{RELEASED_UUID}{server_id}"))
        .replace("server_id = 33070", &format!("server_id = {server_id}"));
    fs::write(node.config(), config).expect("written");
}

/// Returns the cluster version that this node reports.
fn cluster_version(node: &Node) -> Option<u64> {
    node.status()?["speaks"].as_u64()
}

fn wait_cluster_version(node: &Node, version: u64) {
    let what = format!("node {} speaks version {version}", node.id);
    wait::until(&what, seconds(20), || {
        (cluster_version(node)? == version).then_some(())
    });
}

fn text(path: &Path) -> &str {
    path.to_str().expect("a path in UTF-8")
}

#[test]
fn what_a_released_version_stored_opens_whole_and_is_served_unchanged() {
    for release in releases() {
        let archive = release.join("data.tar.gz");
        let executed = fs::read_to_string(release.join("executed")).expect("a set");
        let sums = release.join("binlogs.sha256");
        let of_cluster = ["n1", "n2", "n3"];
        for (directories, server_id) in [(&["alone"][..], 900), (&of_cluster[..], 901)] {
            let scratch = Scratch::new(&format!("released{}", directories.len()));
            run("tar", &["-xzf", text(&archive)], scratch.path());
            let mut cluster = Cluster::prepare(&scratch, directories.len(), false);
            for (node, directory) in cluster.nodes.iter().zip(directories) {
                take_over(node, &scratch.path().join(directory), server_id);
            }
            // The second start reads the data as converted by the first.
            for start in ["first", "second"] {
                cluster.start_all();
                cluster.wait_serving();
                cluster.wait_executed(executed.trim(), seconds(30));
                for node in &cluster.nodes {
                    let directory = scratch.directory(&format!("{start}-{}", node.id));
                    binlog::fetch(node.port(), "binlog.000002", &directory);
                    run("sha256sum", &["-c", text(&sums)], &directory);
                    wait_cluster_version(node, 2);
                }
                cluster.nodes.iter_mut().for_each(Node::stop);
            }
        }
    }
}

#[test]
fn rolling_upgrade_under_load() {
    for release in releases() {
        let old = binaries::released(commit(&release));
        let scratch = Scratch::new("upgrade");
        let mut cluster = Cluster::prepare(&scratch, 3, false);
        for node in &mut cluster.nodes {
            node.program.clone_from(&old);
        }
        cluster.start_all();
        let source = Server::start(&scratch, "source", &[]);
        let port = source.port();
        let mut stage = Topology::with(scratch, cluster, source, port);
        load::prepare(&stage.source);
        let load = Load::start(&stage.source, 1, 2, Duration::from_millis(2));

        // The leader is upgraded last, and the second node is rolled back once.
        let leader = stage.cluster.leader();
        let others: Vec<usize> = (0..3).filter(|&at| at != leader).collect();
        let new = binaries::kingbus();
        let steps = [
            (others[0], &new),
            (others[1], &new),
            (others[1], &old),
            (others[1], &new),
            (leader, &new),
        ];
        for (number, (at, program)) in steps.into_iter().enumerate() {
            let node = &mut stage.cluster.nodes[at];
            node.program.clone_from(program);
            if *program == new {
                let (text, done) = node.command(&["upgrade", "check"], None);
                let can = text.contains("can join") && text.contains("can go back");
                assert!(done && can, "{text}");
            }
            node.stop();
            node.start();
            stage.cluster.wait_serving();
            stage.cluster.wait_source("streaming", seconds(30));
            let committed = load.committed();
            wait::until("the source writes on", seconds(20), || {
                (load.committed() > committed).then_some(())
            });
            if number < 4 {
                let upgraded = &stage.cluster.nodes[others[0]];
                assert_eq!(cluster_version(upgraded), Some(1), "after step {number}");
            }
        }
        stage
            .cluster
            .nodes
            .iter()
            .for_each(|node| wait_cluster_version(node, 2));
        let rows = load.stop();
        wait_same_executed(&stage.source, &stage.replica, seconds(60));
        assert_eq!(load::rows(&stage.replica), rows);
        assert_same_data(&stage.source, &stage.replica);
        assert_same_events(&stage.scratch, &stage.source, &stage.cluster);

        // A new replica reads what was stored before, during and after the upgrade.
        let late = Server::start(&stage.scratch, "late", &[]);
        follow(&late, &stage.cluster.ports()[..1]);
        wait_same_executed(&stage.source, &late, seconds(60));
        assert_same_data(&stage.source, &late);
    }
}
