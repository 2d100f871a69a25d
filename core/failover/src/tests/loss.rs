//! Tests what keeps a failed promotion from moving on to the next candidate.

use super::*;
use crate::servers::Reach;

#[test]
fn new_source_that_is_gone_is_not_replaced_while_a_replica_has_more() {
    let cases: &[Case<bool>] = &[
        ("nobody has more", |_| {}, false),
        ("db3 has more", |set| set.see(3, ahead), true),
        (
            "the leader has never seen the old source",
            |set| {
                set.forget(1);
                set.see(3, ahead);
            },
            true,
        ),
        (
            "db3 has applied it and reset its relay log",
            |set| {
                set.forget(1);
                set.see(3, restarted);
            },
            true,
        ),
        (
            "db3 has applied it and has no channel",
            |set| set.see(3, detached),
            true,
        ),
        (
            "db3 does not say what it has received",
            |set| set.see(3, by_position),
            true,
        ),
        (
            "only the new source had it",
            |set| {
                set.see(2, detached);
                let watch = set.reconciler.servers.get_mut(&db(2)).expect("seen");
                watch.reach = Reach::Silent("timed out".to_owned());
            },
            true,
        ),
        (
            "db3 has an errant transaction",
            |set| set.see(3, |seen| seen.executed.union(&gtids(3, 1))),
            false,
        ),
        (
            "the next candidate has it too",
            |set| {
                set.see(3, ahead);
                set.see(4, |seen| seen.executed = gtids(1, 11));
            },
            false,
        ),
    ];
    let is_blocked = |set: &mut Fixture| {
        let view = set.node.view();
        let chooser = set.reconciler.chooser(&view);
        assert_eq!(chooser.obstacle_to_fall_back(&db(1), &db(4), true), None);
        chooser
            .obstacle_to_fall_back(&db(1), &db(4), false)
            .is_some()
    };
    for (name, arrange, expected) in cases {
        let mut set = with_unreachable_new_source();
        arrange(&mut set);
        assert_eq!(is_blocked(&mut set), *expected, "{name}");
    }
}

#[test]
fn missing_fence_blocks_only_promotions_without_consent() {
    let cases: &[Case<bool>] = &[
        ("no fence", |_| {}, true),
        (
            "semi-sync",
            |set| set.node.intents.source.waits_forever = true,
            false,
        ),
        (
            "consent",
            |set| {
                set.node
                    .applied
                    .catalog
                    .failover_state
                    .policy
                    .allows_data_loss = true
            },
            false,
        ),
        (
            "another tool has promoted it",
            |set| set.see(2, promote),
            false,
        ),
    ];
    check(cases, |set| {
        set.reconciler
            .chooser(&set.node.view())
            .lacks_fence_for(&db(2))
    });
}

/// db2 is to replace db1, and db4 is next.
fn with_unreachable_new_source() -> Fixture {
    let mut set = Fixture::new();
    let catalog = &mut set.node.applied.catalog;
    catalog.source = Some(definition(2));
    catalog.failover_state.candidates.push(Candidate {
        definition: definition(4),
        priority: 100,
        named_by: None,
    });
    set.demote(1, Fence::None);
    set.see(4, |_| {});
    set.forget(2);
    set
}

/// It has received one more transaction from db1, and not applied it.
fn ahead(seen: &mut Observation) {
    seen.channels = Some(vec![Channel {
        retrieved: gtids(1, 11),
        ..channel_from_db1()
    }]);
}

fn restarted(seen: &mut Observation) {
    seen.executed = gtids(1, 11);
    seen.channels = Some(vec![channel_from_db1()]);
}

fn detached(seen: &mut Observation) {
    seen.executed = gtids(1, 11);
    detach(seen);
}

fn by_position(seen: &mut Observation) {
    seen.version = "11.8.9-MariaDB".to_owned();
    seen.channels = Some(vec![Channel {
        has_unapplied_events: true,
        ..channel_from_db1()
    }]);
}

fn channel_from_db1() -> Channel {
    Channel {
        host: "db1".to_owned(),
        port: 3306,
        source_uuid: Some(uuid(1)),
        ..Channel::default()
    }
}
