//! Takes all servers through MySQL's online switch to GTIDs.
//!
//! ```text
//! WARN ── watch ── enforce ── OFF_PERMISSIVE ── ON_PERMISSIVE ── drain ── ON
//! ```
//!
//! Each stage ends on all servers before the next begins. A replica rejects the transactions of a source
//! that is two stages ahead, and a source with `ON` no longer sends those without a GTID.

use kingbus_base::sql::string_without_escapes as quoted;
use kingbus_log::state::failover_state::Server;
use kingbus_mysql::{Privilege, SessionError, on, printable, require};

use super::delayed;
use super::topology::{Member, Topology};
use crate::error::{Error, Problem};
use crate::plan::Plan;
use crate::settings::{self, is_before};
use crate::world::World;

const ENFORCE: &str = "enforce_gtid_consistency";

/// How long open transactions may take to end, and a replica to apply them.
const DRAIN_S_MAX: u64 = 300;

/// A replica with a longer delay is not waited for.
const DELAY_S_MAX: u64 = 60;

const UNSAFE_STATEMENTS: &str = "SELECT ERROR_NAME, SUM_ERROR_RAISED, LAST_SEEN FROM \
    performance_schema.events_errors_summary_global_by_error WHERE ERROR_NAME LIKE '%GTID_UNSAFE%'";

const ANONYMOUS_TRANSACTIONS: &str =
    "SHOW GLOBAL STATUS LIKE 'Ongoing_anonymous_transaction_count'";

/// Adds the remaining stages to a plan.
pub(super) fn plan(
    world: &mut dyn World,
    topology: &Topology,
    watch_ms: u64,
    ignores_readers: bool,
    plan: &mut Plan,
) -> Result<(), Error> {
    let members = &topology.members;
    if !members.iter().any(|member| is_before(&member.seen, "ON")) {
        return Ok(());
    }
    for member in members {
        check(topology, member)?;
    }
    if !ignores_readers {
        topology.check_readers(world)?;
    } else if let Some(unnamed) = topology.unnamed_replicas(world)? {
        let text = "A MySQL replica that is not named keeps its gtid_mode, and stops replicating at the \
                    switch until you set it to ON.";
        plan.notes.push(text.to_owned());
        plan.omission = Some(format!("{text} {unnamed}"));
    }
    let source = &members[0].server;
    let set_where = |plan: &mut Plan, name: &str, value: &str, is_due: &dyn Fn(&Member) -> bool| {
        for Member { server, seen } in members.iter().filter(|member| is_due(member)) {
            let statement = settings::set(seen, name, value);
            plan.sql(server, format!("Set {name} to {value}"), [statement]);
        }
    };
    let is_lenient = |member: &Member| !member.seen.is_on(ENFORCE);
    set_where(plan, ENFORCE, "WARN", &|member| {
        member.seen.variable(ENFORCE) == "OFF"
    });
    if watch_ms > 0 && members.iter().any(is_lenient) {
        let lenient = members.iter().filter(|member| is_lenient(member));
        let servers: Vec<Server> = lenient.map(|member| member.server.clone()).collect();
        let title = format!(
            "Watch all servers for {} s for statements that GTIDs do not allow",
            watch_ms.div_ceil(1_000)
        );
        plan.call(source, title, move |world, _| {
            watch(world, &servers, watch_ms)
        });
    }
    set_where(plan, ENFORCE, "ON", &is_lenient);
    for mode in ["OFF_PERMISSIVE", "ON_PERMISSIVE"] {
        set_where(plan, "gtid_mode", mode, &|member| {
            is_before(&member.seen, mode)
        });
    }
    let all = topology.clone();
    plan.call(
        source,
        "Wait until all servers have applied the transactions without GTIDs",
        move |world, _| drain(world, &all, ignores_readers),
    );
    set_where(plan, "gtid_mode", "ON", &|member| {
        is_before(&member.seen, "ON")
    });
    for Member { server, seen } in members {
        settings::note_option_file(
            plan,
            server,
            seen,
            "gtid_mode = ON, enforce_gtid_consistency = ON",
        );
    }
    plan.notes.push(
        "A replica that is stopped or offline cannot resume after the switch. Start it, and name it with \
         --replica."
            .to_owned(),
    );
    plan.notes.push(
        "A backup from before the switch has no GTIDs, so kingbus cannot roll it forward. Take a new one."
            .to_owned(),
    );
    Ok(())
}

