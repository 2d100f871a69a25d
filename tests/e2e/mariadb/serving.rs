//! Compares what MariaDB's clients get from a node with what they get from the source.

use std::fs;
use std::process::Command;
use std::time::Duration;

use kingbus_binlog::gtid::GtidSet;
use kingbus_harness::cdc::{Stage, login};
use kingbus_harness::check::follow;
use kingbus_harness::load::{self, Load};
use kingbus_harness::matrix::Versions;
use kingbus_harness::mysqld::{REPL, Server, Version};
use kingbus_harness::replica_set::HaProxy;
use kingbus_harness::{binaries, binlog, wait};
use mysql::Conn;
use mysql::prelude::Queryable;

use super::assert_replicates;

const INSERT: &str = "INSERT INTO d.t (a) VALUES (REPEAT('x', 900))";

/// Each line is one session.
const SESSIONS: [&str; 9] = [
    "CREATE DATABASE d; CREATE TABLE d.t (id SERIAL, a TEXT); +; +",
    "SET gtid_domain_id = 7; +; SET gtid_seq_no = 1000; +; SET gtid_domain_id = 0; +",
    "FLUSH BINARY LOGS; SET server_id = 5; +; SET gtid_domain_id = 7; +",
    "SET GLOBAL log_bin_compress = ON; +; UPDATE d.t SET a = UPPER(a); SET GLOBAL log_bin_compress = OFF",
    "XA START 'a'; +; XA END 'a'; XA PREPARE 'a'; XA COMMIT 'a'",
    "XA START 'b'; +; XA END 'b'; XA PREPARE 'b'; XA ROLLBACK 'b'",
    "CREATE TABLE d.m ENGINE MyISAM SELECT * FROM d.t; DELETE FROM d.m LIMIT 1; FLUSH BINARY LOGS",
    "SET binlog_format = STATEMENT, @a = 1; INSERT INTO d.t (a) VALUES (@a + RAND())",
    "SET binlog_alter_two_phase = ON; ALTER TABLE d.t ADD b INT; CREATE SEQUENCE d.s; DO NEXTVAL(d.s); +",
];

pub(crate) fn dumps_equal_the_source(version: Version) {
    let stage = Stage::start("mariadb-dumps", 1, Versions::all(version), &[]);
    let (source, node) = (&stage.source, stage.node());
    let replica = Server::start_version(&stage.scratch, "replica", version, &[]);
    let ports = [source.port(), node.port()];
    follow(&replica, &ports[1..]);
    let mut starts = Vec::new();
    for (session, port) in SESSIONS.iter().zip(ports.iter().cycle()) {
        starts.push((source.binlog_end(), source.executed()));
        stage.run(
            &session
                .split("; ")
                .map(|one| if one == "+" { INSERT } else { one })
                .collect::<Vec<_>>(),
        );
        assert_replicates(source, &replica);
        replica.run(&[
            "STOP SLAVE",
            &format!("CHANGE MASTER TO MASTER_PORT = {port}"),
            "START SLAVE",
        ]);
    }

    let same_answer = |query: &str| {
        let [wanted, found] = ports.map(|port| {
            Conn::new(login(port, REPL))
                .and_then(|mut sql| sql.query_first::<Option<String>, _>(query))
                .expect(query)
                .flatten()
                .map(|gtids| gtids.parse::<GtidSet>().expect(query))
        });
        assert_eq!(wanted, found, "{query}");
    };
    same_answer("SELECT @@GLOBAL.gtid_binlog_pos");
    same_answer("SELECT @@GLOBAL.gtid_binlog_state");
    same_answer("SELECT BINLOG_GTID_POS('missing', 4)");
    for ((file, offset), position) in &starts {
        same_answer(&format!("SELECT BINLOG_GTID_POS('{file}', {offset})"));
        for start in [&offset.to_string(), position] {
            let [wanted, found] = ports.map(|port| {
                let to = stage.scratch.directory(&format!("{port}-{file}-{start}"));
                let output = Command::new(binaries::mysql_tool_of(version, "mysqlbinlog"))
                    .args([
                        "--no-defaults",
                        "-R",
                        "--raw",
                        "--to-last-log",
                        "-h127.0.0.1",
                        "-urepl",
                        "-prepl",
                    ])
                    .args([
                        "--skip-ssl",
                        &format!("--port={port}"),
                        &format!("--start-position={start}"),
                        file,
                    ])
                    .current_dir(&to)
                    .output()
                    .expect("it runs");
                (to, output.status)
            });
            // With --raw, it fails after a complete dump by GTID even on the source.
            assert_eq!(wanted.1, found.1, "{start}");
            assert!(binlog::assert_same(&wanted.0, &found.0) > 0);
        }
    }
    let to = stage.scratch.directory("dump");
    node.succeeds(&["dump", "--output-dir", &to.to_string_lossy()]);
    let [wanted, found] = [source.directory().join("data"), to]
        .map(|directory| fs::read(directory.join("binlog.000002")).expect("a file"));
    assert!(wanted == found, "the file is not byte-identical");

    let (file, offset) = source.binlog_end();
    let by_position = format!(
        "CHANGE MASTER TO MASTER_PORT = {}, MASTER_USE_GTID = no, MASTER_LOG_FILE = '{file}', \
         MASTER_LOG_POS = {offset}",
        node.port()
    );
    replica.run(&["STOP SLAVE", &by_position, "START SLAVE"]);
    source.run(&[INSERT, "FLUSH BINARY LOGS", INSERT]);
    assert_replicates(source, &replica);
    replica.run(&[
        "STOP SLAVE",
        "CHANGE MASTER TO MASTER_USE_GTID = slave_pos",
        "START SLAVE",
    ]);
    let heartbeats =
        || replica.row::<(String, u64)>("SHOW STATUS LIKE 'Slave_received_heartbeats'");
    let before = heartbeats();
    wait::until("a heartbeat arrives", || {
        (heartbeats() > before).then_some(())
    });
    source.run(&[INSERT]);
    assert_replicates(source, &replica);
}

pub(crate) fn killed_leader_loses_nothing(version: Version) {
    let mut stage = Stage::start("mariadb-leader", 3, Versions::all(version), &[]);
    let Stage {
        cluster,
        source,
        scratch,
    } = &mut stage;
    source.semi_sync_on();
    cluster.nodes[0].wait_output(&["status"], "AFTER_SYNC");
    source.run(&["SET GLOBAL rpl_semi_sync_master_wait_point = AFTER_SYNC"]);
    let haproxy = HaProxy::start_for_replicas(scratch, &cluster.nodes);
    let replica = Server::start_version(
        scratch,
        "replica",
        version,
        &["--rpl-semi-sync-slave-enabled"],
    );
    follow(&replica, &[haproxy.port()]);
    load::prepare(source);
    let load = Load::start(source, 0, 4, Duration::from_millis(10));
    for node in 0..3 {
        load.longest();
        cluster.nodes[node].kill();
        cluster.leader_other_than(node);
        load.longest();
        cluster.start_all();
        cluster.wait_serving();
    }
    let unacknowledged =
        source.row::<(String, u64)>("SHOW STATUS LIKE 'Rpl_semi_sync_master_no_tx'");
    assert_eq!(unacknowledged.expect("a counter").1, 0);
    let leader = cluster.leader();
    cluster.nodes[leader].kill();
    source.kill();
    let committed = load.stop();
    wait::until("the replica has every commit", || {
        committed.is_subset(&load::rows(&replica)).then_some(())
    });
    source.resume();
    source.run(&["DELETE FROM load_.rows_ LIMIT 1"]);
    assert_replicates(source, &replica);
}
