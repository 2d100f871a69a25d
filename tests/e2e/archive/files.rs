//! Tests that `kingbus dump`, `import` and `verify` work as documented in docs/guides/binlog-files.md.

use std::fs;
use std::path::Path;
use std::process::Command;

use kingbus_harness::check::{assert_same_data, follow, wait_same_executed};
use kingbus_harness::kingbus::Cluster;
use kingbus_harness::mysqld::Server;
use kingbus_harness::scratch::Scratch;
use kingbus_harness::{binaries, disk};
use serde_json::Value;

use super::{assert_files, done, fill, in_directory, refused, stage, text};

/// Returns the GTID sequence numbers that `mysqlbinlog` finds in the files of a directory.
fn numbers(directory: &Path) -> Vec<u64> {
    let mut files: Vec<_> = directory
        .read_dir()
        .expect("a directory")
        .flatten()
        .map(|one| one.path())
        .collect();
    files.sort();
    let read = Command::new(binaries::mysql_tool("mysqlbinlog"))
        .args(["--no-defaults", "-c"])
        .args(files)
        .output();
    let read = read.expect("mysqlbinlog runs");
    assert!(
        read.status.success() && read.stderr.is_empty(),
        "{}",
        String::from_utf8_lossy(&read.stderr)
    );
    let lines = String::from_utf8_lossy(&read.stdout).into_owned();
    let named = lines.lines().filter(|line| line.contains("GTID_NEXT= '"));
    named
        .filter_map(|line| line.split([':', '\'']).nth(2)?.parse().ok())
        .collect()
}

#[test]
fn slow_files_are_dumped_imported_and_verified() {
    let scratch = Scratch::new("files");
    let archive = scratch.directory("archive");
    let (mut cluster, source) = stage(&scratch, 1, &(in_directory(&archive) + "required = true\n"));
    // Transactions 3-5, 6-8, 9-11 and 12-14.
    [100, 3_000_000, 100, 100]
        .into_iter()
        .for_each(|bytes| fill(&source, 3, bytes));
    cluster.wait_executed(&source.executed());
    cluster.purge("binlog.000003");
    let (node, all, uuid) = (&cluster.nodes[0], scratch.directory("all"), source.uuid());
    let found = |number: u64| {
        let found: Value =
            serde_json::from_str(&done(node, &["find", "--json", &format!("scn:{number}")]))
                .expect("JSON");
        let said = |name: &str| found[name].as_str().expect(name).to_owned();
        [
            format!("{uuid}:1-{}", number - 1),
            said("committed"),
            format!("{}:{}", said("file"), found["position"]),
        ]
    };
    for (nth, (from, until)) in found(5).iter().zip(&found(11)).enumerate() {
        let to = scratch.directory(&format!("part{nth}"));
        done(
            node,
            &[
                "dump",
                "--since",
                from,
                "--until",
                until,
                "--output-dir",
                text(&to),
            ],
        );
        assert_eq!(numbers(&to), [5, 6, 7, 8, 9, 10], "{from}");
        refused(
            node,
            &["dump", "--output-dir", text(&to)],
            "a different file with this name",
        );
    }
    // Every command accepts each name that `find` prints for a transaction.
    let [_, time, place] = found(5);
    let (gtid, fifth) = (format!("{uuid}:5"), done(node, &["find", "scn:5"]));
    for name in ["5", &gtid, &time, &place] {
        assert_eq!(done(node, &["find", name]), fifth, "{name}");
    }
    let changes = |after: &str, until: &str| {
        let lines = done(node, &["changes", "--after", after, "--until", until]);
        let lines = lines
            .lines()
            .map(|line| serde_json::from_str::<Value>(line).expect("JSON"));
        let last = lines.filter(|line| line["last"] == true);
        last.map(|line| line["scn"].as_u64().expect("an SCN"))
            .collect::<Vec<_>>()
    };
    assert_eq!(changes(&gtid, "scn:7"), [6, 7]);
    assert_eq!(changes(&place, &format!("{uuid}:6")), [5, 6]);
    assert_eq!(changes("scn:5", &found(8)[2]), [6, 7]);
    let to = scratch.directory("by-name");
    let output = done(
        node,
        &[
            "dump",
            "--since",
            &gtid,
            "--until",
            "scn:7",
            "--output-dir",
            text(&to),
        ],
    );
    assert_eq!(numbers(&to), [5, 6, 7]);
    assert!(output.contains("its offsets differ"), "{output}");

    done(
        node,
        &["dump", "--until", &found(11)[0], "--output-dir", text(&all)],
    );
    let again = done(
        node,
        &[
            "dump",
            "--until",
            "binlog.000004",
            "--output-dir",
            text(&all),
        ],
    );
    assert_eq!(again.matches("already downloaded").count(), 2, "{again}");
    assert_files(&source, &all, 1..=4);
    refused(
        node,
        &["dump", "--since", "yesterday", "--output-dir", text(&all)],
        "not a position",
    );

    // Import the files into the first of three nodes. One file is missing at first, then truncated.
    let elsewhere = Scratch::new("files-anew");
    let mut imported = Cluster::prepare(&elsewhere, 3, false);
    imported.nodes.truncate(1);
    let (config, second) = (imported.nodes[0].config(), all.join("binlog.000002"));
    let (import, bytes) = (
        ["import", text(&all), "--config", text(&config)],
        fs::read(&second).expect("a file"),
    );
    fs::remove_file(&second).expect("removed");
    refused(node, &import, &format!("{uuid}:6-8"));
    fs::write(&second, &bytes[..5_500_000]).expect("written");
    refused(node, &import, &format!("truncated in transaction {uuid}:7"));
    fs::write(&second, &bytes).expect("written");
    done(node, &import);
    imported.start_all();
    imported.wait_serving();
    refused(node, &import, "in use");
    let replica = Server::start(&scratch, "replica", &[]);
    follow(&replica, &imported.ports());
    wait_same_executed(&source, &replica);
    // Both clusters have the same UUID, so the first has to give up the source.
    done(node, &["source", "pause"]);
    imported.follow(source.port(), "earliest");
    fill(&source, 1, 100);
    wait_same_executed(&source, &replica);
    assert_same_data(&source, &replica);
    source.run(&["CREATE TABLE shop.last (a INT)"]);
    imported.wait_executed(&source.executed());
    let back = scratch.directory("back");
    done(&imported.nodes[0], &["dump", "--output-dir", text(&back)]);
    assert_files(&source, &back, 1..=5);
    imported.nodes[0].stop();
    refused(node, &import, "Use an empty data directory");
    let index = scratch.path().join("index");
    fs::rename(disk::index(&imported.nodes[0].data()), &index).expect("moved");
    fs::remove_dir_all(imported.nodes[0].data()).expect("removed");
    assert!(
        done(node, &["import", text(&archive), "--config", text(&config)])
            .contains("binlog.000002: 900")
    );

    done(node, &["verify"]);
    let node = &mut cluster.nodes[0];
    node.stop();
    done(
        node,
        &["verify", "--offline", "--config", text(&node.config())],
    );
    disk::flip_bit(&archive.join("binlog.000002.zst"), 2_000);
    refused(
        node,
        &["verify", "--offline", "--config", text(&node.config())],
        "Cannot read binlog.000002.zst",
    );
    let offline = ["verify", "--offline", "--config", text(&config)];
    done(node, &offline);
    // Swap in the index of a different log.
    fs::remove_dir_all(node.data().join("index")).expect("removed");
    fs::rename(&index, node.data().join("index")).expect("moved");
    refused(
        node,
        &[
            "verify",
            "--offline",
            "--archive=false",
            "--config",
            text(&node.config()),
        ],
        "index",
    );
    disk::flip_bit(&disk::segments(&imported.nodes[0].data())[0], 2_000_000);
    refused(node, &offline, "is corrupt at offset");
}

