//! Tells the failover oracles what happens, at the moment when it does.

use kingbus_api::alert::AlertStatus;
use kingbus_api::failover::Fence;
use kingbus_api::status::Status;
use kingbus_base::version::Version;
use kingbus_binlog::gtid::Gtid;
use kingbus_failover::{Hook, HookEvent};
use kingbus_log::state::catalog::Command;
use kingbus_log::state::index::Content;
use kingbus_log::state::intents::{Intents, Phase, Stage};
use kingbus_log::state::safeguards::SafeguardChange;
use kingbus_node::io::{Effect, Event, Input, SourceEffect, SourceInput};

use super::applications::XA_RECOVERY_MS;
use super::faults::{Mishap, mishap};
use super::reach;
use crate::engine::trace::Note;
use crate::engine::{AppliedEntry, Channel, Env, PerNode, Workload, node_id};
use crate::models::fleet::ServerId;
use crate::models::server::Change;
use crate::oracles::Verdict;
use crate::oracles::failover::*;
use crate::schedule::{Fault, Target};

#[derive(Default)]
pub(super) struct Checks {
    facts: Facts,
    blockers: blockers_hold::Blockers,
    fences: one_server_is_writable::Fences,
    writes: no_write_is_lost::Writes,
    stalls: write_stalls_are_short::Stalls,
    hooks: hooks_are_steps::HookRuns,
    tasks: tasks_are_current::RunningTasks,
    observations: PerNode<steps_are_in_order::Observations>,
    records: records_are_true::Records,
    summaries: summaries_are_true::Summaries,
    convergence: failover_converges::Convergence,

    /// The probe of the current step, and the server that is to take over.
    step: Option<(&'static str, ServerId)>,
    is_promotion_unnoticed: bool,
}

pub(super) fn checks<'a>(env: &'a Env<'_>) -> &'a Checks {
    env.workload().expect("it is enabled")
}

/// Whether the state of the servers justifies an alert that outlasts the faults.
pub(crate) fn explains_alert(env: &Env<'_>, alert: &AlertStatus) -> bool {
    env.workload::<Checks>()
        .is_some_and(|checks| checks.convergence.explains(env, alert))
}

impl Workload for Checks {
    fn strike(&mut self, env: &mut Env<'_>, fault: &Fault) -> Verdict {
        match mishap(env, &fault.what).map(|(_, mishap)| mishap) {
            Some(Mishap::LongWrite | Mishap::IdleTransaction | Mishap::IdleAdministrator) => Ok(()),
            Some(Mishap::Quirk(_) | Mishap::ErrantWrite | Mishap::Conflict) => Ok(()),
            Some(Mishap::Rotate | Mishap::DropTable) => Ok(()),
            Some(Mishap::Switchover(_)) => {
                self.blockers.switchover_requested(env);
                self.facts.tenure.was_switchover_requested = true;
                Ok(())
            }
            Some(Mishap::SetAsSource | Mishap::Mistype) => Ok(()),
            Some(Mishap::Xa) => self.disturb(env, fault.for_ms + XA_RECOVERY_MS),
            Some(_) | None => self.disturb(env, fault.for_ms),
        }
    }

    fn pending(&mut self, _: &mut Env<'_>) -> Option<String> {
        (!self.has_converged()).then(|| "the servers have not converged".to_owned())
    }

    fn on_status(&mut self, env: &mut Env<'_>, node: usize, status: &Status) -> Verdict {
        if self.is_healed(env) && leader(env) == Some(node) {
            self.convergence
                .check(env, &self.facts, &self.hooks, status)?;
        }
        one_server_is_writable::check_writer(env, &self.facts, status)
    }

    fn on_stop(&mut self, _: &mut Env<'_>, node: usize) {
        self.tasks.stopped(node);
    }

    fn on_input(&mut self, env: &mut Env<'_>, node: usize, input: &Input) {
        match input {
            Input::Source(SourceInput::AwaitsPermit { number }) => {
                self.tasks.asked(env, node, *number)
            }
            Input::Source(SourceInput::TaskFinished { number, result }) => {
                if let Some((server, began_us)) = self.tasks.finished(node, *number) {
                    self.observations[node].record(server, began_us, result);
                    self.writes.observed(node, server, result);
                }
            }
            _ => {}
        }
    }

