//! Plays the shell's part of the reconciler's tasks: permits, time limits, and the statements of a visit.

use std::collections::BTreeMap;

use kingbus_failover::{Hook, PERMIT_TIMEOUT_MS, Task, TaskResult};
use kingbus_mysql::{Conversation, Next, StoreAccount, VisitResult};
use kingbus_node::io::{Effect, Input, SourceEffect, SourceInput};
use kingbus_source::Reply;

use super::checks::Checks;
use super::connections::{Login, Route, at_next_tick};
use super::servers::NODE_PORT;
use super::{hooks, reach};
use crate::engine::trace::Note;
use crate::engine::{Channel, Env, ProcessId, Workload};
use crate::models::fleet::Outage;
use crate::models::server::SessionId;
use crate::oracles::Verdict;
use crate::oracles::failover::statements_are_known::statements_are_known;
use crate::oracles::failover::steps_are_in_order;
use crate::oracles::failover::tasks_are_current::Authority;

/// Parts of statements, with the probes that are hit before one is sent and after it is executed.
const STATEMENTS: [(&str, &str, &str); 10] = [
    ("_rescue', 0)", "sending_rescue", "executed_rescue"),
    ("_failover', 0)", "sending_lock", "executed_lock"),
    ("PERSIST super_read", "sending_persist", "executed_persist"),
    ("super_read_only = ON", "sending_fence", "executed_fence"),
    ("GLOBAL read_only = ON", "sending_fence", "executed_fence"),
    ("GLOBAL read_only", "sending_unfence", "executed_unfence"),
    ("STOP ", "sending_stop", "executed_stop"),
    ("CHANGE ", "sending_redirect", "executed_redirect"),
    ("_enabled = ", "sending_semi_sync", "executed_semi_sync"),
    ("offline_mode = ON", "sending_offline", "executed_offline"),
];

/// A process, and its number for a task.
pub(super) type TaskId = (ProcessId, u64);

#[derive(Default)]
pub(super) struct Tasks {
    visits: BTreeMap<TaskId, Visit>,
    /// The hooks that have not started.
    hooks: BTreeMap<TaskId, Hook>,
    /// The deadline of each permit that is awaited.
    permits: BTreeMap<TaskId, u64>,
}

struct Visit {
    route: Route,
    conversation: Conversation,
    session: Option<SessionId>,
    authority: Authority,
    deadline_ms: u64,
    is_changing: bool,
    is_answered: bool,
}

/// Once sent, it is executed whether or not its task still runs.
struct Statement {
    task: TaskId,
    route: Route,
    session: SessionId,
    authority: Authority,
    sql: String,
    probe: Option<&'static str>,
}

impl Workload for Tasks {
    fn on_effect(&mut self, env: &mut Env<'_>, node: usize, effect: &Effect) -> Verdict {
        match effect {
            Effect::Source(SourceEffect::Task { number, task }) => {
                let id = (env.process(node), *number);
                match task {
                    Task::Hook(hook) => {
                        self.hooks.insert(id, hook.clone());
                        self.ask_permit(env, id);
                    }
                    Task::Visit(server, visit) if server.host.starts_with("db") => {
                        self.start_visit(env, id, Route::new(env, node, &server.host), visit)
                    }
                    Task::Visit(..) | Task::Test(_) | Task::Resolve(_) => {}
                }
            }
            &Effect::Source(SourceEffect::Permit { number, is_granted }) => {
                self.permit(env, (env.process(node), number), is_granted)
            }
            _ => {}
        }
        Ok(())
    }

    fn before_status(&mut self, env: &mut Env<'_>, node: usize) -> Verdict {
        let own = (env.process(node), 0)..(env.process(node), u64::MAX);
        let now_ms = env.clock_ms(node);
        let late = self.permits.range(own.clone());
        for id in Vec::from_iter(late.filter(|(_, ms)| **ms <= now_ms).map(|(id, _)| *id)) {
            self.permit(env, id, false);
        }
        let visits = self.visits.range(own);
        let late = visits.filter(|(_, visit)| visit.deadline_ms <= now_ms);
        for id in Vec::from_iter(late.map(|(id, _)| *id)) {
            self.interrupt(env, id, "timed out")?;
        }
        Ok(())
    }

    fn on_stop(&mut self, env: &mut Env<'_>, node: usize) {
        for (_, visit) in self.visits.extract_if(.., |id, _| id.0.node == node) {
            visit.route.close(env, visit.session);
        }
    }
}

impl Tasks {
    fn start_visit(
        &mut self,
        env: &mut Env<'_>,
        id: TaskId,
        route: Route,
        plan: &kingbus_mysql::Visit,
    ) {
        let node = route.process.node;
        let store = StoreAccount {
            host: format!("node{}", env.machine_of(node) + 1),
            port: NODE_PORT,
            user: "replica".to_owned(),
            password: String::new(),
            compression: None,
        };
        let visit = Visit {
            route,
            conversation: Conversation::new(plan, &store),
            session: None,
            authority: Authority::new(&env.servers[route.server]),
            deadline_ms: env.clock_ms(node) + plan.timeout_ms(),
            is_changing: plan.change.is_some(),
            is_answered: false,
        };
        if visit.is_changing {
            reach(env, "change_started", route.server);
        }
        self.visits.insert(id, visit);
        let pings = plan.details.liveness;
        route.log_in(env, pings, move |_: &mut Self, env, login| {
            route.reply(env, move |this: &mut Self, env| {
                this.logged_in(env, id, route, login)
            })
        });
    }

