//! Tests when an operation that has started is abandoned.

use kingbus_log::state::intents::Cause;

use super::*;
use crate::reconciler::{Output, Proposal};

/// Nobody would make that server writable again, because kingbus is not the one that promotes it.
#[test]
fn server_that_another_tool_promoted_is_not_followed_once_it_is_read_only() {
    let cases: &[Case<bool>] = &[
        ("still writable", |set| set.see(2, promote), false),
        ("read-only again", |set| set.see(2, detach), true),
    ];
    check(cases, |set| {
        set.see(1, detach);
        let view = set.node.view();
        let chooser = set.reconciler.chooser(&view);
        set.node.intents.operation = Some(chooser.operation(Cause::Switchover, db(2), false));
        set.reconciler.lead(&View {
            is_settled: true,
            ..set.node.view()
        });
        std::iter::from_fn(|| set.reconciler.poll()).any(|output| {
            let Output::Propose(Proposal::Intents(intents)) = output else {
                return false;
            };
            let failure = intents.failure.unwrap_or_default();
            intents.operation.is_none() && failure.contains("db2:3306 is no longer writable")
        })
    });
}

#[test]
fn write_is_errant_only_if_a_later_visit_shows_that_it_preceded_the_promotion() {
    fn write(seen: &mut Observation) {
        seen.executed.union(&gtids(2, 1));
    }
    let cases: &[Case<bool>] = &[
        ("one visit", |set| set.see(2, write), false),
        (
            "two visits",
            |set| (0..2).for_each(|_| set.see(2, write)),
            true,
        ),
    ];
    check(cases, |set| {
        set.see(1, detach);
        for _ in 0..2 {
            set.see(2, |seen| {
                promote(seen);
                write(seen);
            });
        }
        set.ask(|topology| {
            let seen = topology.current(&db(2)).expect("it was observed");
            !topology.errant(&db(2), seen).is_empty()
        })
    });
}