    fn on_effect(&mut self, env: &mut Env<'_>, node: usize, effect: &Effect) -> Verdict {
        let source = self.facts.source;
        match effect {
            Effect::Source(SourceEffect::Task { number, task }) => {
                self.tasks.started(env, node, *number, task)?;
                if leader(env) == Some(node) {
                    self.observations[node].check_task(env, &self.facts, node, task)?;
                }
            }
            Effect::Source(SourceEffect::Permit { number, is_granted }) if *is_granted => self
                .tasks
                .permitted(env, &self.facts, &self.blockers, node, *number)?,
            // A cluster that replicates from a writable server has adopted it, whoever made it writable.
            Effect::Source(SourceEffect::Dump { .. })
                if env.servers[source].mysql.is_writable() =>
            {
                self.became_writable(env, source)?
            }
            Effect::Event(Event::RoleChanged { .. }) => {
                self.tasks.role_changed(node);
                self.writes.forget_observations(node);
                self.observations[node] = Default::default();
            }
            Effect::Event(Event::FailoverSummary { text, .. }) => {
                env.note(Note::Text(format!("node {}: {text}", node_id(node))));
                let is_of_promotion = text.starts_with("Source change");
                env.probes.hit_if(is_of_promotion, "summary_of_a_promotion");
                if leader(env) == Some(node) {
                    self.summaries.check(env, &self.facts, text)?;
                }
            }
            Effect::Event(Event::SourceError(text) | Event::Failover { text, .. }) => {
                env.note(Note::Text(format!("node {}: {text}", node_id(node))))
            }
            _ => {}
        }
        Ok(())
    }

    fn on_proposal(
        &mut self,
        env: &mut Env<'_>,
        leader: usize,
        since_us: u64,
        body: &[u8],
    ) -> Verdict {
        match Command::decode(body, Version::LAST) {
            Ok(Command::SetIntents(next)) => {
                self.writes.proposed(env, &self.facts, leader, &next);
                self.records.sample(env);
                let evidence = records_are_true::Evidence {
                    records: &self.records,
                    observations: &self.observations[leader],
                    since_us,
                };
                evidence.check(env, &self.facts, &next)
            }
            Ok(Command::SetSource { .. }) => {
                self.observations[leader].check_decision(env, &self.facts)?;
                self.writes.check_decision(env, &self.facts, leader)
            }
            _ => Ok(()),
        }
    }

    fn on_applied(&mut self, env: &mut Env<'_>, entry: &AppliedEntry<'_>) -> Verdict {
        if let Some(Command::SetIntents(_)) = entry.command {
            let node = entry.node;
            env.in_process(env.process(node), Channel::Local, 1, move |env| {
                one_server_is_writable::check_detached(env, node)
            });
        }
        if !entry.is_first {
            return Ok(());
        }
        let facts = &mut self.facts;
        if let Content::Chunk(chunk) = &entry.row.content
            && !chunk.void
            && !chunk.gtids.is_empty()
        {
            facts.delivered();
            self.fences.delivered(facts.source);
            return no_errant_transaction_spreads::check_stored(env, &chunk.gtids);
        }
        match &entry.command {
            Some(Command::SetIntents(intents)) => {
                // Not every proposal is checked, but what it says must at least have been true once.
                self.records.sample(env);
                let evidence = records_are_true::Evidence {
                    records: &self.records,
                    observations: &self.observations[entry.node],
                    since_us: 0,
                };
                evidence.check(env, facts, intents)?;
                let is_abandoned = facts.intents.operation.is_some() && intents.operation.is_none();
                env.probes.hit_if(is_abandoned, "operation_abandoned");
                if let (None, Some(operation)) = (&facts.intents.operation, &intents.operation) {
                    self.blockers.check_choice(facts, operation)?;
                }
            }
            Some(Command::SetSource {
                definition: Some(new),
                ..
            }) => {
                let server = ServerId::at(&new.host);
                self.blockers.check_new_source(server)?;
                self.writes.source_changes(env, facts, server)?;
                if facts.source != env.servers.primary {
                    env.probes.hit("promotion_superseded");
                    env.probes
                        .hit_if(server == env.servers.primary, "old_source_restored");
                }
                let fence = facts
                    .intents
                    .operation
                    .as_ref()
                    .map(|operation| operation.fence);
                facts.claimed_semi_sync[facts.source.0] = fence == Some(Fence::SemiSync);
                facts.source = server;
                facts.chosen_with = env.servers[server].mysql.executed().clone();
            }
            Some(Command::Safeguard { change, .. }) => {
                let is_missing =
                    matches!(change, SafeguardChange::MissingTables(_, all) if !all.is_empty());
                env.probes.hit_if(is_missing, "missing_table_found");
                env.probes.hit_if(
                    *change == SafeguardChange::ConfirmSource,
                    "source_confirmed",
                );
                self.blockers.committed(facts, change);
                return Ok(());
            }
            _ => return Ok(()),
        }
        facts.intents = env.oracles.commands.behind(entry.row.index).intents.clone();
        self.is_promotion_unnoticed &=
            facts.source != env.servers.primary || facts.intents.promotion.is_some();
        self.check_step(env)
    }
}

impl Checks {
    pub(crate) fn source(&self) -> ServerId {
        self.facts.source
    }

