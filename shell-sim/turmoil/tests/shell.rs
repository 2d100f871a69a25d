//! Tests the production shell on a simulated operating system.

use std::cell::RefCell;
use std::io::IoSlice;
use std::process::Command;
use std::rc::Rc;

use kingbus_base::types::SegmentId;
use kingbus_binlog::gtid::Uuid;
use kingbus_sim_shell::plan::{ArchivePlan, Plan};
use kingbus_sim_shell::streams::StreamPlan;
use kingbus_sim_shell::{Outcome, run};
use kingbus_store::disk::Files;
use kingbus_store::disk::open::{OpenError, log_directory, open};

fn play(plan: Plan) -> Outcome {
    let directory = tempfile::tempdir().expect("a directory for the indexes");
    run(plan, directory.path())
}

#[track_caller]
fn holds(seed: u64, outcome: &Outcome) {
    if let Some(violation) = &outcome.violation {
        let last = &outcome.lines[outcome.lines.len().saturating_sub(40)..];
        panic!("seed {seed}: {violation}\n{}", last.join("\n"));
    }
}

#[test]
fn the_cluster_converges_without_faults() {
    let outcome = play(Plan::new(1).calm());
    holds(1, &outcome);
    for what in ["replica 1: has", "replica 2: has", "source: acknowledged"] {
        assert!(
            outcome.lines.iter().any(|line| line.contains(what)),
            "{what}"
        );
    }
}

/// Runs the plans and checks that each text in `happened` occurs at least that many times in the
/// traces.
#[track_caller]
fn soak(plans: impl Iterator<Item = Plan>, happened: &[(&str, usize)]) {
    let mut lines = Vec::new();
    for plan in plans {
        let (seed, outcome) = (plan.seed, play(plan));
        holds(seed, &outcome);
        lines.extend(outcome.lines);
    }
    for (what, least) in happened {
        let count = lines.iter().filter(|line| line.contains(what)).count();
        assert!(count >= *least, "`{what}` {count} times, not {least}");
    }
}

#[test]
fn seeds_0_to_10_hold() {
    soak(
        (0..10).map(Plan::new),
        &[
            ("fault: crash of [1, 2, 3]", 1),
            ("index lost", 3),
            (" silent", 1),
            ("fault: lose", 3),
            ("asks for all but a7a7", 10),
            ("leaves node", 50),
        ],
    );
}

#[test]
fn seeds_10_to_20_hold() {
    soak(
        (10..20).map(Plan::new),
        &[
            ("fault: crash of the source", 1),
            ("fault: hold", 1),
            ("fault: slow", 1),
            ("has stopped", 1),
            ("/move: 200", 1),
            ("DELETE /v1/streams/shard2: 200", 1),
            ("shard2: replica 1: has", 10),
            ("asks for all but a7a7", 10),
            ("leaves node", 50),
        ],
    );
}

#[test]
fn streams_with_failing_sinks_move_and_become_idle_deterministically() {
    let mut plan = Plan::new(15).calm();
    plan.heal_ms = 5_000;
    let stream = |source, created_ms, scheme| StreamPlan {
        source,
        placements: vec![(created_ms, [1].into()), (3_500, [2].into())],
        sink_scheme: Some(scheme),
    };
    plan.streams = vec![stream(2, 0, "http"), stream(3, 2_000, "https")];
    let outcome = play(plan.clone());
    holds(plan.seed, &outcome);
    for stream in ["shard2", "shard3"] {
        let mut lines = outcome.lines.iter();
        let idle = lines.rfind(|line| line.contains(stream) && line.contains("sink error: "));
        assert!(
            idle.is_some_and(|line| line.contains("sink error: Some")),
            "{idle:?}"
        );
    }
    assert_eq!(play(plan).hash, outcome.hash);
}

#[test]
fn archive_and_nodes_have_everything_whatever_the_storage_does() {
    let happened = [
        ("answers 503", 5),
        ("loses an answer", 5),
        ("storage: hangs", 1),
        ("ends in the middle of a body", 2),
        ("stores other bytes", 1),
        ("joins parts", 2),
        ("storage: deletes", 2),
        ("refuses to delete", 1),
        ("has purged to", 10),
        ("starts over", 10),
    ];
    soak(
        (0..16).map(|seed| Plan::new(seed).with_archive()),
        &happened,
    );
}

