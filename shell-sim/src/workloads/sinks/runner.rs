//! Executes the outputs of each node's sink worker, as `shell-tokio/cdc/src/sinks/` does.

use kingbus_api::states::NodeRole;
use kingbus_api::status::Status;
use kingbus_api::stream_position::StreamPosition;
use kingbus_base::types::{Index, NodeId};
use kingbus_base::version::Version;
use kingbus_log::state::cdc::Checkpoint;
use kingbus_node::io::{AdminEffect, AdminInput};
use kingbus_sink::comparison::Filtered;
use kingbus_sink::worker::{Assignment, Facts, Input, Output};
use kingbus_sink::{Batch, Failure, TopicState, Worker};

use super::feed::Feed;
use super::topics::ReadBack;
use super::watch::Watch;
use super::{NAME, Sinks, TIMEOUT_MS};
use crate::engine::trace::Note;
use crate::engine::{Channel, Env, ProcessId, refusal};
use crate::models::broker::ProducerEpoch;
use crate::oracles::{OrderCheck, snapshot_rows_are_current};

pub(super) struct Runner {
    pub(super) worker: Worker,
    pub(super) order: OrderCheck,
    pub(super) feed: Option<Feed>,
    /// The sequence of the last request.
    sequence: (u64, u64),
    is_calling: bool,
    pub(super) epoch: Index,
    pub(super) producer: ProducerEpoch,
    pub(super) read_back: Option<ReadBack>,
    /// How many it has had.
    pub(super) comparisons: u64,
    /// Set if the batch in flight has passed through it.
    filtered: Option<Filtered>,
    pub(super) watch: Watch,
}

/// A worker's call of the destination.
#[derive(Clone, Copy)]
pub(super) struct Call {
    pub(super) node: usize,
    pub(super) process: ProcessId,
    pub(super) sequence: (u64, u64),
}

impl Sinks {
    /// Tells a node's worker the sink's state.
    pub(super) fn supervise(&mut self, env: &mut Env<'_>, node: usize, status: &Status) {
        let leads = status.role == NodeRole::Leader && status.serving;
        if !leads
            && self.runners[node]
                .as_ref()
                .is_none_or(|runner| runner.worker.is_finished())
        {
            return;
        }
        self.runners[node].get_or_insert_with(|| Runner {
            worker: Worker::new(NAME, NodeId(status.node)),
            order: OrderCheck::default(),
            feed: None,
            sequence: (0, 0),
            is_calling: false,
            epoch: Index(0),
            producer: ProducerEpoch::default(),
            read_back: None,
            comparisons: 0,
            filtered: None,
            watch: Watch::default(),
        });
        let version = Version(status.cluster_version);
        ask(
            env,
            node,
            |token| AdminInput::Catalog { token },
            move |this, env, reply| {
                let AdminEffect::Catalog { catalog, .. } = reply else {
                    return;
                };
                if let Some(feed) = &mut this.runner(node).feed {
                    feed.load_requests(&catalog);
                }
                let observed = Assignment::of(&catalog, NAME).filter(|_| leads);
                let tables = this.outside.as_ref().map(|outside| &outside.tables);
                let facts = Facts {
                    version,
                    has_query_server: true,
                    history: tables.map(|tables| tables.history()),
                    ..Facts::default()
                };
                this.runner(node).worker.inform(facts);
                this.step(env, node, Input::Observed(observed));
                if !this.runner(node).is_calling {
                    this.check_a_topic(env, node);
                }
            },
        );
    }

    /// Gives a worker an input, and then as many events as it wants.
    pub(super) fn step(&mut self, env: &mut Env<'_>, node: usize, mut input: Input) {
        loop {
            self.runner(node).order.input(&input, env.clock_ms(node));
            self.runner(node).worker.step(input, env.clock_ms(node));
            while let Some(output) = self.runner(node).worker.poll() {
                self.execute(env, node, output);
            }
            if !self.runner(node).worker.wants_events() {
                return;
            }
            let events = self.decode(env, node);
            if events.is_empty() {
                return;
            }
            let epoch = self.runner(node).epoch;
            self.once.decoded(epoch, &events);
            let tables = &self.outside.as_ref().expect("there is a sink").tables;
            if let Err(violation) = snapshot_rows_are_current(&events, tables) {
                env.defer(|_| Err(violation));
            }
            input = Input::Events(events);
        }
    }

    pub(super) fn runner(&mut self, node: usize) -> &mut Runner {
        self.runners[node]
            .as_mut()
            .expect("it lives as long as its process")
    }

