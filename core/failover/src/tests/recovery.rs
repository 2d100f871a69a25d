//! Tests what is reported about a candidate that is down when a recovered log resumes.

use kingbus_base::version::Version;
use kingbus_log::state::safeguards::{Quarantine, SafeguardChange, Safeguards};

use super::*;
use crate::lag::LagMonitor;
use crate::reconciler::{Output, Proposal};

#[test]
fn candidate_is_reported_whatever_the_log_says_about_it() {
    let cases: &[Case<bool>] = &[
        ("no record", |_| {}, true),
        ("in maintenance", |set| set.start_maintenance(2), true),
        (
            "just added",
            |set| {
                safeguards(set).quarantined.insert(db(2), Quarantine::New);
            },
            true,
        ),
    ];
    check(cases, |set| {
        resume_without_db2(set);
        is_reported(set)
    });
}

#[test]
fn mark_ends_when_the_candidate_is_seen() {
    let cases: &[Case<bool>] = &[
        ("a replica", |set| set.see(2, |_| {}), false),
        (
            "a replica in maintenance",
            |set| {
                set.start_maintenance(2);
                set.see(2, |_| {});
            },
            false,
        ),
        (
            "writable, which maintenance would hide",
            |set| {
                set.start_maintenance(2);
                set.see(2, promote);
            },
            true,
        ),
    ];
    for (name, comes_back, stays) in cases {
        let mut set = Fixture::new();
        resume_without_db2(&mut set);
        comes_back(&mut set);
        assert_eq!(is_reported(&set), *stays, "{name}");
        let is_cleared = proposed(&mut set).contains(&SafeguardChange::Unchecked(db(2), false));
        assert_eq!(is_cleared, !stays, "{name}");
    }
}

fn resume_without_db2(set: &mut Fixture) {
    set.node.applied.cluster_version = Version::LAST;
    safeguards(set).is_source_unconfirmed = true;
    set.forget(2);
    set.visit(2, VisitResult::interrupted(false, ""));
    let expected = [
        SafeguardChange::Unchecked(db(2), true),
        SafeguardChange::ConfirmSource,
    ];
    assert_eq!(proposed(set), expected);
    safeguards(set).unchecked.insert(db(2));
    safeguards(set).is_source_unconfirmed = false;
}

fn proposed(set: &mut Fixture) -> Vec<SafeguardChange> {
    set.reconciler.lead(&View {
        is_settled: true,
        ..set.node.view()
    });
    let outputs = std::iter::from_fn(|| set.reconciler.poll());
    outputs
        .filter_map(|output| match output {
            Output::Propose(Proposal::Safeguard(change)) => Some(change),
            Output::Propose(_) | Output::Run(..) | Output::Answer(..) | Output::Log { .. } => None,
        })
        .collect()
}

fn is_reported(set: &Fixture) -> bool {
    let alerts = LagMonitor::default().alerts(&set.reconciler, &set.node.view());
    alerts
        .iter()
        .any(|(_, server, text)| server == "db2:3306" && text.contains("before the recovery"))
}

fn safeguards(set: &mut Fixture) -> &mut Safeguards {
    &mut set.node.applied.catalog.safeguards
}