#[test]
fn nodes_that_need_not_wait_for_a_dead_archive_are_caught() {
    let found = [(true, true), (false, true), (false, false)].map(|(is_required, is_known)| {
        let mut plan = Plan::new(1).calm().with_archive();
        (plan.settings.transaction_bytes_max, plan.settings.commit_us) = (60_000, 30_000);
        plan.segment_bytes = 256 << 10;
        plan.archive = Some(ArchivePlan {
            fault_ppm: 1_000_000,
            is_required,
            is_known,
            ..ArchivePlan::default()
        });
        play(plan).violation.map(|found| found.oracle)
    });
    assert_eq!(
        found,
        [None, None, Some("archive_and_nodes_have_everything")]
    );
}

/// The oracles must catch disks that acknowledge writes before they are durable.
#[test]
fn disks_that_lie_are_caught() {
    let lies = |seed| {
        let mut plan = Plan::new(seed);
        plan.disk.lies = true;
        plan.streams.clear();
        play(plan).violation
    };
    let found: Vec<_> = (0..12).filter_map(lies).map(|found| found.oracle).collect();
    // Without semi-sync the node itself detects the loss, because later records depend on the lost
    // ones.
    for oracle in [
        "no_acknowledged_transaction_is_lost",
        "no_damage_is_seen_where_there_is_none",
    ] {
        assert!(found.contains(&oracle), "{found:?}");
    }
}

#[test]
fn two_processes_with_one_seed_print_the_same_trace() {
    for seed in ["2", "6", "4242"] {
        let tell = |environment: &[(&str, &str)]| {
            let mut program = Command::new(env!("CARGO_BIN_EXE_kingbus-sim-shell"));
            program.args(["run", "--seed", seed]).env_clear();
            let output = program.envs(environment.iter().copied()).output();
            let output = output.expect("the program runs");
            assert!(output.status.success(), "seed {seed}");
            String::from_utf8(output.stdout).expect("text")
        };
        let (first, second) = (
            tell(&[]),
            tell(&[("HOME", "/nonexistent"), ("TMPDIR", "/tmp")]),
        );
        assert!(first.lines().count() > 200);
        let differ = first.lines().zip(second.lines()).find(|(a, b)| a != b);
        assert_eq!(differ, None, "seed {seed}");
        assert_eq!(first, second, "seed {seed}");
    }
}

/// Returns the segments that survive a machine crash after a process died with unsynced writes.
/// With `opened`, another process opens the log in between.
fn left(opened: bool) -> Vec<Vec<u8>> {
    let directory = tempfile::tempdir().expect("a directory for the index");
    let data = directory.path().to_owned();
    let found = Rc::new(RefCell::new(Vec::new()));
    let finds = found.clone();
    let mut sim = turmoil::Builder::new().build();
    sim.host("node", move || {
        let (data, finds) = (data.clone(), finds.clone());
        async move {
            let files = Files::open(&log_directory(&data))?;
            let segments = [SegmentId(1), SegmentId(2)];
            if files.list()?.is_empty() {
                for segment in segments {
                    files.create(segment, 64)?;
                    let written = [IoSlice::new(b"not a log")];
                    kingbus_platform::os::write_at(&*files.get(segment)?, &written, 0)?;
                }
                if opened {
                    assert!(matches!(
                        open(&data, Uuid([7; 16])),
                        Err(OpenError::Corrupt(_))
                    ));
                }
            } else {
                for segment in segments {
                    let mut bytes = vec![0; 9];
                    kingbus_platform::os::read_at(&*files.get(segment)?, &mut bytes, 0)?;
                    finds.borrow_mut().push(bytes);
                }
            }
            std::future::pending().await
        }
    });
    sim.step().expect("a step");
    sim.crash("node");
    sim.bounce("node");
    sim.step().expect("a step");
    found.take()
}

#[test]
fn what_a_killed_process_wrote_is_durable_once_its_log_is_opened() {
    assert_eq!(left(true), [b"not a log", b"not a log"]);
    // Confirm that the machine does lose unsynced writes.
    assert_ne!(left(false), [b"not a log", b"not a log"]);
}
