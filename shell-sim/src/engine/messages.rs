//! Timers and messages. A component that is part of a node's process uses only [`Env::deliver`] and
//! [`Env::send`], so that pauses, holds and crashes reach it.
//!
//! A delay of 0 means as soon as the calling workload has returned.

use kingbus_api::refusal::Refusal;
use kingbus_api::status::Status;
use kingbus_base::types::{ReplicaId, StreamId};
use kingbus_node::io::{AdminEffect, AdminInput, Input};

use super::env::Env;
use super::machine::Channel;
use super::node::ProcessId;
use super::workload::Workload;
use crate::engine::shell;
use crate::oracles::Verdict;

/// A later step of the workload `W`.
pub trait Callback<W>: FnOnce(&mut W, &mut Env<'_>) -> Verdict + 'static {}

impl<W, F: FnOnce(&mut W, &mut Env<'_>) -> Verdict + 'static> Callback<W> for F {}

pub(super) type ReplyHandler = Box<dyn FnOnce(&mut Env<'_>, AdminEffect) -> Verdict>;

/// Returns why a request was refused, if it was.
pub fn refusal(reply: &AdminEffect) -> Option<&Refusal> {
    match reply {
        AdminEffect::Refused { refusal, .. } => Some(refusal),
        _ => None,
    }
}

impl Env<'_> {
    /// Sets a timer for an actor outside the machines.
    pub fn after<W: Workload>(&mut self, us: u64, act: impl Callback<W>) {
        self.schedule_task(us, None, |env| env.call(act));
    }

    /// Continues inside a process, unless that has ended by then.
    pub fn deliver<W: Workload>(
        &mut self,
        to: ProcessId,
        channel: Channel,
        us: u64,
        act: impl Callback<W>,
    ) {
        self.in_process(to, channel, us, |env| env.call(act));
    }

    /// Continues where something that a node sends arrives, even if its process has ended by then.
    pub fn send<W: Workload>(
        &mut self,
        from: usize,
        channel: Channel,
        us: u64,
        act: impl Callback<W>,
    ) {
        let route = (self.machine_of(from), channel);
        self.schedule_task(us, Some(route), |env| env.call(act));
    }

    /// Gives a node an input.
    pub fn input(&mut self, to: ProcessId, channel: Channel, us: u64, input: Input) {
        self.in_process(to, channel, us, move |env| shell::step(env, to, input));
    }

    /// Gives a node an input from a component in its process, at once.
    pub fn tell(&mut self, node: usize, input: Input) {
        let process = self.process(node);
        self.defer(move |env| shell::step(env, process, input));
    }

    /// Sends an admin request, which `build` creates from its token. There is no reply if the process ends.
    pub fn request<W: Workload>(
        &mut self,
        node: usize,
        us: u64,
        build: impl FnOnce(u64) -> AdminInput,
        on_reply: impl FnOnce(&mut W, &mut Env<'_>, AdminEffect) -> Verdict + 'static,
    ) {
        self.query(node, us, build, move |_: &mut W, env, reply| {
            env.send(node, Channel::Reply, 0, |workload, env| {
                on_reply(workload, env, reply)
            });
            Ok(())
        });
    }

    /// Like [`request`](Self::request), but sees the reply at the moment it is given, as an oracle must.
    pub fn query<W: Workload>(
        &mut self,
        node: usize,
        us: u64,
        build: impl FnOnce(u64) -> AdminInput,
        on_reply: impl FnOnce(&mut W, &mut Env<'_>, AdminEffect) -> Verdict + 'static,
    ) {
        let token = self.expect_reply(node, |env, reply| {
            env.call(|workload, env| on_reply(workload, env, reply))
        });
        self.input(
            self.process(node),
            Channel::Request,
            us,
            Input::Admin(build(token)),
        );
    }

    /// Reads the status of a node at once, if it is running.
    pub fn inspect<W: Workload>(
        &mut self,
        node: usize,
        on_status: impl FnOnce(&mut W, &mut Env<'_>, &Status) -> Verdict + 'static,
    ) {
        let token = self.expect_reply(node, |env, reply| match reply {
            AdminEffect::Status { status, .. } => {
                env.call(|workload, env| on_status(workload, env, &status))
            }
            other => unreachable!("{other:?} is no status"),
        });
        self.tell(node, Input::Admin(AdminInput::Status { token }));
    }

    /// Returns the token that the next request gets.
    pub fn next_token(&self) -> u64 {
        self.stream.last_token + 1
    }

    /// Returns an unused ID for a dump. Nodes serve dumps in the order of their workloads.
    pub fn dump_id<W: Workload>(&mut self) -> ReplicaId {
        self.stream.last_token += 1;
        let slot = self.slot::<W>().expect("it is enabled") as u64;
        ReplicaId(slot << 32 | self.stream.last_token)
    }

    /// Runs a task in a stream, after the current event.
    pub fn in_stream(
        &mut self,
        stream: StreamId,
        task: impl FnOnce(&mut Env<'_>) -> Verdict + 'static,
    ) {
        self.queue.push(0, stream, None, Box::new(task));
    }

    /// Runs a task for each other stream's node on this node's machine, after the current event.
    pub(super) fn for_neighbors(
        &mut self,
        node: usize,
        task: impl Fn(&mut Env<'_>, usize) -> Verdict + Copy + 'static,
    ) {
        let machine = self.machine_of(node);
        for stream in Vec::from_iter(self.other_streams().map(|other| other.facts.id)) {
            self.in_stream(stream, move |env| task(env, env.node_on(machine)));
        }
    }

    /// Like [`deliver`](Self::deliver), for a task that belongs to no workload.
    pub fn in_process(
        &mut self,
        to: ProcessId,
        channel: Channel,
        us: u64,
        task: impl FnOnce(&mut Env<'_>) -> Verdict + 'static,
    ) {
        let route = (self.machine_of(to.node), channel);
        self.schedule_task(us, Some(route), move |env| {
            if env.runs(to) { task(env) } else { Ok(()) }
        });
    }

    /// Schedules a task that belongs to no workload. `route` is the machine and the channel that can
    /// hold it up.
    pub fn schedule_task(
        &mut self,
        us: u64,
        route: Option<(usize, Channel)>,
        task: impl FnOnce(&mut Env<'_>) -> Verdict + 'static,
    ) {
        let is_blocked =
            |(machine, channel): (usize, Channel)| self.machines[machine].blocks(channel);
        if us == 0 && !route.is_some_and(is_blocked) {
            self.defer(task);
        } else {
            self.queue
                .push(self.now_us + us, self.stream.id, route, Box::new(task));
        }
    }

    fn expect_reply(
        &mut self,
        node: usize,
        handler: impl FnOnce(&mut Env<'_>, AdminEffect) -> Verdict + 'static,
    ) -> u64 {
        self.stream.last_token += 1;
        let handlers = &mut self.nodes[node].process.reply_handlers;
        handlers.insert(self.stream.last_token, Box::new(handler));
        self.stream.last_token
    }
}