#[test]
fn slow_real_files_of_old_and_new_servers_are_imported_or_refused_with_the_reason() {
    let scratch = Scratch::new("import");
    let mut cluster = Cluster::prepare(&scratch, 1, false);
    let (config, file) = (cluster.nodes[0].config(), scratch.path().join("old.000007"));
    let import = ["import", text(&file), "--config", text(&config)];
    for (name, reason) in [
        ("mysql-5.6/row-types", None),
        ("mysql-5.6/no-checksum", None),
        ("mysql-9.7/tagged-gtids", None),
        ("mysql-9.7/transaction-payload", None),
        ("mysql-9.7/xa", None),
        ("mariadb-10.11/ddl", None),
        ("mysql-9.7/anonymous", Some("gtid_mode=ON")),
        ("mysql-9.7/encrypted", Some("encrypted")),
        ("mysql-9.7/magic-only", Some("no Previous_gtids")),
    ] {
        fs::copy(
            format!("{}/../../corpus/{name}.binlog", env!("CARGO_MANIFEST_DIR")),
            &file,
        )
        .expect(name);
        if let Some(reason) = reason {
            refused(&cluster.nodes[0], &import, reason);
            continue;
        }
        done(&cluster.nodes[0], &import);
        cluster.start_all();
        cluster.wait_serving();
        let to = scratch.path().join(name);
        done(&cluster.nodes[0], &["dump", "--output-dir", text(&to)]);
        assert!(
            fs::read(to.join("old.000007")).ok() == fs::read(&file).ok(),
            "{name}"
        );
        cluster.nodes[0].stop();
        fs::remove_dir_all(cluster.nodes[0].data()).expect("removed");
    }
}
