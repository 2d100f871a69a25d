//! Tests what counts as evidence against a server, or against a recovered log.

use kingbus_log::state::safeguards::Quarantine;
use kingbus_source::{Failure, Misconfiguration};

use super::*;
use crate::admission::{Objection, Role};
use crate::choice::Problem;
use crate::integrity::Mismatch::{self, MissingTables, Reloading, Unrelated};

#[test]
fn candidate_is_ruled_out_only_on_evidence() {
    let cases: &[Case<Option<Mismatch>>] = &[
        ("healthy", |_| {}, None),
        ("stopped", |set| set.see(2, detach), None),
        ("unrelated", |set| set.see(2, unrelated), Some(Unrelated)),
        ("emptied", |set| set.see(2, empty), Some(Reloading)),
        (
            "a primary without GTIDs",
            |set| {
                set.forget(2);
                set.see(2, without_gtids);
            },
            Some(Unrelated),
        ),
        (
            "a shard that was added unchecked",
            |set| {
                record(set, Quarantine::New);
                set.see(2, shard);
            },
            Some(Unrelated),
        ),
        (
            "a known candidate that was detached and written to",
            |set| {
                set.forget(2);
                set.see(2, shard);
            },
            None,
        ),
        ("loading", |set| set.see(2, loading), Some(Reloading)),
        (
            "empty from the start",
            |set| {
                set.forget(2);
                set.see(2, empty);
            },
            None,
        ),
        (
            "loading when it is added",
            |set| {
                set.forget(2);
                set.see(2, loading);
            },
            Some(Reloading),
        ),
        (
            "loaded and replicating",
            |set| {
                set.see(2, loading);
                set.see(2, |seen| seen.purged = gtids(1, 10));
            },
            None,
        ),
        (
            "its binlog has expired",
            |set| {
                set.see(2, detach);
                set.see(2, |seen| {
                    detach(seen);
                    seen.purged = gtids(1, 10);
                });
            },
            None,
        ),
        (
            "crashed",
            |set| {
                set.see(2, |seen| {
                    detach(seen);
                    seen.boot = 1;
                    seen.executed = gtids(1, 9);
                })
            },
            None,
        ),
        (
            "errant under the previous leader, and no longer",
            |set| {
                record_divergence(set);
                set.see(2, detach);
            },
            Some(Reloading),
        ),
        (
            "its errant GTID was added to the source",
            |set| {
                record_divergence(set);
                set.node.applied.executed.union(&gtids(2, 1));
                set.see(2, errant);
            },
            None,
        ),
        (
            "a table stays absent",
            |set| compare(set, "REFERENCES", &[false; 3]),
            Some(MissingTables),
        ),
        (
            "a table comes and goes",
            |set| compare(set, "REFERENCES", &[false, false, true, false]),
            None,
        ),
        (
            "a table was restored",
            |set| compare(set, "REFERENCES", &[false, false, false, true]),
            None,
        ),
        (
            "an earlier leader found a table missing",
            |set| {
                record_missing_table(set);
                compare(set, "REFERENCES", &[false]);
            },
            Some(MissingTables),
        ),
        (
            "that table was restored",
            |set| {
                record_missing_table(set);
                compare(set, "REFERENCES", &[true]);
            },
            None,
        ),
        (
            "it lost a table while it lagged",
            |set| {
                compare(set, "REFERENCES", &[true]);
                set.node.applied.executed = gtids(1, 11);
                compare(set, "REFERENCES", &[false; 3]);
            },
            Some(MissingTables),
        ),
        (
            "the table may be newer than its position",
            |set| {
                set.node.applied.executed = gtids(1, 11);
                compare(set, "REFERENCES", &[false; 3]);
                let checks = set.ask(|topology| crate::checks::candidate(topology, &db(2)));
                assert!(
                    checks
                        .warnings
                        .iter()
                        .any(|check| check.text.contains("shop.orders"))
                );
            },
            None,
        ),
        (
            "its lag does not clear an earlier verdict",
            |set| {
                record_missing_table(set);
                set.node.applied.executed = gtids(1, 11);
                compare(set, "REFERENCES", &[false]);
            },
            Some(MissingTables),
        ),
        (
            "tables are invisible",
            |set| compare(set, "EVENT", &[false; 3]),
            None,
        ),
    ];
    check(cases, |set| {
        let mismatch = set.reconciler.servers[&db(2)].mismatch;
        let may_change = set.ask(|topology| topology.may_change(&db(2)));
        assert_eq!(may_change, matches!(mismatch, None | Some(MissingTables)));
        mismatch
    });
}

