//! Tests expiry, drills, the choice of a backup, the recovery window and the alerts.
//! The nodes have purged the files 1 to 5.

use std::sync::Arc;

use kingbus_api::alert::Kind;
use kingbus_api::answers::{ArchiveState, UsableBackups};

use super::DrillVerdict::{Different, Partial, Passed, RestoreFailed, Unfinished};
use super::*;
use crate::fixtures::{Storage, gtids, leader_from};
use crate::{Archiver, Cleanup, Part};

/// The files 1 to 4 are older than this, and so is a backup from before second 4,500.
const KEEP_S: u64 = 3_500;
const NOW_S: u64 = 8_000;

fn storage() -> Storage {
    let mut storage = Storage::of(&[1, 2, 3, 4, 5, 6, 7]);
    storage.set_clock_s(NOW_S);
    storage.close(8);
    storage
}

/// Returns the backup `kN`, which ends in the middle of file `n`.
fn backup(n: u64) -> Backup {
    Backup {
        name: format!("k{n}"),
        gtids: gtids(1, 10 * n - 5),
        taken_s: 1_000 * n,
        pieces: vec![Part {
            object_bytes: 100,
            ..Part::default()
        }],
        ..Backup::default()
    }
}

fn add(storage: &mut Storage, backup: Backup) {
    let name = backup.name.clone();
    storage.set_clock_s(backup.taken_s);
    let started = Backup {
        pieces: Vec::new(),
        ..backup.clone()
    };
    let read = |backup| Some(ManifestRead::Backup(Arc::new(backup)));
    storage.put(&format!("{name}.started"), read(started));
    storage.put(&format!("{name}.00000000.piece"), None);
    storage.put(&format!("{name}.backup"), read(backup));
}

/// Adds a record as version 1.2 writes it.
fn add_drill(storage: &mut Storage, backup: &str, verdict: DrillVerdict, ended_s: u64) {
    let detail = match verdict {
        Partial => "1 table(s), 1 row(s), with only the tables shop.tiny",
        Passed | Unfinished | RestoreFailed | Different => "detail",
    };
    let drill = Drill {
        format: 1,
        name: format!("d{ended_s}"),
        backup: backup.to_owned(),
        result: verdict.result(),
        detail: detail.to_owned(),
        ended_s,
        restore_s: (verdict != RestoreFailed).then_some(1),
        total_s: 2,
    };
    assert_eq!(drill.verdict(), verdict);
    let read = ManifestRead::Drill(Arc::new(drill));
    storage.put(&format!("d{ended_s}.drill"), Some(read));
}

fn deleted(storage: &Storage, cleanup: Cleanup) -> String {
    let age = (Some(KEEP_S), NOW_S);
    let names =
        Archiver::default().deletions(cleanup, &storage.contents(), &leader_from(6), age, 0);
    let names: Vec<String> = names.iter().map(ToString::to_string).collect();
    names.join(" ")
}

fn alerts(storage: &Storage, policy: BackupPolicy) -> Vec<Kind> {
    let (contents, log) = (storage.contents(), leader_from(6));
    let all = Recovery::new(&contents, Some(&log)).alerts(policy, NOW_S);
    all.into_iter().map(|(kind, _)| kind).collect()
}

const KEEPING: BackupPolicy = BackupPolicy {
    keep_s: Some(KEEP_S),
    backup_interval_s: None,
    drill_interval_s: None,
};

#[test]
fn last_good_backup_and_its_binlog_outlive_keep_for() {
    type Change = fn(&mut Storage);
    let successors: [(&str, Change); 7] = [
        ("none", |_| {}),
        ("unfinished", |storage| {
            add(storage, backup(6));
            storage.remove("k6.backup");
        }),
        ("corrupt", |storage| {
            add(storage, backup(6));
            storage.object("k6.00000000.piece").bytes = 7;
        }),
        ("marked as corrupt", |storage| {
            add(storage, backup(6));
            storage.put("k6.checked", None);
            storage.put("k6.00000000.corrupt", None);
        }),
        ("with a caveat", |storage| {
            let caveat = Some("DDL".to_owned());
            add(
                storage,
                Backup {
                    caveat,
                    ..backup(6)
                },
            );
        }),
        ("different in a drill", |storage| {
            add(storage, backup(6));
            add_drill(storage, "k6", Different, 7_000);
        }),
        ("of another history", |storage| {
            let gtids = gtids(1, 500);
            add(storage, Backup { gtids, ..backup(6) });
        }),
    ];
    for (successor, add_successor) in successors {
        let mut storage = storage();
        add(&mut storage, backup(2));
        add_successor(&mut storage);
        let expired = deleted(&storage, Cleanup::Expired);
        assert_eq!(expired, "b.1.zst b.1.json", "{successor}");
        let alerts = alerts(&storage, KEEPING);
        assert!(alerts.contains(&Kind::ExpiryBlocked), "{successor}");
    }
}

