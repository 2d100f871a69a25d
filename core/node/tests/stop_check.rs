//! Tests the check whether a node may stop.

use kingbus_api::report::Report;
use kingbus_api::states::{DiskState, MemberRole, NodeRole};
use kingbus_api::status::Status;
use kingbus_node::members::stop_check::{Blocker, StopCheck};

use crate::support::nodes::Cluster;

fn judge(status: &Status) -> Result<(), Blocker> {
    StopCheck::begin(status).judge(status, 2_000)
}

#[test]
fn last_report_of_a_dead_voter_never_counts() {
    let mut cluster = Cluster::founded();
    let (leader, follower) = cluster.roles();
    assert_eq!(judge(&cluster.status(leader)), Ok(()));
    cluster.machines.remove(&follower);
    let check = StopCheck::begin(&cluster.status(leader));
    for elapsed_ms in (0..6_000).step_by(100) {
        let blocker = check.judge(&cluster.status(leader), elapsed_ms);
        assert!(blocker.is_err_and(|blocker| !blocker.is_unavoidable));
        cluster.wait(100);
    }
    cluster.machines.retain(|id, _| *id == leader);
    cluster.wait(6_000);
    assert!(judge(&cluster.status(leader)).is_err_and(|blocker| blocker.is_unavoidable));
}

#[test]
fn impaired_voter_does_not_count() {
    let healthy = Cluster::founded().status(1);
    let faults: [fn(&mut Report); 6] = [
        |report| report.applied -= 1,
        |report| report.term -= 1,
        |report| report.behind_ms = 3_000,
        |report| report.role = NodeRole::Candidate,
        |report| report.disk = DiskState::NearlyFull,
        |report| report.disk = DiskState::Corrupt,
    ];
    for fault in faults {
        let mut status = healthy.clone();
        fault(status.nodes[1].report.as_mut().expect("a report"));
        let text = judge(&status).expect_err("it is needed").text;
        assert!(
            text.starts_with("1 of 3 voters would be left: node 2"),
            "{text}"
        );
        status.node = 2;
        assert_eq!(judge(&status), Ok(()), "the impaired node itself may stop");
    }
}

#[test]
fn outgoing_voters_need_a_quorum_too() {
    let mut status = Cluster::founded().status(1);
    status.members[0].role = MemberRole::Leaving;
    assert_eq!(judge(&status), Ok(()));
    status.members[0].outgoing = true;
    assert!(judge(&status).is_err());
}
