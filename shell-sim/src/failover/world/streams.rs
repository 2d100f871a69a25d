//! Plays the shell's part of a node's replication connection and of its probes.

use std::collections::VecDeque;
use std::sync::Arc;

use bytes::Bytes;
use kingbus_api::facts::SourceFacts;
use kingbus_base::types::Epoch;
use kingbus_binlog::gtid::GtidSet;
use kingbus_node::io::{Input, SourceEffect, SourceInput};
use kingbus_source::{Assembler, Failure, History};

use super::{Process, World};
use crate::failover::plan::Quirk;
use crate::models::server::{SessionId, Version};
use crate::schedule::CLUSTER;

/// The shell's limit for silence on a connection. It is twice as long for MySQL 5.7.
const TIMEOUT_MS: u64 = 5_000;

/// A node's replication connection.
pub(super) struct Stream {
    epoch: Epoch,
    pub(super) server: usize,
    pub(super) session: Option<SessionId>,
    heard_ms: u64,
    dump: Option<Dump>,
}

struct Dump {
    assembler: Assembler,
    executed: GtidSet,
    /// The next entry of the binlog, once the server has received the request.
    next: Option<usize>,
    /// For each chunk in flight, the number of entries that its commit acknowledges.
    owed: VecDeque<(u64, usize)>,
}

impl World {
    pub(super) fn source_effect(&mut self, process: Process, effect: SourceEffect) {
        let node = process.node;
        match effect {
            SourceEffect::Connect {
                epoch, definition, ..
            } => self.connect(process, epoch, self.server_at(&definition.host)),
            SourceEffect::Probe { epoch, definition } => {
                self.probe(process, epoch, self.server_at(&definition.host))
            }
            SourceEffect::Task { number, task } => self.start_task(process, number, task),
            SourceEffect::Permit { number, is_granted } => self.permit(process, number, is_granted),
            SourceEffect::Disconnect { epoch } if self.stream(node, epoch).is_some() => {
                self.close_stream(node)
            }
            SourceEffect::Disconnect { .. } => {}
            SourceEffect::Dump {
                epoch,
                executed,
                doubtful,
                stored,
            } => {
                let Some(server) = self.stream(node, epoch).map(|stream| stream.server) else {
                    return;
                };
                let last = stored.as_ref().and_then(|stored| stored.last);
                let history = History::new(
                    self.machines[server].server.uuid(),
                    executed.clone(),
                    doubtful,
                    last,
                );
                let assembler = Assembler::new(epoch, stored, history);
                let dump = Dump {
                    assembler,
                    executed,
                    next: None,
                    owed: VecDeque::new(),
                };
                self.stream(node, epoch).expect("it is open").dump = Some(dump);
                self.judge_dump(server);
            }
            SourceEffect::Committed { epoch, seq } => {
                let Some(dump) = self
                    .stream(node, epoch)
                    .and_then(|stream| stream.dump.as_mut())
                else {
                    return;
                };
                dump.assembler.committed(seq);
                let owed =
                    std::iter::from_fn(|| dump.owed.pop_front_if(|(needed, _)| *needed <= seq));
                if let Some((_, entries)) = owed.last() {
                    self.acknowledge(node, entries);
                }
            }
        }
    }

    fn stream(&mut self, node: usize, epoch: Epoch) -> Option<&mut Stream> {
        self.hosts[node]
            .stream
            .as_mut()
            .filter(|stream| stream.epoch == epoch)
    }

    pub(super) fn close_stream(&mut self, node: usize) {
        if let Some(Stream {
            server,
            session: Some(session),
            ..
        }) = self.hosts[node].stream.take()
        {
            self.hang_up(node, server, session);
        }
    }

    fn connect(&mut self, process: Process, epoch: Epoch, server: usize) {
        let node = process.node;
        self.close_stream(node);
        self.judge_connection(server);
        self.hosts[node].stream = Some(Stream {
            epoch,
            server,
            session: None,
            heard_ms: self.now_ms,
            dump: None,
        });
        self.send_to_server(node, server, move |world| {
            let result = world
                .log_in(node, server, true)
                .map(|session| (session, world.facts(server)));
            world.send_to_node(server, process, move |world| {
                match (result, world.stream(node, epoch)) {
                    (Ok((session, facts)), Some(stream)) => {
                        stream.session = Some(session);
                        world.input(
                            node,
                            Input::Source(SourceInput::Established { epoch, facts }),
                        );
                    }
                    (Ok((session, _)), None) => world.hang_up(node, server, session),
                    (Err(failure), Some(_)) => world.stream_failed(node, epoch, failure),
                    (Err(_), None) => {}
                }
            });
        });
    }