#[test]
fn only_backup_is_kept_for_a_repair() {
    let mut storage = storage();
    add(&mut storage, backup(2));
    storage.remove("k2.00000000.piece");
    assert_eq!(deleted(&storage, Cleanup::Expired), "b.1.zst b.1.json");
}

#[test]
fn window_does_not_reach_a_backup_that_is_ahead_of_the_archive() {
    let mut storage = storage();
    add(&mut storage, backup(6));
    add(&mut storage, backup(12));
    let contents = storage.contents();
    let window = Recovery::new(&contents, None)
        .window()
        .expect("it has backups");
    assert!(window.to_s < backup(12).taken_s);
}

#[test]
fn replaced_backup_expires_before_its_binlog() {
    let mut storage = storage();
    add(&mut storage, backup(1));
    let caveat = Some("DDL".to_owned());
    let mut successor = Backup {
        caveat,
        ..backup(3)
    };
    successor.taken_s = 6_000;
    add(&mut storage, successor);
    add_drill(&mut storage, "k3", Passed, 7_000);
    storage.put("k3.checked", None);
    assert_eq!(
        deleted(&storage, Cleanup::Expired),
        "k1.backup k1.00000000.piece k1.started b.1.zst b.1.json b.2.zst b.2.json"
    );
    assert_eq!(alerts(&storage, KEEPING), []);
}

#[test]
fn inexact_backup_replaces_only_inexact_ones() {
    let mut storage = storage();
    add(&mut storage, backup(1));
    let rounded_column = Some("d.t.f".to_owned());
    add(
        &mut storage,
        Backup {
            rounded_column,
            ..backup(2)
        },
    );
    let inexact = Some("d.t.doc".to_owned());
    add(
        &mut storage,
        Backup {
            inexact,
            ..backup(6)
        },
    );
    storage.set_clock_s(7_000);
    storage.put("k6.checked", None);
    assert_eq!(
        deleted(&storage, Cleanup::Expired),
        "k2.backup k2.00000000.piece k2.started"
    );
}

#[test]
fn clone_is_chosen_only_for_a_target_after_all_that_it_may_have() {
    let mut storage = storage();
    add(&mut storage, backup(2));
    let recorded_clone = Some(kingbus_clone::RecordedClone {
        latest_gtids: gtids(1, 58),
        ..Default::default()
    });
    add(
        &mut storage,
        Backup {
            recorded_clone,
            ..backup(6)
        },
    );
    let contents = storage.contents();
    let eligible = contents
        .backups()
        .eligible(None, &gtids(1, 70))
        .expect("there are two");
    let chosen = [57, 58].map(|last| {
        &*eligible
            .before(&gtids(1, last))
            .expect("it is late enough")
            .name
    });
    assert_eq!(chosen, ["k2", "k6"]);
}

