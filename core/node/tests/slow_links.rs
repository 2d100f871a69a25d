//! Tests how a cluster tells slow, congested and stuck links apart.

use kingbus_api::dump::DumpRequest;
use kingbus_base::types::{Epoch, Index, NodeId, ReplicaId};
use kingbus_fixtures::binlog::UUID;
use kingbus_log::chunk::Part;
use kingbus_log::state::catalog::Start;
use kingbus_node::envelope::Envelope;
use kingbus_node::io::{
    AdminInput, Event, Input, PeerInput, ReplicaInput, SourceEffect, SourceInput,
};
use kingbus_node::links::{BulkOrder, LinkState};

use crate::slow_leader_disk::Following;
use crate::support::nodes::Cluster;
use crate::support::upstream;

const LONG_BYTES: u32 = 100 << 10;

/// Returns a cluster and its leader, whose data connections are holding a long append for each
/// follower.
fn with_appends_in_transit() -> (Cluster, u64) {
    let mut following = Following::new();
    following.cluster.held_from = Some(following.leader);
    following.commit(1, LONG_BYTES);
    (following.cluster, following.leader)
}

/// Lets time pass while all links are in this state.
fn wait_with(cluster: &mut Cluster, ms: u64, state: LinkState) {
    for _ in 0..ms / 100 {
        for (id, peer) in [(1, 2), (1, 3), (2, 1), (2, 3), (3, 1), (3, 2)] {
            let state = LinkState {
                peer: NodeId(peer),
                ..state
            };
            cluster.tell(id, Input::Peer(PeerInput::Link(state)));
        }
        cluster.wait(100);
    }
}

fn slow() -> LinkState {
    LinkState {
        is_receiving: true,
        slow_bytes_s: Some(125_000),
        ..LinkState::default()
    }
}

fn congested() -> LinkState {
    LinkState {
        queueing_ms: 500,
        grace_ms: 2_000,
        ..LinkState::default()
    }
}

fn alerts(cluster: &mut Cluster, id: u64) -> Vec<String> {
    let all = cluster.status(id).alerts.into_iter();
    all.filter(|alert| alert.name == "slow-link")
        .map(|alert| alert.text)
        .collect()
}

fn copies_in_transit(cluster: &Cluster) -> usize {
    cluster
        .held
        .iter()
        .filter_map(Envelope::last_appended)
        .count()
}

#[test]
fn slow_link_keeps_its_leader_and_is_named_at_both_ends() {
    let (mut cluster, leader) = with_appends_in_transit();
    let follower = leader % 3 + 1;
    wait_with(&mut cluster, 20_000, slow());
    assert_eq!(cluster.roles().0, leader);
    assert!(cluster.held.len() < 70, "empty appends back off");
    for (id, peer) in [(leader, follower), (follower, leader)] {
        let texts = alerts(&mut cluster, id);
        let name = format!("node {peer} (n{peer})");
        assert!(texts.iter().any(|text| text.contains(&name)), "{texts:?}");
    }
    cluster.held_from = None;
    cluster.wait(8_000);
    assert!(alerts(&mut cluster, leader).is_empty());
}

#[test]
fn probe_is_repeated_only_if_it_was_lost() {
    let (mut cluster, leader) = with_appends_in_transit();
    cluster.held.clear();
    for peer in (1..=3).filter(|id| *id != leader) {
        cluster.tell(leader, Input::Peer(PeerInput::Unreachable(NodeId(peer))));
    }
    wait_with(&mut cluster, 5_000, slow());
    assert_eq!(copies_in_transit(&cluster), 2);
    cluster.held_from = None;
    wait_with(&mut cluster, 1_500, slow());
    let status = cluster.status(leader);
    assert_eq!((status.leader, status.commit), (Some(leader), status.last));
}

#[test]
fn leader_whose_data_is_stuck_is_replaced_within_an_election_timeout() {
    let (mut cluster, leader) = with_appends_in_transit();
    cluster.wait(1_000);
    assert_ne!(cluster.roles().0, leader);
}

#[test]
fn dead_leader_is_replaced_while_its_data_still_arrives() {
    let (mut cluster, leader) = with_appends_in_transit();
    wait_with(&mut cluster, 2_000, slow());
    cluster.machines.remove(&leader);
    wait_with(&mut cluster, 1_000, slow());
    let successor = cluster.status(leader % 3 + 1).leader;
    assert!(successor.is_some_and(|id| id != leader));
}

#[test]
fn congestion_extends_the_timeouts_by_the_grace_period() {
    let mut cluster = Cluster::founded();
    let (leader, _) = cluster.roles();
    wait_with(&mut cluster, 5_000, congested());
    cluster.distance = 10_000;
    for (ms, expected) in [(2_000, Some(leader)), (1_200, None)] {
        wait_with(&mut cluster, ms, congested());
        assert_eq!([1, 2, 3].map(|id| cluster.status(id).leader), [expected; 3]);
    }
}

