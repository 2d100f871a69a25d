//! Tests how a cluster reports replicas that disconnect.

use kingbus_api::dump::DumpRequest;
use kingbus_api::refusal::ErrorCode;
use kingbus_base::types::ReplicaId;
use kingbus_binlog::gtid::Uuid;
use kingbus_node::io::{AdminEffect, AdminInput, Input, ReplicaInput};

use crate::slow_leader_disk::serving_cluster;
use crate::support::nodes::Cluster;

const SERVER_ID: u32 = 77;
const CONNECTION: ReplicaId = ReplicaId(1);

fn connect(cluster: &mut Cluster, node: u64) {
    let request = DumpRequest {
        place: None,
        by_gtid: true,
        uuid: Some(Uuid([77; 16])),
        server_id: SERVER_ID,
        non_block: false,
        ..DumpRequest::from_file("repl@10.0.0.9:4000", "")
    };
    let replica = CONNECTION;
    let dump = Input::Replica(ReplicaInput::Dump { replica, request });
    cluster.tell(node, dump);
    cluster.wait(15_000);
    assert_eq!(cluster.status(node).replicas.len(), 1);
}

fn disconnect(cluster: &mut Cluster, node: u64) {
    let replica = CONNECTION;
    let closed = Input::Replica(ReplicaInput::Closed { replica });
    cluster.tell(node, closed);
}

/// Asserts whether every running node lists the replica as disconnected, and has the alert.
#[track_caller]
fn assert_reported(cluster: &mut Cluster, is_listed: bool, has_alert: bool) {
    let nodes: Vec<u64> = cluster.machines.keys().copied().collect();
    for node in nodes {
        let status = cluster.status(node);
        let mut listed = status.disconnected_replicas.iter();
        let mut alerts = status.alerts.iter();
        let reported = (
            listed.any(|replica| replica.server_id == SERVER_ID),
            alerts.any(|alert| alert.name == "replica-disconnected"),
        );
        assert_eq!(reported, (is_listed, has_alert), "node {node}");
    }
}

fn forget(cluster: &mut Cluster, node: u64) -> Result<(), ErrorCode> {
    let (token, server_id) = (2, SERVER_ID);
    let request = AdminInput::ForgetReplica { token, server_id };
    match cluster.ask(node, request) {
        AdminEffect::Done { .. } => Ok(()),
        AdminEffect::Refused { refusal, .. } => Err(refusal.code),
        other => panic!("{other:?}"),
    }
}

#[test]
fn replica_that_moves_to_another_node_raises_no_alert() {
    let mut cluster = serving_cluster();
    cluster.wait(2_000);
    let (first, second) = cluster.roles();
    connect(&mut cluster, first);
    cluster.machines.remove(&first);
    cluster.wait(30_000);
    assert_reported(&mut cluster, true, false);
    connect(&mut cluster, second);
    cluster.wait(60_000);
    assert_reported(&mut cluster, false, false);
    assert_eq!(forget(&mut cluster, second), Err(ErrorCode::NotFound));
}

#[test]
fn alert_survives_an_election_and_is_forgotten_on_all_nodes() {
    let mut cluster = serving_cluster();
    cluster.wait(2_000);
    let (_, follower) = cluster.roles();
    connect(&mut cluster, follower);
    disconnect(&mut cluster, follower);
    cluster.wait(65_000);
    assert_reported(&mut cluster, true, true);
    cluster.ask(follower, AdminInput::TransferLeadership { token: 3 });
    cluster.wait(5_000);
    assert_reported(&mut cluster, true, true);

    // This node misses the request.
    let (_, away) = cluster.roles();
    let machine = cluster.machines.remove(&away).expect("it runs");
    let follower = away % 3 + 1;
    assert_eq!(forget(&mut cluster, follower), Ok(()));
    cluster.machines.insert(away, machine);
    cluster.wait(3_000);
    assert_reported(&mut cluster, false, false);
}

#[test]
fn node_that_never_saw_the_replica_learns_of_it_from_the_leader() {
    let mut cluster = serving_cluster();
    cluster.wait(2_000);
    let (leader, away) = cluster.roles();
    let machine = cluster.machines.remove(&away).expect("it runs");
    connect(&mut cluster, leader);
    disconnect(&mut cluster, leader);
    cluster.wait(65_000);
    cluster.machines.insert(away, machine);
    cluster.wait(3_000);
    assert_reported(&mut cluster, true, true);
}
