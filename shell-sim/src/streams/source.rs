//! Gives each stream a semi-sync source that commits at a steady rate.

use std::collections::VecDeque;

use kingbus_api::facts::SourceFacts;
use kingbus_base::types::Epoch;
use kingbus_binlog::gtid::{Gtid, GtidSet, Tsid, Uuid};
use kingbus_node::io::{Input, SourceEffect, SourceInput};
use kingbus_source::{Assembler, History};

use super::World;
use super::raft_node::RaftNode;
use crate::failover::Binlog;
use crate::models::server::Entry;

const COMMIT_MS: u64 = 400;

pub(super) struct Source {
    /// Identifies the request that created its stream.
    pub(super) port: u16,
    entries: Vec<Entry>,
    executed: GtidSet,
    binlog: Binlog,
    pub(super) acknowledged: usize,
    pub(super) acknowledged_ms: u64,
}

pub(super) struct Connection {
    epoch: Epoch,
    assembler: Assembler,
    executed: GtidSet,
    next: usize,
    /// For each chunk in flight, the number of transactions that its commit acknowledges.
    owed: VecDeque<(u64, usize)>,
}

impl Source {
    fn new(port: u16) -> Source {
        Source {
            port,
            entries: Vec::new(),
            executed: GtidSet::new(),
            binlog: Binlog::new(0),
            acknowledged: 0,
            acknowledged_ms: 0,
        }
    }

    pub(super) fn uuid(&self) -> Uuid {
        Uuid([0x80 + self.port as u8; 16])
    }

    fn facts(&self) -> SourceFacts {
        SourceFacts {
            version: "9.7.4".to_owned(),
            server_id: 1,
            server_uuid: self.uuid(),
            binlog_checksum: "CRC32".to_owned(),
            owned: GtidSet::new(),
            executed: self.executed.clone(),
            purged: GtidSet::new(),
            semi_sync: true,
            semi_sync_enabled: Some(true),
            encrypted: false,
            has_spare_acknowledgements: false,
            variables: Default::default(),
            read_only: false,
        }
    }

    fn commit(&mut self) {
        let gtid = Gtid {
            tsid: Tsid::untagged(self.uuid()),
            gno: self.entries.len() as u64 + 1,
        };
        self.executed.add(gtid);
        self.entries.push(Entry::Transaction(gtid));
        self.binlog.extend(&self.entries);
    }
}

impl RaftNode {
    pub(super) fn source_effect(&mut self, world: &mut World, effect: SourceEffect) {
        let source = &mut world.truth.entry(self.id.stream).or_default().source;
        let input = match effect {
            SourceEffect::Connect {
                epoch, definition, ..
            } => SourceInput::Established {
                epoch,
                facts: source
                    .get_or_insert_with(|| Source::new(definition.port))
                    .facts(),
            },
            SourceEffect::Probe { epoch, definition } => SourceInput::Probed {
                epoch,
                facts: source
                    .get_or_insert_with(|| Source::new(definition.port))
                    .facts(),
            },
            SourceEffect::Dump {
                epoch,
                executed,
                doubtful,
                stored,
            } => {
                let (source, last) = (
                    source.as_ref().expect("it has connected"),
                    stored.as_ref().and_then(|stored| stored.last),
                );
                let mut assembler = Assembler::new(
                    epoch,
                    stored,
                    History::new(source.uuid(), executed.clone(), doubtful, last),
                );
                let (next, events) = source.binlog.start(&executed);
                events
                    .iter()
                    .for_each(|event| assembler.event(event).expect("the history is the same"));
                world.dump_requested(&self.id, executed.count() + u64::from(last.is_some()));
                self.connection = Some(Connection {
                    epoch,
                    assembler,
                    executed,
                    next,
                    owed: VecDeque::new(),
                });
                SourceInput::Begun { epoch }
            }
            SourceEffect::Committed { epoch, seq } => {
                if let (Some(connection), Some(source)) = (&mut self.connection, source)
                    && connection.epoch == epoch
                {
                    connection.assembler.committed(seq);
                    while let Some((_, count)) =
                        connection.owed.pop_front_if(|(needed, _)| *needed <= seq)
                    {
                        (source.acknowledged, source.acknowledged_ms) =
                            (source.acknowledged.max(count), world.now_ms);
                    }
                }
                return;
            }
            SourceEffect::Disconnect { .. } => return self.connection = None,
            SourceEffect::Task { .. } | SourceEffect::Permit { .. } => return,
        };
        self.inputs.push_back(Input::Source(input));
    }

    pub(super) fn read_source(&mut self, world: &mut World) {
        let Some(connection) = self
            .connection
            .as_mut()
            .filter(|_| world.now_ms.is_multiple_of(COMMIT_MS))
        else {
            return;
        };
        let source = world
            .truth
            .get_mut(&self.id.stream)
            .and_then(|truth| truth.source.as_mut());
        let (source, mut events) = (source.expect("it has connected"), Vec::new());
        source.commit();
        connection.next = source
            .binlog
            .read(connection.next, &connection.executed, &mut events);
        events.iter().for_each(|event| {
            connection
                .assembler
                .event(event)
                .expect("the history is the same")
        });
        connection
            .owed
            .push_back((connection.assembler.last_seq(), connection.next));
        while let Some((seq, body)) = connection.assembler.poll() {
            self.inputs.push_back(Input::Source(SourceInput::Chunk {
                epoch: connection.epoch,
                seq,
                body,
            }));
        }
    }
}
