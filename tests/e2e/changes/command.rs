//! Tests `kingbus changes` as a consumer that reconnects and saves its position.

use std::fs;

use kingbus_harness::cdc::Stage;
use kingbus_harness::kingbus::Cluster;
use kingbus_harness::matrix::Versions;
use kingbus_harness::mysqld::Version;
use kingbus_harness::proxy::Proxy;
use kingbus_harness::scratch::Scratch;
use kingbus_harness::wait;
use serde_json::Value;

/// Returns the IDs of the rows in Maxwell's format, which must be all of the JSON lines.
fn ids(output: &str) -> Vec<u64> {
    let lines = output
        .split_inclusive('\n')
        .filter(|line| line.starts_with('{') && line.ends_with('\n'));
    let id = |line| {
        serde_json::from_str::<Value>(line).expect(line)["data"]["id"]
            .as_u64()
            .expect(line)
    };
    lines.map(id).collect()
}

#[test]
fn prints_each_row_once_across_failing_nodes_and_a_restart() {
    let scratch = Scratch::new("command");
    let mut cluster = Cluster::start(&scratch, 3);
    let source = Versions::new(Version::V8_4, Version::V8_4).start_source(&scratch, &[]);
    source.run(&["SET sql_log_bin = 0", "GRANT REFERENCES ON *.* TO repl"]);
    source.run(&[
        "CREATE DATABASE d",
        "CREATE TABLE d.t (id INT PRIMARY KEY, v TEXT)",
    ]);
    cluster.follow(source.port(), "earliest");
    cluster.wait_executed(&source.executed());
    let run = |cluster: &Cluster, arguments: &[&str]| cluster.nodes[2].command(arguments, None).0;
    wait::until("the schema is known", || {
        run(&cluster, &["schema", "show"])
            .contains("d.t")
            .then_some(())
    });

    let proxy = Proxy::start(cluster.nodes[0].admin());
    let ports = [
        proxy.port(),
        cluster.nodes[1].admin(),
        cluster.nodes[2].admin(),
    ];
    let nodes = ports.map(|port| format!("127.0.0.1:{port}")).join(",");
    let arguments = [
        "changes",
        "--admin",
        &nodes,
        "--consumer",
        "cache",
        "--after",
        "latest",
        "--format",
        "maxwell",
    ];
    let output = scratch.path().join("changes");
    let mut consumer = cluster.nodes[0].spawn(&arguments, &output);
    let wait_saved = |cluster: &Cluster| {
        wait::until("the position is saved", || {
            let status = cluster.nodes[2].status()?;
            (status["executed"] == source.executed()
                && status["consumers"][0]["scn"] == status["scn"])
                .then_some(())
        });
    };
    wait_saved(&cluster);

    // The first connection breaks in the middle of a line, and the second node freezes.
    proxy.close_once_after(200_000);
    let rows: Vec<_> = (1..=5_000).map(|id| format!("({id}, 'v')")).collect();
    source.run(&[&format!("INSERT INTO d.t VALUES {}", rows.join(","))]);
    wait_saved(&cluster);
    assert!(proxy.was_closed());
    cluster.nodes[1].process().freeze();
    source.run(&["TRUNCATE d.t", "INSERT INTO d.t VALUES (5001, 'v')"]);
    source.run(&[
        "XA START 'x'",
        "INSERT INTO d.t VALUES (5002, 'v')",
        "XA END 'x'",
        "XA PREPARE 'x'",
    ]);
    wait_saved(&cluster);
    consumer.kill();
    let printed = fs::read_to_string(&output).expect("the output");
    assert!(ids(&printed).into_iter().eq(1..=5_001));
    assert!(printed.contains("incomplete: the truncate of d.t"));

    // The saved position is between the two phases of the XA transaction.
    source.run(&["XA COMMIT 'x'"]);
    cluster.nodes[1].process().thaw();
    cluster.wait_executed(&source.executed());
    let rest = |more: &[&str]| {
        ids(&run(
            &cluster,
            &[&arguments[..], &["--until", "latest"], more].concat(),
        ))
    };
    assert_eq!([rest(&["--save=false"]), rest(&["--save"])], [[5_002]; 2]);
    wait_saved(&cluster);
}

#[test]
fn gtid_set_of_many_former_sources_is_a_position() {
    let stage = Stage::start("many-sources", 1, Versions::all(Version::V8_4), &[]);
    stage.run(&["CREATE DATABASE d", "CREATE TABLE d.t (n INT)"]);
    // The order of the UUIDs is not that of their transactions.
    let gtid = |n: u32| format!("{:08x}-1111-1111-1111-111111111111:1", n * 37 % 100 + 1);
    let mut executed = String::new();
    for n in 0..100 {
        let insert = format!("INSERT INTO d.t VALUES ({n})");
        stage
            .source
            .run(&[&format!("SET gtid_next = '{}'", gtid(n)), &insert]);
        if n == 89 {
            executed = stage.source.executed();
        }
    }
    stage.catch_up();
    let found = stage.node().succeeds(&["find", &executed]);
    assert!(found.contains(&gtid(89)), "{found}");
}
