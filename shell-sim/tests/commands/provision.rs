//! Tests `source prepare`, `replicas attach` and `replicas rebuild`.

use kingbus_mysql::SessionError;
use kingbus_provision::{
    Account, Attach, Ca, ChannelSettings, Error, Login, Method, Prepare, Problem, Procedure,
    Rebuild, SESSION,
};
use kingbus_sim::models::server::{ANONYMOUS, Version};
use kingbus_sim::rng::Rng;

use super::fleet::{FIRST_SOURCE, Fleet, NODE, STANDBY, TARGET, address};
use super::world::ModelWorld;
use super::{ATTEMPTS_MAX, FAULTY_ATTEMPTS, flip, for_each_seed};

/// What the target is at first.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Start {
    Empty,
    Replica,
    DirectReplica,
    /// A replica that has committed writes of its own.
    Diverged,
    /// The same with semi-sync enabled, and without a channel.
    FormerSource,
    /// It has the same table, and no transaction in common.
    Unrelated,
    /// A replica with a database that the source does not have.
    ExtraDatabase,
}

#[test]
fn rebuild_erases_nothing_unsaved_and_ends_with_the_sources_rows() {
    let probes = [
        "saved ",
        "the clone erases",
        "DROP DATABASE `d`",
        "db3 is promoted",
        "has changed since the plan was made",
        "may be another primary",
        "does not erase unrelated data",
        "which the source does not",
        "could not be cloned",
        "logs no GTIDs",
        "The servers have changed",
    ];
    for_each_seed(1_500, &probes, |seed, rng, version| {
        use Start::*;
        let start = *rng.pick(&[
            Empty,
            Empty,
            Replica,
            Replica,
            DirectReplica,
            Diverged,
            Diverged,
            FormerSource,
            Unrelated,
            ExtraDatabase,
        ]);
        let mut world = ModelWorld::new(fleet(seed, rng, version, start), rng, SESSION);
        let as_candidate = flip(rng);
        let method = flip(rng).then_some(Method::Dump);
        let mut erased = Vec::new();
        for attempt in 0..ATTEMPTS_MAX {
            let rebuild = Procedure::Rebuild(Rebuild {
                accepted_columns: Vec::new(),
                ignores_settings: false,
                backup: None,
                attach: attachment(as_candidate),
                donor: None,
                method,
                erased: erased.clone(),
                login: login(),
            });
            let result = run(&rebuild, &mut world, attempt);
            if matches!(start, Unrelated | ExtraDatabase) {
                let table = if start == Unrelated { "d" } else { "own" };
                assert!(result.is_err() && world.fleet.servers[TARGET].has_table(table, "t"));
                assert!(!world.fleet.trace.iter().any(|line| line.contains("ERASE")));
                if attempt == FAULTY_ATTEMPTS {
                    return world;
                }
                continue;
            }
            match result.as_ref().map_err(Error::problem) {
                Ok(()) => {
                    check_replica(&mut world);
                    assert_eq!(world.fleet.servers[TARGET].databases(), ["d"]);
                    return world;
                }
                Err(Some(Problem::IsSource(_))) if world.fleet.source == TARGET => return world,
                // The operator does what the message, or the plan's note about the option file, asks for.
                Err(Some(
                    Problem::MayBePrimary
                    | Problem::NeedsRestart(_)
                    | Problem::Unrelated(_)
                    | Problem::WritesWithoutGtids(_),
                )) if world.fleet.source != TARGET => {
                    // Once GTIDs are on again, only a comparison could find the writes without them.
                    let has_anonymous = !world.fleet.unsaved.of_uuid(ANONYMOUS).is_empty();
                    if has_anonymous || !world.fleet.servers[TARGET].is_writable() {
                        world.fleet.reinstall_target();
                    }
                    world.fleet.start_read_only(TARGET);
                }
                Err(Some(Problem::UncertainData(name))) => erased.push(name.clone()),
                Err(_) => {}
            }
            // An operator may take an unfinished copy for a finished one.
            if world.rng.chance(200_000) {
                let attach = Procedure::Attach(attachment(as_candidate));
                if run(&attach, &mut world, attempt).is_ok() {
                    check_replica(&mut world);
                    return world;
                }
            }
        }
        panic!("the rebuild does not succeed without faults");
    });
}

