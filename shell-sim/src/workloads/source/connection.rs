//! Opens and closes the nodes' connections to the source, and checks what the nodes report about them.

use kingbus_api::status::Status;
use kingbus_base::types::Epoch;
use kingbus_log::state::catalog::{Command, SourceDefinition};
use kingbus_node::io::{Effect, Input, SourceEffect, SourceInput};
use kingbus_source::Failure;

use super::dump::{acknowledge, dump_source, read_soon};
use super::ingest::{close_link, current, open_link, permit_start, source_latency_us};
use super::lease::may_dump;
use super::spares::{Admission, HANG_POLL_US, admit_login, admit_spare};
use super::wire::{step_session, watch_session};
use crate::engine::trace::Note;
use crate::engine::{AppliedEntry, Channel, Env, PerNode, Workload};
use crate::models::source::Wire;
use crate::models::source::mariadb::{reached_by, reported};
use crate::oracles::{
    Excuse, PURGED, SOURCE_MISSING_GTIDS, SOURCE_REFUSED_PERMANENTLY, SourceAssessment, Verdict,
    a_refused_source_is_reported, acks_use_the_delivering_connection, the_source_is_understood,
};
use crate::schedule::{Fault, Moment, What};

#[derive(Default)]
pub(super) struct Connections {
    /// What the source reported to each node, while an oracle has to check the node's reaction.
    assessments: PerNode<Option<SourceAssessment>>,
    /// The source error that each node last reported.
    errors: PerNode<String>,
    /// Whether to cut the connection as soon as it is inside a transaction.
    is_cut_armed: bool,
    /// How many of the excused divergences are in the event log.
    noted_excuses: usize,
}

impl Workload for Connections {
    fn strike(&mut self, env: &mut Env<'_>, fault: &Fault) -> Verdict {
        match fault.what {
            What::SourceCut {
                moment: Moment::Inside,
            } => self.is_cut_armed = true,
            What::SourceCut { .. } => env.nodes.indexes().for_each(|node| break_link(env, node)),
            What::SourceWall { target } => {
                let node = env.resolve(target);
                let machine = env.machine_of(node);
                env.machines[machine].source_unreachable = true;
                break_link(env, node);
                env.when_over(fault, move |_: &mut Self, env| {
                    env.machines[machine].source_unreachable = false;
                    Ok(())
                });
            }
            _ => {}
        }
        Ok(())
    }

    fn heal(&mut self, _: &mut Env<'_>) -> Verdict {
        self.is_cut_armed = false;
        Ok(())
    }

    fn pending(&mut self, env: &mut Env<'_>) -> Option<String> {
        let near = env.settings.near.checked_sub(1)? as usize;
        (!env.is_leader(near)).then(|| "the node nearest the source is not the leader".to_owned())
    }

    fn before_status(&mut self, env: &mut Env<'_>, node: usize) -> Verdict {
        watch_session(env, node)
    }

    /// Checks that a node that does not replicate from its source reports why.
    fn on_status(&mut self, env: &mut Env<'_>, node: usize, status: &Status) -> Verdict {
        let error = status.source.error.as_deref().unwrap_or_default();
        let probes = &mut env.probes;
        probes.hit_if(
            error.contains(SOURCE_MISSING_GTIDS),
            "source_refused_for_what_it_lacks",
        );
        probes.hit_if(error.contains(PURGED), "source_refused_for_what_it_purged");

        let refused = error.contains(SOURCE_REFUSED_PERMANENTLY);
        probes.hit_if(refused, "source_refused_for_good");
        env.nodes[node].process.has_refused_source |= refused;
        if self.errors[node] != error {
            error.clone_into(&mut self.errors[node]);
            env.note(Note::SourceRefused {
                node: status.node,
                why: error.to_owned(),
            });
        }
        let stored = env.oracles.history.executed();
        match &self.assessments[node] {
            Some(told) => a_refused_source_is_reported(status, told, stored),
            None => Ok(()),
        }
    }

    fn on_applied(&mut self, env: &mut Env<'_>, entry: &AppliedEntry<'_>) -> Verdict {
        while let Some((gtids, excuse)) = env.oracles.history.excused.get(self.noted_excuses) {
            self.noted_excuses += 1;
            let probe = match excuse {
                Excuse::Trusted => "excused_divergence_that_the_operator_accepted",
                Excuse::Undetectable => "excused_undetectable_divergence",
                Excuse::PromotedFork => "excused_promoted_fork",
            };
            env.excuse(probe, gtids.clone());
        }
        match entry.command {
            Some(Command::SetSource { .. }) => {
                env.nodes[entry.node].process.has_refused_source = false
            }
            Some(Command::Refuse(_)) => env.probes.hit("refusal_logged"),
            _ => {}
        }
        Ok(())
    }

