//! Tests replacing the source: automatic failover, switchover by an operator, and promotion by an
//! external tool. Replicas of kingbus never need reconfiguring.

use std::fs;
use std::time::Instant;

use kingbus_tests::check::{assert_same_data, follow, wait_row, wait_same_executed};
use kingbus_tests::load::{self, Load};
use kingbus_tests::mysqld::{REPL, Server};
use kingbus_tests::standby::{
    PAUSE, add, fail_over, source, stage, wait_candidates_output, wait_commit,
};
use kingbus_tests::wait::{self, seconds};
use kingbus_tests::{dns, ports};

#[test]
fn standby_takes_over_from_a_dead_source_and_nothing_is_lost() {
    let (mut stage, standby) = stage("successor");
    add(&stage, &standby);
    fail_over(&mut stage, &standby);

    // The old source returns and receives a write.
    stage.source.resume();
    stage.source.run(&["CREATE DATABASE alone_"]);
    wait_candidates_output(
        &stage,
        "it has transactions that the store lacks, and lacks others",
    );
    let found = wait::until("it is told of", seconds(10), || {
        let found = stage.cluster.nodes[0].alerts()?;
        (!found.is_empty()).then_some(found)
    });
    assert_eq!(found, [("candidate-diverged".to_owned(), None)]);
    assert_same_data(&standby, &stage.replica);
}

#[test]
fn operators_and_others_choose_the_next_source_without_a_loss() {
    let (stage, standby) = stage("switched");
    add(&stage, &standby);
    wait_candidates_output(&stage, "it has everything and is read-only");
    let plan = source(&stage, &["switch", "--dry-run"]);
    assert!(plan.contains("is made writable"), "{plan}");
    let read_only = |server: &Server| server.row::<bool>("SELECT @@GLOBAL.read_only");
    assert_eq!(read_only(&standby), Some(true), "a dry run changes nothing");

    let load = Load::start(&stage.source, 1, 4, PAUSE);
    wait::until("commits", seconds(30), || {
        (load.committed() > 200).then_some(())
    });
    let start = Instant::now();
    let text = source(&stage, &["switch"]);
    let next = format!("127.0.0.1:{}", standby.port());
    assert!(text.contains(&next), "{text}");
    let took = wait_commit(&standby, 1, start);
    eprintln!("a planned switch took {took:?}");
    let committed = load.stop();
    assert_eq!(read_only(&stage.source), Some(true));
    let lost = committed.difference(&load::rows(&standby)).count();
    assert_eq!(
        lost, 0,
        "commits that clients saw are not on the next source"
    );
    wait_same_executed(&standby, &stage.replica, seconds(30));

    // The old source now replicates from the cluster, and is then promoted again externally.
    source(&stage, &["failover", "--after", "1s"]);
    let waits = "SELECT @@GLOBAL.rpl_semi_sync_source_enabled";
    assert_eq!(standby.row(waits), Some(true), "commits wait as before");
    stage
        .source
        .run(&["SET GLOBAL rpl_semi_sync_source_enabled = OFF"]);
    follow(&stage.source, &stage.cluster.ports());
    wait_same_executed(&standby, &stage.source, seconds(30));
    standby.run(&["SET GLOBAL super_read_only = ON"]);
    wait_same_executed(&standby, &stage.source, seconds(30));
    stage.source.run(&[
        "STOP REPLICA",
        "RESET REPLICA ALL",
        "SET GLOBAL super_read_only = OFF",
        "SET GLOBAL read_only = OFF",
    ]);
    let start = Instant::now();
    wait_commit(&stage.source, 2, start);
    let row = "SELECT COUNT(*) FROM load_.rows_ WHERE worker = 1000 AND number = 2";
    wait_row(&stage.replica, row, start, seconds(40));
    stage.cluster.wait_source("streaming", seconds(10));
    wait_same_executed(&stage.source, &stage.replica, seconds(30));
    assert_same_data(&stage.source, &stage.replica);
}

#[test]
fn candidate_of_srv_records_catches_up_and_takes_over_behind_a_slow_hook() {
    const SERVICE: &str = "_mysql._tcp.shop.test";
    let (mut stage, standby) = stage("srv");
    let (port, calls) = (ports::free(), stage.scratch.path().join("hook.txt"));
    let hook = format!(
        "echo $KINGBUS_EVENT >>{}; [ $KINGBUS_EVENT = after ] || sleep 6",
        calls.display()
    );
    for node in &mut stage.cluster.nodes {
        let text = fs::read_to_string(node.config()).expect("a configuration");
        let text =
            format!("name_servers = ['127.0.0.1:{port}']\n{text}\n[hooks]\ncommand = '{hook}'\n");
        fs::write(node.config(), text).expect("written");
        node.process().hang_up();
        wait::until("the node knows the name server", seconds(10), || {
            node.log().contains("was read again").then_some(())
        });
    }
    // Too many records for one UDP datagram, and for the candidate list.
    let many: Vec<(u16, u16)> = (0..30).map(|at| (ports::free(), at)).collect();
    let names = dns::serve(&stage.scratch, port, SERVICE, &many);
    source(&stage, &["add", "--host", SERVICE, "--user", REPL]);
    wait_candidates_output(&stage, "which name 15 of these servers");
    wait_candidates_output(&stage, &format!("localhost:{}", many[0].0));
    drop(names);
    let names = dns::serve(&stage.scratch, port, SERVICE, &[(standby.port(), 7)]);
    wait_candidates_output(&stage, "which name 1 of these servers");

    // The candidates remain when the SRV records disappear.
    drop(names);
    let _names = dns::serve(&stage.scratch, port, SERVICE, &[]);
    standby.run(&["STOP REPLICA"]);
    wait_commit(&stage.source, 1, Instant::now());
    wait_candidates_output(&stage, "no SRV record has this name");
    wait_candidates_output(&stage, "it lacks");
    let text = source(&stage, &["switch"]);
    assert!(
        text.contains(&format!("localhost:{}", standby.port())),
        "{text}"
    );
    wait_commit(&standby, 2, Instant::now());
    wait_same_executed(&standby, &stage.replica, seconds(30));
    assert_same_data(&standby, &stage.replica);
    // A new leader runs the hook again and issues its own action.
    let leader = &stage.cluster.nodes[stage.cluster.leader()];
    assert!(
        leader
            .log()
            .matches("gets from this node what it lacks")
            .count()
            <= 1
    );
    assert!(
        fs::read_to_string(calls)
            .expect("the hook ran")
            .ends_with("before\nafter\n")
    );

    source(&stage, &["remove", SERVICE]);
    wait::until("its servers go with it", seconds(20), || {
        (!source(&stage, &["candidates"]).contains("localhost")).then_some(())
    });
}
