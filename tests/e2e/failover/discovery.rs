//! Tests candidates from SRV records, and following a server that another tool has promoted.

use std::fs;

use kingbus_harness::check::{assert_same_data, wait_same_executed};
use kingbus_harness::matrix::Versions;
use kingbus_harness::mysqld::{REPL, Version};
use kingbus_harness::replica_set::{Layout, ReplicaSet};
use kingbus_harness::{dns, ports, wait};

use super::{assert_contains, wait_writer, write};

const SERVICE: &str = "_mysql._tcp.shop.test";

#[test]
fn slow_srv_candidate_takes_over_and_an_external_promotion_is_followed() {
    let layout = Layout {
        versions: Versions::all(Version::V8_4),
        ..Layout::PAIR
    };
    let mut set = ReplicaSet::start("discovery", layout);
    set.succeeds(&["candidates", "remove", &set.address(1)]);
    let (port, calls) = (ports::free(), set.scratch.path().join("calls"));
    // The hook takes longer than a request may.
    let hook = format!(
        "echo $KINGBUS_EVENT >>{}; [ $KINGBUS_EVENT = after ] || sleep 6",
        calls.display()
    );
    set.reconfigure(
        &format!("name_servers = ['127.0.0.1:{port}']"),
        &format!("[hooks]\ncommand = '{hook}'"),
    );
    let (first, second) = (&set.servers[0], &set.servers[1]);

    // Too many records for one UDP datagram, and for the candidate list.
    let many: Vec<(u16, u16)> = (0..30).map(|at| (ports::free(), at)).collect();
    let names = dns::serve(&set.scratch, port, SERVICE, &many);
    set.succeeds(&["candidates", "add", SERVICE, "--user", REPL]);
    wait_listed(&set, "which list 15 of these servers");
    assert_contains(
        &set.succeeds(&["candidates"]),
        &[&format!("localhost:{}", many[0].0)],
    );
    drop(names);
    let names = dns::serve(&set.scratch, port, SERVICE, &[(second.port(), 7)]);
    wait_listed(&set, "which list 1 of these servers");

    // The candidate remains when its record disappears, and catches up although it was stopped.
    drop(names);
    let _names = dns::serve(&set.scratch, port, SERVICE, &[]);
    second.run_translated(&["STOP REPLICA"]);
    write(first);
    wait_listed(&set, "no SRV record");
    wait_listed(&set, "lagging");
    let text = set.succeeds(&["switchover", "--attach-old-source"]);
    assert_contains(&text, &[&format!("localhost:{}", second.port())]);
    assert_eq!(
        fs::read_to_string(&calls).expect("the hook ran"),
        "before\nafter\n"
    );
    write(second);
    set.wait_ready(0);
    wait_same_executed(second, first);
    assert_same_data(second, first);

    set.succeeds(&["failover", "enable", "--after", "1s"]);
    second.run(&["SET GLOBAL super_read_only = ON"]);
    first.run_translated(&[
        "STOP REPLICA",
        "RESET REPLICA ALL",
        "SET GLOBAL read_only = OFF",
    ]);
    write(first);
    set.wait_source(0);
    wait_writer(&set, Some(0));
    set.cluster.wait_executed(&first.executed());

    set.succeeds(&["candidates", "remove", SERVICE]);
    wait::until("its servers are removed with it", || {
        (!set
            .succeeds(&["candidates", "--json"])
            .contains("localhost"))
        .then_some(())
    });
}

fn wait_listed(set: &ReplicaSet, part: &str) {
    set.wait_status(&format!("a candidate's state is: {part}"), |status| {
        status["source"]["succession"]["candidates"]
            .to_string()
            .contains(part)
            .then_some(())
    });
}
