//! Tests `source accept-loss` after another tool's failover, and what then becomes of a replica.

use kingbus_api::abandonment::Abandonment;
use kingbus_binlog::gtid::GtidSet;
use kingbus_mysql::on;
use kingbus_provision::{Error, Loss, Problem, Procedure, Rebuild, SESSION};
use kingbus_sim::models::server::Version;
use kingbus_sim::rng::Rng;

use super::fleet::{FIRST_SOURCE, Fleet, NODE, STANDBY, TARGET, address};
use super::provision::{attachment, check_replica, login, run};
use super::world::ModelWorld;
use super::{ATTEMPTS_MAX, flip, for_each_seed};

#[test]
fn no_replica_keeps_or_gets_the_abandoned_rows() {
    let probes = [
        "the operator commits",
        "resumes after the abandonment",
        "Commit empty transactions",
        "has applied the abandoned",
        "the clone erases",
    ];
    for_each_seed(300, &probes, |seed, rng, version| {
        let version = if version == Version::MariaDb {
            Version::V8_4
        } else {
            version
        };
        let (fleet, lost) = promoted_too_early(seed, rng, version);
        let mut world = ModelWorld::new(fleet, rng, SESSION);
        world.has_failovers = false;
        if flip(rng) {
            commit_by_hand(&mut world, &lost);
        }
        let mut attempts = 0..ATTEMPTS_MAX;
        assert!(attempts.any(|attempt| accept_loss(&mut world, &lost, attempt).is_ok()));
        world.stop_faults();
        let (stored, source) = (world.fleet.stored(), &world.fleet.servers[STANDBY]);
        assert_eq!(
            (stored.emptied(), &stored),
            (lost.clone(), source.executed())
        );

        let has_rows = world.fleet.servers[TARGET].executed().intersects(&lost);
        world.fleet.servers[TARGET].channels[0].receiver = true;
        world.fleet.settle();
        let executed = world.fleet.servers[TARGET].executed();
        assert!(executed.emptied().is_empty(), "the replica was served");
        assert_eq!(is_attached(&mut world), !has_rows);
        if has_rows {
            rebuild(&mut world);
        }
        check_replica(&mut world);
        assert_eq!(world.fleet.servers[TARGET].executed().emptied(), lost);
        world
    });
}

/// Returns the fleet, and what the standby was missing. The target has some, all or none of that.
fn promoted_too_early(seed: u64, rng: &mut Rng, version: Version) -> (Fleet, GtidSet) {
    let mut fleet = Fleet::new(seed, version).with_cluster();
    fleet.start_read_only(TARGET);
    fleet.replicate(TARGET, NODE);
    fleet.settle();
    fleet.servers[STANDBY].channels.clear();
    for _ in 0..=rng.below(3) {
        fleet.servers[TARGET].channels[0].receiver &= flip(rng);
        fleet.write(FIRST_SOURCE);
        fleet.settle();
    }
    let lost = fleet.stored().minus(fleet.servers[STANDBY].executed());
    fleet.promote_by_another_tool();
    fleet.write(STANDBY);
    fleet.settle();
    (fleet, lost)
}

fn commit_by_hand(world: &mut ModelWorld, lost: &GtidSet) {
    let (tsid, first, _) = lost.as_range().expect("it is the end of the binlog");
    world
        .fleet
        .note("the operator commits an empty transaction");
    for sql in [
        &*format!("SET SESSION gtid_next = '{tsid}:{first}'"),
        "BEGIN",
        "COMMIT",
    ] {
        on(world, &address(STANDBY))
            .execute(sql)
            .expect("no faults yet");
    }
}

/// Does what the command does around the procedure. The promoted server has only empty ones of `lost`.
fn accept_loss(world: &mut ModelWorld, lost: &GtidSet, attempt: u32) -> Result<(), Error> {
    world.start(attempt);
    let recorded = if world.fleet.is_source_in_doubt {
        lost.clone()
    } else {
        world.fleet.note("it resumes after the abandonment");
        GtidSet::new()
    };
    let loss = Loss::of(world, &address(STANDBY), &recorded)?;
    let executed = world.fleet.servers[STANDBY].executed();
    let gtids = loss.to_abandon(&executed.applied_of(lost))?;
    if !gtids.is_empty() {
        world.request(true, |fleet| {
            fleet.abandonments.push(Abandonment {
                gtids: gtids.clone(),
                executed_count: fleet.stored().count(),
                last_file: String::new(),
                source_uuid: None,
            });
            fleet.is_source_in_doubt = false;
            Ok(())
        })?;
    }
    loss.commit(world, &gtids)
}

fn is_attached(world: &mut ModelWorld) -> bool {
    let attach = Procedure::Attach(attachment(false));
    for attempt in 0..ATTEMPTS_MAX {
        match run(&attach, world, attempt)
            .as_ref()
            .map_err(Error::problem)
        {
            Ok(()) => return true,
            Err(Some(Problem::HasAbandoned(_))) => return false,
            Err(_) => {}
        }
    }
    panic!("the attachment does not succeed without faults");
}

fn rebuild(world: &mut ModelWorld) {
    let rebuild = Procedure::Rebuild(Rebuild {
        accepted_columns: Vec::new(),
        ignores_settings: false,
        backup: None,
        attach: attachment(false),
        donor: None,
        method: None,
        erased: Vec::new(),
        login: login(),
    });
    assert_eq!(run(&rebuild, world, ATTEMPTS_MAX), Ok(()));
}
