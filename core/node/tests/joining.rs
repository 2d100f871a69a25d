//! Tests how a new member is reported while it catches up with the entry that added it.

use kingbus_api::alert::Kind;
use kingbus_api::states::NodeRole;
use kingbus_base::types::NodeId;
use kingbus_log::members::{MemberChange, Members};
use kingbus_node::io::{Input, PeerInput};

use crate::support::nodes::Cluster;

const NEW: u64 = 4;

/// Adds a future voter, which gets the log up to its addition, and returns the leader.
fn add_slowly(cluster: &mut Cluster) -> u64 {
    let (leader, _) = cluster.roles();
    let last_before = cluster.status(leader).last;
    (cluster.held_from, cluster.held_only_to) = (Some(leader), Some(NEW));
    cluster.start(NEW, Members::default(), false);
    let (id, address) = (NodeId(NEW), "n4".to_owned());
    let added = cluster.change(leader, MemberChange::AddVoter { id, address });
    assert_eq!(added, Ok(()));
    for _ in 0..100 {
        cluster.wait(100);
        for mut envelope in std::mem::take(&mut cluster.held) {
            let entries = envelope.message.take_entries().into_iter();
            envelope.message.entries = entries.filter(|one| one.index <= last_before).collect();
            cluster.tell(NEW, Input::Peer(PeerInput::Message(envelope)));
        }
    }
    assert_eq!(cluster.status(NEW).applied, last_before);
    leader
}

#[test]
fn joining_node_is_a_reachable_learner_everywhere() {
    let mut cluster = Cluster::founded();
    add_slowly(&mut cluster);
    assert_eq!(cluster.status(NEW).role, NodeRole::Learner);
    for id in 1..=NEW {
        assert_eq!(cluster.alert(id, Kind::NodeUnreachable), None, "on {id}");
        assert_eq!(cluster.alert(id, Kind::NotAMember), None, "on {id}");
    }
}

#[test]
fn joining_node_is_promoted_only_once_it_has_caught_up() {
    let mut cluster = Cluster::founded();
    let leader = add_slowly(&mut cluster);
    let promotion = MemberChange::Promote(NodeId(NEW));
    assert!(cluster.change(leader, promotion).is_err());
    cluster.held_from = None;
    cluster.wait(20_000);
    assert_eq!(cluster.status(NEW).role, NodeRole::Follower);
}

#[test]
fn node_that_is_removed_while_it_joins_reports_that() {
    let mut cluster = Cluster::founded();
    let leader = add_slowly(&mut cluster);
    let removed = cluster.change(leader, MemberChange::Remove(NodeId(NEW)));
    assert_eq!(removed, Ok(()));
    cluster.wait(15_000);
    assert!(cluster.alert(NEW, Kind::NotAMember).is_some());
}