#[test]
fn reloaded_server_may_be_fenced_once_its_applier_runs() {
    let mut set = Fixture::new();
    record(&mut set, Quarantine::Reset);
    set.see(2, loading);
    assert!(!set.ask(|topology| topology.may_change(&db(2))));
    set.see(2, |seen| {
        let channel = &mut seen.channels.as_mut().expect("they are listed")[0];
        channel.receiver = false;
        channel.is_connected = false;
    });
    assert_eq!(set.reconciler.servers[&db(2)].mismatch, Some(Reloading));
    assert!(set.ask(|topology| topology.may_change(&db(2))));
}

#[test]
fn source_is_gone_if_another_server_without_its_data_answers() {
    let cases: &[Case<Option<Problem>>] = &[
        ("the same server", |_| {}, None),
        (
            "an empty volume",
            |set| set.see(1, empty),
            Some(Problem::Unreachable),
        ),
        (
            "a complete copy",
            |set| {
                set.see(1, |seen| {
                    promote(seen);
                    seen.uuid = uuid(9);
                })
            },
            None,
        ),
        (
            "it is back",
            |set| {
                set.see(1, empty);
                set.see(1, promote);
            },
            None,
        ),
    ];
    check(cases, |set| {
        set.node.stream = Stream::Down;
        let view = set.node.view();
        let problem = set.reconciler.chooser(&view).problem();
        assert_eq!(
            set.reconciler.status(&view).blocks_writes(),
            problem.is_some()
        );
        problem.map(|(problem, _)| problem)
    });
}

#[test]
fn account_is_lost_only_across_an_outage() {
    use Login::{Accepted, Busy, Down, Rejected};
    #[derive(Debug)]
    enum Login {
        Accepted,
        Busy,
        Down,
        Rejected,
    }

    let rejection = Failure {
        answered: true,
        cause: Some(Misconfiguration::AccessDenied),
        .."access denied".into()
    };
    let cases: [(&[Login], bool); 6] = [
        (&[Down, Rejected], true),
        (&[Busy, Down, Busy, Rejected, Down], true),
        (&[Down, Busy], false),
        (&[Rejected], false),
        (&[Rejected, Down, Rejected], false),
        (&[Down, Rejected, Accepted], false),
    ];
    for (logins, expected) in cases {
        let mut set = Fixture::new();
        set.node.stream = Stream::Down;
        for login in logins {
            match login {
                Accepted => set.see(1, promote),
                Busy => set.visit(1, VisitResult::interrupted(true, "")),
                Down => set.visit(1, VisitResult::interrupted(false, "")),
                Rejected => set.visit(1, VisitResult::failed(&rejection)),
            }
        }
        let is_lost = set.ask(|topology| topology.has_lost_account(&db(1)));
        assert_eq!(is_lost, expected, "{logins:?}");
    }
}

