//! Replaces the source with several MySQL servers, among which the cluster fails over.

mod applications;
mod checks;
mod connections;
mod dba;
mod faults;
mod generate;
mod group;
mod hooks;
mod ingest;
mod maintenance;
mod mistakes;
mod operator;
mod receivers;
mod servers;
mod spares;
mod tasks;

pub(crate) use self::checks::explains_alert;
pub(crate) use self::servers::semi_sync_variables;
use super::Registration;
use crate::engine::Env;
use crate::engine::probe::Rate::{self, Excuse, Expected, Rare};
use crate::models::fleet::ServerId;
use crate::schedule::{FaultSyntax, Setting};

pub const WORKLOAD: Registration = Registration {
    settings: &[
        SERVERS,
        FAILOVER_STREAM,
        GROUP,
        FAILOVER_MS,
        ATTACHES,
        REQUIRES_FENCE,
        EVENTS,
        PROMOTE_HOOK,
        FENCE_HOOK,
        HOOK_FAULT_PPM,
        BROKEN_AFTER_HOOK,
        CLIENT_TIMEOUT_MS,
        CANCELS,
        ARRIVAL_MS,
        MAX_CONNECTIONS,
    ],
    faults: Some(FaultSyntax::of::<faults::ServerFault>().enabled_by(SERVERS.name)),
    probes: PROBES,
    configure: |stream, settings| {
        if stream.0 != FAILOVER_STREAM.get(settings) {
            SERVERS.set(settings, 0);
        }
    },
    profile: Some((generate::profile, 20)),
    ..Registration::new(start)
};

/// The number of MySQL servers, or 0 for a source that only an operator replaces.
pub const SERVERS: Setting = setting("servers", 0, 9);
/// The ID of the stream that has them.
pub const FAILOVER_STREAM: Setting = setting("failover_stream", 0, 1);
/// 1: they form a replication group.
pub(crate) const GROUP: Setting = setting("group", 0, 1);
/// The delay of an automatic failover, or 0 for none.
pub(crate) const FAILOVER_MS: Setting = setting("failover_ms", 1_000, 60_000);
/// 1: a source that has failed becomes a replica.
const ATTACHES: Setting = setting("attaches", 0, 1);
/// 1: the policy does not allow data loss.
pub(crate) const REQUIRES_FENCE: Setting = setting("requires_fence", 0, 1);
/// 1: the first source has an enabled and a disabled scheduled event.
const EVENTS: Setting = setting("events", 0, 1);
pub(crate) const PROMOTE_HOOK: Setting = setting("promote_hook", 0, 1);
pub(crate) const FENCE_HOOK: Setting = setting("fence_hook", 0, 1);
/// The share of hook runs that fail or hang.
const HOOK_FAULT_PPM: Setting = setting("hook_fault_ppm", 0, 1_000_000);
/// 1: the `after` hook never succeeds.
const BROKEN_AFTER_HOOK: Setting = setting("broken_after_hook", 0, 1);
/// After this time an application gives up a write and reconnects.
const CLIENT_TIMEOUT_MS: Setting = setting("client_timeout_ms", 600_000, 600_000);
/// 1: it sends `KILL QUERY` first, as many drivers do.
const CANCELS: Setting = setting("cancels", 0, 1);
/// A new client arrives at this interval, however many are waiting. 0 for none.
const ARRIVAL_MS: Setting = setting("arrival_ms", 0, 1_000);
/// The servers' connection limit, or 0 for none.
const MAX_CONNECTIONS: Setting = setting("max_connections", 0, 100);

