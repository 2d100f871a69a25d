//! Tests the alerts about stale candidates, and the summaries of operations.

use kingbus_api::alert::Kind;
use kingbus_base::version::Version;
use kingbus_failover::Request;
use kingbus_mysql::Channel;
use kingbus_node::io::{AdminInput, Event};

use super::topology::{DB1, DB2, Topology};

#[test]
fn stopped_or_unreachable_candidate_raises_an_alert_after_a_minute() {
    let faults: [fn(&mut Topology, bool); 3] = [
        |topology, is_broken| channel(topology).applier = !is_broken,
        |topology, is_broken| channel(topology).receiver = !is_broken,
        |topology, is_broken| topology.server(DB2).is_down = is_broken,
    ];
    let mut topology = Topology::new(Version::LAST);
    for set_broken in faults {
        set_broken(&mut topology, true);
        topology.wait(55_000);
        assert_eq!(alert(&mut topology, Kind::CandidateNotReplicating), None);
        topology.wait(15_000);
        assert!(alert(&mut topology, Kind::CandidateNotReplicating).is_some());
        set_broken(&mut topology, false);
        topology.wait(10_000);
        assert_eq!(alert(&mut topology, Kind::CandidateNotReplicating), None);
    }
}

#[test]
fn lag_of_a_candidate_survives_an_election() {
    let mut topology = Topology::new(Version::LAST);
    let running = channel(&mut topology).clone();
    topology.switch_until_fenced();
    topology.wait(5_000);
    // The old source never applies the transaction that proved the promotion.
    topology.server(DB1).seen.channels = Some(vec![running]);
    topology.wait(45_000);
    assert_eq!(alert(&mut topology, Kind::CandidateLagging), None);
    topology.transfer_leadership();
    topology.wait(20_000);
    assert!(alert(&mut topology, Kind::CandidateLagging).is_some());
    let stats = topology.cluster.status(topology.leader).failover_stats;
    assert!(stats.candidates[0].replicating && stats.candidates[0].lag_ms > Some(60_000));

    topology.server(DB1).seen.executed = topology.server(DB2).seen.executed.clone();
    topology.wait(10_000);
    assert_eq!(alert(&mut topology, Kind::CandidateLagging), None);
}

#[test]
fn switchover_has_one_summary_even_if_the_leader_changes() {
    for (is_killed, choice) in [(false, "the only candidate"), (true, "an earlier leader")] {
        let mut topology = Topology::new(Version::LAST);
        topology.switch_until_fenced();
        if is_killed {
            topology.kill_leader();
        }
        topology.wait(10_000);
        let text = only_summary(&topology);
        for part in ["Switchover from db1:3306 to db2:3306", "loss: none", choice] {
            assert!(text.contains(part), "{text}");
        }
        let stats = topology.cluster.status(topology.leader).failover_stats;
        assert_eq!(
            [stats.switchovers, stats.failovers, stats.abandoned],
            [1, 0, 0]
        );
        assert_eq!(stats.last_downtime_ms > Some(500), is_killed, "{text}");
    }
}

#[test]
fn canceled_switchover_counts_as_abandoned() {
    let mut topology = Topology::new(Version::LAST);
    topology.switch_until_fenced();
    let request = Request::Cancel;
    topology
        .request(AdminInput::Failover { token: 1, request })
        .unwrap();
    topology.wait(10_000);
    assert!(only_summary(&topology).contains("was abandoned"));
    let stats = topology.cluster.status(topology.leader).failover_stats;
    assert_eq!([stats.switchovers, stats.abandoned], [0, 1]);
}

fn channel(topology: &mut Topology) -> &mut Channel {
    &mut topology.server(DB2).seen.channels.as_mut().unwrap()[0]
}

fn alert(topology: &mut Topology, kind: Kind) -> Option<String> {
    topology.cluster.alert(topology.follower(), kind)
}

fn only_summary(topology: &Topology) -> String {
    let mut texts = Vec::new();
    for event in topology
        .cluster
        .machines
        .values()
        .flat_map(|machine| &machine.events)
    {
        if let Event::FailoverSummary { text, .. } = event {
            texts.push(text.clone());
        }
    }
    assert_eq!(texts.len(), 1, "{texts:?}");
    texts.remove(0)
}
