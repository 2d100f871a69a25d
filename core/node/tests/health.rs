//! Tests the health alerts that a node reports.

use kingbus_api::alert::Kind;
use kingbus_api::status::Status;
use kingbus_base::types::TICK_MS;
use kingbus_node::Node;
use kingbus_node::io::{AdminEffect, AdminInput, Effect, Input};

use crate::support::member;

fn pass(node: &mut Node, ms: u64) {
    for _ in 0..ms / TICK_MS {
        node.step(Input::Tick);
        while node.poll().is_some() {}
    }
}

fn status(node: &mut Node) -> Status {
    node.step(Input::Admin(AdminInput::Status { token: 1 }));
    while let Some(effect) = node.poll() {
        if let Effect::Admin(AdminEffect::Status { status, .. }) = effect {
            return *status;
        }
    }
    panic!("a status is answered at once");
}

#[test]
fn node_without_a_leader_says_so_after_a_moment() {
    let mut node = member::two();
    pass(&mut node, 1_500);
    assert_eq!(status(&mut node).alerts, []);
    pass(&mut node, 10_000);
    let alerts = status(&mut node).alerts;
    let names: Vec<&str> = alerts.iter().map(|found| &*found.name).collect();
    assert_eq!(names, ["no-leader"]);
    assert!((8..=10).contains(&alerts[0].for_s), "{alerts:?}");
}

#[test]
fn third_panic_raises_an_alert_until_ten_quiet_minutes_have_passed() {
    let mut node = member::two();
    for (total, wait_s, is_raised) in [(2, 5, false), (3, 590, true), (3, 15, false), (4, 5, false)]
    {
        node.step(Input::Admin(AdminInput::Panics(total)));
        pass(&mut node, wait_s * 1_000);
        let alerts = status(&mut node).alerts;
        let name = Kind::RepeatedPanics.name();
        assert_eq!(
            alerts.iter().any(|alert| alert.name == name),
            is_raised,
            "{total} after {wait_s} s"
        );
    }
}
