//! Waits for what a step needs, or for its outcome. Every wait has a limit.

use std::collections::BTreeSet;

use kingbus_binlog::gtid::{GtidSet, Uuid};
use kingbus_log::state::failover_state::Server;
use kingbus_mysql::{GtidWait, ObjectName, on, printable};

use crate::error::{Error, Problem};
use crate::inspection::Inspection;
use crate::prepare::switch;
use crate::prepare::topology::Topology;
use crate::rebuild::{clone, dump, safety};
use crate::world::World;

/// How a replica reports a failed TLS handshake. MySQL 5.7 has only the number of its client library's
/// error, and later versions have only the text.
const TLS_ERRORS: [&str; 3] = ["error 2026:", "SSL connection error", "TLS/SSL error"];

pub(crate) const POLL_MS: u64 = 250;

/// A channel has this long to connect. It may try every node.
const CONNECT_MS_MAX: u64 = 15_000;

/// One transaction may take this long to apply.
const STALL_MS_MAX: u64 = 600_000;

/// The leader's verdict on a candidate's tables takes several checks.
const READY_MS_MAX: u64 = 45_000;

/// A table is missing if the source has had it through this many rounds of catching up.
const TABLE_ROUNDS: u32 = 3;

pub(crate) enum Condition {
    /// No server runs a statement that GTIDs do not allow, for this many milliseconds.
    NoUnsafeStatements(Vec<Server>, u64),
    /// Every reader has passed the last transaction without a GTID.
    Drained {
        topology: Topology,
        ignores_readers: bool,
    },
    /// The cluster has the transactions of the stream that the server has.
    Stored,
    /// The channel is connected to this server, and has applied what the cluster had.
    Replicating {
        channel: String,
        upstream: Uuid,
    },
    HasTables,
    /// The candidate has no blocker.
    Ready,
    /// The server is still this replica, and has no other errant transactions.
    Unchanged {
        uuid: Uuid,
        errant: GtidSet,
    },
    /// They would block the erasure. Only a stopped applier leaves them alone, so they are not listed before.
    NoPreparedTransactions,
    /// A dump of this donor would not round any value.
    ExactFloats(Server),
    EventsDisabled,
    /// The server has restarted after a clone.
    Restarted {
        boot: i64,
        previous_clone: String,
    },
}

impl Condition {
    pub(crate) fn wait(&self, world: &mut dyn World, server: &Server) -> Result<(), Error> {
        match self {
            Condition::NoUnsafeStatements(servers, ms) => switch::watch(world, servers, *ms),
            Condition::Drained {
                topology,
                ignores_readers,
            } => switch::drain(world, topology, *ignores_readers),
            Condition::Stored => stored(world, server),
            Condition::Replicating { channel, upstream } => {
                connected(world, server, channel, *upstream)?;
                let stored = world.cluster()?.stored;
                caught_up(world, server, &stored)
            }
            Condition::NoPreparedTransactions => safety::roll_back_prepared(world, server),
            Condition::ExactFloats(donor) => dump::check_floats(world, server, donor),
            Condition::EventsDisabled => dump::disable_events(world, server),
            Condition::HasTables => has_tables(world, server),
            Condition::Ready => ready(world, server),
            Condition::Unchanged { uuid, errant } => {
                let target = Inspection::of_replica(world, server)?;
                if target.seen.uuid != *uuid || target.errant() != *errant {
                    return Err(Problem::ChangedMeanwhile.of(server));
                }
                Ok(())
            }
            Condition::Restarted {
                boot,
                previous_clone,
            } => clone::await_restart(world, server, *boot, previous_clone),
        }
    }
}

fn stored(world: &mut dyn World, server: &Server) -> Result<(), Error> {
    for _ in 0..CONNECT_MS_MAX / POLL_MS {
        let target = Inspection::of(world, server)?;
        let needed = target.seen.executed.minus(&target.errant());
        if target.cluster.stored.contains_set(&needed) {
            return Ok(());
        }
        world.sleep(POLL_MS);
    }
    Err(Problem::AheadOfCluster.of(server))
}

