//! Tests that the status, the alerts and the summaries do not mislead.

use kingbus_api::alert::Kind;
use kingbus_api::failover::CheckCode;
use kingbus_log::state::intents::{Cause, Promotion, Stage};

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

#[test]
fn failover_from_an_emptied_source_may_lose_writes_despite_semi_sync() {
    for is_emptied in [false, true] {
        let mut set = Fixture::new();
        set.node.intents.source.waits_forever = true;
        set.node.stream = Stream::Down;
        if is_emptied {
            set.see(1, empty);
        }
        let operation =
            set.reconciler
                .chooser(&set.node.view())
                .operation(Cause::Unreachable, db(2), true);
        set.node.intents.operation = Some(operation);
        let mut summarizer = Summarizer::default();
        summarizer.observe(&set.reconciler, &set.node.view(), true);

        set.node.intents.operation = None;
        set.node.applied.catalog.source = Some(definition(2));
        let summary = summarizer.observe(&set.reconciler, &set.node.view(), true);
        let text = summary.expect("it has ended").text;
        assert_eq!(text.contains("Data loss: possible"), is_emptied, "{text}");
    }
}

#[test]
fn unrelated_writer_at_the_address_of_a_former_source_is_critical() {
    for is_former in [false, true] {
        let mut set = Fixture::new();
        if is_former {
            set.demote(2, Fence::SemiSync);
            set.node.applied.executed.union(&gtids(3, 1));
        }
        set.see(2, unrelated);
        let alerts = set.reconciler.alerts(&set.node.view());
        let has = |wanted| alerts.iter().any(|(kind, ..)| *kind == wanted);
        assert_eq!(has(Kind::MultipleWritable), is_former);
        assert_eq!(has(Kind::CandidateIncomplete), !is_former);
    }
}

#[test]
fn former_source_in_maintenance_is_reported_only_if_it_takes_writes() {
    for own in [None, Some(gtids(2, 1))] {
        let mut set = Fixture::new();
        set.demote(2, Fence::ReadOnly);
        set.start_maintenance(2);
        set.see(2, |seen| {
            promote(seen);
            seen.executed = gtids(1, 9);
        });
        let is_reported = |set: &Fixture| {
            let alerts = set.reconciler.alerts(&set.node.view());
            (alerts.iter()).any(|(kind, ..)| *kind == Kind::MultipleWritable)
        };
        assert!(!is_reported(&set));
        set.see(2, |seen| {
            promote(seen);
            seen.executed.union(&own.clone().unwrap_or_default());
        });
        set.see(1, promote);
        assert_eq!(is_reported(&set), own.is_some());
    }
}

#[test]
fn no_candidate_is_ready_while_a_server_was_promoted_too_early() {
    for early in [1, 2] {
        let mut set = Fixture::new();
        let blockers = |set: &Fixture| {
            let checks = set.ask(|topology| crate::checks::candidate(topology, &db(3)));
            Vec::from_iter(checks.blockers.iter().map(|one| one.code))
        };
        assert_eq!(blockers(&set), []);
        let safeguards = &mut set.node.applied.catalog.safeguards;
        safeguards.promoted_without.insert(db(early), gtids(1, 1));
        set.see(early, |seen| {
            promote(seen);
            seen.executed.union(&gtids(early, 1));
        });
        assert_eq!(blockers(&set), [CheckCode::DataLoss]);
    }
}

#[test]
fn server_that_was_promoted_too_early_is_not_to_be_made_read_only() {
    let mut set = Fixture::new();
    let is_advised = |set: &Fixture| {
        let checks = set.ask(|topology| crate::checks::candidate(topology, &db(2)));
        (checks.warnings.iter()).any(|one| one.code == CheckCode::Writable)
    };
    set.see(2, |seen| {
        promote(seen);
        seen.executed = gtids(1, 9);
        seen.executed.union(&gtids(2, 1));
    });
    assert!(is_advised(&set));
    let safeguards = &mut set.node.applied.catalog.safeguards;
    safeguards
        .promoted_without
        .insert(db(2), gtids(1, 10).minus(&gtids(1, 9)));
    assert!(!is_advised(&set));
}

#[test]
fn unreachable_server_is_not_shown_as_writable() {
    let mut set = Fixture::new();
    set.see(2, promote);
    let shown = |set: &Fixture| set.reconciler.status(&set.node.view()).candidates[0].read_only;
    assert_eq!(shown(&set), Some(false));
    set.visit(2, VisitResult::interrupted(false, ""));
    assert_eq!(shown(&set), None);
}

#[test]
fn role_that_is_not_persisted_again_is_reported() {
    for promotes in [false, true] {
        let mut set = Fixture::new();
        let catalog = &mut set.node.applied.catalog;
        catalog.safeguards.is_role_unpersisted = true;
        catalog.failover_state.policy.promotes = promotes;
        let warnings = set.reconciler.status(&set.node.view()).source_warnings;
        let is_reported = warnings
            .iter()
            .any(|check| check.code == CheckCode::UnpersistedRole);
        assert_eq!(is_reported, !promotes);
    }
}

#[test]
fn node_that_skips_to_a_later_promotion_sums_up_that_one() {
    let mut set = Fixture::new();
    let mut summarizer = Summarizer::default();
    for (id, from, to, leads) in [(1, 1, 3, false), (2, 3, 2, true)] {
        set.node.applied.catalog.source = Some(definition(to));
        set.node.intents.promotion = Some(Promotion {
            id,
            stage: Stage::Finishing,
            origin: Some(db(from)),
            force: false,
            persist: None,
        });
        assert!(
            summarizer
                .observe(&set.reconciler, &set.node.view(), leads)
                .is_none()
        );
    }
    set.node.intents.promotion = None;
    let summary = summarizer.observe(&set.reconciler, &set.node.view(), true);
    let text = summary.expect("it has ended").text;
    assert!(
        text.contains("from db3:3306 to db2:3306 (operation 2) took"),
        "{text}"
    );
}
