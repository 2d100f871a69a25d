//! Tests that the status, the alerts and the summaries do not mislead.

use kingbus_api::alert::Kind;
use kingbus_log::state::intents::Cause;

use super::*;
use crate::Summarizer;

#[test]
fn fence_that_a_server_has_lost_is_not_reported() {
    for fence in [Fence::SemiSync, Fence::ReadOnly] {
        let mut set = Fixture::new();
        set.demote(2, fence);
        assert_eq!(set.reconciler.status(&set.node.view()).fence, Some(fence));
        set.see(2, promote);
        assert_eq!(
            set.reconciler.status(&set.node.view()).fence,
            Some(Fence::None)
        );
    }
}

#[test]
fn blocked_failover_cites_only_a_failure_during_this_outage() {
    let mut set = Fixture::new();
    set.node.applied.catalog.failover_state.policy.after_ms = Some(0);
    set.node.intents.set_failure("Reload db2.");
    set.node.stream = Stream::Down;
    for id in 1..=3 {
        set.visit(id, VisitResult::interrupted(false, ""));
    }
    let cites_failure = |set: &Fixture| {
        let view = View {
            voters_cannot_reach: true,
            ..set.node.view()
        };
        let alerts = set.reconciler.alerts(&view);
        let (.., text) = alerts
            .iter()
            .find(|(kind, ..)| *kind == Kind::FailoverBlocked)
            .expect("an alert");
        text.contains("Reload db2.")
    };
    assert!(!cites_failure(&set));
    set.reconciler.progress.since = set.node.now;
    assert!(cites_failure(&set));
}

#[test]
fn downtime_includes_the_wait_for_a_hung_dump() {
    let mut set = Fixture::new();
    set.visit(1, VisitResult::interrupted(false, ""));
    set.node.now = set.node.now.after_ms(5_000);
    set.reconciler.lead(&set.node.view());
    set.node.stream = Stream::Down;
    set.node.now = set.node.now.after_ms(3_000);
    let operation =
        set.reconciler
            .chooser(&set.node.view())
            .operation(Cause::Unreachable, db(2), true);
    set.node.intents.operation = Some(operation);
    let mut summarizer = Summarizer::default();
    let view = View {
        voters_cannot_reach: true,
        ..set.node.view()
    };
    summarizer.observe(&set.reconciler, &view, true);

    set.node.intents.operation = None;
    set.node.applied.catalog.source = Some(definition(2));
    summarizer.observe(&set.reconciler, &set.node.view(), true);
    assert_eq!(summarizer.stats().last_downtime_ms, Some(8_000));
}
