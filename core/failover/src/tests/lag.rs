//! Tests what is reported of a candidate that does not replicate.

use kingbus_api::alert::Kind;

use super::*;
use crate::lag::LagMonitor;

#[test]
fn election_does_not_restart_the_grace_of_a_stopped_candidate() {
    let cases: &[Case<bool>] = &[
        ("it was replicating", |_| {}, false),
        ("it had no channel", |set| set.see(2, detach), true),
        (
            "its applier was stopped",
            |set| {
                set.see(2, |seen| {
                    seen.channels.as_mut().expect("a replica")[0].applier = false
                })
            },
            true,
        ),
        (
            "it was down",
            |set| set.visit(2, VisitResult::interrupted(false, "")),
            true,
        ),
    ];
    check(cases, |set| {
        let mut follower = LagMonitor::default();
        follower.leader_reported(&set.reconciler.status(&set.node.view()), set.node.now);
        follower.sample(&Reconciler::default(), &set.node.view());

        set.node.now = set.node.now.after_ms(61_000);
        set.see(2, detach);
        follower.sample(&set.reconciler, &set.node.view());
        let alerts = follower.alerts(&set.reconciler, &set.node.view());
        alerts
            .iter()
            .any(|(kind, ..)| *kind == Kind::CandidateNotReplicating)
    });
}

#[test]
fn unrelated_candidate_keeps_its_metrics() {
    let mut set = Fixture::new();
    set.see(2, unrelated);
    let all = LagMonitor::default().status(&set.reconciler, &set.node.view());
    let lag = all.iter().find(|lag| lag.server == "db2:3306");
    assert!(lag.is_some_and(|lag| !lag.replicating), "{all:?}");
}

#[test]
fn candidate_that_cannot_connect_is_not_replicating_even_if_the_source_is_down() {
    for stream in [Stream::CaughtUp, Stream::Down] {
        let mut set = Fixture::new();
        set.node.stream = stream;
        set.see(2, |seen| {
            let channel = &mut seen.channels.as_mut().expect("a replica")[0];
            channel.is_connected = false;
            channel.receiver_error = Some("error 2003".to_owned());
        });
        let all = LagMonitor::default().status(&set.reconciler, &set.node.view());
        let replicating: Vec<bool> = all.iter().map(|lag| lag.replicating).collect();
        assert_eq!(replicating, [false, true], "{all:?}");
    }
}

#[test]
fn candidate_that_differs_gets_no_reads_and_needs_force() {
    let mut set = Fixture::new();
    let safeguards = &mut set.node.applied.catalog.safeguards;
    safeguards
        .differing_tables
        .insert(db(2), ["d.t".to_owned()].into());
    set.start_maintenance(3);
    let view = set.node.view();
    let lags = LagMonitor::default().status(&set.reconciler, &view);
    assert_eq!(lags[0].problem.as_deref(), Some("differs from the source"));
    let chooser = set.reconciler.chooser(&view);
    assert_eq!(chooser.best(true, false, true), None);
    assert_eq!(chooser.best(true, true, false), Some((db(2), true)));
}
