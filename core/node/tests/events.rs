//! Tests the events that the nodes of a cluster emit.

use kingbus_api::states::{DiskState, NodeRole};
use kingbus_node::io::{DiskInput, Event, Input};

use crate::support::nodes::Cluster;

fn take(cluster: &mut Cluster, id: u64) -> Vec<Event> {
    std::mem::take(&mut cluster.machines.get_mut(&id).expect("it runs").events)
}

#[test]
fn election_within_one_tick_reports_every_role() {
    let mut cluster = Cluster::founded();
    let (leader, _) = cluster.roles();
    let roles = take(&mut cluster, leader)
        .into_iter()
        .filter_map(|event| match event {
            Event::RoleChanged { role, .. } => Some(role),
            _ => None,
        });
    let roles: Vec<NodeRole> = roles.collect();
    assert!(
        roles.ends_with(&[NodeRole::Candidate, NodeRole::Leader]),
        "{roles:?}"
    );
}

#[test]
fn every_node_catches_up_once_and_then_stays_silent() {
    let mut cluster = Cluster::founded();
    cluster.wait(2_000);
    for id in 1..=3 {
        let events = take(&mut cluster, id);
        let caught_up = events.iter().filter(|event| **event == Event::CaughtUp);
        assert_eq!(caught_up.count(), 1, "{events:?}");
    }
    cluster.wait(10_000);
    for id in 1..=3 {
        cluster.status(id);
        assert_eq!(take(&mut cluster, id), []);
    }
}

#[test]
fn disk_that_is_full_between_two_ticks_is_reported() {
    let mut cluster = Cluster::founded();
    let (_, follower) = cluster.roles();
    take(&mut cluster, follower);
    for is_full in [true, false] {
        cluster.tell(follower, Input::Disk(DiskInput::Full(is_full)));
    }
    let states = take(&mut cluster, follower)
        .into_iter()
        .filter_map(|event| match event {
            Event::DiskChanged { state, .. } => Some(state),
            _ => None,
        });
    assert_eq!(states.collect::<Vec<_>>(), [DiskState::Full, DiskState::Ok]);
}