#[test]
fn working_source_is_not_left_for_a_server_that_delivers_nothing() {
    let cases: &[Case<Option<Objection>>] = &[
        ("our replica", |_| {}, Some(Objection::OwnReplica)),
        (
            "a former source",
            |set| set.see(2, detach),
            Some(Objection::ReadOnly),
        ),
        (
            "unrelated",
            |set| set.see(2, unrelated),
            Some(Objection::MissingTransactions),
        ),
        (
            "loading",
            |set| set.see(2, loading),
            Some(Objection::Reloading),
        ),
        (
            "in maintenance",
            |set| set.start_maintenance(2),
            Some(Objection::Maintenance),
        ),
        ("down", |set| lose(set, 2), Some(Objection::Unchecked)),
        ("promoted by hand", |set| set.see(2, promote), None),
        ("the source is down", lose_source, None),
        (
            "the source is locked out",
            |set| set.node.stream = Stream::Down,
            Some(Objection::OwnReplica),
        ),
        (
            "a new leader is locked out",
            |set| {
                set.node.stream = Stream::Down;
                set.forget(1);
                set.visit(1, VisitResult::interrupted(true, ""));
            },
            Some(Objection::OwnReplica),
        ),
        (
            "unrelated, during a pause",
            |set| {
                pause(set);
                set.see(2, unrelated);
            },
            Some(Objection::MissingTransactions),
        ),
        (
            "down, during a pause",
            |set| {
                pause(set);
                lose(set, 2);
            },
            Some(Objection::Unchecked),
        ),
        (
            "not promoted yet, during a pause after the source has died",
            |set| {
                pause(set);
                lose_source(set);
                set.see(2, detach);
            },
            None,
        ),
        (
            "our replica, after the source was unset",
            |set| {
                set.node.stream = Stream::Down;
                set.node.applied.catalog.source = None;
                set.see(3, promote);
            },
            Some(Objection::OwnReplica),
        ),
        (
            "paused, without candidates",
            |set| {
                pause(set);
                set.node.applied.catalog.failover_state.candidates.clear();
            },
            Some(Objection::OwnReplica),
        ),
        (
            "without candidates, before the leader's first login has ended",
            |set| {
                set.node.stream = Stream::Down;
                set.node.applied.catalog.failover_state.candidates.clear();
            },
            Some(Objection::OwnReplica),
        ),
        (
            "without candidates, after the source has died",
            |set| {
                lose_source(set);
                set.node.applied.catalog.failover_state.candidates.clear();
            },
            None,
        ),
        (
            "both are down",
            |set| {
                lose_source(set);
                lose(set, 2);
            },
            None,
        ),
        (
            "both are down, and it was being reloaded",
            |set| {
                lose_source(set);
                record(set, Quarantine::Reset);
            },
            Some(Objection::Reloading),
        ),
        (
            "both are down, and it was missing a table",
            |set| {
                lose_source(set);
                lose(set, 2);
                record_missing_table(set);
            },
            Some(Objection::MissingTables),
        ),
        ("the source is read-only", |set| set.see(1, detach), None),
        (
            "a relay",
            |set| {
                set.see(2, |seen| {
                    seen.channels.as_mut().expect("a replica")[0].source_uuid = Some(uuid(1));
                })
            },
            None,
        ),
    ];
    check(cases, |set| objection(set, Role::Source, 2));
}

#[test]
fn primary_of_another_replica_set_is_no_candidate() {
    let cases: &[Case<bool>] = &[
        ("a replica", |_| {}, false),
        ("empty", |set| set.see(2, empty), false),
        ("errant", |set| set.see(2, errant), false),
        ("unrelated", |set| set.see(2, unrelated), true),
        ("split from the same backup", |set| set.see(2, shard), true),
        (
            "a shard with a channel to its co-primary",
            |set| {
                set.see(2, |seen| {
                    shard(seen);
                    seen.channels = Some(vec![Channel {
                        source_uuid: Some(uuid(8)),
                        ..Channel::default()
                    }]);
                })
            },
            true,
        ),
        ("without GTIDs", |set| set.see(2, without_gtids), false),
    ];
    check(cases, |set| objection(set, Role::Candidate, 9).is_some());
}