#[test]
fn attach_succeeds_only_with_the_sources_rows() {
    let probes = [
        "db3 is promoted",
        "has errant GTIDs",
        "needs a copy",
        "succeeded",
    ];
    for_each_seed(500, &probes, |seed, rng, version| {
        use Start::*;
        let start = *rng.pick(&[
            DirectReplica,
            DirectReplica,
            DirectReplica,
            Replica,
            Diverged,
            Empty,
        ]);
        let mut world = ModelWorld::new(fleet(seed, rng, version, start), rng, SESSION);
        let attach = Procedure::Attach(attachment(flip(rng)));
        for attempt in 0..ATTEMPTS_MAX {
            let result = run(&attach, &mut world, attempt);
            let fleet = &world.fleet;
            let has_errant = !fleet
                .stored()
                .contains_set(fleet.servers[TARGET].executed());
            match result.as_ref().map_err(Error::problem) {
                Ok(()) => {
                    check_replica(&mut world);
                    return world;
                }
                Err(Some(Problem::IsSource(_))) if fleet.source == TARGET => return world,
                Err(Some(Problem::Errant(_) | Problem::UncertainUpstream(_))) if has_errant => {
                    return world;
                }
                Err(Some(Problem::NeedsCopy(_))) if start == Empty => return world,
                Err(_) => {}
            }
        }
        panic!("the attachment does not succeed without faults");
    });
}

#[test]
fn prepare_enables_gtids_without_breaking_a_replica() {
    let probes = [
        "gtid_mode = ON_PERMISSIVE",
        "CREATE USER",
        "INSTALL PLUGIN",
        "fault: Restart",
    ];
    for_each_seed(300, &probes, |seed, rng, version| {
        let mut fleet = Fleet::new(seed, version);
        for server in [FIRST_SOURCE, STANDBY, TARGET] {
            make_plain(&mut fleet, server);
            fleet.servers[server].apply_ms = *rng.pick(&[0, 300]);
        }
        for (replica, upstream) in [(STANDBY, "db1"), (TARGET, *rng.pick(&["db1", "db2"]))] {
            fleet.servers[replica].make_start_read_only();
            fleet.servers[replica].restart();
            fleet.replicate(replica, upstream);
        }
        (0..5).for_each(|_| fleet.write(FIRST_SOURCE));
        let mut world = ModelWorld::new(fleet, rng, SESSION);
        let prepare = Procedure::Prepare(Prepare {
            source: address(FIRST_SOURCE),
            replicas: vec![address(STANDBY), address(TARGET)],
            account: Account {
                user: "kingbus".to_owned(),
                host: None,
                password: Some("secret".to_owned()),
            },
            watch_ms: 0,
            ignores_readers: false,
            keeps_row_metadata: false,
        });
        // The plan says that a restart undoes the switch on this version, until its option file has it.
        world.has_restarts = version != Version::V5_7;
        let mut attempts = 0..ATTEMPTS_MAX;
        assert!(attempts.any(|attempt| run(&prepare, &mut world, attempt).is_ok()));
        world.fleet.write(FIRST_SOURCE);
        world.fleet.pass(30_000);
        let source = &world.fleet.servers[FIRST_SOURCE];
        assert!(
            source.accounts["kingbus"]
                .privileges
                .contains("REPLICATION SLAVE")
        );
        for server in &world.fleet.servers {
            assert!(server.is_mariadb() || server.is_on("gtid_mode"));
            assert!(server.options.has_semi_sync);
            assert_eq!(server.rows(), source.rows(), "{:?}", server.channels);
        }
        world
    });
}

#[test]
fn no_step_runs_while_any_command_has_the_server() {
    for name in ["kingbus_provision", "kingbus_restore", "kingbus_undo"] {
        let rng = &mut Rng::new(0, name, 0);
        let mut world = ModelWorld::new(fleet(0, rng, Version::V8_4, Start::Replica), rng, SESSION);
        let other = world.log_in(TARGET, SESSION).unwrap();
        world
            .execute(TARGET, other, &format!("SELECT GET_LOCK('{name}', 0)"))
            .unwrap();
        let attach = Procedure::Attach(attachment(true));
        let locked = SessionError::Locked {
            server: address(TARGET),
            holder: other.0.to_string(),
        };
        assert_eq!(
            run(&attach, &mut world, FAULTY_ATTEMPTS),
            Err(locked.into())
        );
        assert!(
            !world
                .fleet
                .trace
                .iter()
                .any(|line| line.starts_with("db3:"))
        );

        world.fleet.servers[TARGET].disconnect(other);
        assert_eq!(run(&attach, &mut world, FAULTY_ATTEMPTS), Ok(()));
    }
}

