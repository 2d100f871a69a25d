//! Plays the shell's part of the reconciler's tasks: permits, time limits, and the statements of a visit.

use kingbus_failover::mysql::{Conversation, Next, StoreAccount, VisitResult};
use kingbus_failover::{Hook, TaskResult};
use kingbus_node::io::{Input, SourceInput};
use kingbus_source::Reply;

use super::servers::NODE_PORT;
use super::{Process, World, name};
use crate::failover::plan::Trigger;
use crate::models::server::SessionId;

/// A permit that takes longer than this is denied.
const PERMIT_MS: u64 = 2_000;

/// A task that has not finished.
pub(super) struct Task {
    process: Process,
    number: u64,
    /// While it waits for a permit: the latest term in which there was a leader when it asked.
    asked_in_term: Option<u64>,
    work: Work,
}

enum Work {
    Hook(Hook),
    Visit(Box<Visit>),
}

struct Visit {
    server: usize,
    conversation: Conversation,
    session: Option<SessionId>,
    is_changing: bool,
    is_answered: bool,
    /// Whether its statement is waiting inside the server.
    is_waiting: bool,
}

impl World {
    pub(super) fn start_task(
        &mut self,
        process: Process,
        number: u64,
        task: kingbus_failover::Task,
    ) {
        let (node, id) = (process.node, self.last_event);
        let is_new = self.hosts[node].running.insert(number);
        self.judge_task(node, number, is_new);
        let work = match task {
            kingbus_failover::Task::Resolve(_) => unreachable!("no candidate is an SRV name"),
            kingbus_failover::Task::Test(_) => unreachable!("the operator tests no settings"),
            kingbus_failover::Task::Hook(hook) => {
                self.in_process(0, process, move |world| world.ask_permit(id));
                Work::Hook(hook)
            }
            kingbus_failover::Task::Visit(definition, visit) => {
                let (server, is_changing) =
                    (self.server_at(&definition.host), visit.change.is_some());
                let (host, user) = (format!("node{}", node + 1), "replica".to_owned());
                let store = StoreAccount {
                    host,
                    port: NODE_PORT,
                    user,
                    password: String::new(),
                    compression: None,
                };
                self.in_process(visit.timeout_ms(), process, move |world| {
                    world.interrupt(id, "timed out")
                });
                self.after(0, move |world| {
                    world.trigger(server, |trigger| is_changing && *trigger == Trigger::Task);
                    world.send_to_server(node, server, move |world| {
                        world.open_visit(id, process, server, visit.details.liveness)
                    });
                });
                let conversation = Conversation::new(&visit, &store);
                Work::Visit(Box::new(Visit {
                    server,
                    conversation,
                    session: None,
                    is_changing,
                    is_answered: false,
                    is_waiting: false,
                }))
            }
        };
        self.tasks.insert(
            id,
            Task {
                process,
                number,
                asked_in_term: None,
                work,
            },
        );
    }

    fn visit(&mut self, id: u64) -> Option<&mut Visit> {
        match &mut self.tasks.get_mut(&id)?.work {
            Work::Visit(visit) => Some(visit),
            Work::Hook(_) => None,
        }
    }

    fn open_visit(&mut self, id: u64, process: Process, server: usize, pings: bool) {
        if self.visit(id).is_none() {
            return;
        }
        let result = self.log_in(process.node, server, pings);
        self.visit(id).expect("it runs").session = result.as_ref().ok().copied();
        self.send_to_node(server, process, move |world| {
            if let Some(visit) = world.visit(id) {
                visit.is_answered = result
                    .as_ref()
                    .map_or_else(|failure| failure.answered, |_| true);
            }
            match result {
                Ok(_) => world.continue_visit(id),
                Err(failure) => world.interrupt(id, &failure.text),
            }
        });
    }

    fn continue_visit(&mut self, id: u64) {
        let Some(visit) = self.visit(id) else {
            return;
        };
        let (server, session, is_changing) = (
            visit.server,
            visit.session.expect("it has logged in"),
            visit.is_changing,
        );
        match visit.conversation.advance() {
            Next::AwaitPermit => self.ask_permit(id),
            Next::Done(result) => self.finish_task(id, TaskResult::Visited(result)),
            Next::Query(sql) => {
                let process = self.tasks[&id].process;
                if is_changing {
                    self.trigger(
                        server,
                        |trigger| matches!(trigger, Trigger::Sending(part) if sql.contains(part)),
                    );
                }
                self.enter(process, move |world| {
                    world.send_to_server(process.node, server, move |world| {
                        world.execute(id, process, (server, session), &sql)
                    });
                });
            }
        }
    }

    /// Executes a statement that has arrived, whether or not its task still runs.
    fn execute(
        &mut self,
        id: u64,
        process: Process,
        (server, session): (usize, SessionId),
        sql: &str,
    ) {
        let model = &mut self.machines[server].server;
        if !model.is_connected(session) {
            return self.reply(id, process, server, None);
        }
        let reply = match model.execute(session, sql) {
            Ok(reply) => reply,
            Err(unknown) => return self.fail("statements_are_known", format!("{unknown:?}")),
        };
        if let Some(Reply::Error { code: 1064, .. }) = reply {
            return self.fail(
                "statements_are_known",
                format!("{} cannot parse {sql}", name(server)),
            );
        }
        if !["SELECT", "SHOW", "SET SESSION", "DO", "XA"]
            .iter()
            .any(|verb| sql.starts_with(verb))
            && !sql.contains("lock_check")
        {
            let (node, name) = (process.node + 1, name(server));
            self.note(format_args!(
                "{name} executes for node {node}: {sql:.90} -> {reply:?}"
            ));
        }
        self.judge_changes(server);
        if self.visit(id).is_some_and(|visit| visit.is_changing) {
            self.trigger(
                server,
                |trigger| matches!(trigger, Trigger::Executed(part) if sql.contains(part)),
            );
        }
        let is_connected = self.machines[server].server.is_connected(session);
        match (reply, self.visit(id)) {
            (None, Some(visit)) => visit.is_waiting = true,
            (reply, _) => self.reply(id, process, server, reply.filter(|_| is_connected)),
        }
    }