#[test]
fn successor_is_read_before_anything_expires() {
    let mut storage = storage();
    let to_check = |storage: &Storage| {
        let (contents, log) = (storage.contents(), leader_from(6));
        let backup = Recovery::new(&contents, Some(&log)).backup_to_check(KEEP_S, NOW_S);
        backup.map(|backup| backup.name.clone())
    };
    add(&mut storage, backup(6));
    assert_eq!(to_check(&storage), None, "it replaces none");
    add(&mut storage, backup(2));
    storage.set_clock_s(7_000);
    assert_eq!(to_check(&storage).as_deref(), Some("k6"));
    assert_eq!(deleted(&storage, Cleanup::Expired), "");

    storage.put("k6.00000000.corrupt", None);
    assert_eq!(to_check(&storage), None);
    storage.put("k6.checked", None);
    storage.put("k6.00000000.piece", None);
    assert_eq!(to_check(&storage), None, "only a read clears the mark");
    storage.remove("k6.00000000.corrupt");
    assert_eq!(
        to_check(&storage).as_deref(),
        Some("k6"),
        "its piece is newer than the check"
    );
    storage.put("k6.checked", None);
    assert!(deleted(&storage, Cleanup::Expired).starts_with("k2.backup"));

    add(&mut storage, backup(4));
    assert_eq!(
        to_check(&storage).as_deref(),
        Some("k6"),
        "another has become due since"
    );

    storage.set_clock_s(100_000);
    storage.close(9);
    let (contents, log) = (storage.contents(), leader_from(6));
    let alerts = Recovery::new(&contents, Some(&log)).alerts(KEEPING, 100_000);
    assert!(
        alerts[0].1.contains("until the leader has read k6"),
        "{alerts:?}"
    );
}

#[test]
fn unfinished_backup_keeps_its_binlog_until_it_is_abandoned() {
    let mut storage = storage();
    add(&mut storage, backup(2));
    storage.remove("k2.backup");
    storage.put("other.00000000.piece", None);
    assert_eq!(deleted(&storage, Cleanup::Expired), "b.1.zst b.1.json");
    assert_eq!(
        deleted(&storage, Cleanup::Superseded),
        "k2.00000000.piece k2.started"
    );

    storage.set_clock_s(NOW_S - 1);
    storage.put("k2.00000001.piece", None);
    assert_eq!(deleted(&storage, Cleanup::Superseded), "");
}

#[test]
fn unreadable_manifest_stops_the_expiry_of_binlog_but_not_archiving() {
    let mut storage = storage();
    add(&mut storage, backup(2));
    let denied = ManifestRead::Inaccessible("denied".to_owned());
    storage.put("k2.backup", Some(denied));
    for cleanup in [Cleanup::Expired, Cleanup::Superseded] {
        assert_eq!(deleted(&storage, cleanup), "");
    }
    assert_eq!(storage.contents().inaccessible(), None);
    assert_eq!(alerts(&storage, KEEPING), [Kind::ExpiryBlocked]);
}

#[test]
fn window_starts_at_the_oldest_backup_after_the_last_gap() {
    let mut storage = storage();
    let from_s = |storage: &Storage| {
        let (contents, log) = (storage.contents(), leader_from(6));
        let [with_node, alone] =
            [Some(&log), None].map(|log| Recovery::new(&contents, log).window());
        assert_eq!(with_node, alone);
        alone.map(|window| window.from_s)
    };
    assert_eq!(from_s(&storage), None);
    add(&mut storage, backup(1));
    add(&mut storage, backup(3));
    assert_eq!(from_s(&storage), Some(1_000));

    storage.remove("b.2.zst");
    assert_eq!(from_s(&storage), Some(3_000));
    assert_eq!(alerts(&storage, BackupPolicy::default()), []);

    storage.remove("b.4.zst");
    assert_eq!(from_s(&storage), None);
    assert_eq!(
        alerts(&storage, BackupPolicy::default()),
        [Kind::RecoveryGap]
    );
}

#[test]
fn backups_that_stop_are_noticed_without_configuration() {
    let is_overdue = |storage: &Storage, backup_interval_s, days: u64| {
        let policy = BackupPolicy {
            backup_interval_s,
            ..BackupPolicy::default()
        };
        let alerts = Recovery::new(&storage.contents(), None).alerts(policy, days * 86_400);
        alerts.iter().any(|(kind, _)| *kind == Kind::BackupOverdue)
    };
    let mut storage = storage();
    assert!(!is_overdue(&storage, None, 9));
    add(&mut storage, backup(6));
    assert!(!is_overdue(&storage, None, 8));
    assert!(is_overdue(&storage, None, 9));
    assert!(!is_overdue(&storage, Some(u64::MAX), 9));
}

