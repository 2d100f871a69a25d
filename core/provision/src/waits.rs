//! Waits for what a step needs, or for its outcome. Every wait has a limit.

use std::collections::BTreeSet;

use kingbus_api::failover::CheckCode;
use kingbus_binlog::gtid::{GtidSet, Uuid};
use kingbus_log::state::failover_state::Server;
use kingbus_mysql::{GtidWait, ObjectName, on, printable};

use crate::error::{Error, Problem};
use crate::inspection::Inspection;
use crate::plan::Plan;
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

/// Adds the wait until a channel is connected to `upstream`, and has applied what the cluster had by then.
pub(crate) fn plan_catch_up(plan: &mut Plan, server: &Server, channel: &str, upstream: Uuid) {
    let channel = channel.to_owned();
    plan.call(
        server,
        "Wait until it has caught up",
        move |world, server| {
            connected(world, server, &channel, upstream)?;
            let stored = world.cluster()?.stored;
            caught_up(world, server, &stored)
        },
    );
}

/// Waits until the cluster has the transactions of the stream that the server has.
pub(crate) fn stored(world: &mut dyn World, server: &Server) -> Result<(), Error> {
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
pub(crate) fn has_tables(world: &mut dyn World, server: &Server) -> Result<(), Error> {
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

/// Waits until a candidate has no blocker, apart from differing rows. Comparing them again requires that it
/// replicates.
pub(crate) fn ready(world: &mut dyn World, server: &Server) -> Result<(), Error> {
    let mut blocker = "The leader has not checked it yet. See `kingbus candidates`.".to_owned();
    for _ in 0..READY_MS_MAX / POLL_MS {
        match world.cluster()?.candidate(server).map(|one| {
            one.blockers
                .iter()
                .find(|check| check.code != CheckCode::RowsDiffer)
        }) {
            Some(None) => return Ok(()),
            Some(Some(check)) => blocker.clone_from(&check.text),
            None => {}
        }
        world.sleep(POLL_MS);
    }
    Err(Problem::Blocked(blocker).of(server))
}
