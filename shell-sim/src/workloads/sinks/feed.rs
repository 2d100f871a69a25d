//! Runs a sink's change stream and its snapshot readers, as `shell-tokio/cdc/src/changes/` does.

use std::sync::Arc;

use kingbus_api::dump_errors::DumpError;
use kingbus_api::refusal::{ErrorCode, Refusal};
use kingbus_api::search::SearchKey;
use kingbus_api::stream_position::Job;
use kingbus_base::types::ReplicaId;
use kingbus_binlog::gtid::GtidSet;
use kingbus_cdc::event::Event;
use kingbus_cdc::snapshot::reader::{Call, Step};
use kingbus_cdc::snapshot::{READERS_MAX, Reader};
use kingbus_cdc::{Changes, resume};
use kingbus_log::state::catalog::Catalog;
use kingbus_node::io::{self, AdminEffect, AdminInput, ReplicaEffect, ReplicaInput};
use kingbus_sink::worker::{Assignment, Input};

use super::runner::{Runner, ask, later};
use super::{NAME, Sinks, WATCHES, config_of};
use crate::engine::shell::corruption::read_slice;
use crate::engine::shell::dump_of;
use crate::engine::{Channel, Env, PerNode, ProcessId};
use crate::models::query_server::Connection;
use crate::models::tables::Rewriter;

pub(super) struct Feed {
    id: FeedId,
    /// `None` while its start is being looked up.
    changes: Option<Changes>,
    rewriter: Rewriter,
    undecoded: Vec<u8>,
    /// Why the dump has ended.
    failure: Option<Refusal>,
    readers: [(Reader, Option<Connection>); READERS_MAX],
}

#[derive(Clone, Copy)]
struct FeedId {
    process: ProcessId,
    dump: ReplicaId,
}

impl Feed {
    pub(super) fn load_requests(&mut self, catalog: &Catalog) {
        if let Some(changes) = &mut self.changes {
            for (id, job) in &catalog.cdc.consumers[NAME].requests {
                changes.request_snapshot(*id, job.clone());
            }
        }
    }

    pub(super) fn reread(&mut self, jobs: Vec<Job>) {
        let changes = self.changes.as_mut().expect("it has started");
        jobs.into_iter().for_each(|job| changes.reread(job));
    }

    pub(super) fn resume_snapshot(&mut self) {
        self.changes
            .as_mut()
            .expect("it has started")
            .resume_snapshot();
    }

    pub(super) fn close(self, env: &mut Env<'_>) {
        self.id.tell(
            env,
            ReplicaInput::Closed {
                replica: self.id.dump,
            },
        );
    }
}

impl FeedId {
    fn tell(self, env: &mut Env<'_>, input: ReplicaInput) {
        env.input(
            self.process,
            Channel::FromReader,
            1,
            io::Input::Replica(input),
        );
    }
}

impl Sinks {
    pub(super) fn open(&mut self, env: &mut Env<'_>, node: usize, claimed: Box<Assignment>) {
        let id = FeedId {
            process: env.process(node),
            dump: env.dump_id::<Self>(),
        };
        self.runner(node).feed = Some(Feed {
            id,
            changes: None,
            rewriter: Rewriter::default(),
            undecoded: Vec::new(),
            failure: None,
            readers: Default::default(),
        });
        let scn = claimed.position.scn;
        env.inspect(node, move |this: &mut Self, env, status| {
            if let Some(executed) = resume::behind(status, scn).transpose() {
                this.start(env, id, &claimed, executed.map_err(Refusal::from));
                return Ok(());
            }
            let search_key = SearchKey::Scn(scn);
            ask(
                env,
                node,
                |token| AdminInput::Find { token, search_key },
                move |this, env, reply| {
                    let executed = match reply {
                        AdminEffect::Found { found, .. } => {
                            resume::executed_through_found(scn, *found).map_err(Refusal::from)
                        }
                        _ => Err(Refusal::unavailable("its position was not found")),
                    };
                    this.start(env, id, &claimed, executed);
                },
            );
            Ok(())
        });
    }

    /// Handles an effect, if it is for the node's feed.
    pub(super) fn serve(&mut self, env: &mut Env<'_>, node: usize, effect: &ReplicaEffect) {
        let id = FeedId {
            process: env.process(node),
            dump: dump_of(effect),
        };
        if feed(&mut self.runners, id).is_none() {
            return;
        }
        let ended = Refusal::unavailable("its dump has ended");
        let piece = match effect.clone() {
            ReplicaEffect::Send { head, body, .. } => read_slice(env, node, body)
                .map(|body| [head, body].concat())
                .ok_or(ended),
            ReplicaEffect::Refuse { reason, text, .. } if reason != DumpError::DataLost => {
                Err(Refusal::new(ErrorCode::Purged, text))
            }
            _ => Err(ended),
        };
        later(env, id.process, Channel::Local, 1, move |this, env| {
            let tables = &this.outside.as_ref().expect("there is a sink").tables;
            let Some(feed) = feed(&mut this.runners, id).filter(|feed| feed.failure.is_none())
            else {
                return;
            };
            match piece {
                Ok(bytes) => {
                    feed.rewriter.take(&bytes, tables, &mut feed.undecoded);
                    id.tell(
                        env,
                        ReplicaInput::Drained {
                            replica: id.dump,
                            bytes: bytes.len() as u64,
                        },
                    );
                }
                Err(refusal) => feed.failure = Some(refusal),
            }
            this.step(env, node, Input::Tick);
        });
    }

