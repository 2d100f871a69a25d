//! Starts Debezium and zongji from nothing at a node, under load, with a replica as the query server.

use std::fs;
use std::process::Command;

use kingbus_harness::cdc::{self, Churn, Copy, READER, Stage, lines};
use kingbus_harness::check::{follow, wait_same_executed};
use kingbus_harness::matrix::Versions;
use kingbus_harness::mysqld::Version;
use kingbus_harness::process::Process;
use kingbus_harness::tools::require;
use kingbus_harness::{debezium, tree, wait};

#[test]
fn slow_debezium_and_zongji_end_with_the_rows_of_the_source() {
    let versions = Versions::all(Version::V8_4).source_min(Version::V8_0);
    let stage = Stage::start("tools", 1, versions, &[]);
    let (node, replica) = (
        stage.node(),
        versions.start_replica(&stage.scratch, "replica", &[]),
    );
    follow(&replica, &stage.cluster.ports());
    cdc::create_tables(&stage.source, 2_000);
    stage.run(&[
        "CREATE TABLE k.stops (id INT PRIMARY KEY)",
        "FLUSH BINARY LOGS",
    ]);
    super::passthrough::grant_by_database(&stage, "k");
    wait_same_executed(&stage.source, &replica);
    cdc::set_query_server(node, &["--host", &format!("127.0.0.1:{}", replica.port())]);
    super::passthrough::add_account(node);

    let port = node.port().to_string();
    let mut zongji = Command::new("node");
    zongji
        .arg(tree::root().join("tests/web/zongji.cjs"))
        .arg(&port)
        .env("NODE_PATH", require("node").join("web/node_modules"));
    let debezium = debezium::command(
        "Debezium.java",
        &[
            &port,
            "now",
            &stage.scratch.directory("offsets").to_string_lossy(),
            "1",
            READER,
        ],
    );
    for (stop, command) in [zongji, debezium].into_iter().enumerate() {
        let (churn, file) = (
            Churn::start(vec![stage.source.port()]),
            stage.scratch.path().join(format!("tool-{stop}")),
        );
        let mut tool = Process::start("the tool", command, &file);
        let printed =
            || String::from_utf8_lossy(&fs::read(&file).expect("the output")).into_owned();
        wait::until("it streams changes", || {
            assert!(tool.ended().is_none(), "{:.3000}", printed());
            printed().match_indices(r#""before":{"#).nth(200).map(drop)
        });
        drop(churn);
        stage.run(&[&format!("INSERT INTO k.stops VALUES ({stop})")]);
        assert!(wait::until("it ends", || tool.ended()).success());
        assert_eq!(
            Copy::of(&lines(&printed())).differences(&stage.source),
            [""; 0]
        );
    }
}