    /// Sends a reply, or with `None` resets the connection.
    fn reply(&mut self, id: u64, process: Process, server: usize, reply: Option<Reply>) {
        self.send_to_node(server, process, move |world| {
            match (reply, world.visit(id)) {
                (Some(reply), Some(visit)) => {
                    visit.conversation.receive(reply);
                    world.continue_visit(id);
                }
                (None, _) | (_, None) => world.interrupt(id, "the connection was reset"),
            }
        });
    }

    /// Sends the replies to the statements that had to wait.
    pub(super) fn poll_visits(&mut self) {
        let mut replies = Vec::new();
        for (id, task) in &mut self.tasks {
            let Work::Visit(visit) = &mut task.work else {
                continue;
            };
            let machine = &mut self.machines[visit.server];
            let Some(session) = visit
                .session
                .filter(|_| visit.is_waiting && machine.silenced == 0)
            else {
                continue;
            };
            let reply = machine.server.reply(session);
            if reply.is_some() || !machine.server.is_connected(session) {
                visit.is_waiting = false;
                replies.push((*id, task.process, visit.server, reply));
            }
        }
        for (id, process, server, reply) in replies {
            self.reply(id, process, server, reply);
        }
    }

    fn ask_permit(&mut self, id: u64) {
        let task = self.tasks.get_mut(&id).expect("it runs");
        task.asked_in_term = Some(self.oracles.term);
        let (process, number) = (task.process, task.number);
        self.in_process(PERMIT_MS, process, move |world| world.proceed(id, false));
        self.input(
            process.node,
            Input::Source(SourceInput::AwaitsPermit { number }),
        );
    }

    pub(super) fn permit(&mut self, process: Process, number: u64, is_granted: bool) {
        let mut all = self
            .tasks
            .iter()
            .filter(|(_, task)| (task.process, task.number) == (process, number));
        let Some((id, term)) = all.find_map(|(id, task)| Some((*id, task.asked_in_term?))) else {
            return;
        };
        if is_granted {
            self.judge_permit(process.node, self.hosts[process.node].leads, term);
        }
        self.in_process(0, process, move |world| world.proceed(id, is_granted));
    }

    fn proceed(&mut self, id: u64, is_granted: bool) {
        let Some(task) = self
            .tasks
            .get_mut(&id)
            .filter(|task| task.asked_in_term.is_some())
        else {
            return;
        };
        task.asked_in_term = None;
        match &mut task.work {
            Work::Hook(_) if !is_granted => self.finish_task(id, TaskResult::HookCancelled),
            Work::Hook(hook) => {
                let (process, hook) = (task.process, hook.clone());
                self.run_hook(process.node, hook, move |world, result| {
                    world.enter(process, move |world| {
                        world.finish_task(id, TaskResult::HookRan(result))
                    });
                });
            }
            Work::Visit(visit) => {
                visit.conversation.permit(is_granted);
                let (process, server) = (task.process, visit.server);
                self.trigger(server, |trigger| is_granted && *trigger == Trigger::Permit);
                self.enter(process, move |world| world.continue_visit(id));
            }
        }
    }

    fn interrupt(&mut self, id: u64, text: &str) {
        if let Some(visit) = self.visit(id) {
            let result = VisitResult::interrupted(visit.is_answered, text);
            self.finish_task(id, TaskResult::Visited(Box::new(result)));
        }
    }

    fn finish_task(&mut self, id: u64, result: TaskResult) {
        if let Some((node, number)) = self.drop_task(id) {
            self.hosts[node].running.remove(&number);
            self.input(
                node,
                Input::Source(SourceInput::TaskFinished { number, result }),
            );
        }
    }

    fn drop_task(&mut self, id: u64) -> Option<(usize, u64)> {
        let task = self.tasks.remove(&id)?;
        if let Work::Visit(visit) = task.work
            && let Some(session) = visit.session
        {
            self.hang_up(task.process.node, visit.server, session);
        }
        Some((task.process.node, task.number))
    }

    pub(super) fn drop_tasks(&mut self, node: usize) {
        let own = self
            .tasks
            .iter()
            .filter(|(_, task)| task.process.node == node);
        for id in own.map(|(id, _)| *id).collect::<Vec<_>>() {
            self.drop_task(id);
        }
    }

    /// Returns the sessions that the nodes have on a server.
    pub(super) fn node_sessions(&self, server: usize) -> Vec<SessionId> {
        let visits = self.tasks.values().filter_map(|task| match &task.work {
            Work::Visit(visit) if visit.server == server => visit.session,
            Work::Visit(_) | Work::Hook(_) => None,
        });
        let streams = self.hosts.iter().filter_map(|host| host.stream.as_ref());
        visits
            .chain(
                streams
                    .filter(|stream| stream.server == server)
                    .filter_map(|stream| stream.session),
            )
            .collect()
    }
}