    /// Decodes until there are events, or the stream has to wait.
    pub(super) fn decode(&mut self, env: &mut Env<'_>, node: usize) -> Vec<Event> {
        let tables = &self.outside.as_ref().expect("there is a sink").tables;
        let feed = self.runners[node]
            .as_mut()
            .and_then(|runner| runner.feed.as_mut())
            .expect("it is open");
        let changes = feed.changes.as_mut().expect("it has started");
        loop {
            while let Some(request) = changes.next_read().expect("a sink retries failures") {
                let reader = request.reader;
                let step = feed.readers[reader].0.start(request, env.clock_ms(node));
                schedule_read(env, feed.id, reader, step, 1);
            }
            let mut out = Vec::new();
            if changes.awaits_read() || feed.undecoded.is_empty() && !changes.has_more() {
                if let Some(refusal) = &feed.failure {
                    changes.put_error(&mut out, refusal);
                }
                return changes.events(out);
            }
            if changes.wants_history() {
                changes.share_history(Some(tables.history()));
            }
            let len = feed.undecoded.len().min(self.rng.range(1, 2_000) as usize);
            let consumed = changes
                .take(&feed.undecoded[..len], &mut out)
                .expect("a sink is tolerant");
            feed.undecoded.drain(..consumed);
            let events = changes.events(out);
            if !events.is_empty() {
                return events;
            }
        }
    }

    fn start(
        &mut self,
        env: &mut Env<'_>,
        id: FeedId,
        claimed: &Assignment,
        executed: Result<GtidSet, Refusal>,
    ) {
        let Some(feed) = feed(&mut self.runners, id) else {
            return;
        };
        let executed = match executed {
            Ok(executed) => executed,
            Err(refusal) => return self.step(env, id.process.node, Input::Opened(Err(refusal))),
        };
        let position = &claimed.position;
        let cursor = position
            .progress
            .as_ref()
            .and_then(|progress| progress.cursor.as_ref());
        env.probes.hit_if(
            cursor.is_some_and(|cursor| cursor.rows > 0),
            "sink_resumed_inside_a_table",
        );
        env.probes
            .hit_if(position.lines > 0, "sink_resumed_inside_a_transaction");
        let config = config_of(claimed);
        let mut options = config.stream_at(claimed);
        options.history = self
            .outside
            .as_ref()
            .map(|outside| outside.tables.history());
        let snapshot = options.snapshot.as_mut().expect("a sink can have one");
        snapshot.executed = executed.clone();
        snapshot.chunk_rows_max = Some(self.rng.range(2, 12));
        feed.readers = std::array::from_fn(|_| (Reader::new(snapshot.rows_per_s_max), None));
        let changes = feed.changes.insert(Changes::new(options));
        claimed
            .added_tables
            .iter()
            .for_each(|patterns| changes.widen(patterns));
        id.tell(
            env,
            ReplicaInput::Dump {
                replica: id.dump,
                request: resume::request("sink", executed, false),
            },
        );
        if WATCHES.get(env.settings) > 0 {
            self.watch_known_topics(id.process.node, &config, claimed);
        }
        self.step(env, id.process.node, Input::Opened(Ok(Arc::new(config))));
    }

    fn read(&mut self, env: &mut Env<'_>, id: FeedId, index: usize, step: Step) {
        let node = id.process.node;
        let outside = self.outside.as_mut().expect("there is a sink");
        let Some(Feed {
            changes: Some(changes),
            readers,
            ..
        }) = feed(&mut self.runners, id)
        else {
            return;
        };
        match step {
            Step::Done(reply) => changes.complete_read(index, reply),
            Step::Call(call) => {
                if let Call::Report(delay) = &call {
                    changes.delay_read(index, delay);
                }
                let (reader, connection) = &mut readers[index];
                self.outages
                    .impair(&mut outside.query_server, &mut self.rng);
                let answer =
                    outside
                        .query_server
                        .answer(call, connection, &outside.tables, env.now_us);
                schedule_read(
                    env,
                    id,
                    index,
                    reader.answer(answer, env.clock_ms(node)),
                    self.rng.range(1, 10_000),
                );
            }
        }
        self.step(env, node, Input::Tick);
    }
}

fn schedule_read(env: &mut Env<'_>, id: FeedId, reader: usize, step: Step, mut us: u64) {
    if let Step::Call(Call::Wait { until_ms }) = step {
        us += until_ms.saturating_sub(env.clock_ms(id.process.node)) * 1_000;
    }
    later(
        env,
        id.process,
        Channel::FromService,
        us,
        move |this, env| this.read(env, id, reader, step),
    );
}

/// Returns `None` once it has been closed.
fn feed(runners: &mut PerNode<Option<Runner>>, id: FeedId) -> Option<&mut Feed> {
    runners[id.process.node]
        .as_mut()?
        .feed
        .as_mut()
        .filter(|feed| feed.id.dump == id.dump)
}
