//! Tests that a leader's health report carries the failover status, and that its layout stays the same.

use kingbus_api::failover::{CheckCode, FailoverStatus};
use kingbus_base::version::Version;
use kingbus_log::state::failover_state::{FailoverChange, Policy};
use serde::Deserialize;

use super::topology::{DB1, DB2, Topology};

/// The health report in the layout of release 296c620, the last with cluster version 2. Postcard encodes
/// a struct like a tuple of its fields.
#[derive(Deserialize)]
struct V2Report {
    _variant: u32,
    _role_to_disk: (String, bool, u64, u64, u64, u64, u64, String),
    _checked_to_clock: (bool, u64, Option<u64>, Option<u64>, String, Option<u64>),
    source: Option<V2Source>,
    _replicas: Vec<()>,
    /// Kind, node, age and text.
    _alerts: Vec<(u32, u64, u64, String)>,
    _ping: (u32, u64),
    _echoes: Vec<(u64, u32, u64, u64)>,
}

#[derive(Deserialize)]
struct V2Source {
    _state_to_port: (String, Option<String>, Option<u16>),
    _user_to_error: [Option<String>; 3],
    _refused_to_lag: (bool, bool, bool, Option<bool>, Option<u64>),
    failover: Option<V2Failover>,
}

#[derive(Debug, PartialEq, Deserialize)]
struct V2Failover {
    after_ms: Option<u64>,
    promotes: bool,
    switching_to: Option<String>,
    failed: Option<String>,
    next: Option<String>,
    had_all: bool,
    had_semi_sync: bool,
    candidates: Vec<V2Candidate>,
}

/// Host, port, user, priority, `is_source`, `read_only`, `ready` and text.
type V2Candidate = (String, u16, String, u32, bool, Option<bool>, bool, String);

/// Returns a cluster that has abandoned a switchover, and whose only candidate has a blocker and a
/// warning.
fn blocked(version: Version) -> Topology {
    let mut topology = Topology::new(version);
    let policy = Policy {
        after_ms: Some(5_000),
        promotes: true,
        attaches: false,
        allows_data_loss: true,
    };
    topology
        .change(FailoverChange::Policy(policy))
        .expect("the policy is set");
    topology.switch_until_fenced();
    topology.set_source(DB1);
    let candidate = &mut topology.server(DB2).seen;
    candidate
        .variables
        .insert("offline_mode".to_owned(), "ON".to_owned());
    candidate.disabled_events.push("shop.cleanup".to_owned());
    topology.wait(10_000);
    topology
}

/// Decodes the leader's latest report as a binary of version 2 does, and returns the bytes after it.
fn latest_report(topology: &Topology) -> (V2Report, Vec<u8>) {
    let sent = &topology.cluster.machines[&topology.leader].control_messages;
    let bytes = sent.iter().rfind(|bytes| bytes[0] == 0).expect("a report");
    let (report, trailer) = postcard::take_from_bytes(bytes).expect("the layout of version 2");
    (report, trailer.to_vec())
}

#[test]
fn report_has_the_layout_of_version_2_and_then_the_complete_status() {
    for version in [Version::MINIMUM, Version::LAST] {
        let mut topology = blocked(version);
        let (status, (report, trailer)) = (topology.failover_status(), latest_report(&topology));
        let complete = postcard::take_from_bytes::<Option<FailoverStatus>>(&trailer);
        // The consent travels in a tagged field, which version 6 ignores.
        assert!(status.allows_data_loss);
        let untagged = FailoverStatus {
            allows_data_loss: false,
            ..status.clone()
        };
        assert_eq!(complete.expect("a trailer").0, Some(untagged));
        assert!(status.failed.is_some());

        let text = status.candidates[0].text.clone();
        let expected = V2Failover {
            after_ms: Some(5_000),
            promotes: true,
            switching_to: None,
            failed: status.failed,
            next: None,
            had_all: status.had_all,
            had_semi_sync: status.had_semi_sync,
            candidates: vec![(
                DB2.into(),
                3306,
                "repl".into(),
                1,
                false,
                Some(true),
                false,
                text,
            )],
        };
        assert_eq!(
            report.source.and_then(|source| source.failover),
            Some(expected)
        );
    }
}

#[test]
fn follower_sees_the_blockers() {
    for version in [Version::MINIMUM, Version::LAST] {
        let mut topology = blocked(version);
        let nodes = topology.cluster.status(topology.follower()).nodes;
        let leader = nodes.into_iter().find(|one| one.node == topology.leader);
        let reported = leader
            .and_then(|one| one.report?.source?.failover_state)
            .expect("the leader's status");
        assert!(reported.allows_data_loss);
        assert_eq!(
            reported.candidates[0].blockers[0].code,
            CheckCode::OfflineMode
        );
        assert_eq!(reported, topology.failover_status());
    }
}