fn check(topology: &Topology, Member { server, seen }: &Member) -> Result<(), Error> {
    if is_before(seen, "ON") && !seen.release().has_online_gtid_mode() {
        let remedy = "stop all writes, and restart all servers with log_slave_updates, gtid_mode = ON and \
                      enforce_gtid_consistency = ON";
        return Err(Problem::NeedsRestart(remedy).of(server));
    }
    if is_before(seen, "ON") && !seen.has(Privilege::SystemVariablesAdmin) {
        let remedy = "set enforce_gtid_consistency to WARN and then ON, and gtid_mode to OFF_PERMISSIVE, \
                      ON_PERMISSIVE and ON. Finish each step on all servers, and let the replicas catch up \
                      before the last";
        return Err(Problem::NeedsConsole(remedy).of(server));
    }
    // Without it, the process list hides the other readers.
    require(server, seen, &["PROCESS"])?;
    for channel in seen.channels.iter().flatten() {
        let mut upstreams = topology.members.iter();
        if !upstreams.any(|upstream| channel.source_uuid == Some(upstream.seen.uuid)) {
            let upstream = format!("{}:{}", channel.host, channel.port);
            return Err(Problem::UnknownUpstream(upstream).of(server));
        }
        if !channel.is_connected || !channel.applier {
            return Err(Problem::Stopped.of(server));
        }
    }
    Ok(())
}

/// Fails as soon as a server has counted an unsafe statement, also before this call.
fn watch(world: &mut dyn World, servers: &[Server], ms: u64) -> Result<(), Error> {
    for left_s in (0..=ms.div_ceil(1_000)).rev() {
        for server in servers {
            let counters = match on(world, server).rows(UNSAFE_STATEMENTS) {
                Err(SessionError::Rejected { .. }) => Vec::new(),
                other => other?,
            };
            if counters.is_empty() {
                return Err(Problem::UnsafeStatementsUnknown.of(server));
            }
            let raised = counters.iter().filter_map(|row| match row.as_slice() {
                [name, count, last] if count != "0" => {
                    Some(format!("{name} {count} time(s), last at {last}"))
                }
                _ => None,
            });
            let raised: Vec<String> = raised.collect();
            if !raised.is_empty() {
                return Err(Problem::UnsafeStatements(printable(&raised.join("; "))).of(server));
            }
        }
        if left_s > 0 {
            world.progress(&format!("{left_s} s left"));
            world.sleep(1_000);
        }
    }
    Ok(())
}

/// Goes down from the source, because a replica logs what it applies for its own replicas.
fn drain(world: &mut dyn World, topology: &Topology, ignores_readers: bool) -> Result<(), Error> {
    for upstream in &topology.members {
        await_open_transactions(world, &upstream.server)?;
        let status = upstream.seen.release().show_binlog_status();
        let end = on(world, &upstream.server).rows(status)?.concat();
        for (replica, channel) in topology.below(upstream) {
            if channel.delay_s > DELAY_S_MAX {
                delayed::check(world, upstream, replica, channel)?;
                continue;
            }
            let [file, position, ..] = end.as_slice() else {
                return Err(SessionError::unreadable(&upstream.server, "it has no binlog").into());
            };
            await_position(
                world,
                replica,
                &channel.name,
                file,
                position.parse().unwrap_or(0),
            )?;
        }
    }
    if ignores_readers {
        return Ok(());
    }
    topology.check_readers(world)
}

fn await_open_transactions(world: &mut dyn World, server: &Server) -> Result<(), Error> {
    for _ in 0..DRAIN_S_MAX {
        let count = on(world, server).rows(ANONYMOUS_TRANSACTIONS)?.concat();
        if count.last().is_some_and(|count| count == "0") {
            return Ok(());
        }
        world.progress(&format!("{server} has open transactions without GTIDs"));
        world.sleep(1_000);
    }
    Err(Problem::AnonymousTransactions(DRAIN_S_MAX).of(server))
}

fn await_position(
    world: &mut dyn World,
    replica: &Member,
    channel: &str,
    file: &str,
    position: u64,
) -> Result<(), Error> {
    let server = &replica.server;
    let function = if replica.seen.release().has_replica_variables() {
        "SOURCE_POS_WAIT"
    } else {
        "MASTER_POS_WAIT"
    };
    let query = format!(
        "SELECT {function}({}, {position}, 1, {})",
        quoted(file),
        quoted(channel)
    );
    for _ in 0..DRAIN_S_MAX {
        match on(world, server).value(&query)?.as_deref() {
            Some("-1") => world.progress(&format!("{server} lags")),
            None | Some("") => return Err(Problem::Stopped.of(server)),
            Some(_) => return Ok(()),
        }
    }
    Err(Problem::Behind(DRAIN_S_MAX).of(server))
}