    fn execute(&mut self, env: &mut Env<'_>, node: usize, output: Output) {
        match output {
            Output::Propose(proposal) => {
                let at = checkpoint(env, node, proposal.position().clone());
                let change = Box::new(proposal.into_change(NAME, at));
                self.runner(node)
                    .order
                    .proposes(&change, env.clock_ms(node));
                ask(
                    env,
                    node,
                    |token| AdminInput::ChangeCdc { token, change },
                    move |this, env, reply| {
                        this.step(
                            env,
                            node,
                            Input::Proposed(refusal(&reply).cloned().map_or(Ok(()), Err)),
                        );
                    },
                );
            }
            Output::Open(claimed) => {
                self.runner(node).order.opens(env.clock_ms(node));
                self.runner(node).sequence = (claimed.sequence(), 0);
                self.runner(node).epoch = claimed.sink.epoch;
                self.open(env, node, claimed);
            }
            Output::Fence => self.fence(env, node),
            Output::CheckRecords(check) => self.check_records(env, node, check),
            Output::LoadTopic(request) => self.load_topic(env, node, request),
            Output::Sweep(scn, rules) => self.sweep(env, node, scn, rules),
            Output::Send(mut batch) => {
                let filtered = self.filter(env, node, &mut batch);
                self.prepare_topics(env, node, &batch);
                let runner = self.runner(node);
                runner.filtered = filtered;
                runner.order.sends(batch.is_transaction, env.clock_ms(node));
                if batch.position_record.is_some()
                    && let Some(stored) = Assignment::of(env.oracles.commands.sinks(), NAME)
                {
                    runner.order.sends_exactly_once(runner.epoch, &stored);
                }
                let outside = self.outside.as_mut().expect("there is a sink");
                if let Some(index) = self.outages.rejected(&batch) {
                    outside.destination.reject(&batch.records[index]);
                }
                if batch.is_transaction {
                    self.transact(env, node, batch);
                } else {
                    self.send(env, node, batch);
                }
            }
            Output::Close => {
                let runner = self.runner(node);
                runner.is_calling = false;
                runner.filtered = None;
                runner.read_back = None;
                runner.watch = Watch::default();
                runner.order.closes(env.clock_ms(node));
                runner.feed.take().expect("it was opened").close(env);
                later(
                    env,
                    env.process(node),
                    Channel::Local,
                    1,
                    move |this, env| this.step(env, node, Input::Closed),
                );
            }
            Output::Reread(jobs) => {
                env.probes.hit("table_read_again");
                self.runner(node)
                    .feed
                    .as_mut()
                    .expect("it was opened")
                    .reread(jobs);
            }
            Output::ResumeSnapshot => {
                let feed = self.runner(node).feed.as_mut();
                feed.expect("it was opened").resume_snapshot();
            }
            Output::Warning(text) => env.note(Note::Text(text)),
        }
    }

    fn send(&mut self, env: &mut Env<'_>, node: usize, mut batch: Batch) {
        let call = self.start_call(env, node, Input::Sent(Err((0, timed_out()))));
        env.probes.hit("sink_batch_sent");
        let (us, outcome) = self.outages.judge(&mut batch, &mut self.rng);
        let loses_reply = self.outages.loses_replies();
        env.send(node, Channel::ToService, us, move |this: &mut Self, env| {
            let destination = &mut this.outside.as_mut().expect("there is a sink").destination;
            let mut offsets = Vec::new();
            if destination.admits(call.sequence) {
                offsets = this.consume(env, &batch);
            } else {
                env.probes.hit("sink_request_overtaken");
            }
            offsets.retain(|_| !loses_reply);
            reply_with_offsets(env, call, offsets, Input::Sent(outcome));
            Ok(())
        });
    }

    pub(super) fn start_call(&mut self, env: &mut Env<'_>, node: usize, on_timeout: Input) -> Call {
        let runner = self.runner(node);
        runner.sequence.1 += 1;
        runner.is_calling = true;
        let timeout_us = TIMEOUT_MS.get(env.settings) * 1_000;
        let call = Call {
            node,
            process: env.process(node),
            sequence: runner.sequence,
        };
        later(
            env,
            call.process,
            Channel::Local,
            timeout_us,
            move |this, env| this.finish(env, call, on_timeout),
        );
        call
    }

    pub(super) fn awaits(&mut self, call: Call) -> bool {
        let runner = self.runner(call.node);
        runner.is_calling && runner.sequence == call.sequence
    }

    pub(super) fn finish(&mut self, env: &mut Env<'_>, call: Call, result: Input) {
        while self.awaits(call)
            && let Some(state) = self.runner(call.node).watch.reports.pop_front()
        {
            self.report_topic(env, call.node, state);
        }
        if self.awaits(call) {
            self.runner(call.node).is_calling = false;
            let result = match self.runner(call.node).filtered.take() {
                Some(filtered) => filtered.result(result),
                None => result,
            };
            self.step(env, call.node, result);
        }
    }
}

pub(super) fn reply(env: &mut Env<'_>, call: Call, result: Input) {
    reply_with_offsets(env, call, Vec::new(), result);
}

pub(super) fn reply_with_offsets(
    env: &mut Env<'_>,
    call: Call,
    offsets: Vec<TopicState>,
    result: Input,
) {
    later(
        env,
        call.process,
        Channel::FromService,
        1,
        move |this, env| {
            if this.awaits(call) {
                this.runner(call.node).watch.reports.extend(offsets);
                this.finish(env, call, result);
            }
        },
    );
}

pub(super) fn timed_out() -> Failure {
    Failure::TimedOut {
        text: "timed out".to_owned(),
        retry_after_ms: 0,
    }
}

pub(super) fn checkpoint(env: &Env<'_>, node: usize, position: StreamPosition) -> Checkpoint {
    let history = &env.oracles.history;
    let last = position
        .scn
        .number()
        .checked_sub(history.purged().count() + 1);
    let entry = last.map_or(Index(1), |at| history.transactions()[at as usize].index);
    Checkpoint {
        position,
        entry,
        unix_s: env.wall_clock_s(node),
    }
}

/// Sends a request from inside a node's process.
pub(super) fn ask(
    env: &mut Env<'_>,
    node: usize,
    request: impl FnOnce(u64) -> AdminInput,
    on_reply: impl FnOnce(&mut Sinks, &mut Env<'_>, AdminEffect) + 'static,
) {
    let process = env.process(node);
    env.request(node, 1, request, move |_: &mut Sinks, env, reply| {
        later(env, process, Channel::Local, 1, |this, env| {
            on_reply(this, env, reply)
        });
        Ok(())
    });
}

pub(super) fn later(
    env: &mut Env<'_>,
    process: ProcessId,
    channel: Channel,
    us: u64,
    act: impl FnOnce(&mut Sinks, &mut Env<'_>) + 'static,
) {
    env.deliver(process, channel, us, |this: &mut Sinks, env| {
        act(this, env);
        Ok(())
    });
}