    fn on_effect(&mut self, env: &mut Env<'_>, node: usize, effect: &Effect) -> Verdict {
        let Effect::Source(effect) = effect else {
            return Ok(());
        };
        match effect.clone() {
            SourceEffect::Connect {
                epoch, definition, ..
            } => {
                let has_wall = env
                    .machines
                    .iter()
                    .any(|machine| machine.source_unreachable);
                env.probes.hit_if(
                    has_wall && !env.machine(node).source_unreachable,
                    "led_by_who_reaches_the_source",
                );
                open_link(env, node, epoch, source_number(&definition))?;
                self.assessments[node] = None;
                let us = 4 * source_latency_us(env, node);
                // A session on the wire logs in within one event, for which it needs the replies.
                let channel = if env.settings.wire > 0 {
                    Channel::FromSource
                } else {
                    Channel::ToSource
                };
                env.deliver(
                    env.process(node),
                    channel,
                    us,
                    move |this: &mut Self, env| this.log_in(env, node, epoch),
                );
            }
            SourceEffect::Probe { epoch, definition } => {
                let us = 4 * source_latency_us(env, node);
                env.deliver(
                    env.process(node),
                    Channel::ToSource,
                    us,
                    move |_: &mut Self, env| {
                        probe(env, node, epoch, source_number(&definition));
                        Ok(())
                    },
                );
            }
            SourceEffect::Dump {
                epoch,
                executed,
                doubtful,
                stored,
            } => dump_source(env, node, epoch, (executed, doubtful), stored)?,
            SourceEffect::Committed { epoch, seq } => {
                let link = current(&mut env.nodes[node].link, epoch);
                acks_use_the_delivering_connection(node, epoch, link.is_some())?;
                let before = link.and_then(|link| link.committed(seq));
                step_session(env, node, kingbus_source::Input::Committed { seq })?;
                acknowledge(env, node, before)?;
                read_soon(env, node);
            }
            SourceEffect::Disconnect { epoch } => {
                close_link(env, node, epoch);
            }
            // The failover workload has the servers that these need.
            SourceEffect::Task { .. } | SourceEffect::Permit { .. } => {}
            SourceEffect::Spare { .. } => {}
            // Like a connection that fails. No server of this workload has such transactions.
            SourceEffect::CheckEmpty { .. } => {}
        }
        Ok(())
    }
}

impl Connections {
    pub(super) fn log_in(&mut self, env: &mut Env<'_>, node: usize, epoch: Epoch) -> Verdict {
        let link = current(&mut env.nodes[node].link, epoch).filter(|link| !link.broken);
        let Some(number) = link.map(|link| link.number) else {
            return Ok(());
        };
        let Some(history) = reachable_history(env, node, number) else {
            env.probes.hit("source_not_there");
            fail_after(env, node, epoch, 0, "connection refused".into());
            return Ok(());
        };
        let admission =
            admit_spare(env, node, history).unwrap_or_else(|| admit_login(env, history));
        let old_facts = match admission {
            Admission::Admitted => None,
            Admission::Resumed(facts) => Some(facts),
            Admission::Hangs => {
                env.probes.hit("login_locked_out");
                env.deliver(
                    env.process(node),
                    Channel::FromSource,
                    HANG_POLL_US,
                    move |this: &mut Self, env| this.log_in(env, node, epoch),
                );
                return Ok(());
            }
            Admission::Refused(failure) => {
                env.probes.hit(match failure.lockout {
                    Some(_) => "login_locked_out",
                    None => "login_refused_by_the_source",
                });
                fail_after(env, node, epoch, 0, failure);
                return Ok(());
            }
        };
        if !may_dump(env, node) {
            return Ok(());
        }
        let member = &mut env.nodes[node];
        let link = member.link.as_mut().expect("it has logged in");
        let source = env.sources.history(history);
        let facts = if env.settings.wire == 0 {
            reported(source.facts())
        } else {
            let (wire, facts) = Wire::connect(epoch, source, member.rng.fork())
                .map_err(the_source_is_understood)?;
            link.wire = Some(Box::new(wire));
            facts
        };
        link.history = history;
        let mut exact = source.facts();
        // MariaDB's state does not show that lower numbers were lost. `one_history` checks what is stored.
        exact
            .owned
            .union(&reached_by(&env.sources.lost(), source.executed()));
        link.facts = Some(exact.clone());
        env.probes
            .hit_if(!facts.owned.is_empty(), "source_owns_what_waits");
        // The node is judged only against the GTIDs that it has itself reported.
        let known = &member.reported.executed;
        let has_begun = !env.oracles.history.files.is_empty() && !known.is_empty();
        self.assessments[node] =
            has_begun.then(|| SourceAssessment::new(known, &exact, source.purged_from_files()));
        permit_start(env, &exact);
        let facts = old_facts.unwrap_or(facts);
        deliver_facts(env, node, SourceInput::Established { epoch, facts });
        Ok(())
    }