#[test]
fn backups_and_drills_become_overdue() {
    let policy = BackupPolicy {
        keep_s: None,
        backup_interval_s: Some(1_500),
        drill_interval_s: Some(500),
    };
    let mut storage = storage();
    let both = [Kind::BackupOverdue, Kind::DrillOverdue];
    assert_eq!(alerts(&storage, policy), both);
    add(&mut storage, backup(6));
    add_drill(&mut storage, "k6", Passed, 7_000);
    assert_eq!(alerts(&storage, policy), both);

    add(&mut storage, backup(7));
    add_drill(&mut storage, "k7", Unfinished, 7_800);
    let failed = [Kind::DrillOverdue, Kind::DrillFailed];
    assert_eq!(alerts(&storage, policy), failed);
    add_drill(&mut storage, "k7", Passed, 7_900);
    assert_eq!(alerts(&storage, policy), []);
}

/// Returns an archive with an expired backup, and a newer one that has had these drills.
fn drilled(caveat: Option<Caveat>, verdicts: &[DrillVerdict]) -> Storage {
    let mut storage = storage();
    add(&mut storage, backup(2));
    let caveat = caveat.map(|caveat| caveat.to_string());
    add(
        &mut storage,
        Backup {
            caveat,
            ..backup(6)
        },
    );
    storage.set_clock_s(7_000);
    for (ended_s, verdict) in (7_000..).zip(verdicts) {
        add_drill(&mut storage, "k6", *verdict, ended_s);
    }
    storage.put("k6.checked", None);
    storage
}

fn is_replaced(storage: &Storage) -> bool {
    deleted(storage, Cleanup::Expired).contains("k2.backup")
}

#[test]
fn only_a_finished_drill_of_all_tables_passes() {
    let compared = |has_difference, is_finished, is_filtered| DrillOutcome::Compared {
        has_difference,
        is_finished,
        is_filtered,
    };
    for (outcome, verdict) in [
        (compared(false, true, false), Passed),
        (compared(false, true, true), Partial),
        (compared(false, false, false), Unfinished),
        (compared(false, false, true), Unfinished),
        (compared(true, false, true), Different),
        (DrillOutcome::NotCompared, Unfinished),
        (DrillOutcome::RestoreFailed, RestoreFailed),
    ] {
        assert_eq!(DrillVerdict::of(outcome), verdict, "{outcome:?}");
    }
}

#[test]
fn incomplete_drill_does_not_let_the_last_good_backup_expire() {
    let doubts: [(Option<Caveat>, &[DrillVerdict]); 4] = [
        (Some(Caveat::PreparedXa), &[]),
        (None, &[Different]),
        (None, &[RestoreFailed]),
        (None, &[Passed, Different, RestoreFailed]),
    ];
    for (caveat, earlier) in doubts {
        for last in [Partial, Unfinished, Passed] {
            let storage = drilled(caveat.clone(), &[earlier, &[last]].concat());
            let case = format!("{caveat:?}, {earlier:?}, {last:?}");
            assert_eq!(is_replaced(&storage), last == Passed, "{case}");
            let contents = storage.contents();
            let newer = contents.backups().named("k6").expect("listed");
            let warnings = contents.backups().warnings(newer);
            assert_eq!(warnings.is_empty(), last == Passed, "{case}");
        }
    }
}

#[test]
fn incomplete_drill_does_not_discredit_a_backup() {
    for last in [Partial, Unfinished] {
        assert!(is_replaced(&drilled(None, &[last])), "{last:?}");
        let cleared = drilled(Some(Caveat::PreparedXa), &[Passed, last]);
        assert!(is_replaced(&cleared), "{last:?}");
    }
}

#[test]
fn partial_drill_clears_no_alert() {
    let policy = BackupPolicy {
        drill_interval_s: Some(5_000),
        ..BackupPolicy::default()
    };
    let alerts_after = |verdicts| alerts(&drilled(None, verdicts), policy);
    assert_eq!(alerts_after(&[Partial]), [Kind::DrillOverdue]);
    assert_eq!(
        alerts_after(&[Unfinished, Partial]),
        [Kind::DrillOverdue, Kind::DrillFailed]
    );
    assert_eq!(alerts_after(&[Passed, Partial]), []);
}

