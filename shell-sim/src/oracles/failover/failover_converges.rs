//! Guarantee 5 of docs/internals/failover.md: once the faults are over, exactly one server is writable, it is
//! the source, and semi-sync is as it was. If no server can be the source, a critical alert is raised.

use kingbus_api::alert::{AlertStatus, Kind, Severity};
use kingbus_api::states::SourceState;
use kingbus_api::status::Status;
use kingbus_mysql::EventStatus;

use super::hooks_are_steps::HookRuns;
use super::{Facts, events_follow_the_source, has_semi_sync_fence};
use crate::engine::Env;
use crate::models::fleet::{Host, Quirk, ServerId, UNRELATED_HOST};
use crate::oracles::{Verdict, source_lag};
use crate::workloads::failover::{FAILOVER_MS, FENCE_HOOK, semi_sync_variables};

const ORACLE: &str = "failover_converges";

/// Each candidate can take more than 20 s to fail, and is tried again after 30 s.
const DEADLINE_US: u64 = 150_000_000;

/// An outcome is final when it has not changed for this long.
const CONVERGED_US: u64 = 2_500_000;
const IMPOSSIBLE_US: u64 = 8_000_000;

#[derive(Default)]
pub(crate) struct Convergence {
    /// Since when the servers have been in order, or beyond help.
    settled_us: Option<u64>,
    is_impossible: bool,
    is_reached: bool,
}

impl Convergence {
    pub(crate) fn is_reached(&self) -> bool {
        self.is_reached
    }

    /// Checks the servers and the leader's status after the faults.
    pub(crate) fn check(
        &mut self,
        env: &mut Env<'_>,
        facts: &Facts,
        hooks: &HookRuns,
        status: &Status,
    ) -> Verdict {
        let verdict = check_status(env, hooks, status)
            .and_then(|()| check_servers(env, facts))
            .and_then(|()| events_follow_the_source::check_primary(env, status));
        self.is_impossible = is_impossible(env, status);
        if verdict.is_err() && !self.is_impossible {
            self.settled_us = None;
        }
        let settled_us = *self.settled_us.get_or_insert(env.now_us);
        if self.is_impossible {
            self.is_reached = env.now_us >= settled_us + IMPOSSIBLE_US;
            env.probes
                .hit_if(self.is_reached, "excused_no_usable_server");
            return Ok(());
        }
        let is_stored = source_lag(env.sources, env.oracles).is_none();
        self.is_reached = facts.tenure.written_us >= settled_us + CONVERGED_US && is_stored;
        let is_left = self.is_reached && events_follow_the_source::is_reported(status);
        env.probes.hit_if(is_left, "excused_unknown_events");
        if env.now_us > env.timeline.healed_us.unwrap_or(env.now_us) + DEADLINE_US {
            verdict?;
            require!(self.is_reached, "writes are not acknowledged and stored");
        }
        Ok(())
    }

    /// Whether an alert may outlast the faults, because nobody repairs the servers.
    pub(crate) fn explains(&self, env: &Env<'_>, alert: &AlertStatus) -> bool {
        let is = |kind: Kind| alert.name == kind.name();
        let subject = env
            .servers
            .ids()
            .find(|server| alert.text.contains(&format!("{server}:")));
        let names =
            |test: &dyn Fn(&Host) -> bool| subject.is_some_and(|server| test(&env.servers[server]));
        let stored = env.oracles.history.executed();
        self.is_impossible
            || is(Kind::CandidateDiverged)
                && names(&|host| !stored.contains_set(&host.mysql.received()))
            || is(Kind::ReplicaIdConflict)
                && env
                    .servers
                    .hosts
                    .iter()
                    .any(|host| host.has(Quirk::SameServerId))
            || is(Kind::CandidateIncomplete) && alert.text.starts_with(UNRELATED_HOST)
            || is(Kind::CandidateIncomplete)
                && names(&|host| host.mysql.was_loaded() && is_stopped_replica(host))
            || is(Kind::EventsDisabled)
                && names(&|host| {
                    (host.mysql.events.values()).any(|one| *one == EventStatus::Replicated)
                })
            || is(Kind::CandidateNotReplicating) && names(&is_stopped_replica)
            || is(Kind::CandidateLagging)
                && names(&|host| !host.mysql.executed().contains_set(stored))
            || is(Kind::SourceMisconfigured)
                && alert.text.contains("has no fence")
                && lacks_fence(env, subject)
    }
}

