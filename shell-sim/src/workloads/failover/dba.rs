//! Plays a DBA or another tool that changes roles and replication without telling kingbus.

use super::FAILOVER_MS;
use super::checks::{Checks, checks};
use super::faults::Faults;
use super::hooks::make_primary;
use crate::engine::Env;
use crate::models::fleet::{Host, ServerId};
use crate::models::server::Slots;
use crate::oracles::Verdict;
use crate::schedule::{Fault, syntax};

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Intervention {
    /// Stops a replica's channel, and starts it when the fault ends.
    StopReplica,
    /// Removes it for good.
    ResetReplica,
    /// Makes the primary read-only until the fault ends.
    SetReadOnly,
    /// Makes a replica writable, and leaves it so.
    SetWritable,
    /// Switches over to this server, as Orchestrator's graceful takeover does.
    Promote,
}

syntax! {
    Intervention, "action of a DBA";
    "stops-replica" [] => StopReplica,
    "resets-replica" [] => ResetReplica,
    "sets-read-only" [] => SetReadOnly,
    "sets-writable" [] => SetWritable,
    "promotes" [] => Promote,
}

pub(super) fn is_admissible(env: &Env<'_>, server: ServerId, what: Intervention) -> bool {
    let host = &env.servers[server];
    let primary = &env.servers[env.servers.primary];
    let is_primary = server == env.servers.primary;
    if !host.is_running()
        || host.mysql.group.is_some()
        || is_primary != (what == Intervention::SetReadOnly)
    {
        return false;
    }
    // Without a policy, kingbus only reports a change of roles.
    let may_change_roles =
        FAILOVER_MS.get(env.settings) > 0 && checks(env).is_steady(env) && host.is_promotable();
    match what {
        Intervention::StopReplica => true,
        // Its relay log may have the only copy of a write.
        Intervention::ResetReplica => env
            .oracles
            .history
            .executed()
            .contains_set(&host.mysql.received()),
        Intervention::SetReadOnly => checks(env).is_steady(env),
        Intervention::SetWritable => may_change_roles && !host.mysql.is_writable(),
        Intervention::Promote => {
            let has_caught_up = host.mysql.executed() == primary.mysql.logged();
            may_change_roles && has_caught_up && !primary.mysql.is_writing()
        }
    }
}

pub(super) fn intervene(env: &mut Env<'_>, fault: &Fault, server: ServerId, what: Intervention) {
    let host = &mut env.servers[server];
    match what {
        Intervention::StopReplica => {
            env.probes.hit("dba_changed_a_channel");
            control_channel(host, "STOP REPLICA");
            env.when_over(fault, move |_: &mut Faults, env| {
                if server != checks(env).source() {
                    control_channel(&mut env.servers[server], "START REPLICA");
                }
                Ok(())
            });
        }
        Intervention::ResetReplica => {
            env.probes.hit("dba_changed_a_channel");
            control_channel(host, "STOP REPLICA");
            control_channel(host, "RESET REPLICA ALL");
        }
        Intervention::SetReadOnly => {
            env.probes.hit("dba_changed_a_role");
            host.administer("SET GLOBAL read_only = ON");
            env.when_over(fault, move |_: &mut Faults, env| end_read_only(env, server));
        }
        Intervention::SetWritable => {
            env.probes.hit("dba_changed_a_role");
            host.mysql.assign("read_only", "OFF");
            env.after(0, move |checks: &mut Checks, env| {
                checks.fence_lifted(env, server)
            });
        }
        Intervention::Promote => {
            env.probes.hit("dba_promoted");
            let primary = env.servers.primary;
            let old = &mut env.servers[primary];
            let scope = if old.can_persist() {
                "PERSIST"
            } else {
                "GLOBAL"
            };
            let fence = old.mysql.options.version.fence_variable();
            old.administer(&format!("SET {scope} {fence} = ON"));
            env.after(0, move |checks: &mut Checks, env| {
                make_primary(env, server);
                checks.promoted_by_dba(env, server)
            });
        }
    }
}

fn control_channel(host: &mut Host, statement: &str) {
    let keyword = if host.can_persist() {
        "REPLICA"
    } else {
        "SLAVE"
    };
    host.administer(&format!(
        "{} FOR CHANNEL ''",
        statement.replace("REPLICA", keyword)
    ));
}

/// Makes the server writable once no operation is running, unless it has been replaced.
fn end_read_only(env: &mut Env<'_>, server: ServerId) -> Verdict {
    let is_source = server == checks(env).source();
    let host = &env.servers[server];
    let can_log_in =
        host.is_running() && host.mysql.free_slots() != Slots::None && !host.mysql.blocks_logins();
    let is_busy = checks(env).intents().operation.is_some() || host.mysql.is_becoming_read_only();
    if is_source && (is_busy || !can_log_in) {
        env.after(100_000, move |_: &mut Faults, env| {
            end_read_only(env, server)
        });
    } else if is_source {
        env.servers[server].administer("SET GLOBAL read_only = OFF");
    }
    Ok(())
}