fn connected(
    world: &mut dyn World,
    server: &Server,
    name: &str,
    upstream: Uuid,
) -> Result<(), Error> {
    let mut seen = on(world, server).observe()?;
    let mut error = "no error is shown".to_owned();
    for _ in 0..CONNECT_MS_MAX / POLL_MS {
        // A receiver counts as connected before its request for binlog is refused.
        world.sleep(POLL_MS);
        on(world, server).refresh(&mut seen)?;
        let mut channels = seen.channels.iter().flatten();
        let channel = channels
            .find(|channel| channel.name == name)
            .ok_or_else(|| Problem::NoChannel.of(server))?;
        match (channel.source_uuid, &channel.receiver_error) {
            (Some(uuid), _) if channel.is_connected && uuid == upstream => return Ok(()),
            (Some(_), _) if channel.is_connected => {
                error = "another server has that address".to_owned()
            }
            (_, Some(text)) => error.clone_from(text),
            (_, None) => {}
        }
        if !channel.receiver {
            break;
        }
    }
    let error = error.trim_end_matches('.').to_owned();
    if TLS_ERRORS.iter().any(|text| error.contains(text)) {
        return Err(Problem::Certificate(error).of(server));
    }
    Err(Problem::Receiver(error).of(server))
}

/// Waits until the server has applied `wanted`. A delayed replica is not expected to.
fn caught_up(world: &mut dyn World, server: &Server, wanted: &GtidSet) -> Result<(), Error> {
    let uuid = on(world, server).identify()?.uuid;
    let mut wait = GtidWait::new(uuid, wanted.clone(), STALL_MS_MAX, world.now_ms());
    loop {
        let target = Inspection::of(world, server)?;
        let channel = target
            .own_channel()
            .ok_or_else(|| Problem::NoChannel.of(server))?;
        let cause = |error: &Option<String>| {
            let text = error.as_deref().unwrap_or("somebody has stopped it");
            text.trim_end_matches('.').to_owned()
        };
        if !channel.applier {
            return Err(Problem::Applier(cause(&channel.applier_error)).of(server));
        }
        if !channel.receiver {
            return Err(Problem::Receiver(cause(&channel.receiver_error)).of(server));
        }
        if wait.update(&target.seen.executed, world.now_ms()) || channel.delay_s > 0 {
            return Ok(());
        }
        if wait.is_stalled(world.now_ms()) {
            return Err(Problem::Stalled(STALL_MS_MAX / 1_000).of(server));
        }
        let missing = wait.missing().count();
        world.progress(&format!("{missing} transaction(s) to apply"));
        world.sleep(1_000);
    }
}

/// The servers are listed at different times while DDL runs, so one absence proves nothing.
fn has_tables(world: &mut dyn World, server: &Server) -> Result<(), Error> {
    let mut absent: Option<BTreeSet<ObjectName>> = None;
    for round in 0..TABLE_ROUNDS {
        let cluster = world.cluster()?;
        let expected = on(world, &cluster.source).objects()?;
        if round > 0 {
            world.sleep(1_000);
            let stored = world.cluster()?.stored;
            caught_up(world, server, &stored)?;
        }
        let own = on(world, server).objects()?;
        let absent = absent.get_or_insert_with(|| expected.clone());
        absent.retain(|name| expected.contains(name) && !own.contains(name));
        if absent.is_empty() {
            return Ok(());
        }
    }
    let name = absent.iter().flatten().next().map(ToString::to_string);
    Err(Problem::MissingTable(printable(&name.unwrap_or_default())).of(server))
}

fn ready(world: &mut dyn World, server: &Server) -> Result<(), Error> {
    let mut blocker = "The leader has not checked it yet. See `kingbus candidates`.".to_owned();
    for _ in 0..READY_MS_MAX / POLL_MS {
        match world
            .cluster()?
            .candidate(server)
            .map(|one| one.blockers.first())
        {
            Some(None) => return Ok(()),
            Some(Some(check)) => blocker.clone_from(&check.text),
            None => {}
        }
        world.sleep(POLL_MS);
    }
    Err(Problem::Blocked(blocker).of(server))
}
