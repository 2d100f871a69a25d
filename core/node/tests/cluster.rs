//! Tests the control messages that nodes exchange besides Raft, on a lossless network.

use kingbus_api::states::NodeRole;
use kingbus_base::types::{NodeId, TICK_MS};
use kingbus_log::members::{MemberChange, Members};
use kingbus_node::config::ELECTION_TICKS;
use kingbus_node::corrupt_node_reports;
use kingbus_node::io::{AdminEffect, AdminInput, DiskInput, Input, PeerInput};

use crate::support::member;
use crate::support::nodes::Cluster;

const FOUNDERS: &str = "1 voter n1, 2 voter n2, 3 voter n3";

#[test]
fn node_with_a_new_disk_comes_back_under_the_next_number_each_time() {
    let mut cluster = Cluster::founded();
    let mut before = 2;
    for number in [1_002, 2_002] {
        cluster.machines.remove(&before);
        cluster.start(2, member::three(), true);
        cluster.wait(12_000);
        assert_eq!(cluster.renumbered(2), Some(number));
        cluster.machines.remove(&2);
        cluster.start(number, Members::default(), true);
        cluster.wait(8_000);
        let members = format!("1 voter n1, 3 voter n3, {number} voter n2");
        assert_eq!(cluster.members(number), members);
        assert_eq!(cluster.status(number).applied, cluster.status(1).applied);
        assert_eq!(cluster.renumbered(number), None);
        before = number;
    }
}

#[test]
fn without_leave_it_waits_for_an_operator() {
    let mut cluster = Cluster::founded();
    cluster.start(2, member::three(), false);
    cluster.wait(12_000);
    assert_eq!(
        (cluster.renumbered(2), &*cluster.members(1)),
        (None, FOUNDERS)
    );
    let answer = cluster.ask(2, AdminInput::Rejoin { token: 2 });
    assert!(
        matches!(answer, AdminEffect::Done { token: 2 }),
        "{answer:?}"
    );
    cluster.wait(12_000);
    assert_eq!(cluster.renumbered(2), Some(1_002));
}

#[test]
fn neither_a_node_with_a_log_nor_one_that_is_away_is_replaced() {
    let mut cluster = Cluster::founded();
    let answer = cluster.ask(3, AdminInput::Rejoin { token: 2 });
    assert!(
        matches!(&answer, AdminEffect::Refused { refusal, .. } if refusal.text.contains("empty data \
            directory can rejoin"))
    );
    cluster.machines.remove(&2);
    cluster.wait(12_000);
    assert_eq!(
        (cluster.renumbered(3), &*cluster.members(1)),
        (None, FOUNDERS)
    );
}

#[test]
fn any_node_has_the_leader_carry_out_a_request_and_passes_its_answer_on() {
    let mut cluster = Cluster::founded();
    let (leader, follower) = cluster.roles();
    let changes = vec![MemberChange::Remove(NodeId(9))];
    let answer = cluster.ask(follower, AdminInput::ChangeMembers { token: 2, changes });
    assert!(
        matches!(&answer, AdminEffect::Refused { token: 2, refusal } if refusal.text.contains('9'))
    );
    let answer = cluster.ask(follower, AdminInput::TransferLeadership { token: 3 });
    assert!(
        matches!(answer, AdminEffect::Done { token: 3 }),
        "{answer:?}"
    );
    assert_ne!(cluster.roles().0, leader);
}

#[test]
fn leadership_moves_to_the_requested_voter() {
    let mut cluster = Cluster::founded();
    for id in [1, 2, 3, 3, 1] {
        let (_, follower) = cluster.roles();
        let to = NodeId(id);
        let answer = cluster.ask(follower, AdminInput::TransferLeadershipTo { token: 3, to });
        assert!(matches!(answer, AdminEffect::Done { .. }), "{answer:?}");
        assert_eq!(cluster.roles().0, id);
        cluster.wait(2_000);
    }
}

#[test]
fn leadership_stays_if_the_target_cannot_take_over() {
    let mut cluster = Cluster::founded();
    let (leader, stopped) = cluster.roles();
    cluster.machines.remove(&stopped);
    cluster.wait(12_000);
    for (to, reason) in [(9, "is not a member"), (stopped, "is unreachable")] {
        let to = NodeId(to);
        let answer = cluster.ask(leader, AdminInput::TransferLeadershipTo { token: 3, to });
        assert!(
            matches!(&answer, AdminEffect::Refused { refusal, .. } if refusal.text.contains(reason)),
            "{answer:?}"
        );
    }
    let status = cluster.status(leader);
    assert_eq!(status.leader, Some(leader));
    let margin = "2 of 3 voters are up; one more failure loses quorum";
    assert!(
        status
            .alerts
            .iter()
            .any(|alert| alert.text.ends_with(margin)),
        "{:?}",
        status.alerts
    );
}

#[test]
fn nodes_know_how_far_the_others_are() {
    let nodes = Cluster::founded().status(1).nodes.into_iter();
    let round_trips: Vec<_> = nodes.map(|one| one.round_trip_ms).collect();
    assert_eq!(round_trips, [None, Some(0), Some(0)]);
}

