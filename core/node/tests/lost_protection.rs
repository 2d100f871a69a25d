//! Tests the alerts for a cluster that works, but is less safe than its operator believes.

use kingbus_api::alert::Kind;
use kingbus_base::types::NodeId;
use kingbus_log::members::MemberChange;
use kingbus_node::config::{NodeOptions, SharedSettings};
use kingbus_node::io::{AdminInput, Input};

use crate::support::nodes::Cluster;

fn set_archives(cluster: &mut Cluster, url_crcs: [Option<u32>; 3]) {
    for (id, archive_url_crc) in (1..).zip(url_crcs) {
        let options = NodeOptions {
            shared: Some(SharedSettings {
                archive_url_crc,
                ..SharedSettings::default()
            }),
            ..NodeOptions::default()
        };
        let limits = Default::default();
        cluster.tell(id, Input::Admin(AdminInput::Configured { limits, options }));
    }
}

#[test]
fn learner_without_the_archive_raises_an_alert() {
    let mut cluster = Cluster::founded();
    cluster.change(1, MemberChange::Demote(NodeId(3))).unwrap();
    set_archives(&mut cluster, [Some(7), Some(7), None]);
    cluster.wait(25_000);
    assert_eq!(cluster.alert(1, Kind::ConfigMismatch), None);
    for (third, expected) in [
        (None, "archive.url is not set on node 3"),
        (Some(8), "on nodes 1, 2 and another on node 3"),
    ] {
        set_archives(&mut cluster, [Some(7), Some(7), third]);
        cluster.wait(20_000);
        let text = cluster.alert(3, Kind::ConfigMismatch).expect("an alert");
        assert!(text.ends_with(expected), "{text}");
    }
    set_archives(&mut cluster, [Some(7); 3]);
    cluster.wait(12_000);
    assert_eq!(cluster.alert(1, Kind::ConfigMismatch), None);
}

/// Returns a cluster from which a follower was removed, and its leader.
fn without_a_follower(is_lost: bool) -> (Cluster, u64) {
    let mut cluster = Cluster::founded();
    let (leader, follower) = cluster.roles();
    if is_lost {
        cluster.machines.remove(&follower);
        cluster.wait(5_000);
    }
    cluster
        .change(leader, MemberChange::Remove(NodeId(follower)))
        .unwrap();
    cluster.wait(4_000);
    (cluster, leader)
}

#[test]
fn removing_a_healthy_voter_raises_no_alert() {
    let (mut cluster, leader) = without_a_follower(false);
    assert_eq!(cluster.alert(leader, Kind::VotersMissing), None);
}

#[test]
fn lost_voter_is_missed_until_it_is_replaced_or_no_longer_expected() {
    for is_replaced in [true, false] {
        let (mut cluster, leader) = without_a_follower(true);
        let text = cluster
            .alert(leader, Kind::VotersMissing)
            .expect("an alert");
        assert!(text.contains("2 of 3"), "{text}");
        if is_replaced {
            cluster.start(4, Default::default(), false);
            let change = MemberChange::AddVoter {
                id: NodeId(4),
                address: "four".to_owned(),
            };
            cluster.change(leader, change).unwrap();
        } else {
            cluster.tell(
                leader,
                Input::Admin(AdminInput::ExpectVoters { token: 1, count: 2 }),
            );
        }
        cluster.wait(10_000);
        assert_eq!(cluster.alert(leader, Kind::VotersMissing), None);
    }
}