    pub(crate) fn intents(&self) -> &Intents {
        &self.facts.intents
    }

    /// Whether the faults are over, including hooks and transactions that have outlasted their phase.
    pub(crate) fn is_healed(&self, env: &Env<'_>) -> bool {
        env.timeline.is_healed() && env.now_us > self.facts.disturbed_us
    }

    /// Whether the primary has been the source, without a fault or operation, long enough to be noticed.
    pub(crate) fn is_steady(&self, env: &Env<'_>) -> bool {
        let Facts {
            intents,
            tenure,
            disturbed_us,
            ..
        } = &self.facts;
        let is_calm = intents.operation.is_none() && intents.promotion.is_none();
        let is_noticed = env.now_us > tenure.since_us.max(*disturbed_us) + NOTICE_MS * 1_000;
        let is_streaming = leader(env).is_some_and(|node| env.nodes[node].link.is_some());
        is_calm && is_noticed && is_streaming && env.servers[self.facts.source].mysql.is_writable()
    }

    pub(crate) fn has_converged(&self) -> bool {
        self.convergence.is_reached()
    }

    pub(crate) fn has_primary_restarted(&self) -> bool {
        self.facts.tenure.has_restarted
    }

    pub(crate) fn disturb(&mut self, env: &mut Env<'_>, ms: u64) -> Verdict {
        self.facts.disturbed_us = self.facts.disturbed_us.max(env.now_us + ms * 1_000);
        Ok(())
    }

    pub(crate) fn is_in_maintenance(&self, server: ServerId) -> bool {
        self.blockers.is_in_maintenance(server)
    }

    pub(crate) fn table_dropped(&mut self, env: &Env<'_>, server: ServerId) -> Verdict {
        self.blockers
            .table_dropped(env, server, self.is_steady(env));
        Ok(())
    }

    pub(crate) fn table_restored(&mut self, server: ServerId) -> Verdict {
        self.blockers.table_restored(server);
        Ok(())
    }

    pub(crate) fn forced(&mut self, _: &mut Env<'_>) -> Verdict {
        self.facts.tenure.is_forced = true;
        Ok(())
    }

    pub(crate) fn named(&mut self, server: ServerId) -> Verdict {
        self.summaries.was_named[server.0] = true;
        Ok(())
    }

    pub(crate) fn hook_skipped(&mut self, env: &mut Env<'_>) -> Verdict {
        self.hooks.skipped(env);
        Ok(())
    }

    pub(crate) fn hook_ended(&mut self, env: &mut Env<'_>, hook: &Hook, is_ok: bool) -> Verdict {
        if is_ok && hook.event == HookEvent::Before {
            self.fences.operation_started(env, &self.facts);
        }
        if is_ok {
            self.records.hook_succeeded(hook);
        }
        self.hooks.ended(hook, is_ok)?;
        self.changes(env)
    }

    pub(crate) fn tick(&mut self, env: &mut Env<'_>) -> Verdict {
        self.facts.tick(env);
        self.writes.tick(env, &self.facts);
        self.blockers.tick(env, &self.facts)?;
        self.fences.tick(env, &self.facts)?;
        self.stalls.tick(env, &self.facts)
    }

    pub(crate) fn promoted_by_dba(&mut self, env: &mut Env<'_>, server: ServerId) -> Verdict {
        self.is_promotion_unnoticed = true;
        self.set_primary(env, server)
    }

    /// Whether kingbus has yet to follow or fence a server that a DBA has made writable.
    pub(crate) fn has_unnoticed_writer(&self) -> bool {
        self.is_promotion_unnoticed || self.fences.is_any_lifted()
    }

    pub(crate) fn fence_lifted(&mut self, env: &mut Env<'_>, server: ServerId) -> Verdict {
        self.fences.lifted(env, server);
        Ok(())
    }