    fn probe(&mut self, process: Process, epoch: Epoch, server: usize) {
        let deadline_ms = self.now_ms + TIMEOUT_MS;
        self.send_to_server(process.node, server, move |world| {
            let input = match world.log_in(process.node, server, epoch == Epoch(0)) {
                Ok(session) => {
                    world.machines[server].server.disconnect(session);
                    SourceInput::Probed {
                        epoch,
                        facts: world.facts(server),
                    }
                }
                Err(failure) if epoch == Epoch(0) && failure.answered => {
                    SourceInput::Failed { epoch, failure }
                }
                Err(_) => return,
            };
            world.send_to_node(server, process, move |world| {
                if world.now_ms < deadline_ms {
                    world.input(process.node, Input::Source(input));
                }
            });
        });
    }

    fn facts(&self, server: usize) -> SourceFacts {
        let model = &self.machines[server].server;
        SourceFacts {
            semi_sync_enabled: model
                .options
                .has_semi_sync
                .then(|| model.is_on("rpl_semi_sync_source_enabled")),
            version: model.options.version.text().to_owned(),
            server_id: model.options.id.into(),
            server_uuid: model.uuid(),
            binlog_checksum: "CRC32".to_owned(),
            owned: model.logged().minus(model.executed()),
            executed: model.executed().clone(),
            purged: GtidSet::new(),
            semi_sync: model.options.has_semi_sync,
            encrypted: false,
            has_spare_acknowledgements: false,
            variables: Arc::default(),
            read_only: !model.is_writable(),
        }
    }

    /// Reads what the server has sent, or notices that the connection has ended.
    pub(super) fn read_stream(&mut self, node: usize) {
        let host = &self.hosts[node];
        let Some(&Stream {
            epoch,
            server,
            session,
            heard_ms,
            ..
        }) = host.stream.as_ref().filter(|_| host.is_running())
        else {
            return;
        };
        let model = &self.machines[server].server;
        let timeout_ms =
            TIMEOUT_MS << u8::from(session.is_some() && model.options.version == Version::V5_7);
        let result = match session.filter(|_| self.is_open(node, server)) {
            Some(session) if model.is_connected(session) => self.read_events(node, session),
            Some(_) => Err("the server closed the connection".into()),
            None if self.now_ms - heard_ms > timeout_ms => Err("timed out".into()),
            None => Ok(()),
        };
        if let Err(failure) = result {
            let answered = session.is_some();
            self.stream_failed(
                node,
                epoch,
                Failure {
                    answered,
                    ..failure
                },
            );
        }
    }

    fn read_events(&mut self, node: usize, session: SessionId) -> Result<(), Failure> {
        let stream = self.hosts[node].stream.as_mut().expect("it is open");
        stream.heard_ms = self.now_ms;
        let (epoch, machine) = (stream.epoch, &mut self.machines[stream.server]);
        let Some(dump) = stream
            .dump
            .as_mut()
            .filter(|dump| dump.assembler.wants_input())
        else {
            return Ok(());
        };
        if self.plan.servers[stream.server].quirk == Quirk::RefusesDumps {
            return Err("error 1236: the binlog cannot be read".into());
        }
        machine.binlog.extend(machine.server.binlog());
        let begins = dump.next.is_none();
        let (from, mut events): (usize, Vec<Bytes>) = match dump.next {
            Some(next) => (next, Vec::new()),
            None => {
                machine.server.begin_dump(session, CLUSTER, true);
                machine.binlog.start(&dump.executed)
            }
        };
        let entries = machine.binlog.read(from, &dump.executed, &mut events);
        dump.next = Some(entries);
        events
            .iter()
            .try_for_each(|event| dump.assembler.event(event))?;
        let is_settled = dump.assembler.settled();
        if !events.is_empty() && !is_settled {
            dump.owed.push_back((dump.assembler.last_seq(), entries));
        }
        let chunks = std::iter::from_fn(|| dump.assembler.poll());
        let chunks = chunks.map(|(seq, body)| SourceInput::Chunk { epoch, seq, body });
        let inputs: Vec<_> = begins
            .then_some(SourceInput::Begun { epoch })
            .into_iter()
            .chain(chunks)
            .collect();
        if !events.is_empty() && is_settled {
            self.acknowledge(node, entries);
        }
        inputs
            .into_iter()
            .for_each(|input| self.input(node, Input::Source(input)));
        Ok(())
    }

    fn acknowledge(&mut self, node: usize, entries: usize) {
        if let Some(Stream {
            server,
            session: Some(session),
            ..
        }) = self.hosts[node].stream
        {
            self.send_to_server(node, server, move |world| {
                world.machines[server].server.acknowledge(session, entries)
            });
        }
    }

    fn stream_failed(&mut self, node: usize, epoch: Epoch, failure: Failure) {
        self.close_stream(node);
        self.input(node, Input::Source(SourceInput::Failed { epoch, failure }));
    }
}