#[test]
fn no_new_record_makes_a_1_2_leader_trust_a_doubtful_backup() {
    let is_good_in_1_2 = |caveat: &Option<Caveat>, last: DrillVerdict| match last.result() {
        DrillResult::Equal => true,
        DrillResult::Different => false,
        DrillResult::NotChecked => caveat.is_none() && last != RestoreFailed,
    };
    let all = [Passed, Partial, Unfinished, RestoreFailed, Different];
    for caveat in [None, Some(Caveat::PreparedXa)] {
        for (earlier, new) in all
            .iter()
            .flat_map(|earlier| all.map(|new| (*earlier, new)))
        {
            let contents = drilled(caveat.clone(), &[earlier]).contents();
            let is_recorded = contents.backups().may_record(&backup(6), new);
            let case = format!("{caveat:?}, {earlier:?}, {new:?}");
            assert!(is_recorded || ![Passed, Different].contains(&new), "{case}");
            if is_recorded && is_good_in_1_2(&caveat, new) {
                assert!(
                    is_replaced(&drilled(caveat.clone(), &[earlier, new])),
                    "{case}"
                );
            }
        }
    }
}

#[test]
fn record_of_a_difference_lasts_as_long_as_its_backup() {
    let mut storage = drilled(None, &[Unfinished, Different]);
    for ended_s in 7_100..7_200 {
        add_drill(&mut storage, "k2", Passed, ended_s);
    }
    assert_eq!(deleted(&storage, Cleanup::Superseded), "d7000.drill");
}

#[test]
fn newest_intact_backup_before_the_target_is_chosen() {
    let mut storage = storage();
    let choose = |storage: &Storage, name, last| {
        let contents = storage.contents();
        let eligible = contents.backups().eligible(name, &gtids(1, 70))?;
        Ok(eligible.before(&gtids(1, last))?.name.clone())
    };
    assert_eq!(choose(&storage, None, 70), Err(ChoiceError::NoneIntact));
    for n in [2, 4, 6, 9] {
        add(&mut storage, backup(n));
    }
    assert_eq!(choose(&storage, None, 90).as_deref(), Ok("k6"));
    assert_eq!(choose(&storage, None, 54).as_deref(), Ok("k4"));
    assert_eq!(choose(&storage, Some("k2"), 70).as_deref(), Ok("k2"));
    let too_early = |n: u64| ChoiceError::TargetTooEarly {
        oldest: format!("k{n}"),
        taken_s: 1_000 * n,
    };
    assert_eq!(choose(&storage, None, 14), Err(too_early(2)));
    assert_eq!(choose(&storage, Some("k6"), 54), Err(too_early(6)));
    let unknown = ChoiceError::Unknown("k3".to_owned());
    assert_eq!(choose(&storage, Some("k3"), 70), Err(unknown));

    storage.put("k6.00000000.corrupt", None);
    assert_eq!(choose(&storage, None, 70).as_deref(), Ok("k4"));
    let named = choose(&storage, Some("k6"), 70);
    assert!(
        matches!(named, Err(ChoiceError::Corrupt { .. })),
        "{named:?}"
    );
}

#[test]
fn status_counts_neither_a_partial_drill_nor_a_backup_with_a_caveat() {
    let state = |storage: &Storage| Recovery::new(&storage.contents(), None).archive_state(NOW_S);
    assert_eq!(state(&storage()), ArchiveState::NoUsableBackup);
    let mut storage = drilled(Some(Caveat::PreparedXa), &[Partial]);
    storage.remove("k2.backup");
    let doubtful = UsableBackups {
        count: 1,
        oldest_s: 6_000,
        oldest_age_s: 2_000,
        newest_s: 6_000,
        has_good: false,
        last_drill_failed: false,
        last_passed_drill_s: None,
    };
    assert_eq!(state(&storage), ArchiveState::Usable(doubtful));
    add_drill(&mut storage, "k6", Passed, 7_500);
    add_drill(&mut storage, "k6", Unfinished, 7_600);
    let drilled = UsableBackups {
        has_good: true,
        last_drill_failed: true,
        last_passed_drill_s: Some(7_500),
        ..doubtful
    };
    assert_eq!(state(&storage), ArchiveState::Usable(drilled));
}
