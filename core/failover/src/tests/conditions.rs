//! Tests the questions that the plan asks during an operation.

use kingbus_log::state::intents::Cause;
use kingbus_mysql::{ENABLED, TIMEOUT, WAIT_NO_REPLICA};

use super::*;
use crate::plan::conditions::{Pace, TargetNeed, WriteRisk, target_need, write_risk};

#[test]
fn only_a_server_that_can_acknowledge_writes_holds_up_a_promotion() {
    let cases: &[Case<WriteRisk>] = &[
        ("read-only", |_| {}, WriteRisk::LateChange),
        ("writable", |set| set.see(2, promote), WriteRisk::Unfenced),
        ("not checked", |set| set.forget(2), WriteRisk::Unknown),
        (
            "checked long ago",
            |set| set.node.now = Tick(1_000),
            WriteRisk::Unknown,
        ),
        (
            "unreachable",
            |set| set.visit(2, VisitResult::interrupted(false, "")),
            WriteRisk::None,
        ),
        (
            "unfenced, and refuses logins",
            |set| {
                set.demote(2, Fence::None);
                set.visit(2, VisitResult::interrupted(true, ""));
            },
            WriteRisk::Unknown,
        ),
        (
            "semi-sync on MySQL",
            |set| wait_forever(set, "8.4.2"),
            WriteRisk::None,
        ),
        (
            "semi-sync on MariaDB",
            |set| wait_forever(set, "11.8.9-MariaDB"),
            WriteRisk::Unfenced,
        ),
        (
            "in maintenance",
            |set| {
                set.start_maintenance(2);
                set.see(2, promote);
            },
            WriteRisk::None,
        ),
        (
            "in maintenance before its fence",
            |set| {
                set.demote(2, Fence::None);
                set.start_maintenance(2);
                set.see(2, promote);
            },
            WriteRisk::Unfenced,
        ),
    ];
    check(cases, |set| {
        set.ask(|topology| write_risk(topology, &db(2), 10_000))
    });
}

#[test]
fn target_gets_only_what_it_needs() {
    use TargetNeed::{Channel, Nothing, Rotation};
    let cases: &[Case<[TargetNeed; 2]>] = &[
        ("the source takes writes", |_| {}, [Rotation, Channel]),
        (
            "the source is read-only",
            |set| set.see(1, detach),
            [Rotation, Nothing],
        ),
        (
            "no RELOAD privilege",
            |set| set.see(2, |seen| seen.privileges.clear()),
            [Channel; 2],
        ),
        (
            "a writable former source",
            |set| {
                set.demote(2, Fence::None);
                set.see(2, promote);
            },
            [TargetNeed::Fence; 2],
        ),
    ];
    check(cases, |set| {
        let view = set.node.view();
        let chooser = set.reconciler.chooser(&view);
        let operation = chooser.operation(Cause::Switchover, db(2), true);
        let seen = chooser.topology.current(&db(2)).expect("it was observed");
        [false, true]
            .map(|has_rotated| target_need(chooser.topology, &operation, seen, has_rotated))
    });
}

#[test]
fn tolerated_lag_grows_while_a_switchover_waits() {
    for (lag_ms, step_ms, is_near) in [
        (250, 0, true),
        (260, 0, false),
        (1_000, 10_000, false),
        (1_000, 15_000, true),
    ] {
        let mut node = Fixture::new().node;
        let mut pace = Pace::default();
        pace.record(&node.view(), &gtids(1, 9), gtids(1, 10), step_ms);
        assert!(!pace.is_near(&node.view(), step_ms));
        node.now = node.now.after_ms(lag_ms);
        pace.record(&node.view(), &gtids(1, 10), gtids(1, 11), step_ms);
        assert_eq!(pace.is_near(&node.view(), step_ms), is_near, "{lag_ms} ms");
    }
}

#[test]
fn series_of_the_source_breaks_a_tie() {
    let cases: &[Case<Server>] = &[
        ("equal", |_| {}, db(2)),
        ("newer", |set| run(set, 2, "8.4.2"), db(3)),
        ("older", |set| run(set, 2, "5.7.44"), db(3)),
        (
            "both newer",
            |set| {
                run(set, 2, "9.7.4");
                run(set, 3, "8.4.2");
            },
            db(3),
        ),
        (
            "newer, but preferred",
            |set| {
                run(set, 2, "8.4.2");
                set.node.applied.catalog.failover_state.candidates[0].priority = 1;
            },
            db(2),
        ),
        ("in maintenance", |set| set.start_maintenance(2), db(3)),
        (
            "preferred, but its rows differ",
            |set| {
                let catalog = &mut set.node.applied.catalog;
                catalog.failover_state.candidates[0].priority = 1;
                catalog
                    .safeguards
                    .differing_tables
                    .insert(db(2), ["d.t".to_owned()].into());
            },
            db(3),
        ),
    ];
    check(cases, |set| {
        let best = set
            .reconciler
            .chooser(&set.node.view())
            .best(true, false, true);
        best.expect("a candidate is usable").0
    });
}

fn run(set: &mut Fixture, id: u8, version: &str) {
    set.see(id, |seen| seen.version = version.to_owned());
}

fn wait_forever(set: &mut Fixture, version: &str) {
    set.demote(2, Fence::SemiSync);
    set.see(2, |seen| {
        promote(seen);
        seen.version = version.to_owned();
        seen.persisted = Some(Default::default());
        for (name, value) in [
            (ENABLED, "ON"),
            (WAIT_NO_REPLICA, "ON"),
            (TIMEOUT, "3600000"),
        ] {
            seen.variables.insert(name.to_owned(), value.to_owned());
        }
        seen.status
            .insert("rpl_semi_sync_source_status".to_owned(), "ON".to_owned());
    });
}