fn is_stopped_replica(host: &Host) -> bool {
    let mut channels = host.mysql.channels.iter();
    !host.mysql.is_writable() && !channels.any(|channel| channel.is_connected && channel.applier)
}

/// Whether the primary, or a former source that is gone, has no fence.
fn lacks_fence(env: &Env<'_>, former: Option<ServerId>) -> bool {
    let is_exposed = match former {
        Some(server) => !env.servers[server].mysql.is_up(),
        None => !has_semi_sync_fence(env, env.servers.primary),
    };
    is_exposed && FENCE_HOOK.get(env.settings) == 0
}

fn check_status(env: &Env<'_>, hooks: &HookRuns, status: &Status) -> Verdict {
    let primary = env.servers.primary;
    let names_it = |address: &Option<String>| address.as_deref().map(ServerId::at) == Some(primary);
    let source = &status.source;
    require!(names_it(&source.host), "{primary} is not the source");
    require!(source.state == SourceState::Streaming, "ingest is down");
    let failover = source.failover_state.as_ref();
    let is_idle = failover.is_some_and(|failover| failover.operation.is_none());
    require!(is_idle, "an operation never finishes");
    require!(names_it(&status.writer), "{primary} is not the writer");
    require!(hooks.announced() == primary, "no hook announces {primary}");
    Ok(())
}

fn check_servers(env: &mut Env<'_>, facts: &Facts) -> Verdict {
    let primary = env.servers.primary;
    for server in env.servers.ids() {
        let host = &env.servers[server];
        if host.mysql.is_up() {
            require!(server == primary || host.is_fenced(), "{server} is a rival");
            require!(!host.mysql.is_on("offline_mode"), "{server} is offline");
        }
    }
    let host = &env.servers[primary];
    require!(host.mysql.is_writable(), "{primary} is not writable");
    let wanted = semi_sync_variables(env.settings);
    let waits = host.mysql.is_on("rpl_semi_sync_source_enabled");
    require!(waits != wanted.is_empty(), "semi-sync is toggled");
    for (name, value) in wanted {
        require!(host.mysql.variable(name) == value, "{name} has changed");
    }
    // Under --promote, the option file decides, because the server may have been replaced when it starts.
    let mut options = host.mysql.options.variables.iter();
    let is_configured_read_only = options.any(|(name, _)| name.ends_with("read_only"));
    if FAILOVER_MS.get(env.settings) > 0 && is_configured_read_only {
        let is_safe = host.mysql.starts_read_only() || facts.excuses_missing_privileges(env);
        require!(
            is_safe,
            "{primary} would restart writable in spite of its options"
        );
        return Ok(());
    }
    // A promoted server starts writable, and an abandoned switchover leaves the source as it was.
    let started_writable = host.has(Quirk::StartsWritable) && !host.has(Quirk::PersistsReadOnly);
    let is_managed = host.can_persist() && host.mysql.group.is_none() && !host.was_power_cycled;
    if is_managed
        && host.mysql.starts_read_only()
        && (facts.tenure.since_us > 0 || started_writable)
    {
        let is_unfinished = facts.tenure.is_unfinished;
        env.probes.hit_if(is_unfinished, "excused_full_disk");
        let is_excused =
            is_unfinished || facts.tenure.was_unprivileged || facts.excuses_missing_privileges(env);
        require!(is_excused, "{primary} would restart read-only");
    }
    Ok(())
}

/// Whether no server is writable or fit to be the source, and an operator is being called.
fn is_impossible(env: &Env<'_>, status: &Status) -> bool {
    let is_fit = |host: &Host| {
        let mysql = &host.mysql;
        let is_sound = env.oracles.history.executed().contains_set(mysql.logged())
            && mysql.logged().contains_set(&status.purged)
            && !mysql.channels.iter().any(|channel| channel.has_conflict);
        mysql.is_writable() || mysql.is_up() && is_sound && host.is_promotable()
    };
    let is_critical = |alert: &AlertStatus| alert.severity == Severity::Critical;
    !env.servers.hosts.iter().any(is_fit) && status.alerts.iter().any(is_critical)
}
