//! Takes canal, Maxwell, Flink CDC and go-mysql through the life of one cluster. The scenarios share
//! their servers, and each continues from the state that the previous one left.

mod results;
mod stage;

use std::thread::sleep;
use std::time::{Instant, UNIX_EPOCH};

use kingbus_harness::cdc::{self, READER, login};
use kingbus_harness::cdc_tools::Tool::{Canal, Flink, GoMysql, Maxwell};
use kingbus_harness::cdc_tools::{Start, Tool};
use kingbus_harness::check::{follow, wait_same_executed};
use kingbus_harness::mysqld::Version;
use kingbus_harness::wait::seconds;
use mysql::Conn;
use mysql::prelude::Queryable;

use self::stage::{CANDIDATE, REPLICA, Reader, Stage};

/// The pinned canal, Maxwell and Flink CDC cannot read MySQL 8.4, so it would have no control.
const SOURCES: [Version; 2] = [Version::V8_0, Version::Maria10_11];

const ALL: &[Tool] = &Tool::ALL;

/// How far canal goes back when its server's address changes.
const CANAL_FALLBACK_S: u64 = 60;

/// Returns a table for each source. `only` is a part of a tool's name, or a package of `ci/servers`.
pub(crate) fn tables(only: &str) -> String {
    let mut tables = String::new();
    for version in SOURCES {
        let mut tools = ALL.to_vec();
        tools.retain(|tool| tool.name().contains(only) || version.package() == only);
        if !tools.is_empty() {
            let mut stage = Stage::start(version, tools);
            play(&mut stage);
            let table = stage.table();
            let is_repeated = |line: &&str| line.starts_with("| ") && tables.contains(*line);
            let lines = table.split_inclusive('\n');
            tables += &String::from_iter(lines.filter(|line| !is_repeated(line)));
        }
    }
    tables
}

fn play(stage: &mut Stage) {
    let mut running = first_starts(stage);
    let first_rows = Instant::now();
    replica_as_query_server(stage, &mut running);
    snapshot_and_restart(stage);
    cdc::set_query_server(stage.node(), &["--source"]);
    sleep(seconds(CANAL_FALLBACK_S).saturating_sub(first_rows.elapsed()));
    move_to_the_node(
        stage,
        "Move from the source, default settings",
        &Start::Default,
    );
    move_to_the_node(
        stage,
        "Move from the source, by GTID",
        &stage.current_gtids(),
    );
    running.retain(|reader| !reader.is_control);
    switchover(stage, &mut running);
    manual_promotion(stage, &mut running);
}

/// Returns readers by position and by GTID, which keep running.
fn first_starts(stage: &mut Stage) -> Vec<Reader> {
    let mut running = stage.launch(ALL, &Start::Default);
    let mut latest = stage.launch(&[Flink, GoMysql], &Start::Latest);
    stage.check(
        "Default start on a store that began with `--after latest`, before any transaction",
        &mut running,
    );
    stage.check("The same without a snapshot", &mut latest);
    drop(latest);
    new_start(stage, "Default start later in that file");

    let mut by_gtid = stage.launch(ALL, &stage.current_gtids());
    stage.check("Start by GTID", &mut by_gtid);
    running.extend(by_gtid.into_iter().filter(|reader| !reader.has_failed));
    running
}

fn new_start(stage: &mut Stage, scenario: &'static str) {
    let mut readers = stage.launch(ALL, &Start::Default);
    stage.check(scenario, &mut readers);
}

fn replica_as_query_server(stage: &mut Stage, running: &mut [Reader]) {
    let port = stage.set.port(REPLICA).to_string();
    cdc::set_query_server(stage.node(), &["--host", "127.0.0.1", "--port", &port]);
    stage.source().run(&["ALTER TABLE shop.items ADD note INT"]);
    stage.check("New query server, then DDL", running);

    delay_replica(stage, 2);
    stage
        .source()
        .run(&["ALTER TABLE shop.items MODIFY name VARCHAR(20) AFTER state"]);
    stage.check("Lagging query server: DDL that reorders columns", running);
}

