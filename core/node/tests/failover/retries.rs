//! Tests that the reconciler repeats what has failed or was never answered.

use kingbus_base::version::Version;
use kingbus_mysql::{ChangeError, VisitResult};

use super::topology::{DB1, DB2, Topology};

#[test]
fn source_of_an_abandoned_switchover_becomes_writable_however_often_that_fails() {
    unfences_after(|topology| topology.server(DB2).is_down = true);
}

#[test]
fn source_that_is_configured_again_during_a_switchover_becomes_writable() {
    unfences_after(|topology| topology.set_source(DB1));
}

/// Calls `interrupt` when a switchover has fenced the source. The first nine attempts to undo that fail.
fn unfences_after(interrupt: fn(&mut Topology)) {
    for version in [Version::MINIMUM, Version::LAST] {
        let mut topology = Topology::new(version);
        topology.switch_until_fenced();
        let source = topology.server(DB1);
        let failures = [
            VisitResult::interrupted(false, "connection timed out"),
            VisitResult::interrupted(true, "connection reset"),
            VisitResult {
                observed: Ok(source.seen.clone()),
                error: Some(ChangeError::Rejected {
                    code: 1227,
                    text: "access denied".to_owned(),
                }),
            },
        ];
        source.unfence_failures = failures.into_iter().cycle().take(9).collect();
        interrupt(&mut topology);
        topology.wait(45_000);
        assert_eq!(
            topology.server(DB1).unfence_failures.len(),
            0,
            "version {version}"
        );
        topology.assert_source(DB1);
        assert!(topology.failover_status().failed.is_some());
    }
}

#[test]
fn unanswered_task_is_repeated() {
    let mut topology = Topology::without_candidate(Version::LAST);
    topology.server(DB2).hangs = true;
    topology.add_candidate();
    let visits_after = |ms| {
        topology.wait(ms);
        topology.server(DB2).visits
    };
    assert_eq!([14_000, 7_000].map(visits_after), [1, 2]);
}
