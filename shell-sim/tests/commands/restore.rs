//! Tests `kingbus restore`, with its phases in the order of the CLI.

use kingbus_api::dump::user_until;
use kingbus_binlog::gtid::GtidSet;
use kingbus_binlog::scn::Scn;
use kingbus_mysql::StoreAccount;
use kingbus_provision::dump::position_statement;
use kingbus_restore::error::RestoreError;
use kingbus_restore::load::{self, Load};
use kingbus_restore::{Restore, SESSION, Server, Settings, Target};
use kingbus_sim::models::server::Version;
use kingbus_source::Release;

use super::fleet::{Fleet, NODE, TARGET, address};
use super::tools::dump_text;
use super::world::ModelWorld;
use super::{ATTEMPTS_MAX, FAULTY_ATTEMPTS, flip, for_each_seed};

/// Where the server's data comes from.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Origin {
    /// `--from-backup`.
    Archive,
    /// It has been loaded, with its GTIDs.
    Loaded,
    /// It has been loaded without them, and they are given with `--backup-gtids`.
    LoadedWithoutGtids,
}

struct Request {
    version: Version,
    backup: GtidSet,
    /// The number of stored transactions up to the target.
    count: usize,
}

#[test]
fn restore_succeeds_only_with_the_rows_of_the_target() {
    let probes = [
        "Archive succeeded",
        "Loaded succeeded",
        "LoadedWithoutGtids succeeded",
        "The server has tables",
        "not known where the backup ends",
        "something else has written",
        "a client has written",
    ];
    for_each_seed(1_500, &probes, |seed, rng, version| {
        let fleet = Fleet::new(seed, version).with_cluster();
        let request = Request {
            version,
            backup: fleet.log[..rng.range(1, 3) as usize]
                .iter()
                .copied()
                .collect(),
            count: rng.range(3, 5) as usize,
        };
        let expected: GtidSet = fleet.log[..request.count].iter().copied().collect();
        let first = *rng.pick(&[
            Origin::Archive,
            Origin::Archive,
            Origin::Loaded,
            Origin::LoadedWithoutGtids,
        ]);
        let mut world = ModelWorld::new(fleet, rng, SESSION);
        let mut origin = request.install(&mut world, first);
        for attempt in 0..ATTEMPTS_MAX {
            world.start(attempt);
            let result = request.run(&mut world, origin);
            world.disconnect();
            let Err(error) = result else {
                world.fleet.note(format!("{origin:?} succeeded"));
                // Clients may write again once the result has been verified.
                let rows = world.fleet.servers[TARGET].rows();
                assert_eq!(rows.minus(&world.writes_after_last_read()), expected);
                assert!(world.fleet.servers[TARGET].channels.is_empty());
                return world;
            };
            world.fleet.note(format!("failed: {error}"));
            let is_refused = !matches!(error, RestoreError::Session(_));
            if is_refused && (attempt >= FAULTY_ATTEMPTS || flip(&mut world.rng)) {
                origin = request.install(&mut world, first);
            } else if origin == Origin::Archive && flip(&mut world.rng) {
                // The operator cannot tell how far the load has got.
                origin = Origin::Loaded;
            }
        }
        panic!("the restore does not succeed without faults");
    });
}

#[test]
fn restore_leaves_a_server_in_service_alone() {
    for_each_seed(40, &["has a replication channel"], |seed, rng, version| {
        let mut fleet = Fleet::new(seed, version).with_cluster();
        fleet.replicate(TARGET, NODE);
        fleet.settle();
        let request = Request {
            version,
            backup: fleet.log[..2].iter().copied().collect(),
            count: fleet.log.len(),
        };
        let mut world = ModelWorld::new(fleet, rng, SESSION);
        let origin = *rng.pick(&[Origin::Archive, Origin::Loaded, Origin::LoadedWithoutGtids]);
        world.start(0);
        let error = request.run(&mut world, origin).expect_err("it is refused");
        assert!(
            !world
                .fleet
                .trace
                .iter()
                .any(|line| line.starts_with("db3:"))
        );
        world.fleet.note(error);
        world
    });
}

impl Request {
    /// Gives the operator a new server.
    fn install(&self, world: &mut ModelWorld, origin: Origin) -> Origin {
        world.stop_faults();
        world.fleet.note(format!("a new server, {origin:?}"));
        world.fleet.reinstall_target();
        if origin != Origin::Archive {
            let release = Release::of(world.fleet.servers[TARGET].options.version.text());
            let position = position_statement(release, &self.backup);
            let loaded = world.load(
                &self.dump(),
                (origin == Origin::Loaded).then_some(&*position),
            );
            loaded.expect("there are no faults");
        }
        // A physical copy of MySQL 5.7 has only the GTIDs of the binlog files that were closed.
        if origin == Origin::LoadedWithoutGtids
            && self.version == Version::V5_7
            && flip(&mut world.rng)
        {
            let statement = format!("SET GLOBAL gtid_purged = '{}'", world.fleet.log[0]);
            world.fleet.administer(TARGET, &[statement]);
        }
        origin
    }

    fn dump(&self) -> String {
        dump_text(self.version, &self.backup, &self.backup)
    }

    fn run(&self, world: &mut ModelWorld, origin: Origin) -> Result<(), RestoreError> {
        let stored = world.fleet.stored();
        let release = Release::of(self.version.text());
        let target = Target {
            expected: world.fleet.log[..self.count].iter().copied().collect(),
            known: stored.clone(),
            available: stored.clone(),
            server_ids: vec![1, 2],
            release: Some(release),
            ..Target::default()
        };
        let settings = Settings {
            account: StoreAccount {
                host: NODE.to_owned(),
                port: 3307,
                user: user_until("repl", Scn(self.count as u64)),
                password: String::new(),
                compression: None,
            },
            workers: 1,
            allows_local_changes: false,
            is_position_confirmed: origin != Origin::Loaded,
        };
        let address = address(TARGET);
        if origin == Origin::Archive {
            // The client program loads the dump while this session waits.
            world.load_before("SELECT EVENT_SCHEMA, EVENT_NAME", self.dump());
            let server = Server::inspect(world.phase(), &address, &stored)?;
            Load::begin(server, &target, release)?.finish(&self.backup)?;
        } else {
            let server = Server::inspect(world.phase(), &address, &stored)?;
            kingbus_restore::check_channels(&server)?;
            let has_position = server.observation().executed.contains_set(&self.backup);
            if origin == Origin::LoadedWithoutGtids && !has_position {
                let mut server = Server::inspect(world.phase(), &address, &stored)?;
                load::set_gtids(&mut server, &target, &settings, &self.backup)?;
            }
        }
        let mut server = Server::inspect(world.phase(), &address, &stored)?;
        kingbus_restore::check(&mut server, &target, &settings)?;
        let server = Server::inspect(world.phase(), &address, &stored)?;
        let mut restore = Restore::start(server, &target, &settings)?;
        restore.follow(|_| {})?;
        restore.finish().map(drop)
    }
}