    pub(crate) fn restarted(
        &mut self,
        env: &mut Env<'_>,
        server: ServerId,
        was_fenced: bool,
    ) -> Verdict {
        env.note(Note::Text(format!("{server} restarts")));
        self.facts.tenure.has_restarted |= server == env.servers.primary;
        if was_fenced {
            self.fences.restarted(env, server);
        }
        self.disturb(env, 0)
    }

    /// Checks a commit that a server has acknowledged to an application.
    pub(crate) fn acknowledged(
        &mut self,
        env: &mut Env<'_>,
        server: ServerId,
        gtid: Gtid,
    ) -> Verdict {
        if !self.fences.forgotten(server).covers(gtid) {
            self.summaries.acknowledged(server, gtid);
        }
        if server != env.servers.primary {
            return self.fences.check_write(env, server, gtid);
        }
        self.facts.tenure.written_us = env.now_us;
        self.writes.acknowledged(env, &self.facts, gtid)
    }

    /// Checks what statements have changed on the servers.
    pub(crate) fn changes(&mut self, env: &mut Env<'_>) -> Verdict {
        self.records.sample(env);
        for server in env.servers.ids() {
            let fence = env.servers[server].mysql.options.version.fence_variable();
            for (user, change) in std::mem::take(&mut env.servers[server].mysql.changes) {
                only_our_channel_changes::check(env, server, &user, &change)?;
                no_side_effects::check_change(server, &change)?;
                match change {
                    Change::Variable("read_only", value) if value == "OFF" => {
                        one_server_is_writable::check_unfence(&self.facts, server, &user)?;
                        self.became_writable(env, server)?;
                        self.facts.tenure.unfenced_us = env.now_us;
                    }
                    Change::Variable(name, value) if name == fence && value == "ON" => {
                        self.writes.fenced(env, server)
                    }
                    Change::EventEnabled(name) => {
                        events_follow_the_source::check_enabled(env, server, &name)?
                    }
                    _ => {}
                }
            }
        }
        Ok(())
    }

    pub(crate) fn set_primary(&mut self, env: &mut Env<'_>, server: ServerId) -> Verdict {
        env.note(Note::Text(format!("{server} is the primary")));
        env.servers.primary = server;
        env.sources.return_to(server.0 as u64 + 1);
        self.facts.promoted(env);
        self.fences.promoted(server);
        self.summaries.promoted(server);
        self.writes = Default::default();
        Ok(())
    }

    fn became_writable(&mut self, env: &mut Env<'_>, server: ServerId) -> Verdict {
        if server == env.servers.primary || env.servers[server].mysql.group.is_some() {
            return Ok(());
        }
        let Checks { facts, fences, .. } = self;
        reach(env, "server_promoted", server);
        env.probes
            .hit_if(facts.tenure.since_us > 0, "server_promoted_again");
        fences.check_promotion(env, facts, server)?;
        self.writes.check_promotion(env, facts, fences, server)?;
        no_errant_transaction_spreads::check_promotion(env, fences, server)?;
        self.hooks.check_promotion(server)?;
        self.set_primary(env, server)
    }

    /// Checks the step that the intents have reached, if it is new.
    fn check_step(&mut self, env: &mut Env<'_>) -> Verdict {
        let before = std::mem::replace(&mut self.step, step(&self.facts));
        let Some((probe, server)) = self.step.filter(|step| Some(*step) != before) else {
            return Ok(());
        };
        // A follower may have applied the entry first.
        env.probes.machine = env.machine_of(env.resolve(Target::Leader));
        reach(env, probe, server);
        let Some(operation) = &self.facts.intents.operation else {
            return outcome_is_proved::check(env, &self.facts);
        };
        self.hooks.check_step(operation)?;
        self.writes.check_step(env, &self.facts, operation)
    }
}

fn step(facts: &Facts) -> Option<(&'static str, ServerId)> {
    if let Some(operation) = &facts.intents.operation {
        let probe = match operation.phase {
            Phase::Preparing => "step_preparing",
            Phase::Fencing => "step_fencing",
            Phase::Detached => "step_detached",
        };
        return Some((probe, ServerId::at(&operation.to.host)));
    }
    let probe = match facts.intents.promotion.as_ref()?.stage {
        Stage::Connecting => "step_connecting",
        Stage::Promoting => "step_promoting",
        Stage::Finishing => "step_finishing",
    };
    Some((probe, facts.source))
}