#[test]
fn attach_notices_a_restart_that_enables_semi_sync_again() {
    let probes = ["fault: Restart", "Disable semi-sync"];
    for_each_seed(500, &probes, |seed, rng, version| {
        let mut fleet = fleet(seed, rng, version, Start::Replica);
        let target = &mut fleet.servers[TARGET];
        let enabled = ("rpl_semi_sync_source_enabled", "ON".to_owned());
        target.options.variables.push(enabled);
        target.make_start_read_only();
        target.restart();
        let mut world = ModelWorld::new(fleet, rng, SESSION);
        world.has_failovers = false;
        let attach = Procedure::Attach(attachment(flip(rng)));
        let mut attempts = 0..ATTEMPTS_MAX;
        assert!(attempts.any(|attempt| run(&attach, &mut world, attempt).is_ok()));
        check_replica(&mut world);
        world
    });
}

/// Runs the command once, with the operator's pause between its plan and its steps.
pub(super) fn run(
    procedure: &Procedure,
    world: &mut ModelWorld,
    attempt: u32,
) -> Result<(), Error> {
    world.start(attempt);
    let result = procedure.plan(world).and_then(|plan| {
        world.before_call(true)?;
        procedure.execute(world, &plan)
    });
    world.disconnect();
    match &result {
        Ok(()) => world.fleet.note("succeeded"),
        Err(error) => world.fleet.note(format!("failed: {error}")),
    }
    result
}

/// The oracle for success: the target follows the source and has its rows. Only a write to a
/// server that stays writable can come too late for the command.
pub(super) fn check_replica(world: &mut ModelWorld) {
    let late = world.writes_after_last_read();
    world.stop_faults();
    let fleet = &mut world.fleet;
    fleet.write(fleet.source);
    fleet.settle();
    let (target, source) = (&fleet.servers[TARGET], &fleet.servers[fleet.source]);
    assert_eq!(
        target.rows().minus(&late),
        source.rows(),
        "{:?}",
        target.channels
    );
    assert!(fleet.source == TARGET || target.channels[0].host == NODE);
    assert_ne!(fleet.candidates.get(&TARGET), Some(&true));
}

fn fleet(seed: u64, rng: &mut Rng, version: Version, start: Start) -> Fleet {
    let mut fleet = Fleet::new(seed, version).with_cluster();
    fleet.note(format!("{start:?}"));
    match start {
        Start::Empty => {
            fleet.reinstall_target();
            if flip(rng) {
                make_plain(&mut fleet, TARGET);
            }
        }
        Start::Unrelated => fleet.write(TARGET),
        Start::DirectReplica => fleet.replicate(TARGET, "db1"),
        _ => fleet.replicate(TARGET, NODE),
    }
    fleet.settle();
    match start {
        Start::ExtraDatabase => {
            fleet.administer(TARGET, &["CREATE DATABASE own", "CREATE TABLE own.t"])
        }
        Start::Diverged | Start::FormerSource => (0..2).for_each(|_| fleet.write(TARGET)),
        _ => {}
    }
    let is_replica = !matches!(start, Start::Empty | Start::Unrelated);
    if is_replica && start != Start::ExtraDatabase && flip(rng) {
        fleet.candidates.insert(TARGET, false);
    }
    let target = &mut fleet.servers[TARGET];
    if start == Start::FormerSource {
        target.channels.clear();
        let variables = &mut target.options.variables;
        variables.push(("rpl_semi_sync_source_enabled", "ON".to_owned()));
    }
    if start != Start::Empty && rng.chance(600_000) {
        target.make_start_read_only();
    }
    target.apply_ms = *rng.pick(&[0, 100]);
    target.restart();
    if flip(rng) {
        fleet.purged = fleet.log[..2].iter().copied().collect();
    }
    fleet
}

/// Restarts a MySQL server without GTIDs and plugins.
fn make_plain(fleet: &mut Fleet, server: usize) {
    let mysql = &mut fleet.servers[server];
    mysql.options.has_semi_sync = mysql.is_mariadb();
    for name in ["gtid_mode", "enforce_gtid_consistency"] {
        mysql.options.variables.push((name, "OFF".to_owned()));
    }
    mysql.restart();
}

pub(super) fn attachment(as_candidate: bool) -> Attach {
    Attach {
        server: address(TARGET),
        channel: ChannelSettings {
            login: login(),
            ca: Ca::Unchanged,
            compression: None,
        },
        nodes: Vec::new(),
        as_candidate,
        is_forced: false,
    }
}

pub(super) fn login() -> Login {
    Login {
        user: "repl".to_owned(),
        password: String::new(),
    }
}
