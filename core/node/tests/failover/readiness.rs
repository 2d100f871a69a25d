//! Tests how soon a disarmed failover raises an alert, and what the checks advise.

use kingbus_api::alert::Kind;
use kingbus_base::version::Version;
use kingbus_log::state::failover_state::{FailoverChange, Policy};

use super::topology::{DB1, DB2, Topology};

#[test]
fn disarmed_failover_raises_an_alert_within_ten_seconds() {
    let causes: [fn(&mut Topology); 2] = [
        |topology| topology.server(DB2).is_down = true,
        |topology| commit_unreplicated(topology, DB1),
    ];
    for disarm in causes {
        let mut topology = Topology::new(Version::LAST);
        let policy = Policy {
            after_ms: Some(1_000),
            promotes: true,
            attaches: false,
            allows_data_loss: false,
        };
        topology.change(FailoverChange::Policy(policy)).unwrap();
        topology.wait(20_000);
        assert!(!has_alert(&mut topology, Kind::NoUsableCandidate));
        assert!(
            has_alert(&mut topology, Kind::SourceMisconfigured),
            "there is no fence"
        );
        disarm(&mut topology);
        topology.wait(10_000);
        assert!(has_alert(&mut topology, Kind::NoUsableCandidate));
    }
}

#[test]
fn only_copy_of_a_transaction_is_not_to_be_rebuilt() {
    let mut topology = Topology::new(Version::LAST);
    commit_unreplicated(&mut topology, DB2);
    topology.wait(3_000);
    let candidates = topology.failover_status().candidates;
    let text = &candidates.iter().find(|one| one.host == DB2).unwrap().text;
    assert!(
        text.contains("only copy") && !text.contains("Rebuild"),
        "{text}"
    );
}

fn commit_unreplicated(topology: &mut Topology, host: &str) {
    let seen = &mut topology.server(host).seen;
    seen.executed = format!("{}:1", seen.uuid).parse().unwrap();
}

fn has_alert(topology: &mut Topology, kind: Kind) -> bool {
    let follower = topology.follower();
    let alerts = topology.cluster.status(follower).alerts;
    alerts.iter().any(|alert| alert.name == kind.name())
}
