//! Tests that the data written by each released version opens intact and is served unchanged.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use kingbus_base::version::Version;
use kingbus_harness::kingbus::{Cluster, Node, SECRET, SERVER_UUID};
use kingbus_harness::scratch::Scratch;
use kingbus_harness::{binlog, tree, wait};
use mysql::{Conn, OptsBuilder};
use serde_json::{Map, Value, json};

/// The request whose responses are in the corpus.
const CHANGES: &str = "/v1/changes?tables=g.t&after=earliest&until=latest";

const IDENTITY_1_2: (&str, u32) = ("981de85d-3c5c-87bd-bab1-9a0778f6d166", 1_711_766_039);
const SECRET_1_2: &str = "secret of the cluster in /tmp/kb.cq439e";

const SHARD7_EXECUTED: &str = "e8856676-03b3-11f2-bccc-02fc00000001:1-3";

#[test]
fn data_of_db0419e_opens_and_is_served_unchanged() {
    for (directories, server_id) in [(&["alone"][..], 900), (&["n1", "n2", "n3"][..], 901)] {
        let (release, scratch) = unpack("db0419e");
        let mut cluster = Cluster::prepare(&scratch, directories.len(), false);
        let uuid = format!("6b1f1d0e-0000-4000-8000-000000000{server_id}");
        for (node, directory) in cluster.nodes.iter().zip(directories) {
            adopt(node, &scratch.path().join(directory), &uuid, server_id);
        }
        start_twice(
            &mut cluster,
            &release,
            Version::MINIMUM,
            |node, directory| {
                binlog::fetch(node.port(), "binlog.000002", directory);
            },
        );
    }
}

#[test]
fn data_and_archive_of_296c620_open_and_are_served_unchanged() {
    let identity = ("e7168ce6-3680-82d5-b71f-67cba68bea62", 2_042_995_513);
    open_archived(
        "296c620",
        identity,
        "secret of the cluster in /tmp/kb.p9KlNR",
        |_| {},
    );
}

#[test]
fn data_and_archive_of_03723650_open_and_are_served_unchanged() {
    let identity = ("720f5158-c48b-812b-bc4a-33574a5fd899", 1_552_143_446);
    open_archived(
        "03723650",
        identity,
        "secret of the cluster in /tmp/kb.b7rn7Z",
        |node| {
            let failover = wait::until("the leader has reported the former source", || {
                let failover = node.call("GET", "/v1/source/candidates", "").json();
                failover["candidates"][1].is_object().then_some(failover)
            });
            assert_eq!(failover["candidates"][0]["port"], 14726, "{failover}");
            assert_eq!(failover["after_ms"], 3_600_000, "{failover}");
            assert_eq!(
                failover["candidates"][1]["port"], 30547,
                "the former source: {failover}"
            );
            let timeline = node.call("GET", "/v1/events?kind=failover", "").body;
            assert!(timeline.contains("Operation 1 has ended"), "{timeline}");
        },
    );
}

#[test]
fn archive_of_03723650_restores_the_open_file_and_the_schema_history() {
    let (release, scratch) = unpack("03723650");
    let mut cluster = import_archive(&scratch);
    start_twice(&mut cluster, &release, Version::LAST, |node, directory| {
        binlog::fetch(node.port(), "binlog.000001", directory);
        let expected =
            fs::read_to_string(release.join("changes.jsonl")).expect("a file of the corpus");
        assert_eq!(rows(&node.call("GET", CHANGES, "").body), rows(&expected));
    });
}