    /// Cuts a connection that is inside a transaction, if a fault waits for that.
    pub(super) fn cut_if_armed(&mut self, env: &mut Env<'_>, node: usize) {
        if std::mem::take(&mut self.is_cut_armed) {
            env.probes.hit("source_cut_inside_a_transaction");
            break_link(env, node);
        }
    }
}

/// Returns the number of the source that an operator configured.
pub(super) fn source_number(definition: &SourceDefinition) -> u64 {
    definition
        .host
        .parse()
        .expect("sources go by their numbers")
}

/// Ends a connection with an error, which takes `us` to arrive.
pub(super) fn fail_after(env: &mut Env<'_>, node: usize, epoch: Epoch, us: u64, failure: Failure) {
    env.deliver(
        env.process(node),
        Channel::FromSource,
        us,
        move |connections: &mut Connections, env| {
            if close_link(env, node, epoch) {
                connections.assessments[node] = None;
                env.tell(node, Input::Source(SourceInput::Failed { epoch, failure }));
            }
            Ok(())
        },
    );
}

/// Breaks a node's source connection. The node notices shortly afterwards or through its
/// timeout.
pub(super) fn break_link(env: &mut Env<'_>, node: usize) {
    let us = source_latency_us(env, node);
    let member = &mut env.nodes[node];

    if let Some(link) = &mut member.link {
        link.broken = true;
        let owed = link.owes();
        env.probes
            .hit_if(owed, "acknowledgement_lost_with_the_connection");
        let is_cut = link
            .wire
            .as_ref()
            .is_some_and(|wire| wire.has_bytes_in_flight());
        env.probes.hit_if(is_cut, "bytes_of_the_source_lost");
        let epoch = link.epoch;
        if link.wire.is_none() || !link.begun || member.rng.chance(700_000) {
            fail_after(env, node, epoch, us, "the connection is lost".into());
        }
    }
}

pub(super) fn reachable_history(env: &Env<'_>, node: usize, source: u64) -> Option<usize> {
    let history = env.sources.of_number(source)?;
    (env.sources.history(history).up && !env.machine(node).source_unreachable).then_some(history)
}

/// Reports the source's facts on a second connection.
fn probe(env: &mut Env<'_>, node: usize, epoch: Epoch, source: u64) {
    let Some(history) = reachable_history(env, node, source) else {
        return;
    };
    match admit_login(env, history) {
        Admission::Admitted | Admission::Resumed(_) => {
            let facts = reported(env.sources.history(history).facts());
            deliver_facts(env, node, SourceInput::Probed { epoch, facts });
        }
        // Only a follower is told of a refusal, because that proves the source to be alive.
        Admission::Refused(failure) if epoch == Epoch(0) => {
            let failed = Input::Source(SourceInput::Failed { epoch, failure });
            env.input(env.process(node), Channel::FromSource, 0, failed);
        }
        Admission::Refused(_) | Admission::Hangs => {}
    }
}

/// Delivers what the source has reported, possibly so late that it is no longer true.
fn deliver_facts(env: &mut Env<'_>, node: usize, input: SourceInput) {
    let mut us = 0;
    if env.settings.stale_us_max > 0 && env.settings.wire == 0 && !env.timeline.is_healed() {
        env.probes.hit("source_answered_late");
        let longest_us = env.nodes[node].rng.below(env.settings.stale_us_max);
        us = env.nodes[node].rng.below(longest_us);
    }
    env.input(
        env.process(node),
        Channel::FromSource,
        us,
        Input::Source(input),
    );
}
