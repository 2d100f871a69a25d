//! Tests that the status and the alerts describe the present, and not what was once recorded.

use kingbus_api::alert::Kind;

use super::*;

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
