//! Checks what keeps a late statement harmless (docs/internals/failover.md): a change needs its intent, the
//! same boot, the lock and a permit of the current leader, and a result belongs to one task.

use std::collections::BTreeMap;

use kingbus_api::failover::Fence;
use kingbus_failover::{HookEvent, Task};
use kingbus_log::state::intents::{Phase, Stage};
use kingbus_mysql::Action;

use super::Facts;
use super::blockers_hold::Blockers;
use crate::engine::{Env, PerNode};
use crate::models::fleet::{Host, ServerId, UNRELATED_HOST};
use crate::models::server::SessionId;
use crate::oracles::Verdict;

const ORACLE: &str = "tasks_are_current";

#[derive(Default)]
pub(crate) struct RunningTasks {
    nodes: PerNode<BTreeMap<u64, Running>>,
}

struct Running {
    task: Task,
    started_us: u64,
    /// The latest term that had a leader when it asked for its permit.
    term: u64,
    /// Whether its node has kept its role since it started.
    is_current: bool,
}

/// What entitles a visit to change its server.
#[derive(Clone, Copy)]
pub(crate) struct Authority {
    pub has_permit: bool,
    /// The server's restarts when the visit was planned.
    restarts: u64,
}

impl RunningTasks {
    pub(crate) fn started(
        &mut self,
        env: &Env<'_>,
        node: usize,
        number: u64,
        task: &Task,
    ) -> Verdict {
        let running = Running {
            task: task.clone(),
            started_us: env.now_us,
            term: 0,
            is_current: true,
        };
        let is_new = self.nodes[node].insert(number, running).is_none();
        require!(is_new, "a node runs two tasks with the number {number}");
        Ok(())
    }

    pub(crate) fn asked(&mut self, env: &Env<'_>, node: usize, number: u64) {
        if let Some(running) = self.nodes[node].get_mut(&number) {
            running.term = env.oracles.elections.last().unwrap_or_default().0;
        }
    }

    pub(crate) fn permitted(
        &self,
        env: &Env<'_>,
        facts: &Facts,
        blockers: &Blockers,
        node: usize,
        number: u64,
    ) -> Verdict {
        let Some(Running { task, term, .. }) = self.nodes[node].get(&number) else {
            return Ok(());
        };
        if env.is_leader(node) || env.oracles.members.is_alone(node) {
            require!(
                is_intended(facts, task),
                "no committed intent allows {task:?}"
            );
            return blockers.check_permit(task);
        }
        let elections = &env.oracles.elections;
        let mut terms = *term..=elections.last().unwrap_or_default().0;
        let has_led = terms.any(|term| elections.leader_of(term) == Some(node));
        require!(has_led, "a leader from before term {term} grants a permit");
        Ok(())
    }

    /// Returns the server and the start of a visit whose result the node has to heed.
    pub(crate) fn finished(&mut self, node: usize, number: u64) -> Option<(ServerId, u64)> {
        let running = self.nodes[node].remove(&number)?;
        match running.task {
            Task::Visit(server, _) if running.is_current && server.host != UNRELATED_HOST => {
                Some((ServerId::at(&server.host), running.started_us))
            }
            _ => None,
        }
    }

    pub(crate) fn role_changed(&mut self, node: usize) {
        for running in self.nodes[node].values_mut() {
            running.is_current = false;
        }
    }

    pub(crate) fn stopped(&mut self, node: usize) {
        self.nodes[node].clear();
    }
}

impl Authority {
    pub(crate) fn new(host: &Host) -> Authority {
        Authority {
            has_permit: false,
            restarts: host.restarts,
        }
    }

    /// Checks a statement that a server executes.
    pub(crate) fn check(self, host: &Host, session: SessionId, sql: &str) -> Verdict {
        let mut verbs = "SET GLOBAL,SET PERSIST,STOP,START,CHANGE,RESET".split(',');
        // An observation detects a backup lock by stopping a channel that does not exist.
        if verbs.any(|verb| sql.starts_with(verb)) && !sql.contains("lock_check") {
            require!(self.has_permit, "`{sql}` has no permit");
            require!(self.restarts == host.restarts, "`{sql}` follows a restart");
            let has_lock = host.mysql.holds_lock(session, "kingbus_failover");
            require!(has_lock, "`{sql}` does not hold the lock");
        }
        Ok(())
    }
}

/// Returns the server that a task makes writable.
fn unfenced_by(task: &Task) -> Option<ServerId> {
    match task {
        Task::Hook(hook) if hook.event == HookEvent::Promote => Some(ServerId::at(&hook.to.host)),
        _ => subject(task, &Action::Unfence),
    }
}

/// Returns the server on which a task performs this action.
fn subject(task: &Task, action: &Action) -> Option<ServerId> {
    let Task::Visit(server, visit) = task else {
        return None;
    };
    let actions = &visit.change.as_ref()?.actions;
    actions.contains(action).then(|| ServerId::at(&server.host))
}

fn is_intended(facts: &Facts, task: &Task) -> bool {
    let intents = &facts.intents;
    let phase = intents.operation.as_ref().map(|operation| operation.phase);
    let stage = intents.promotion.as_ref().map(|promotion| promotion.stage);
    if let Some(server) = unfenced_by(task) {
        server == facts.source && phase.is_none() && stage == Some(Stage::Promoting)
    } else if let Some(server) = subject(task, &Action::SetOffline(true)) {
        let mut demoted = intents.demoted.iter();
        demoted.any(|old| old.offline && ServerId::at(&old.definition.host) == server)
    } else if let Task::Hook(hook) = task
        && hook.event == HookEvent::Fence
    {
        let former = hook.from.as_ref().and_then(|from| intents.demoted(from));
        let is_unfenced = former.is_some_and(|former| former.fence == Fence::None);
        phase == Some(Phase::Detached) || stage == Some(Stage::Connecting) && is_unfenced
    } else {
        subject(task, &Action::Fence) != Some(facts.source) || phase >= Some(Phase::Fencing)
    }
}