const PROBES: &[(&str, Rate)] = &[
    ("step_preparing", Expected),
    ("step_fencing", Expected),
    ("step_detached", Expected),
    ("step_connecting", Expected),
    ("step_promoting", Expected),
    ("step_finishing", Expected),
    ("change_started", Expected),
    ("change_permitted", Expected),
    ("sending_lock", Expected),
    ("executed_lock", Expected),
    ("sending_fence", Expected),
    ("executed_fence", Expected),
    ("sending_unfence", Expected),
    ("executed_unfence", Expected),
    ("sending_persist", Expected),
    ("executed_persist", Expected),
    ("sending_stop", Expected),
    ("executed_stop", Expected),
    ("sending_redirect", Expected),
    ("executed_redirect", Expected),
    ("sending_semi_sync", Expected),
    ("executed_semi_sync", Expected),
    ("sending_offline", Expected),
    ("executed_offline", Expected),
    ("sending_rescue", Rare),
    ("executed_rescue", Rare),
    ("ingest_began", Expected),
    ("server_promoted", Expected),
    ("server_promoted_again", Expected),
    ("operation_abandoned", Expected),
    ("promotion_superseded", Expected),
    ("old_source_restored", Expected),
    ("fence_forgotten", Expected),
    ("group_elected", Expected),
    ("fence_hook_ran", Expected),
    ("promote_hook_ran", Expected),
    ("xa_phase_waits", Expected),
    ("operator_intervened", Expected),
    ("commit_canceled", Expected),
    ("client_turned_away", Expected),
    ("server_reloaded", Expected),
    ("unrelated_server_visited", Expected),
    ("old_command_refused", Expected),
    ("dba_changed_a_channel", Expected),
    ("dba_changed_a_role", Expected),
    ("dba_promoted", Expected),
    ("maintenance_started", Expected),
    ("table_dropped_on_a_candidate", Expected),
    ("missing_table_found", Expected),
    ("source_confirmed", Expected),
    ("event_enabled", Expected),
    ("summary_of_a_promotion", Rare),
    ("candidate_refused", Rare),
    ("excused_no_fence", Excuse(30_000)),
    ("excused_forgotten_fence", Excuse(10_000)),
    ("excused_lifted_fence", Excuse(20_000)),
    ("excused_xa_before_contact", Excuse(5_000)),
    ("excused_asynchronous_lag", Excuse(30_000)),
    ("excused_forced_loss", Excuse(10_000)),
    ("excused_no_usable_server", Excuse(20_000)),
    ("excused_missing_privileges", Excuse(10_000)),
    ("excused_full_disk", Excuse(5_000)),
    ("excused_skipped_hook", Excuse(15_000)),
    ("excused_unknown_events", Excuse(10_000)),
    ("excused_operator_accepted_a_loss", Excuse(10_000)),
    ("excused_operator_granted_privileges", Excuse(20_000)),
    ("excused_operator_forced_a_switchover", Excuse(20_000)),
    ("excused_operator_skipped_a_hook", Excuse(15_000)),
    ("excused_operator_restored_settings", Excuse(15_000)),
    ("excused_operator_killed_a_former_source", Excuse(5_000)),
    ("excused_operator_raised_max_connections", Excuse(10_000)),
    ("excused_operator_restarted_a_hung_server", Excuse(5_000)),
    ("excused_operator_confirmed_the_source", Excuse(5_000)),
];

const fn setting(name: &'static str, default: u64, max: u64) -> Setting {
    Setting { name, default, max }
}

fn start(env: &mut Env<'_>) {
    if SERVERS.get(env.settings) == 0 {
        return;
    }
    servers::start(env);
    env.add_workload(checks::Checks::default());
    env.add_workload(faults::Faults);
    env.add_workload(connections::Logins::default());
    env.add_workload(ingest::Ingest::default());
    env.add_workload(tasks::Tasks::default());
    env.add_workload(hooks::Hooks::new(env.seed));
    env.add_workload(receivers::Receivers::default());
    env.add_workload(applications::Applications::new(env.seed));
    env.add_workload(operator::Operator::default());
    env.add_workload(mistakes::Mistakes::default());
}

/// Hits a probe, so that a fault which waits for it can strike this server.
fn reach(env: &mut Env<'_>, probe: &'static str, server: ServerId) {
    env.servers.involved = server;
    env.probes.hit(probe);
}
