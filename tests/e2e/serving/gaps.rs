//! Tests readers of a binlog file whose first transactions are not stored.

use std::process::Command;

use kingbus_harness::cdc::login;
use kingbus_harness::check::{follow, replica_status, wait_same_executed};
use kingbus_harness::kingbus::Cluster;
use kingbus_harness::matrix::Versions;
use kingbus_harness::mysqld::{REPL, Version};
use kingbus_harness::scratch::Scratch;
use kingbus_harness::{binaries, wait};
use mysql::prelude::Queryable;
use mysql::{Conn, Row};

#[test]
fn gap_is_never_skipped_silently_on_8_0() {
    gap_is_never_skipped_silently(Version::V8_0);
}

#[test]
fn older_gap_is_never_skipped_silently_on_5_7() {
    gap_is_never_skipped_silently(Version::V5_7);
}

pub(crate) fn gap_is_never_skipped_silently(version: Version) {
    let scratch = Scratch::new("gaps");
    let versions = Versions::all(version);
    let source = versions.start_source(&scratch, &[]);
    let (file, in_gap) = source.binlog_end();
    source.run(&["CREATE DATABASE omitted"]);
    let cluster = Cluster::start(&scratch, 1);
    cluster.follow(source.port(), "now");
    cluster.wait_serving();
    let port = cluster.ports()[0];
    let mut sql = Conn::new(login(port, REPL)).expect("a login");
    let status: Option<Row> = sql.query_first("SHOW MASTER STATUS").expect("a status");
    let reported: u64 = status.and_then(|row| row.get(1)).expect("a position");
    source.run(&["CREATE DATABASE kept"]);
    cluster.wait_executed(&source.executed());

    // The tools of 5.7 cannot negotiate TLS with a node.
    let tools = match source.version() {
        Version::V5_7 => Version::V8_0,
        version => version,
    };
    let read = |position: u64| {
        let output = Command::new(binaries::mysql_tool_of(tools, "mysqlbinlog"))
            .args([
                "--no-defaults",
                "-R",
                "-h127.0.0.1",
                "-urepl",
                "-prepl",
                &file,
            ])
            .args([
                format!("--port={port}"),
                format!("--start-position={position}"),
            ])
            .output()
            .expect("it runs");
        let text = String::from_utf8_lossy(&output.stdout);
        (
            output.status.success(),
            text.contains("LOST_EVENTS"),
            text.contains("kept"),
        )
    };
    assert_eq!(read(4), (true, true, true));
    assert_eq!(read(in_gap), (false, false, false));
    assert_eq!(read(reported), (true, false, true));
    let events: Vec<Row> = sql.query("SHOW BINLOG EVENTS").expect("events");
    let has = |text| {
        events.iter().any(|row| {
            row.get::<String, _>(5)
                .is_some_and(|info| info.contains(text))
        })
    };
    assert!(has("LOST_EVENTS") && has("kept"), "{events:?}");
    assert_eq!(
        events.last().and_then(|row| row.get(4)),
        Some(source.binlog_end().1)
    );

    let replica = versions.start_replica(&scratch, "replica", &[]);
    let replicate = |position: u64| {
        let change = format!(
            "CHANGE REPLICATION SOURCE TO SOURCE_HOST='127.0.0.1', SOURCE_PORT={port}, SOURCE_USER='repl', \
             SOURCE_PASSWORD='repl', SOURCE_LOG_FILE='{file}', SOURCE_LOG_POS={position}"
        );
        replica.run_translated(&["STOP REPLICA", &change, "START REPLICA"]);
    };
    replicate(4);
    wait::until("the replica is refused", || {
        replica_status(&replica, "Last_IO_Error")
            .contains("are not stored")
            .then_some(())
    });
    replicate(reported);
    wait::until("it replicates", || {
        replica.row::<String>("SHOW DATABASES LIKE 'kept'")
    });
    let received = replica_status(&replica, "Read_Source_Log_Pos");
    assert_eq!(received, source.binlog_end().1.to_string());

    // The new source's file starts with what the cluster already has.
    let promoted = versions.start_candidate(&scratch, "promoted", &[]);
    follow(&promoted, &[source.port()]);
    wait_same_executed(&source, &promoted);
    promoted.run_translated(&["STOP REPLICA", "RESET REPLICA ALL", "CREATE DATABASE later"]);
    cluster.follow(promoted.port(), "now");
    wait::until("it continues", || {
        replica.row::<String>("SHOW DATABASES LIKE 'later'")
    });
    let received = replica_status(&replica, "Read_Source_Log_Pos");
    assert_eq!(received, promoted.binlog_end().1.to_string());
}