#[test]
fn candidate_stays_new_while_it_may_belong_elsewhere() {
    let cases: &[Case<bool>] = &[
        ("a replica", |_| {}, false),
        ("stopped", |set| set.see(2, detach), false),
        ("a shard", |set| set.see(2, shard), true),
        (
            "a shard that has restarted read-only",
            |set| {
                set.see(2, |seen| {
                    shard(seen);
                    seen.variables
                        .insert("read_only".to_owned(), "ON".to_owned());
                })
            },
            true,
        ),
    ];
    check(cases, |set| {
        let safeguards = &mut set.node.applied.catalog.safeguards;
        safeguards.quarantined.insert(db(2), Quarantine::New);
        set.reconciler
            .servers
            .get_mut(&db(2))
            .expect("watched")
            .was_reset = false;
        set.ask(|topology| topology.quarantine(&db(2), topology.current(&db(2))?))
            == Some(Quarantine::New)
    });
}

#[test]
fn servers_outrank_a_recovered_log() {
    let cases: &[Case<bool>] = &[
        ("nothing has changed", |_| {}, false),
        ("not checked yet", |set| set.forget(2), true),
        ("another is writable", |set| set.see(2, promote), true),
        ("another has written", |set| set.see(2, errant), true),
        (
            "it had diverged before",
            |set| {
                record_divergence(set);
                set.see(2, errant);
            },
            false,
        ),
        ("the source is a replica", |set| set.see(1, |_| {}), true),
        (
            "the source restarted read-only",
            |set| set.see(1, detach),
            false,
        ),
        ("the source is down", |set| lose(set, 1), false),
        ("a candidate is down", |set| lose(set, 2), false),
        (
            "a candidate is down, and the source read-only",
            |set| {
                lose(set, 2);
                set.see(1, detach);
            },
            true,
        ),
    ];
    check(cases, |set| {
        set.node.applied.catalog.safeguards.is_source_unconfirmed = true;
        set.ask(|topology| topology.recovery_conflict().is_some())
    });
}

/// Asks about what was observed on db2, under the address of the server `id`.
fn objection(set: &Fixture, role: Role, id: u8) -> Option<Objection> {
    let seen = set.reconciler.servers[&db(2)].seen.as_deref();
    set.ask(|topology| topology.objection(role, &db(id), seen))
}

fn lose(set: &mut Fixture, id: u8) {
    set.forget(id);
    set.visit(id, VisitResult::interrupted(false, ""));
}

fn pause(set: &mut Fixture) {
    set.node.stream = Stream::Down;
    set.node.applied.catalog.paused = true;
}

fn lose_source(set: &mut Fixture) {
    set.node.stream = Stream::Down;
    set.node.is_source_unreachable = true;
    set.visit(1, VisitResult::interrupted(false, ""));
}

fn record_divergence(set: &mut Fixture) {
    set.see(2, errant);
    let reason = set.ask(|topology| topology.quarantine(&db(2), topology.current(&db(2))?));
    record(set, reason.expect("it has diverged"));
}

/// Leaves only this in the log about db2, as an earlier leader would.
fn record(set: &mut Fixture, reason: Quarantine) {
    let safeguards = &mut set.node.applied.catalog.safeguards;
    safeguards.quarantined.insert(db(2), reason);
    set.forget(2);
}

fn record_missing_table(set: &mut Fixture) {
    let safeguards = &mut set.node.applied.catalog.safeguards;
    safeguards
        .missing_tables
        .insert(db(2), vec!["shop.orders".to_owned()]);
}

fn shard(seen: &mut Observation) {
    unrelated(seen);
    seen.executed.union(&gtids(1, 5));
}

fn without_gtids(seen: &mut Observation) {
    promote(seen);
    seen.executed = GtidSet::new();
    seen.variables
        .insert("gtid_mode".to_owned(), "OFF".to_owned());
}

fn loading(seen: &mut Observation) {
    promote(seen);
    seen.purged = gtids(1, 10);
}

fn errant(seen: &mut Observation) {
    detach(seen);
    seen.executed.union(&gtids(2, 1));
}