fn snapshot_and_restart(stage: &mut Stage) {
    let mut readers = stage.prepare(ALL, &Start::Default);
    stage.spawn_under_writes(&mut readers);
    let (canal, mut readers): (Vec<_>, Vec<_>) = readers
        .into_iter()
        .partition(|reader| reader.job.tool == Canal);
    stage.bootstrap(&mut readers);
    stage.check(
        "Lagging query server: snapshot or bootstrap under writes",
        &mut readers,
    );
    readers.extend(canal);

    // The checkpoints are still ahead of the query server when the tools are back. The delay stays
    // below the 25 s after which a statement fails.
    delay_replica(stage, 21);
    stage.stop(&mut readers);
    stage.write();
    stage.spawn(&mut readers);
    delay_replica(stage, 0);
    stage.check("Lagging query server: restart", &mut readers);
}

fn delay_replica(stage: &Stage, delay_s: u64) {
    let change = format!("CHANGE MASTER TO MASTER_DELAY = {delay_s}");
    stage.set.servers[REPLICA].run(&["STOP SLAVE", &change, "START SLAVE"]);
}

/// Follows docs/guides/cdc-tools.md. The controls restart on the source.
fn move_to_the_node(stage: &mut Stage, scenario: &'static str, start: &Start) {
    let mut readers = stage.prepare(ALL, start);
    for reader in &mut readers {
        reader.job.port = stage.source().port();
        reader.job.store_port = stage.source().port();
    }
    // One Maxwell must not capture the schema while the other is creating its database.
    let (controls, moved) = readers.split_at_mut(stage.tool_count());
    stage.spawn(controls);
    stage.spawn(moved);
    stage.stop(&mut readers);
    stage.write();

    let mut node = Conn::new(login(stage.node().port(), READER)).expect("a login");
    let server_id: u32 = node
        .query_first("SELECT @@server_id")
        .expect("a result")
        .expect("a row");
    for reader in readers.iter_mut().filter(|reader| !reader.is_control) {
        reader.job.port = stage.node().port();
        if reader.job.tool == Maxwell && *start == Start::Default && !reader.has_failed {
            for table in ["positions", "schemas"] {
                stage.source().run(&[&format!(
                    "UPDATE {}.{table} SET server_id = {server_id} WHERE server_id = @@server_id",
                    reader.job.database()
                )]);
            }
        }
    }
    stage.spawn(&mut readers);
    stage.check(scenario, &mut readers);
}

fn switchover(stage: &mut Stage, running: &mut [Reader]) {
    for server in &stage.set.servers[CANDIDATE..] {
        wait_same_executed(stage.source(), server);
        server.run_translated(&["STOP REPLICA"]);
        follow(server, &stage.set.cluster.ports());
    }
    stage.set.add_candidate(CANDIDATE);
    stage.set.wait_ready(CANDIDATE);
    stage
        .set
        .succeeds(&["switchover", &stage.set.address(CANDIDATE)]);
    stage.set.wait_source(CANDIDATE);
    new_start(stage, "Default start after a switchover");
    stage.check("Running through the switchover (no control)", running);
}

/// Without `FLUSH BINARY LOGS`, the new source's file has a gap on the node.
fn manual_promotion(stage: &mut Stage, running: &mut [Reader]) {
    // Events have whole seconds.
    sleep(seconds(2));
    let before = Start::Time(UNIX_EPOCH.elapsed().expect("a time").as_millis());
    let mut early = stage.prepare(&[Canal, Flink], &before);
    let mut late = stage.prepare(&[Canal, Flink], &before);
    sleep(seconds(2));
    stage.write();

    let promoted = &stage.set.servers[REPLICA];
    stage.source().run(&["SET GLOBAL read_only = ON"]);
    wait_same_executed(stage.source(), promoted);
    promoted.run_translated(&[
        "STOP REPLICA",
        "RESET REPLICA ALL",
        "SET GLOBAL read_only = OFF",
    ]);
    stage.set.set_source(REPLICA);
    stage.set.wait_source(REPLICA);
    for control in early
        .iter_mut()
        .chain(&mut late)
        .filter(|reader| reader.is_control)
    {
        control.job.port = promoted.port();
    }

    stage.spawn(&mut early);
    new_start(stage, "Default start after a manual promotion");
    stage.check("Running through the promotion (no control)", running);
    stage.check(
        "Start at a time before the promotion, before any transaction",
        &mut early,
    );
    drop(early);
    stage.spawn(&mut late);
    stage.check("The same after new transactions", &mut late);
}
