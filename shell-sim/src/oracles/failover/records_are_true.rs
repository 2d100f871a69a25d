//! Checks what the intents of docs/internals/failover.md say about a server when they are proposed. It must
//! have been true at some time since the leader's latest observation of that server began.

use kingbus_api::failover::Fence;
use kingbus_failover::{Hook, HookEvent};
use kingbus_log::state::intents::{
    ChannelGoal, Intents, Operation, Persisted, SemiSyncSettings, SourceRecord,
};
use kingbus_mysql::Lock;

use super::steps_are_in_order::Observations;
use super::{Facts, PerServer, semi_sync, waits_forever};
use crate::engine::Env;
use crate::models::fleet::{FOREIGN_CHANNEL, Host, ServerId};
use crate::oracles::Verdict;

const ORACLE: &str = "records_are_true";

#[derive(Default)]
pub(crate) struct Records {
    /// Each server's states in order, with the time at which each was last sampled or ended.
    states: PerServer<Vec<(State, u64)>>,
    /// The latest operation whose `fence` hook has succeeded for each server.
    fenced_by_hook: PerServer<u64>,
}

#[derive(PartialEq, Eq)]
struct State {
    is_writable: bool,
    semi_sync: Option<SemiSyncSettings>,
    waits_forever: bool,
    persisted: Persisted,
    channel: ChannelGoal,
    /// Whether an error, a lock or a missing privilege leaves the channel to the operator.
    is_channel_stuck: bool,
}

/// The states that a leader can have seen.
pub(crate) struct Evidence<'a> {
    pub records: &'a Records,
    pub observations: &'a Observations,
    /// The earliest time at which it can have decided.
    pub since_us: u64,
}

impl Records {
    pub(crate) fn sample(&mut self, env: &Env<'_>) {
        for (host, states) in env.servers.hosts.iter().zip(&mut self.states) {
            let state = State::of(host);
            if let Some((last, until_us)) = states.last_mut() {
                *until_us = env.now_us;
                if *last == state {
                    continue;
                }
            }
            states.push((state, env.now_us));
        }
    }

    pub(crate) fn hook_succeeded(&mut self, hook: &Hook) {
        if let (HookEvent::Fence, Some(from)) = (hook.event, &hook.from) {
            let latest = &mut self.fenced_by_hook[ServerId::at(&from.host).0];
            *latest = hook.operation.max(*latest);
        }
    }
}

impl Evidence<'_> {
    pub(crate) fn check(&self, env: &Env<'_>, facts: &Facts, next: &Intents) -> Verdict {
        let old = &facts.intents;
        self.check_source(env, facts, &next.source)?;
        for demoted in &next.demoted {
            let before = old.demoted(&demoted.definition.server());
            if before.is_some_and(|before| before.fence != demoted.fence) {
                self.check_fence(ServerId::at(&demoted.definition.host), demoted.fence, 0)?;
            }
        }
        if let Some(operation) = &next.operation {
            return self.check_operation(facts, operation);
        }
        for (server, goal) in &old.channels {
            let is_pending = next.channels.iter().any(|(other, _)| other == server);
            let is_reached = self.shows(ServerId::at(&server.host), |state| {
                state.channel == *goal || state.is_channel_stuck
            });
            require!(
                is_pending || is_reached,
                "the channel of {server} never became {goal:?}"
            );
        }
        Ok(())
    }

    fn check_source(&self, env: &Env<'_>, facts: &Facts, next: &SourceRecord) -> Verdict {
        let source = facts.source;
        let old = &facts.intents.source;
        // Withdrawing the fence needs no observation.
        if next == old
            || *next
                == (SourceRecord {
                    waits_forever: false,
                    ..old.clone()
                })
        {
            return Ok(());
        }
        let mysql = &env.servers[source].mysql;
        let is_true = next.uuid == Some(mysql.uuid())
            && next.group == mysql.group.as_ref().map(|group| group.name.to_string())
            && self.shows(source, |state| state.is_writable == next.writable)
            && self.shows(source, |state| {
                state.semi_sync.or(old.semi_sync) == next.semi_sync
            })
            && self.shows(source, |state| state.waits_forever || !next.waits_forever);
        require!(is_true, "{source} is recorded as {next:?}");
        Ok(())
    }

    fn check_operation(&self, facts: &Facts, next: &Operation) -> Verdict {
        let source = facts.source;
        let target = ServerId::at(&next.to.host);
        let old = facts.intents.operation.as_ref();
        if let (None, Some(goal)) = (old, next.channel) {
            let is_true = self.shows(target, |state| state.channel == goal);
            require!(is_true, "the channel of {target} is recorded as {goal:?}");
        }
        if let (None, Some(role)) = (old.and_then(|old| old.unfence), next.unfence) {
            let is_true = self.shows(source, |state| state.persisted == role);
            require!(is_true, "{source} is recorded to have {role:?}");
        }
        if old.is_none_or(|old| old.fence != next.fence) {
            self.check_fence(source, next.fence, next.id)?;
        }
        Ok(())
    }

    fn check_fence(&self, server: ServerId, fence: Fence, operation: u64) -> Verdict {
        let is_true = match fence {
            Fence::None => true,
            Fence::SemiSync => self.shows(server, |state| state.waits_forever),
            Fence::Hook => self.records.fenced_by_hook[server.0] >= operation,
            Fence::ReadOnly => self.shows(server, |state| !state.is_writable),
        };
        require!(is_true, "{server} does not have the fence {fence:?}");
        Ok(())
    }

    fn shows(&self, server: ServerId, test: impl Fn(&State) -> bool) -> bool {
        let since_us = self.since_us.min(self.observations.began_us(server));
        let mut states = self.records.states[server.0].iter();
        states.any(|(state, until_us)| *until_us >= since_us && test(state))
    }
}

impl State {
    fn of(host: &Host) -> State {
        let mysql = &host.mysql;
        let persisted = |name| mysql.persisted(name).map(|value| value == "ON");
        let own = mysql
            .channels
            .iter()
            .find(|channel| channel.name != FOREIGN_CHANNEL);
        State {
            is_writable: !mysql.is_on("read_only"),
            semi_sync: semi_sync(host),
            waits_forever: waits_forever(host),
            persisted: Persisted {
                read_only: persisted("read_only"),
                super_read_only: persisted("super_read_only"),
            },
            is_channel_stuck: !host.is_privileged()
                || mysql.is_locked(Lock::Backup)
                || own.is_some_and(|own| own.applier_error.is_some()),
            channel: own.map_or(ChannelGoal::Absent, |own| ChannelGoal::Threads {
                receiver: own.receiver,
                applier: own.applier,
            }),
        }
    }
}
