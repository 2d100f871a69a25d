//! Tests that the archive alone restores everything up to the upload interval, and that lost or
//! corrupt objects are uploaded again before the nodes purge the file.

use std::fs::{self, File};
use std::path::Path;

use kingbus_harness::kingbus::{Cluster, Node};
use kingbus_harness::mysqld::Server;
use kingbus_harness::scratch::Scratch;
use kingbus_harness::{alerts, disk, wait};
use serde_json::Value;

use super::{archive, assert_files, done, fill, in_directory, stage, text, wait_recoverable};

fn objects(directory: &Path, suffix: &str) -> usize {
    let entries = directory.read_dir().expect("a directory").flatten();
    entries
        .filter(|entry| entry.file_name().to_string_lossy().ends_with(suffix))
        .count()
}

/// Returns the column names of each row inserted into `shop.named`.
fn column_names(node: &Node) -> Vec<String> {
    let range = ["--after", "earliest", "--until", "latest"];
    let lines = done(
        node,
        &[&["changes", "--tables", "shop.named"], &range[..]].concat(),
    );
    let lines = lines.lines().flat_map(serde_json::from_str::<Value>);
    let names = |line: Value| Some(line["after"].as_object()?.keys().cloned().collect());
    lines.filter_map(names).collect()
}

fn rename_and_insert(source: &Server, from: &str, to: &str) {
    source.run(&[
        &format!("ALTER TABLE shop.named RENAME COLUMN {from} TO {to}"),
        "INSERT INTO shop.named VALUES (1)",
    ]);
}

#[test]
fn open_file_and_schema_history_survive_the_loss_of_all_nodes() {
    let scratch = Scratch::new("archive-open");
    let (directory, key) = (scratch.directory("archive"), scratch.path().join("key"));
    fs::write(&key, "c3".repeat(32)).expect("written");
    let section = format!(
        "{}upload_interval = \"1s\"\nkey_file = \"{}\"\n",
        in_directory(&directory),
        key.display()
    );
    let (mut cluster, source) = stage(&scratch, 1, &section);
    source.run(&[
        "GRANT REFERENCES ON *.* TO 'repl'@'%'",
        "CREATE TABLE shop.named (a INT)",
    ]);
    done(&cluster.nodes[0], &["schema", "snapshot"]);
    for (from, to) in [("a", "b"), ("b", "c")] {
        rename_and_insert(&source, from, to);
        fill(&source, 0, 0);
    }
    cluster.purge("binlog.000003");
    // Shrinking sizes add parts, and the last one merges them. The restart drops the cached digest.
    for (nth, bytes) in [90_000, 9_000, 900, 0, 40_000].into_iter().enumerate() {
        if nth == 2 {
            cluster.nodes[0].kill();
            cluster.start_all();
        }
        source.run(&[&format!(
            "INSERT INTO shop.t (b) VALUES (REPEAT('x', {bytes}))"
        )]);
        wait_recoverable(&cluster.nodes[0], &source);
    }
    rename_and_insert(&source, "c", "d");
    wait_recoverable(&cluster.nodes[0], &source);
    let node = &cluster.nodes[0];
    assert_eq!(column_names(node), ["b", "c", "d"]);
    assert!(done(node, &["status"]).contains("recoverable from 20"));
    wait::until("superseded parts are deleted", || {
        (objects(&directory, ".partial") == 2 && objects(&directory, ".schemas") == 4).then_some(())
    });
    cluster.nodes[0].kill();

    let (node, files) = (&cluster.nodes[0], scratch.directory("files"));
    assert!(archive(node, &["list"]).0.contains("binlog.000003 (open)"));
    assert!(archive(node, &["verify"]).0.contains("Verified 3 files"));
    assert!(archive(node, &["get", "--output-dir", text(&files)]).1);
    assert_files(&source, &files, 1..=2);
    let own = fs::read(source.directory().join("data/binlog.000003")).expect("the source has it");
    let got = fs::read(files.join("binlog.000003")).expect("it was downloaded");
    // The source flags its open file as being in use, in the first event's header.
    assert!(own[23..got.len()] == got[23..] && got.len() > 139_900);

    let elsewhere = Scratch::new("archive-open-imported");
    let mut imported = Cluster::prepare(&elsewhere, 1, false);
    imported.nodes[0].archive(&section);
    let config = imported.nodes[0].config();
    done(
        &imported.nodes[0],
        &["import", "--archive", "--config", text(&config)],
    );
    imported.start_all();
    imported.wait_executed(&source.executed());
    wait_recoverable(&imported.nodes[0], &source);
    imported.follow(source.port(), "earliest");
    rename_and_insert(&source, "d", "e");
    wait_recoverable(&imported.nodes[0], &source);
    assert_eq!(column_names(&imported.nodes[0]), ["b", "c", "d", "e"]);
    assert!(archive(&imported.nodes[0], &["verify"]).1);
}

