//! Plans whether the source's commits wait for kingbus.

use kingbus_log::state::failover_state::Server;
use kingbus_log::state::intents::SemiSyncSettings;
use kingbus_mysql::{Action, FOREVER_MS, Observation, Privilege, on};

use crate::error::{Error, Problem};
use crate::inspection::steady_cluster;
use crate::plan::{Plan, statements_of};
use crate::settings;
use crate::world::World;

/// The highest timeout that MySQL accepts, about 50 days.
const TIMEOUT_MS: u64 = u32::MAX as u64;

/// The leader notices a new plugin within 5 s, and then reconnects.
const CONNECT_S_MAX: u64 = 15;

pub(crate) fn plan(world: &mut dyn World, is_on: bool) -> Result<Plan, Error> {
    let source = steady_cluster(world)?.source;
    let seen = on(world, &source).observe()?;
    if !seen.has(Privilege::SystemVariablesAdmin) {
        return Err(Problem::NeedsConsole("change rpl_semi_sync_source_enabled").of(&source));
    }
    let mut plan = Plan::default();
    let enabled = seen.dialect().spelled("rpl_semi_sync_source_enabled");
    if !is_on {
        settings::disable_semi_sync(&mut plan, &source, &seen);
        settings::note_option_file(&mut plan, &source, &seen, &format!("{enabled} = OFF"));
        return Ok(plan);
    }
    if !seen.has_semi_sync_plugin() {
        return Err(Problem::NoSemiSyncPlugin.of(&source));
    }
    // Enabling semi-sync sets the number of acknowledgements to one.
    let needed = seen.semi_sync().map_or(1, |_| seen.acknowledgements());
    if await_clients(world, &source)? > needed {
        return Err(Problem::OtherAcknowledger.of(&source));
    }
    if is_enabled(&seen) {
        return Ok(plan);
    }
    let wanted = SemiSyncSettings {
        timeout_ms: TIMEOUT_MS,
        after_commit: false,
        waits_without_replica: true,
    };
    let mut actions = vec![Action::EnableSemiSync(wanted)];
    if seen.semi_sync().is_none() && seen.acknowledgements() > 1 {
        actions.insert(0, Action::SetAcknowledgements(1));
    }
    let statements = statements_of(&actions, seen.dialect());
    plan.sql(&source, "Make commits wait for kingbus", statements);
    plan.notes
        .push("From then on, commits block while kingbus has no quorum.".to_owned());
    if !world.cluster()?.has_retention_policy {
        let text = "There is no retention limit, so they also block once the nodes' disks are full. Run \
                    `kingbus retention set --free 10%`.";
        plan.notes.push(text.to_owned());
    }
    let lines = format!(
        "rpl_semi_sync_source_enabled = ON, rpl_semi_sync_source_timeout = {TIMEOUT_MS}, \
         rpl_semi_sync_source_wait_point = AFTER_SYNC"
    );
    settings::note_option_file(&mut plan, &source, &seen, &seen.dialect().spelled(&lines));
    Ok(plan)
}

/// Returns the number of the source's semi-sync replicas, once kingbus is one of them.
fn await_clients(world: &mut dyn World, source: &Server) -> Result<u64, Error> {
    for _ in 0..CONNECT_S_MAX {
        let acknowledges = world.cluster()?.acknowledges;
        let clients = on(world, source).observe()?.semi_sync_clients();
        if acknowledges && clients > 0 {
            return Ok(clients);
        }
        world.sleep(1_000);
    }
    Err(Problem::NotAcknowledged.of(source))
}

fn is_enabled(seen: &Observation) -> bool {
    let is_fence = seen.semi_sync().is_some_and(|now| {
        let is_after_sync = !now.after_commit || !seen.release().has_wait_point();
        now.timeout_ms >= FOREVER_MS && now.waits_without_replica && is_after_sync
    });
    is_fence && (!seen.dialect().can_persist || seen.semi_sync_survives_restart())
}