#[test]
fn grace_period_ends_when_the_connections_close() {
    let mut cluster = Cluster::founded();
    let (leader, follower) = cluster.roles();
    cluster.machines.remove(&leader);
    wait_with(&mut cluster, 500, congested());
    wait_with(&mut cluster, 500, LinkState::default());
    assert_ne!(cluster.status(follower).leader, Some(leader));
}

#[test]
fn leader_connects_to_the_source_despite_a_long_round_trip() {
    let mut cluster = Cluster::founded();
    let (leader, _) = cluster.roles();
    cluster.distance = 15;
    let definition = Some(upstream::definition("db1", Start::Earliest));
    cluster.tell(
        leader,
        Input::Admin(AdminInput::SetSource {
            token: 1,
            definition,
        }),
    );
    cluster.wait(2_000);
    let mut effects = cluster.machines[&leader].for_source.iter();
    assert!(effects.any(|effect| matches!(effect, SourceEffect::Connect { .. })));
}

#[test]
fn follower_on_a_slow_link_serves_until_it_is_missing_a_transaction() {
    let mut following = Following::new();
    let follower = following.leader % 3 + 1;
    following.cluster.held_from = Some(following.leader);
    following.cluster.held_only_to = Some(follower);
    following.send(Part::First, 1, LONG_BYTES);
    wait_with(&mut following.cluster, 15_000, slow());
    assert!(following.cluster.status(follower).serving);
    following.send(Part::Last, 1, LONG_BYTES);
    wait_with(&mut following.cluster, 15_000, slow());
    assert!(!following.cluster.status(follower).serving);
}

#[test]
fn short_appends_stay_on_the_bulk_connection_while_it_queues() {
    let (mut cluster, _) = with_appends_in_transit();
    let mut heartbeat = cluster.held.remove(0);
    heartbeat.message.msg_type = raft::eraftpb::MessageType::MsgHeartbeat;
    let mut order = BulkOrder::default();
    order.observe(&heartbeat);
    order.sent(Index(100), true);
    order.sent(Index(101), false);
    let is_clear = [99, 99, 100, 101].map(|commit| {
        heartbeat.message.commit = commit;
        order.observe(&heartbeat);
        order.is_clear()
    });
    assert_eq!(is_clear, [false, false, false, true]);
}

/// Answers the leader's probes of the source late for a while, and returns whether it has asked a
/// follower to measure its own latency.
fn looks_for_a_closer_node(following: Following, state: LinkState) -> bool {
    let Following {
        mut cluster,
        leader,
        ..
    } = following;
    for _ in 0..5 {
        wait_with(&mut cluster, 5_200, state);
        let probed = SourceInput::Probed {
            epoch: Epoch(1),
            facts: upstream::empty(UUID),
        };
        cluster.tell(leader, Input::Source(probed));
    }
    let mut effects = cluster.machines[&(leader % 3 + 1)].for_source.iter();
    effects.any(|effect| matches!(effect, SourceEffect::Probe { .. }))
}

#[test]
fn queueing_is_not_taken_for_distance_to_the_source() {
    assert!(looks_for_a_closer_node(
        Following::new(),
        LinkState::default()
    ));
    assert!(!looks_for_a_closer_node(Following::new(), congested()));
    let mut following = Following::new();
    following.send(Part::First, 1, LONG_BYTES);
    assert!(!looks_for_a_closer_node(following, LinkState::default()));
}

#[test]
fn backlog_readers_of_all_nodes_are_paced_while_an_append_is_in_transit() {
    let mut following = Following::new();
    let (leader, follower) = following.cluster.roles();
    for gno in 1..=8 {
        following.commit(gno, 1_000_000);
    }
    // It never takes what it is sent.
    let replica = ReplicaId(7);
    for id in [leader, follower] {
        let request = DumpRequest::from_file("reader", "binlog.000001");
        let dump = ReplicaInput::Dump { replica, request };
        following.cluster.tell(id, Input::Replica(dump));
    }
    following.cluster.wait(3_000);
    let rates = |cluster: &Cluster| {
        [leader, follower].map(|id| {
            let mut events = cluster.machines[&id].events.iter().rev();
            events.find_map(|event| match event {
                Event::ReadersPaced(paced) => paced.as_ref()?.bytes_s_of(replica),
                _ => None,
            })
        })
    };
    assert_eq!(rates(&following.cluster), [None, None]);

    following.cluster.held_from = Some(leader);
    following.commit(9, LONG_BYTES);
    let cluster = &mut following.cluster;
    cluster.wait(500);
    assert_eq!(rates(cluster), [Some(128 << 10); 2]);

    cluster.held_from = None;
    for envelope in std::mem::take(&mut cluster.held) {
        cluster.tell(envelope.to.0, Input::Peer(PeerInput::Message(envelope)));
    }
    cluster.wait(3_000);
    for id in [leader, follower] {
        let mut events = cluster.machines[&id].events.iter();
        let last = events.rfind(|event| matches!(event, Event::ReadersPaced(_)));
        assert_eq!(last, Some(&Event::ReadersPaced(None)));
    }
}