#[test]
fn corrupt_objects_are_repaired_before_a_purge_and_reported_after_it() {
    let scratch = Scratch::new("archive-repair");
    let directory = scratch.directory("archive");
    let (cluster, source) = stage(
        &scratch,
        1,
        &(in_directory(&directory) + "required = true\n"),
    );
    (0..4).for_each(|_| fill(&source, 2, 100));
    let (node, object) = (&cluster.nodes[0], |name: &str| directory.join(name));
    wait::until("all files are archived", || {
        object("binlog.000004.json").exists().then_some(())
    });
    fs::write(object("backup.2.json"), r#"{"part": 2}"#).expect("written");
    // No listing can show this corruption.
    let rotten = object("binlog.000001.zst");
    let written = rotten.metadata().and_then(|meta| meta.modified());
    disk::flip_bit(&rotten, 500);
    let restored = File::open(&rotten).and_then(|file| file.set_modified(written?));
    restored.expect("the time is restored");
    fs::remove_file(object("binlog.000002.zst")).expect("removed");
    fs::write(object("binlog.000003.json"), "{").expect("written");
    fs::remove_file(object("binlog.000004.json")).expect("removed");
    cluster.purge("binlog.000005");
    let files = scratch.directory("files");
    let (output, is_done) = archive(node, &["get", "--output-dir", text(&files)]);
    assert!(is_done, "{output}");
    assert_files(&source, &files, 1..=4);

    let has_alert = || {
        Some(
            node.alerts()?
                .iter()
                .any(|(name, _)| name == "archive-corrupt"),
        )
    };
    wait::until("the alert has cleared", || (!has_alert()?).then_some(()));
    fs::remove_file(object("binlog.000002.zst")).expect("removed");
    assert!(!node.command(&["verify"], None).1);
    wait::until("the loss is reported", || {
        let is_counted = alerts::metrics(node).contains("kingbus_archive_corrupt_files 1");
        (has_alert()? && is_counted).then_some(())
    });
    assert_eq!(
        super::status(node)["recoverable"]["first_file"],
        "binlog.000003"
    );
}

#[test]
fn corruption_that_a_reader_has_found_outlasts_a_restart_until_it_is_repaired() {
    let scratch = Scratch::new("archive-marker");
    let directory = scratch.directory("archive");
    let (mut cluster, source) = stage(&scratch, 1, &in_directory(&directory));
    (0..3).for_each(|_| fill(&source, 2, 100));
    wait::until("all files are archived", || {
        directory.join("binlog.000003.json").exists().then_some(())
    });
    cluster.purge("binlog.000004");
    let node = &mut cluster.nodes[0];
    let rotten = directory.join("binlog.000002.zst");
    let written = rotten.metadata().and_then(|meta| meta.modified());
    let written = written.expect("a time");
    let flip = || {
        disk::flip_bit(&rotten, 500);
        let restored = File::open(&rotten).and_then(|file| file.set_modified(written));
        restored.expect("the time is restored");
    };
    let wait_for = |node: &Node, has_alert: bool, first: &str| {
        wait::until("the status agrees", || {
            let is_raised = node
                .alerts()?
                .iter()
                .any(|(name, _)| name == "archive-corrupt");
            let is_first = super::status(node)["recoverable"]["first_file"] == first;
            (is_raised == has_alert && is_first && node.serves()).then_some(())
        })
    };
    flip();
    assert!(!archive(node, &["verify"]).1);
    node.stop();
    node.start();
    wait_for(node, true, "binlog.000003");

    flip();
    let (output, is_done) = archive(node, &["verify"]);
    assert!(is_done, "{output}");
    wait_for(node, false, "binlog.000001");

    for name in ["binlog.000002.zst", "binlog.000002.json"] {
        fs::remove_file(directory.join(name)).expect("removed");
    }
    node.stop();
    node.start();
    wait_for(node, false, "binlog.000003");
    let (output, is_done) = node.command(
        &["changes", "--after", "earliest", "--until", "scn:2"],
        None,
    );
    assert!(!is_done && output.contains("a gap follows it"), "{output}");
    node.wait_output(&["top", "--since", "scn:2"], "a gap follows it");
}