    fn logged_in(&mut self, env: &mut Env<'_>, id: TaskId, route: Route, login: Login) -> Verdict {
        let Some(visit) = self.visits.get_mut(&id) else {
            route.close(env, login.ok());
            return Ok(());
        };
        visit.is_answered = login.as_ref().err().is_none_or(|failure| failure.answered);
        match login {
            Ok(session) => visit.session = Some(session),
            Err(failure) => return self.interrupt(env, id, &failure.text),
        }
        self.advance(env, id, None)
    }

    fn advance(&mut self, env: &mut Env<'_>, id: TaskId, reply: Option<Reply>) -> Verdict {
        let Some(visit) = self.visits.get_mut(&id) else {
            return Ok(());
        };
        if let Some(reply) = reply {
            visit.conversation.receive(reply);
        }
        match visit.conversation.advance() {
            Next::AwaitPermit => self.ask_permit(env, id),
            Next::Done(result) => self.end_visit(env, id, result),
            Next::Query(sql) => visit.send(env, id, sql),
        }
        Ok(())
    }

    fn ask_permit(&mut self, env: &mut Env<'_>, id: TaskId) {
        let (process, number) = id;
        let deadline_ms = env.clock_ms(process.node) + PERMIT_TIMEOUT_MS;
        self.permits.insert(id, deadline_ms);
        let request = Input::Source(SourceInput::AwaitsPermit { number });
        env.input(process, Channel::Local, 1, request);
    }

    fn permit(&mut self, env: &mut Env<'_>, id: TaskId, is_granted: bool) {
        if self.permits.remove(&id).is_none() {
            return;
        }
        match self.hooks.remove(&id) {
            Some(hook) if is_granted => hooks::start(env, id, hook),
            Some(_) => finish(env, id, Channel::Local, TaskResult::HookCancelled),
            None => {}
        }
        if let Some(visit) = self.visits.get_mut(&id) {
            visit.conversation.permit(is_granted);
            visit.authority.has_permit = is_granted;
            if is_granted {
                reach(env, "change_permitted", visit.route.server);
            }
            env.deliver(id.0, Channel::Local, 1, move |this: &mut Self, env| {
                this.advance(env, id, None)
            });
        }
    }

    fn interrupt(&mut self, env: &mut Env<'_>, id: TaskId, text: &str) -> Verdict {
        if let Some(visit) = self.visits.get(&id) {
            let result = VisitResult::interrupted(visit.is_answered, text);
            self.end_visit(env, id, Box::new(result));
        }
        Ok(())
    }

    fn end_visit(&mut self, env: &mut Env<'_>, id: TaskId, result: Box<VisitResult>) {
        let visit = self.visits.remove(&id).expect("it runs");
        visit.route.close(env, visit.session);
        finish(env, id, Channel::Local, TaskResult::Visited(result));
    }
}

pub(super) fn finish(env: &mut Env<'_>, id: TaskId, channel: Channel, result: TaskResult) {
    let (process, number) = id;
    let finished = SourceInput::TaskFinished { number, result };
    env.input(process, channel, 1, Input::Source(finished));
}

impl Visit {
    fn send(&self, env: &mut Env<'_>, task: TaskId, sql: String) {
        let route = self.route;
        let may_change = self.is_changing && !sql.contains("lock_check");
        let mut known = STATEMENTS.iter().filter(|_| may_change);
        let probes = known.find(|(part, ..)| sql.contains(part));
        let statement = Statement {
            task,
            route,
            session: self.session.expect("it has logged in"),
            authority: self.authority,
            sql,
            probe: probes.map(|(.., executed)| *executed),
        };
        let execute = |tasks: &mut Tasks, env: &mut Env<'_>| statement.execute(tasks, env);
        let Some((_, sending, _)) = probes else {
            return route.send(env, execute);
        };
        reach(env, sending, route.server);
        // A fault that waits for the probe strikes within this microsecond.
        env.deliver(task.0, Channel::Local, 1, move |_: &mut Tasks, env| {
            route.send(env, execute);
            Ok(())
        });
    }
}

impl Statement {
    fn execute(self, tasks: &mut Tasks, env: &mut Env<'_>) -> Verdict {
        let server = self.route.server;
        let host = &mut env.servers[server];
        if !host.mysql.is_connected(self.session) {
            return self.answer(tasks, env, None);
        }
        if host.mysql.blocks_statement(&self.sql) {
            at_next_tick(env, |tasks, env| self.execute(tasks, env));
            return Ok(());
        }
        let sql = &self.sql;
        self.authority.check(host, self.session, sql)?;
        steps_are_in_order::check_statement(host, sql)?;
        let reply = statements_are_known(server, sql, host.mysql.execute(self.session, sql))?;
        if !host.mysql.changes.is_empty() {
            env.after(0, Checks::changes);
        }
        let Some(probe) = self.probe else {
            return self.answer(tasks, env, reply);
        };
        env.note(Note::Text(format!("{server}: {sql:.90} -> {reply:?}")));
        reach(env, probe, server);
        env.after(1, |tasks, env| self.answer(tasks, env, reply));
        Ok(())
    }

    /// Sends the reply as soon as there is one, or resets the connection.
    fn answer(self, tasks: &mut Tasks, env: &mut Env<'_>, reply: Option<Reply>) -> Verdict {
        let Statement { task, route, .. } = self;
        let host = &mut env.servers[route.server];
        let reply = reply.or_else(|| host.mysql.reply(self.session));
        let is_connected = host.mysql.is_connected(self.session);
        if host.suffers(Outage::Silent) || is_connected && reply.is_none() {
            if tasks.visits.contains_key(&task) {
                at_next_tick(env, |tasks, env| self.answer(tasks, env, reply));
            }
            return Ok(());
        }
        route.reply(env, move |tasks: &mut Tasks, env| {
            if !is_connected {
                return tasks.interrupt(env, task, "the connection was reset");
            }
            tasks.advance(env, task, reply)
        })
    }
}
