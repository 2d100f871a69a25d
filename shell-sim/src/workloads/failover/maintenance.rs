//! Plays an operator who works on a candidate: in maintenance mode, or by dropping a table only there.

use kingbus_node::io::AdminInput;

use super::checks::{Checks, checks};
use super::faults::Faults;
use super::operator::definition;
use crate::engine::{Env, refusal};
use crate::models::fleet::ServerId;
use crate::oracles::Verdict;
use crate::oracles::failover::leader;
use crate::schedule::Fault;

/// All servers have it, and nothing writes to it, so that no applier notices its absence.
pub(super) const QUIET_TABLE: &str = "archive";

const RETRY_MS: u64 = 500;

pub(super) fn start(env: &mut Env<'_>, fault: &Fault, server: ServerId) {
    request(env, server, true);
    env.when_over(fault, move |_: &mut Faults, env| end(env, server));
}

fn end(env: &mut Env<'_>, server: ServerId) -> Verdict {
    if checks(env).is_in_maintenance(server) {
        env.after(0, |checks: &mut Checks, env| checks.disturb(env, RETRY_MS));
        request(env, server, false);
    }
    // The first request may still commit.
    env.after(RETRY_MS * 1_000, move |_: &mut Faults, env| {
        end(env, server)
    });
    Ok(())
}

fn request(env: &mut Env<'_>, server: ServerId, is_on: bool) {
    let Some(node) = leader(env) else { return };
    let server = definition(server).server();
    let request = |token| AdminInput::SetMaintenance {
        token,
        server,
        is_on,
    };
    env.request(node, 1, request, move |_: &mut Faults, env, reply| {
        env.probes
            .hit_if(is_on && refusal(&reply).is_none(), "maintenance_started");
        Ok(())
    });
}

pub(super) fn drop_table(env: &mut Env<'_>, fault: &Fault, server: ServerId) {
    env.probes.hit("table_dropped_on_a_candidate");
    env.servers[server].mysql.set_table(QUIET_TABLE, false);
    env.after(0, move |checks: &mut Checks, env| {
        checks.table_dropped(env, server)
    });
    env.when_over(fault, move |checks: &mut Checks, env| {
        env.servers[server].mysql.set_table(QUIET_TABLE, true);
        checks.table_restored(server)
    });
}
