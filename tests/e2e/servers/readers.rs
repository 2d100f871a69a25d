//! Tests how applications find a replica that is fresh enough to read from.

use kingbus_harness::check::follow;
use kingbus_harness::mysqld::{REPL, Server, Version};
use kingbus_harness::replica_set::HaProxy;
use kingbus_harness::wait;

use super::{address, pair};

#[test]
fn haproxy_sends_reads_to_a_candidate_only_while_it_keeps_up() {
    let (set, _) = pair("readers", Version::V8_4);
    let (source, replica, node) = (&set.servers[0], &set.servers[1], &set.cluster.nodes[0]);
    let haproxy = HaProxy::start(&set);
    let answers = |query: &str, body: &str| {
        let path = format!("/reader/{}{query}", address(replica));
        wait::until(body, || {
            node.request("GET", &path, "")
                .filter(|response| response.body.starts_with(body))
        });
    };
    haproxy.read_from(replica);

    replica.run_translated(&["STOP REPLICA SQL_THREAD"]);
    haproxy.read_from(source);
    answers("", "not in service");
    node.wait_output(&["status"], "applier is stopped");

    replica.run_translated(&[
        "CHANGE REPLICATION SOURCE TO SOURCE_DELAY = 600",
        "START REPLICA",
    ]);
    source.run(&["DELETE FROM shop.items"]);
    answers("?max_lag=1s", "lagging");
    answers("?max_lag=1h", "reader");
    assert_eq!(node.call("GET", "/reader/db:1?max_lag=soon", "").code, 400);
}

#[test]
fn slow_named_stream_has_its_own_writer_and_readers() {
    let (mut set, mut operator) = pair("readers-stream", Version::V8_4);
    let servers = ["sales", "sales-replica"].map(|name| Server::start(&set.scratch, name, &[]));
    operator.export("KINGBUS_SOURCE_PASSWORD", REPL);
    servers[0].run(&["CREATE USER app"]);
    follow(&servers[1], &[servers[0].port()]);
    let [source, replica] = servers.each_ref().map(address);
    operator
        .run(&format!(
            "source prepare --host {source} --replica {replica}"
        ))
        .expect(0, "");
    operator
        .run(&format!("streams add sales --host {source} --user kingbus"))
        .expect(0, "");
    set.cluster.nodes[0].wait_stream_executed("sales", &servers[0].executed());
    operator.export("KINGBUS_USER_PASSWORD", REPL);
    operator.run("users add sales --stream sales").expect(0, "");
    let attach =
        format!("replicas attach {replica} --stream sales --candidate --replication-user sales");
    operator.export("KINGBUS_REPLICAS_PASSWORD", REPL);
    operator.run(&attach).expect(0, "replicates from kingbus");
    operator
        .run(&format!("replicas compare {replica} --stream sales"))
        .expect(0, "");

    set.servers = servers.into();
    let haproxy = HaProxy::start_for_stream(&set, "sales");
    haproxy.connect_to(&set.servers[0]);
    haproxy.read_from(&set.servers[1]);
}
