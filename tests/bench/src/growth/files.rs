//! Benchmarks an installation with many archived files, the newest of which the node also stores.

use std::fs;
use std::path::Path;

use kingbus_harness::kingbus::Cluster;
use kingbus_harness::mysqld::Server;
use kingbus_harness::scratch::Scratch;
use kingbus_harness::wait;
use mysql::prelude::Queryable;
use serde_json::{Value, json};

use super::{Arguments, Installation, Results, sizes};

/// Each GTID set has this many former sources.
const FORMER_SOURCES: u64 = 50;

const LAST_SOURCE: &str = "ffffffff-1111-1111-1111-111111111111";

/// The node stores one in this many files.
const STORED_ONE_IN: u64 = 50;

pub(crate) fn run(arguments: &Arguments, figures: &mut Results) {
    for files in sizes(arguments, 10_000) {
        let scratch = Scratch::new("growth-files");
        let directory = scratch.directory("archive");
        let source = Server::start(&scratch, "source", &["--sync-binlog=0"]);
        let stored = files / STORED_ONE_IN;
        let archived = files - stored;
        source.run(&[
            &format!("RESET BINARY LOGS AND GTIDS TO {}", archived + 1),
            &format!("SET GLOBAL gtid_purged = '{}'", gtids_before(archived + 1)),
            "CREATE DATABASE d",
            "CREATE TABLE d.t (id INT PRIMARY KEY AUTO_INCREMENT)",
        ]);
        let mut session = source.connect();
        for _ in 0..stored {
            session
                .query_drop("INSERT INTO d.t VALUES (); FLUSH BINARY LOGS")
                .expect("rotated");
        }
        let mut cluster = Cluster::prepare(&scratch, 1, false);
        cluster.nodes[0].archive(&format!("url = \"{}\"\n", directory.display()));
        cluster.bootstrap();
        cluster.follow(source.port(), "earliest");
        wait_archived(&directory, files);
        cluster.nodes[0].stop();
        add_older_files(&directory, archived);

        let name = format!("files_{files}");
        let mut old = Installation {
            scratch: &scratch,
            cluster,
            source,
            name,
            figures,
        };
        measure(&mut old, &directory, files);
    }
}

fn measure(old: &mut Installation<'_>, directory: &Path, mut files: u64) {
    let files_before = files;
    let mut rotate = |old: &mut Installation<'_>| {
        old.source
            .run(&["INSERT INTO d.t VALUES ()", "FLUSH BINARY LOGS"]);
        files += 1;
        wait_archived(directory, files);
    };
    // The generated files have no summaries yet, as after an upgrade. Those of the stored ones have.
    let last_block = ((files_before - files_before / STORED_ONE_IN) / 1_000).saturating_sub(1);
    old.measure("first_start", 1, |old| {
        old.cluster.nodes[0].start();
        rotate(old);
        wait_summarized(directory, last_block);
    });
    old.cluster.nodes[0].stop();
    old.measure("start", 1, |old| {
        old.cluster.nodes[0].start();
        rotate(old);
    });
    old.measure("rotation", 20, rotate);
    old.measure_command("status", 20, &["status"]);
    old.measure_command("find", 20, &["find", "latest"]);
    old.measure_command("events", 20, &["events"]);
    old.measure_command("top", 20, &["top", "--since=latest"]);
    old.measure_command(
        "find_text",
        5,
        &["find", "--text=CREATE TABLE", "--limit=1"],
    );
    let copies = format!("--output-dir={}", old.scratch.directory("dump").display());
    let newest = format!("--since=binlog.{:06}", files_before + 20);
    old.measure_command("dump", 5, &["dump", &newest, &copies]);
    old.measure_command("verify", 1, &["verify", "--archive=false"]);
    old.measure_command("changes", 5, &["changes", "--until=latest"]);
    old.measure("web_ui", 20, |old| {
        for path in [
            "/v1/status",
            "/v1/archive",
            "/v1/archive/files?newest=20",
            "/metrics",
        ] {
            assert_eq!(
                old.cluster.nodes[0].call("GET", path, "").code,
                200,
                "{path}"
            );
        }
    });
    old.measure("doctor", 1, |old| {
        drop(old.cluster.nodes[0].command(&["doctor"], None))
    });
    old.measure_command("binlogs", 1, &["binlogs"]);
    old.measure_node_memory();
    old.measure("all_files", 1, |old| {
        assert_eq!(
            old.cluster.nodes[0]
                .call("GET", "/v1/archive/files", "")
                .code,
            200
        );
    });
    let url = format!("--url={}", directory.display());
    old.measure_command("archive_list", 1, &["archive", "list", &url]);
    old.measure_command("backups", 1, &["backups", "list", &url]);
    let before = format!(
        "--before=binlog.{:06}",
        files_before - files_before / STORED_ONE_IN + 10
    );
    old.measure_command("purge", 1, &["purge", &before, "--yes"]);
}

fn gtids_before(file: u64) -> String {
    let former = (0..FORMER_SOURCES).map(|n| format!("{n:08x}-1111-1111-1111-111111111111:1,"));
    format!("{}{LAST_SOURCE}:1-{file}", String::from_iter(former))
}

pub(super) fn wait_archived(directory: &Path, number: u64) {
    let manifest = directory.join(format!("binlog.{number:06}.json"));
    wait::until("the file is archived", || manifest.exists().then_some(()));
}

fn wait_summarized(directory: &Path, block: u64) {
    let prefix = format!("summary.{block}.");
    wait::until("the files are summarized", || {
        let entries = fs::read_dir(directory).expect("listed").flatten();
        let mut names = entries.filter_map(|entry| entry.file_name().into_string().ok());
        names.find(|name| name.starts_with(&prefix) && name.ends_with(".summary"))
    });
}

/// Writes the objects of earlier files with one transaction each. Only their manifests are ever read.
fn add_older_files(directory: &Path, count: u64) {
    let model =
        fs::read(directory.join(format!("binlog.{:06}.json", count + 1))).expect("archived");
    let mut manifest: Value = serde_json::from_slice(&model).expect("JSON");
    manifest["object_bytes"] = json!(0);
    manifest["schemas"] =
        json!({ "id": 1, "bytes": 0, "sha256": manifest["sha256"], "object_bytes": 0, "end": 0 });
    for n in 1..=count {
        let name = format!("binlog.{n:06}");
        manifest["name"] = json!(name);
        manifest["scn"] = json!(FORMER_SOURCES + n + 1);
        manifest["before"] = json!(gtids_before(n));
        manifest["gtids"] = json!(format!("{LAST_SOURCE}:{}", n + 1));
        for (suffix, text) in [
            ("zst", ""),
            ("00000001.schemas", ""),
            ("json", &manifest.to_string()),
        ] {
            fs::write(directory.join(format!("{name}.{suffix}")), text).expect("written");
        }
    }
}
