//! Tests when the cluster version rises.

use kingbus_api::alert::Kind;
use kingbus_api::refusal::ErrorCode;
use kingbus_base::types::NodeId;
use kingbus_base::version::Version;
use kingbus_log::members::MemberChange;
use kingbus_node::io::{AdminEffect, AdminInput, Input, PeerInput};

use crate::support::member;
use crate::support::nodes::{Cluster, UPGRADED_UNIX_S};

const OLD_NODE: u64 = 3;

#[test]
fn new_cluster_starts_at_the_version_that_all_founders_support() {
    assert_eq!(version(&mut Cluster::founded()), Version::LAST);
    assert_eq!(version(&mut mixed()), Version::MINIMUM);
}

#[test]
fn version_rises_only_when_the_upgrade_is_finalized() {
    for node in [1, 2] {
        let mut cluster = pending();
        assert_eq!(request(&mut cluster, node, true), Ok(()));
        cluster.wait(60_000);
        assert_eq!(version(&mut cluster), Version::MINIMUM);
        for _ in ["first", "again"] {
            assert_eq!(finalize(&mut cluster, node), Ok(()));
            assert_eq!(version(&mut cluster), Version::LAST);
        }
    }
}

#[test]
fn finalize_is_refused_while_a_member_is_older_or_down() {
    let (mut older, mut down) = (mixed(), pending());
    let (id, address) = (NodeId(4), "n4".to_owned());
    assert_eq!(down.change(1, MemberChange::Add { id, address }), Ok(()));
    for (node, is_dry_run) in [(1, true), (1, false), (2, true), (2, false)] {
        assert_eq!(
            request(&mut older, node, is_dry_run),
            Err(ErrorCode::UpgradeRequired)
        );
        assert_eq!(
            request(&mut down, node, is_dry_run),
            Err(ErrorCode::Unavailable)
        );
        assert_eq!(down.status(node).cluster_version, Version::MINIMUM.0);
    }
}

#[test]
fn finalize_is_refused_as_soon_as_a_member_has_stopped() {
    let mut cluster = pending();
    cluster.machines.remove(&2);
    cluster.tell(1, Input::Peer(PeerInput::Unreachable(NodeId(2))));
    assert_eq!(request(&mut cluster, 1, true), Err(ErrorCode::Unavailable));
}

#[test]
fn member_that_is_too_old_for_the_cluster_is_named() {
    let mut cluster = Cluster::founded();
    let (leader, follower) = cluster.roles();
    let old = cluster.machines.get_mut(&follower).expect("it runs");
    old.claimed_version = Some(Version::MINIMUM);
    cluster.wait(5_000);
    let text = cluster.alert(leader, Kind::OlderVersion).expect("an alert");
    assert!(text.contains("cannot replicate"), "{text}");
}

#[test]
fn pending_upgrade_raises_an_alert_after_a_week() {
    let mut cluster = pending();
    for (days, is_raised) in [(6, false), (7, true)] {
        for node in [1, 2] {
            cluster.tell(node, Input::Clock(UPGRADED_UNIX_S + days * 86_400));
        }
        cluster.wait(5_000);
        for node in [1, 2] {
            assert_eq!(
                cluster.alert(node, Kind::UpgradePending).is_some(),
                is_raised
            );
        }
    }
    assert_eq!(finalize(&mut cluster, 1), Ok(()));
    cluster.wait(3_000);
    assert_eq!(cluster.alert(1, Kind::UpgradePending), None);
}

#[test]
fn named_stream_rises_only_with_the_default_stream() {
    let mut cluster = Cluster {
        is_named_stream: true,
        ..Cluster::default()
    }
    .found();
    assert_eq!(finalize(&mut cluster, 1), Err(ErrorCode::Rejected));
    assert_eq!(version(&mut cluster), Version::MINIMUM);
    let (leader, _) = cluster.roles();
    cluster.tell(
        leader,
        Input::Admin(AdminInput::AdoptVersion(Version::LAST)),
    );
    cluster.wait(1_000);
    assert_eq!(version(&mut cluster), Version::LAST);
}

#[test]
fn votes_of_unsupported_binaries_do_not_count() {
    let mut cluster = Cluster::default();
    (1..=3).for_each(|id| cluster.start(id, member::three(), false));
    let old = cluster.machines.get_mut(&OLD_NODE).expect("it runs");
    old.claimed_version = Some(Version(5));
    cluster.wait(10_000);
    assert_eq!(cluster.status(1).leader, None);
    let text = cluster.alert(1, Kind::OlderVersion).expect("an alert");
    assert!(
        text.starts_with("Node 3 runs a version before 1.2"),
        "{text}"
    );
}

/// Returns a cluster in which one node runs the previous binary.
fn mixed() -> Cluster {
    Cluster {
        old_binary: Some((OLD_NODE, Version::MINIMUM)),
        ..Cluster::default()
    }
    .found()
}

/// Returns a cluster of nodes 1 and 2 that is at the previous version, although both support the latest.
fn pending() -> Cluster {
    let mut cluster = mixed();
    cluster.machines.remove(&OLD_NODE);
    cluster.wait(5_000);
    let removed = cluster.change(1, MemberChange::Remove(NodeId(OLD_NODE)));
    assert_eq!(removed, Ok(()));
    cluster
}

fn version(cluster: &mut Cluster) -> Version {
    Version(cluster.status(1).cluster_version)
}

fn finalize(cluster: &mut Cluster, node: u64) -> Result<(), ErrorCode> {
    request(cluster, node, false)
}

fn request(cluster: &mut Cluster, node: u64, is_dry_run: bool) -> Result<(), ErrorCode> {
    let token = 2;
    cluster.tell(
        node,
        Input::Admin(AdminInput::FinalizeUpgrade { token, is_dry_run }),
    );
    cluster.wait(1_000);
    match cluster.machines.get_mut(&node).expect("it runs").told.pop() {
        Some(AdminEffect::Done { .. }) => Ok(()),
        Some(AdminEffect::Refused { refusal, .. }) => Err(refusal.code),
        other => panic!("{other:?}"),
    }
}
