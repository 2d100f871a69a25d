//! Tests that the dry run of a switchover has the answer that the switchover would get.

use kingbus_api::refusal::Refusal;

use super::*;
use crate::reconciler::{Output, Request, Switchover};

#[test]
fn dry_run_waits_for_the_comparison_of_the_tables() {
    let mut set = requested();
    compare(&mut set, "ALL PRIVILEGES", &[false, false]);
    assert!(answer(&mut set).is_none());
    compare(&mut set, "ALL PRIVILEGES", &[false]);
    let refusal = answer(&mut set).expect("an answer").expect("a refusal");
    assert!(refusal.text.contains("shop.orders"), "{}", refusal.text);
}

#[test]
fn dry_run_passes_as_soon_as_the_tables_are_found() {
    let mut set = requested();
    compare(&mut set, "ALL PRIVILEGES", &[true]);
    assert_eq!(answer(&mut set), Some(None));
}

#[test]
fn comparison_that_never_ends_does_not_fail_a_dry_run() {
    let mut set = requested();
    compare(&mut set, "ALL PRIVILEGES", &[false]);
    set.node.now = set.node.now.after_ms(6_000);
    assert_eq!(answer(&mut set), Some(None));
}

fn requested() -> Fixture {
    let mut set = Fixture::new();
    let switchover = Switchover {
        to: Some(db(2)),
        is_dry_run: true,
        ..Switchover::default()
    };
    set.reconciler
        .request(&set.node.view(), 1, Request::Switchover(switchover));
    set
}

fn answer(set: &mut Fixture) -> Option<Option<Refusal>> {
    set.reconciler.lead(&View {
        is_settled: true,
        ..set.node.view()
    });
    std::iter::from_fn(|| set.reconciler.poll()).find_map(|output| match output {
        Output::Answer(_, refusal) => Some(refusal),
        Output::Run(..) | Output::Propose(_) | Output::Log { .. } => None,
    })
}
