//! Tests changes of a member's address.

use kingbus_base::types::{NodeId, Term};
use kingbus_base::version::Version;
use kingbus_log::members::{MemberChange, Members, Reconfiguration};
use kingbus_log::state::applied::Applied;
use kingbus_log::state::base::Base;
use kingbus_node::links::{Advertisement, Routes};

use crate::support::member;
use crate::support::nodes::Cluster;

const NODE: NodeId = NodeId(2);

fn update(id: u64, address: &str) -> MemberChange {
    MemberChange::Update {
        id: NodeId(id),
        address: address.to_owned(),
    }
}

fn moved() -> Members {
    member::three()
        .change(&[update(NODE.0, "new")])
        .expect("valid")
        .members
}

fn routes(members: &Members, has_moved: bool) -> Routes {
    let mut routes = Routes::default();
    routes.set_members(members, &[(NODE, "configured".to_owned())].into());
    let address = "advertised".to_owned();
    routes.record(
        NODE,
        Advertisement::decode(&Advertisement { address, has_moved }.encode()),
    );
    routes
}

#[test]
fn leader_and_stopped_node_move_without_an_election() {
    let mut cluster = Cluster::founded();
    let (leader, follower) = cluster.roles();
    let term = cluster.status(leader).term;
    assert_eq!(cluster.change(follower, update(leader, "a")), Ok(()));
    let stopped = cluster.machines.remove(&follower).expect("it runs");
    assert_eq!(cluster.change(leader, update(follower, "b")), Ok(()));
    cluster.machines.insert(follower, stopped);
    cluster.wait(2_000);
    let members = cluster.members(follower);
    assert!(members.contains(&format!("{leader} voter a")), "{members}");
    assert!(
        members.contains(&format!("{follower} voter b")),
        "{members}"
    );
    assert_eq!(cluster.status(leader).term, term);
    for (change, reason) in [
        (update(follower, "a"), "already used"),
        (update(9, "c"), "not a member"),
    ] {
        assert!(
            cluster
                .change(leader, change)
                .is_err_and(|text| text.contains(reason))
        );
    }
}

#[test]
fn move_survives_the_log_and_a_snapshot() {
    let entry = moved().found();
    assert_eq!(
        Reconfiguration::decode(&entry.encode(), Version::LAST).ok(),
        Some(entry)
    );
    let applied = Applied {
        members: moved(),
        cluster_version: Version::LAST,
        ..Applied::default()
    };
    let mut base = Base {
        applied,
        term: Term(1),
    };
    base.applied = base.state();
    assert_eq!(Base::decode(&base.encode(), Version::LAST).ok(), Some(base));
}

#[test]
fn only_a_moved_node_is_dialed_at_several_addresses() {
    let dialed = |members, has_moved| routes(&members, has_moved).to_dial(NODE, "configured");
    assert_eq!(dialed(member::three(), false), ["configured"]);
    assert_eq!(dialed(member::three(), true), ["configured", "advertised"]);
    assert_eq!(dialed(moved(), false), ["new", "advertised", "configured"]);
}

#[test]
fn member_cannot_choose_the_name_that_it_is_verified_by() {
    assert_eq!(
        routes(&moved(), true).to_verify(NODE, "advertised"),
        ["configured", "new"]
    );
}

#[test]
fn moved_node_is_found_while_it_rejoins() {
    let add = MemberChange::Add {
        id: NodeId(1_002),
        address: "new".to_owned(),
    };
    let entry = moved()
        .change(&[MemberChange::Remove(NODE), add])
        .expect("valid");
    assert_eq!(
        routes(&entry.members.after_change(), false).to_dial(NODE, "configured")[0],
        "new"
    );
}