#[test]
fn node_removed_while_offline_is_notified() {
    let mut cluster = Cluster::founded();
    let (leader, follower) = cluster.roles();
    let away = cluster.machines.remove(&follower).expect("it runs");
    assert_eq!(
        cluster.change(leader, MemberChange::Remove(NodeId(follower))),
        Ok(())
    );
    cluster.machines.insert(follower, away);
    cluster.wait(3_000);
    assert_eq!(cluster.status(follower).role, NodeRole::Outside);
}

/// Raft forgets the active followers at each quorum check, which can precede their first health reports.
#[test]
fn followers_without_health_reports_are_reachable_at_every_tick() {
    for ticks in 0..ELECTION_TICKS as u64 {
        let mut cluster = Cluster::founded();
        let (leader, _) = cluster.roles();
        cluster.drops_control_messages = true;
        cluster.distance = 1;
        cluster.wait(5_000 + ticks * TICK_MS);
        let (id, address) = (NodeId(4), "n4".to_owned());
        let result = cluster.change(leader, MemberChange::Add { id, address });
        assert_eq!(result, Ok(()), "after {ticks} ticks");
    }
}

/// Returns a cluster with caught-up learner 4, and its leader.
fn with_learner() -> (Cluster, u64) {
    let mut cluster = Cluster::founded();
    let (leader, _) = cluster.roles();
    let (id, address) = (NodeId(4), "n4".to_owned());
    cluster.start(4, Members::default(), false);
    assert_eq!(
        cluster.change(leader, MemberChange::Add { id, address }),
        Ok(())
    );
    cluster.wait(5_000);
    (cluster, leader)
}

#[test]
fn learner_removed_while_offline_is_notified() {
    let (mut cluster, leader) = with_learner();
    let away = cluster.machines.remove(&4).expect("it runs");
    assert_eq!(
        cluster.change(leader, MemberChange::Remove(NodeId(4))),
        Ok(())
    );
    cluster.machines.insert(4, away);
    cluster.wait(3_000);
    assert_eq!(cluster.status(4).role, NodeRole::Outside);
}

#[test]
fn unreachable_learner_is_not_promoted() {
    let (mut cluster, leader) = with_learner();
    let away = cluster.machines.remove(&4).expect("it runs");
    cluster.wait(6_000);
    let refusal = cluster.change(leader, MemberChange::Promote(NodeId(4)));
    assert!(refusal.is_err_and(|text| text.contains("is unreachable")));
    cluster.machines.insert(4, away);
    cluster.wait(2_000);
    assert_eq!(
        cluster.change(leader, MemberChange::Promote(NodeId(4))),
        Ok(())
    );
}

#[test]
fn learner_whose_disk_failed_after_its_check_is_not_promoted() {
    let (mut cluster, leader) = with_learner();
    let text = "a write failed".to_owned();
    cluster.tell(4, Input::Disk(DiskInput::Corrupt { text }));
    cluster.wait(2_000);
    let refusal = cluster.change(leader, MemberChange::Promote(NodeId(4)));
    assert!(refusal.is_err_and(|text| text.contains("node 4")));
}

#[test]
fn node_that_runs_twice_does_not_count() {
    let mut cluster = Cluster::founded();
    let (leader, follower) = cluster.roles();
    // Another process claims to be the follower once a second.
    let wait_beside_a_copy = |cluster: &mut Cluster, seconds| {
        for _ in 0..seconds {
            let to = [NodeId(leader)].into_iter();
            for report in corrupt_node_reports(NodeId(follower), "a copy", to) {
                cluster.tell(leader, Input::Peer(PeerInput::Message(report)));
            }
            cluster.wait(1_000);
        }
    };
    wait_beside_a_copy(&mut cluster, 10);
    cluster.machines.remove(&(6 - leader - follower));
    let applied = cluster.status(leader).applied;
    let (token, definition) = (2, None);
    cluster.tell(
        leader,
        Input::Admin(AdminInput::SetSource { token, definition }),
    );
    wait_beside_a_copy(&mut cluster, 3);
    assert_eq!(cluster.status(leader).applied, applied);
    cluster.wait(15_000);
    assert!(cluster.status(leader).applied > applied);
}

#[test]
fn nodes_that_are_far_apart_seldom_need_a_second_election() {
    let terms_used = |seed| {
        let mut cluster = Cluster {
            seed,
            distance: 100 / TICK_MS,
            ..Cluster::default()
        }
        .found();
        cluster.wait(15_000);
        let (leader, follower) = cluster.roles();
        let before = cluster.status(follower).term;
        cluster.machines.remove(&leader);
        cluster.wait(15_000);
        let status = cluster.status(follower);
        assert!(status.leader.is_some_and(|next| next != leader));
        status.term - before
    };
    let terms: u64 = (0..200).map(terms_used).sum();
    assert!(terms <= 280, "{terms} terms for 200 leaders");
}
