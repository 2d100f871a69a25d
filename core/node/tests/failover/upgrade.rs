//! Tests failover during a rolling upgrade, and with a `Switch` of version 2 in the log.

use kingbus_base::version::Version;
use kingbus_log::state::failover_state::{FailoverChange, Server, Switch};
use kingbus_mysql::Action;

use super::topology::{DB1, DB2, Topology};

#[test]
fn switchover_completes() {
    let mut topology = Topology::new(Version::MINIMUM);
    topology.switch_until_fenced();
    topology.wait(3_000);
    topology.assert_source(DB2);
    assert!(topology.server(DB1).seen.is_fenced());
    assert_eq!(topology.server(DB2).seen.channels, Some(Vec::new()));
    assert_eq!(topology.version(), Version::MINIMUM);
}

#[test]
fn leader_is_lost_at_each_step_of_a_switchover() {
    for version in [Version::MINIMUM, Version::LAST] {
        for steps in 0.. {
            assert!(steps < 100, "the switchover does not complete");
            let mut topology = Topology::new(version);
            topology.switch_until_fenced();
            (0..steps).for_each(|_| topology.step());
            if topology.writable() == [DB2] {
                break;
            }
            take_over(&mut topology);
            topology.assert_source(DB2);
        }
    }
}

/// Returns a cluster whose leader has stored this switch to [`DB2`], and has done nothing else.
fn with_switch(left: bool, fences: bool, stays: bool) -> Topology {
    let mut topology = Topology::new(Version::MINIMUM);
    let to = Server {
        host: DB2.to_owned(),
        port: 3306,
    };
    let switch = Switch {
        to,
        promotes: true,
        left,
        fences,
        stays,
    };
    topology
        .change(FailoverChange::Switch(Some(switch)))
        .expect("the switch is stored");
    topology
}

/// Replaces the leader, and returns when the next one has had time to finish.
fn take_over(topology: &mut Topology) {
    topology.kill_leader();
    topology.wait(10_000);
}

#[test]
fn new_leader_continues_a_stored_switch() {
    // The previous leader may or may not have executed the fence.
    for (left, fences, is_fenced) in [
        (false, false, false),
        (false, true, false),
        (false, true, true),
        (true, true, true),
    ] {
        let mut topology = with_switch(left, fences, false);
        if is_fenced {
            topology.server(DB1).execute(&Action::Fence);
        }
        take_over(&mut topology);
        topology.assert_source(DB2);
        assert!(topology.server(DB1).seen.is_fenced());
    }
}

#[test]
fn new_leader_follows_a_target_that_an_older_leader_has_promoted() {
    let mut topology = with_switch(true, true, false);
    topology.server(DB1).execute(&Action::Fence);
    topology.server(DB2).execute(&Action::Remove(String::new()));
    topology.server(DB2).execute(&Action::Unfence);
    take_over(&mut topology);
    topology.assert_source(DB2);
}

#[test]
fn new_leader_undoes_a_stored_switch_whose_target_is_down() {
    let mut topology = with_switch(false, true, false);
    topology.server(DB1).execute(&Action::Fence);
    topology.server(DB2).is_down = true;
    take_over(&mut topology);
    topology.assert_source(DB1);
}

#[test]
fn new_leader_unfences_the_source_of_an_abandoned_switch() {
    let mut topology = with_switch(false, true, true);
    topology.server(DB1).execute(&Action::Fence);
    take_over(&mut topology);
    topology.assert_source(DB1);
}