#[test]
fn data_of_254a4b1d_opens_with_its_mariadb_stream_sink_and_row_index() {
    let identity = ("21a5098c-707e-8c1c-874d-61225ca6d119", 1_214_857_827);
    open_archived(
        "254a4b1d",
        identity,
        "secret of the released cluster",
        |node| {
            node.wait_streams();
            node.wait_stream_executed("maria", "0-7-1..3,2-7-1");
            let changes = node.call(
                "GET",
                "/v1/streams/maria/changes?after=earliest&until=latest",
                "",
            );
            let expected = [json!({"id": 1, "v": "one"}), json!({"id": 1, "v": "two"})];
            assert_eq!(rows(&changes.body), expected);

            let status = node.status().expect("a status");
            assert_eq!(status["query_server"]["user"], "repl", "{status}");
            assert_eq!(status["sinks"][0]["name"], "search", "{status}");
            assert_eq!(status["sinks"][0]["state"], "paused", "{status}");
            node.wait_output(&["consumers"], "pending");
            node.wait_output(&["row-index", "--json"], r#""transactions": 3"#);
        },
    );
}

#[test]
fn data_of_f804291e_opens_with_its_second_stream_and_sink() {
    let identity = ("85fa728e-32e2-81a0-b832-2c04bda81582", 1_635_687_587);
    open_archived(
        "f804291e",
        identity,
        "secret of the cluster in /tmp/kb.w1Jxnv",
        |node| {
            node.wait_streams();
            node.wait_stream_executed("shard7", SHARD7_EXECUTED);
            node.wait_output(&["users", "list", "--stream", "shard7"], "shardreader");
            let status = node.status().expect("a status");
            assert_eq!(status["sinks"][0]["state"], "paused", "{status}");
        },
    );
}

#[test]
fn archive_of_f804291e_restores_both_streams() {
    let (release, scratch) = unpack("f804291e");
    start_twice(
        &mut import_archive(&scratch),
        &release,
        Version::LAST,
        |node, directory| {
            binlog::fetch(node.port(), "binlog.000001", directory);
            node.wait_streams();
            node.wait_stream_executed("shard7", SHARD7_EXECUTED);
        },
    );
}

#[test]
fn data_of_4e67da23_opens_with_its_stale_tables_and_foreign_key() {
    let identity = ("21a5098c-707e-8c1c-874d-61225ca6d119", 1_214_857_827);
    open_archived(
        "4e67da23",
        identity,
        "secret of the released cluster",
        |node| {
            node.wait_streams();
            node.wait_stream_executed("shard7", "dfbe7671-051d-11f2-b5e6-02fc00000001:1-3");
            let status = node.status().expect("a status");
            let tables = &status["sinks"][0]["tables"];
            assert_eq!(tables[0]["reason"], "cascade", "{status}");
            assert_eq!(tables[1]["reason"], "altered", "{status}");
            node.wait_output(&["schema", "--json"], r#""unlogged_cascades": true"#);
            node.wait_output(&["row-index", "--json"], r#""transactions": 3"#);
        },
    );
}

#[test]
fn data_of_f333d727_opens_with_its_masked_and_exactly_once_sinks() {
    let identity = ("da8076e9-2a07-8f6a-994e-6f91261cf24b", 1_990_204_858);
    open_archived(
        "f333d727",
        identity,
        "secret of the cluster in /tmp/kb.kVsflf",
        |node| {
            node.wait_streams();
            node.wait_output(&["users", "list", "--stream", "shard7"], "shardreader");
            let status = node.status().expect("a status");
            for (at, name) in ["masked", "once"].into_iter().enumerate() {
                let sink = &status["sinks"][at];
                assert_eq!(sink["name"], name, "{status}");
                assert!(sink["tables"][0]["reason"].is_string(), "{status}");
            }
        },
    );
}

#[test]
fn data_of_00668104_opens_with_its_candidates_and_earlier_stale_reasons() {
    let identity = ("21a5098c-707e-8c1c-874d-61225ca6d119", 1_214_857_827);
    open_archived(
        "00668104",
        identity,
        "secret of the released cluster",
        |node| {
            node.wait_streams();
            node.wait_stream_executed("shard7", "769b84a1-081f-11f2-8385-02fc00000001:1-3");
            node.wait_output(&["candidates"], "Differs from the source in g.people");
            node.wait_output(&["candidates"], "Is in maintenance");
            let status = node.status().expect("a status");
            let reasons = &status["sinks"][0]["tables"][0]["reasons"];
            assert_eq!(*reasons, json!(["key-changed", "truncated"]), "{status}");
        },
    );
}

#[test]
fn archive_of_00668104_restores_both_streams_and_has_their_settings_and_a_backup() {
    let (release, scratch) = unpack("00668104");
    let mut cluster = import_archive(&scratch);
    let node = &cluster.nodes[0];
    let config = node.config();
    let read = |command: &[&str]| node.succeeds(&[command, &["--config", text(&config)]].concat());
    let settings = read(&["archive", "settings"]);
    for table in [
        "[streams.default.sinks.masked]",
        "[streams.shard7.users.shardreader]",
    ] {
        assert!(settings.contains(table), "{settings}");
    }
    let dump = read(&[
        "backups",
        "fetch",
        "backup-20270104-091610-5077",
        "--output",
        "-",
    ]);
    assert!(dump.contains("(2,'b@example.com')") && dump.contains("-- Dump completed"));
    start_twice(&mut cluster, &release, Version::LAST, |node, directory| {
        binlog::fetch(node.port(), "binlog.000001", directory);
        node.wait_streams();
        node.wait_stream_executed("shard7", "769b84a1-081f-11f2-8385-02fc00000001:1-3");
    });
}

#[test]
fn data_of_d56d6102_opens_with_its_settings_backup_and_drill() {
    open_archived("d56d6102", IDENTITY_1_2, SECRET_1_2, |node| {
        node.wait_streams();
        let path = tree::root().join("corpus/released/d56d6102/settings.toml");
        let expected = fs::read_to_string(path).expect("a file of the corpus");
        assert_eq!(
            node.eventually(&["settings", "export"]).trim(),
            expected.trim()
        );
        node.wait_output(&["candidates"], "Is in maintenance");
        let config = node.config();
        let backups = node.succeeds(&["backups", "list", "--json", "--config", text(&config)]);
        assert!(backups.contains("backup-20270104-194659-e4d4"), "{backups}");
        assert!(backups.contains("equal"), "{backups}");
    });
}

#[test]
fn upgrade_from_d56d6102_stays_pending_until_it_is_finalized() {
    let (_, scratch) = unpack("d56d6102");
    let mut cluster = adopt_cluster(&scratch, IDENTITY_1_2, SECRET_1_2);
    cluster.bootstrap();
    let node = &cluster.nodes[0];
    node.wait_streams();
    node.eventually(&["streams", "add", "pending"]);
    let streams = ["default", "shard7", "pending"];
    wait_version(node, &streams, Version::MINIMUM);
    node.wait_output(&["status"], "kingbus upgrade finalize");
    let (output, succeeded) = node.command(&["upgrade", "finalize"], None);
    assert!(!succeeded && output.contains("--yes"), "{output}");

    // A node counts the week from its first start with this binary.
    for node in &mut cluster.nodes {
        node.stop();
        let started = node.data().join(format!("version-{}", Version::LAST));
        assert!(started.exists());
        fs::write(started, "1700000000\n").expect("written");
    }
    cluster.bootstrap();
    for node in &cluster.nodes {
        node.wait_output(&["status"], "upgrade-pending");
    }
    let node = &cluster.nodes[0];
    wait_version(node, &streams, Version::MINIMUM);

    node.eventually(&["upgrade", "finalize", "--yes"]);
    node.eventually(&["streams", "add", "later"]);
    wait_version(node, &[&streams[..], &["later"]].concat(), Version::LAST);
    let again = node.succeeds(&["upgrade", "finalize"]);
    assert!(again.contains("No upgrade is pending"), "{again}");
}

fn wait_version(node: &Node, streams: &[&str], version: Version) {
    for stream in streams {
        wait::until(&format!("stream {stream} is at version {version}"), || {
            let status = node
                .call("GET", &format!("/v1/streams/{stream}/status"), "")
                .json();
            (status["speaks"] == version.0).then_some(())
        });
    }
}

/// Returns a stopped node that has imported a release's archive.
fn import_archive(scratch: &Scratch) -> Cluster {
    let mut cluster = Cluster::prepare(scratch, 1, false);
    let node = &mut cluster.nodes[0];
    node.archive(&archive_section(scratch));
    let (output, succeeded) = node.command(
        &["import", "--archive", "--config", text(&node.config())],
        None,
    );
    assert!(succeeded, "{output}");
    cluster
}

/// Opens a release's cluster of three nodes with its archive, and checks each node.
fn open_archived(commit: &str, identity: (&str, u32), secret: &str, check: impl Fn(&Node)) {
    let (release, scratch) = unpack(commit);
    let mut cluster = adopt_cluster(&scratch, identity, secret);
    start_twice(
        &mut cluster,
        &release,
        Version::MINIMUM,
        |node, directory| {
            // The first two files are purged, so they come from the archive.
            wait::until("the archive is listed", || {
                binlog::try_fetch(node.port(), "binlog.000001", directory).ok()
            });
            assert_catalog(node);
            assert_changes(node, &release);
            check(node);
        },
    );
}

fn adopt_cluster(scratch: &Scratch, (uuid, server_id): (&str, u32), secret: &str) -> Cluster {
    let mut cluster = Cluster::prepare(scratch, 3, false);
    for node in &mut cluster.nodes {
        let data = scratch.path().join(format!("n{}/data", node.id));
        adopt(node, &data, uuid, server_id);
        replace_in_config(node, SECRET, secret);
        node.configure("segment_mib = 8");
        node.archive(&archive_section(scratch));
    }
    cluster
}

fn archive_section(scratch: &Scratch) -> String {
    let root = scratch.path().display();
    format!("url = \"{root}/archive\"\nkey_file = \"{root}/archive.key\"\n")
}

fn assert_catalog(node: &Node) {
    let status = node.status().expect("a status");
    assert_eq!(status["source"]["state"], "paused", "{status}");
    assert_eq!(status["retention_agreed"], true, "{status}");
    let consumers = status["consumers"].as_array().expect("a list");
    let cache = consumers
        .iter()
        .find(|consumer| consumer["name"] == "cache");
    // It has read the last transaction.
    assert_eq!(
        cache.expect("the stored consumer")["scn"],
        status["scn"],
        "{status}"
    );
    let account = OptsBuilder::new()
        .ip_or_hostname(Some("127.0.0.1"))
        .tcp_port(node.port())
        .prefer_socket(false)
        .user(Some("reporting"))
        .pass(Some("reporting-pw"));
    Conn::new(account).expect("the stored account logs in");
}

/// Checks the change stream, whose column names come from the stored schema history.
fn assert_changes(node: &Node, release: &Path) {
    for (format, file) in [
        ("", "changes.jsonl"),
        ("&format=debezium", "changes-debezium.jsonl"),
        ("&format=maxwell", "changes-maxwell.jsonl"),
    ] {
        let response = node.call("GET", &format!("{CHANGES}{format}"), "");
        let expected = fs::read_to_string(release.join(file)).expect("a file of the corpus");
        assert_eq!(changes(&response.body), changes(&expected), "{file}");
    }
}

/// Returns the lines of a change stream without its heartbeats, which depend on timing, and without
/// the fields that were added after the release.
fn changes(stream: &str) -> Vec<Map<String, Value>> {
    let lines = stream.lines().filter(|line| !line.contains("heartbeat"));
    let parse = |line| {
        let mut fields: Map<String, Value> = serde_json::from_str(line).expect(line);
        fields.retain(|name, value| {
            !["line", "kind", "columns", "primary_key"].contains(&name.as_str())
                && value != "columns"
        });
        fields
    };
    lines.map(parse).collect()
}

/// Returns the row after each change.
fn rows(stream: &str) -> Vec<Value> {
    let after = |mut change: Map<String, Value>| change.remove("after");
    changes(stream).into_iter().filter_map(after).collect()
}

/// Returns the release's directory in the corpus, and a temporary directory with its data.
fn unpack(commit: &str) -> (PathBuf, Scratch) {
    let release = tree::root().join("corpus/released").join(commit);
    let scratch = Scratch::new("released");
    run(
        "tar",
        &["-xzf", text(&release.join("data.tar.gz"))],
        scratch.path(),
    );
    (release, scratch)
}

/// Gives a node the data directory and identity of a released node.
fn adopt(node: &Node, data: &Path, server_uuid: &str, server_id: u32) {
    fs::rename(data, node.data()).expect("moved");
    replace_in_config(node, SERVER_UUID, server_uuid);
    replace_in_config(
        node,
        "server_id = 33070",
        &format!("server_id = {server_id}"),
    );
}

fn replace_in_config(node: &Node, from: &str, to: &str) {
    let config = fs::read_to_string(node.config()).expect("a configuration");
    fs::write(node.config(), config.replace(from, to)).expect("written");
}

/// Starts the cluster and checks the GTIDs of each node and the binlog files that `fetch` gets from
/// it. The second start reads the data as the first one left it.
fn start_twice(
    cluster: &mut Cluster,
    release: &Path,
    version: Version,
    fetch: impl Fn(&Node, &Path),
) {
    let version = u64::from(version.0);
    let executed = fs::read_to_string(release.join("executed")).expect("a GTID set");
    let sums = release.join("binlogs.sha256");
    for start in ["first", "second"] {
        cluster.start_all();
        cluster.wait_serving();
        cluster.wait_executed(executed.trim());
        for node in &cluster.nodes {
            let directory = node.config().with_file_name(start);
            fetch(node, &directory);
            run("sha256sum", &["-c", text(&sums)], &directory);
            node.wait_ready();
            assert_eq!(node.cluster_version(), Some(version));
        }
        cluster.nodes.iter_mut().for_each(Node::stop);
    }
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

fn text(path: &Path) -> &str {
    path.to_str().expect("a path in UTF-8")
}
