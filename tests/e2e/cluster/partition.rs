//! Tests that replicas fail over from a partitioned or frozen node to an up-to-date one.

use std::time::{Duration, Instant};

use kingbus_harness::check::{assert_same_data, wait_row, wait_same_executed};
use kingbus_harness::failover::attach_replica;
use kingbus_harness::kingbus::Cluster;
use kingbus_harness::matrix::Versions;
use kingbus_harness::mysqld::Version::{V8_0, V8_4};
use kingbus_harness::proxy::Mode;
use kingbus_harness::scratch::Scratch;
use kingbus_harness::topology::Topology;
use kingbus_harness::{load, wait};

/// Maximum time from the fault until a row committed after it reaches the replica, on an idle machine.
const BOUND: Duration = Duration::from_secs(6);

#[derive(Clone, Copy, Debug)]
enum Fault {
    Frozen,
    Cut,
}

fn begin(stage: &mut Topology, at: usize, fault: Fault) {
    match fault {
        Fault::Frozen => stage.cluster.nodes[at].process().freeze(),
        Fault::Cut => stage.cluster.set_links(at, Mode::Blackhole),
    }
}

fn end(stage: &mut Topology, at: usize, fault: Fault) {
    match fault {
        Fault::Frozen => stage.cluster.nodes[at].process().thaw(),
        Fault::Cut => stage.cluster.set_links(at, Mode::Pass),
    }
}

#[test]
fn a_frozen_or_cut_off_node_loses_its_replica() {
    // The replica needs asynchronous connection failover.
    let versions = Versions::all(V8_4).replica_min(V8_0);
    let scratch = Scratch::new("cut");
    let cluster = Cluster::start_with_links(&scratch, 3);
    let source = versions.start_source(&scratch, &[]);
    let port = source.port();
    let mut stage = Topology::with_replica(scratch, cluster, source, port, versions.replica());
    load::prepare(&stage.source);
    stage
        .source
        .run(&["CREATE TABLE load_.faults (number BIGINT PRIMARY KEY)"]);

    for (number, (fault, leads)) in [
        (Fault::Cut, false),
        (Fault::Cut, true),
        (Fault::Frozen, false),
        (Fault::Frozen, true),
    ]
    .into_iter()
    .enumerate()
    {
        let leader = stage.cluster.leader();
        let at = if leads { leader } else { (leader + 1) % 3 };
        attach_replica(&stage.replica, stage.cluster.nodes[at].port());
        let start = Instant::now();
        begin(&mut stage, at, fault);
        stage
            .source
            .run(&[&format!("INSERT INTO load_.faults VALUES ({number})")]);
        let count = format!("SELECT COUNT(*) FROM load_.faults WHERE number = {number}");
        let after = wait_row(&stage.replica, &count, start);
        wait::assert_fast(&format!("{fault:?}, leader {leads}"), after, BOUND);
        if matches!(fault, Fault::Cut) {
            wait::until("the node that is cut off stops serving", || {
                (!stage.cluster.nodes[at].serves()).then_some(())
            });
        }
        if leads {
            stage.cluster.leader_other_than(at);
        }
        let before = stage.source_connection();
        end(&mut stage, at, fault);
        stage.cluster.wait_serving();
        // A former leader must not take over the source connection from the current one.
        stage.assert_undisturbed(&before);
    }
    wait_same_executed(&stage.source, &stage.replica);
    assert_same_data(&stage.source, &stage.replica);
}
