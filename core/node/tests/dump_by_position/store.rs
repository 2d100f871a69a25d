//! Provides a node with a stored binlog and a model disk.

use std::collections::BTreeMap;

use bytes::Bytes;
use kingbus_api::dump::{DumpRequest, Gaps, ReaderKind};
use kingbus_api::refusal::Refusal;
use kingbus_api::search::{FoundTransaction, SearchKey};
use kingbus_base::types::{Coordinate, Epoch, Index, ReplicaId, SegmentId, Span, TICK_MS};
use kingbus_base::version::Version;
use kingbus_binlog::event::{Header, event_len, flags, kind};
use kingbus_binlog::gtid::{GtidSet, Uuid};
use kingbus_fixtures::binlog::{self, Binlog};
use kingbus_log::chunk::{Chunk, Part};
use kingbus_log::state::applied::Applied;
use kingbus_log::state::catalog::{Catalog, Identity};
use kingbus_log::state::index::{BinlogFile, Checkpoint, IndexOp, Row};
use kingbus_log::state::meta::Meta;
use kingbus_node::Node;
use kingbus_node::io::{
    AdminEffect, AdminInput, DiskEffect, DiskInput, Effect, Input, ListedFile, ReplicaEffect,
    ReplicaInput,
};
use kingbus_source::{Assembler, History};
use raft::eraftpb::Entry;

use crate::support::standalone;

const REPLICA: ReplicaId = ReplicaId(1);
/// Offset of the epoch in a chunk's body.
const EPOCH_AT: std::ops::Range<usize> = 8..16;

/// A model of a node's log and index.
pub(crate) struct Store {
    applied: Applied,
    rows: Vec<Row>,
    files: BTreeMap<Index, BinlogFile>,
    bodies: Vec<Bytes>,
    /// The state after each entry.
    states: Vec<Applied>,
}

/// The start of a requested dump.
#[derive(Clone, Debug)]
pub(crate) enum Asked {
    Place(Coordinate),
    /// By a client that accepts an incident for a gap.
    Scan(Coordinate),
    Lacking(GtidSet),
    /// By GTID, starting at a file.
    LackingFrom(GtidSet, Coordinate),
    /// By GTID, and limited to the second set.
    Limited(GtidSet, GtidSet),
}

impl Asked {
    pub(crate) fn request(self) -> DumpRequest {
        let (place, by_gtid, executed) = match self {
            Asked::Limited(executed, only) => {
                let mut request = Asked::Lacking(executed).request();
                request.limit_to(only);
                return request;
            }
            Asked::Scan(place) => {
                return DumpRequest {
                    gaps: Gaps::Announce,
                    non_block: false,
                    ..Asked::Place(place).request()
                };
            }
            Asked::Place(place) => (Some(place), false, GtidSet::new()),
            Asked::Lacking(executed) => (None, true, executed),
            Asked::LackingFrom(executed, place) => (Some(place), true, executed),
        };
        let any = DumpRequest::from_file("repl@10.0.0.7:40112", "");
        DumpRequest {
            executed,
            place,
            by_gtid,
            server_id: 9,
            gaps: Gaps::Refuse,
            reader: ReaderKind::Client,
            ..any
        }
    }
}

/// The result of a dump.
#[derive(Debug, Default)]
pub(crate) struct Dump {
    /// The stored events, and file headers that were sent unchanged.
    pub(crate) events: Vec<u8>,
    /// Events that the node generated or altered.
    pub(crate) made: Vec<Vec<u8>>,
    pub(crate) refused: Option<String>,
    pub(crate) rows: usize,
    ended: bool,
}

impl Store {
    /// Stores everything that a source sends. The first `given_up` parts of each multi-part
    /// transaction are stored twice. A `busy` store batches transactions into larger chunks.
    pub(crate) fn of(binlog: &Binlog, given_up: usize, busy: bool) -> Store {
        let mut assembler = Assembler::new(Epoch(1), None, History::default());
        let mut chunks: Vec<Vec<u8>> = Vec::new();
        let mut last = 0;
        for (n, event) in binlog.stream.iter().enumerate() {
            assembler.event(event).expect("an event of the source");
            while let Some((seq, body)) = assembler.poll() {
                chunks.push(body.to_vec());
                last = seq;
            }
            if !busy || n % 97 == 0 || event.len() > 1 << 20 {
                assembler.committed(last);
            }
        }
        assembler.committed(last);
        while let Some((seq, body)) = assembler.poll() {
            chunks.push(body.to_vec());
            assembler.committed(seq);
        }
        let mut store = Store {
            applied: Applied {
                catalog: Catalog {
                    identity: Some(Identity {
                        version: "9.7.4".to_owned(),
                        binlog_checksum: "CRC32".to_owned(),
                        server_uuid: binlog::UUID,
                        ..Identity::default()
                    }),
                    begun: true,
                    ..Catalog::default()
                },
                ..Applied::default()
            },
            rows: Vec::new(),
            files: BTreeMap::new(),
            bodies: Vec::new(),
            states: Vec::new(),
        };
        let mut epoch = 1_u64;
        for (at, body) in chunks.iter().enumerate() {
            if Chunk::parse(body).expect("a chunk").part == Part::First {
                let parts = chunks[at..].iter().take(given_up);
                let whole =
                    |body: &&Vec<u8>| Chunk::parse(body).expect("a chunk").part != Part::Last;
                parts
                    .take_while(whole)
                    .for_each(|body| store.put(body, epoch));
                epoch += 1;
            }
            store.put(body, epoch);
        }
        store
    }

    fn put(&mut self, body: &[u8], epoch: u64) {
        let mut body = body.to_vec();
        body[EPOCH_AT].copy_from_slice(&epoch.to_le_bytes());
        let body = Bytes::from(body);
        let entry = Entry {
            index: self.bodies.len() as u64 + 1,
            term: 1,
            data: body.clone(),
            ..Entry::default()
        };
        let span = Span {
            segment: SegmentId(1),
            offset: entry.index,
            len: body.len() as u32,
        };
        let mut meta = Meta::of(&entry, span, Version::LAST).expect("an entry");
        let (begins_file, files) = (self.applied.begins_file(&meta), self.files.len());
        for op in self.applied.apply(&mut meta) {
            match op {
                IndexOp::Row(row) => self.rows.push(row),
                IndexOp::File(file) => {
                    self.files.insert(file.first, file);
                }
                IndexOp::Checkpoint(_) | IndexOp::Forget(_) => {}
            }
        }
        assert_eq!(begins_file, self.files.len() > files);
        self.bodies.push(body);
        self.states.push(self.applied.clone());
    }

    /// Looks up a transaction, with a checkpoint every `checkpoints` entries.
    pub(crate) fn find(
        &self,
        search_key: SearchKey,
        checkpoints: usize,
    ) -> Result<FoundTransaction, String> {
        let mut node = self.node();
        node.step(Input::Admin(AdminInput::Find {
            token: 7,
            search_key,
        }));
        while let Some(effect) = node.poll() {
            match effect {
                Effect::Admin(AdminEffect::Found { token: 7, found }) => return Ok(*found),
                Effect::Admin(AdminEffect::Refused {
                    token: 7,
                    refusal: Refusal { text, .. },
                }) => return Err(text),
                Effect::Disk(DiskEffect::FindCheckpoint {
                    token,
                    has,
                    from,
                    to,
                }) => {
                    let checkpoint = self.checkpoint(checkpoints, |state| {
                        (from..to).contains(&state.index) && has.contains_set(&state.executed)
                    });
                    node.step(Input::Disk(DiskInput::Checkpoint { token, checkpoint }));
                }
                Effect::Disk(DiskEffect::ReadCheckpoint { token, at }) => {
                    let checkpoint = self.checkpoint(checkpoints, |state| state.index <= at);
                    node.step(Input::Disk(DiskInput::Checkpoint { token, checkpoint }));
                }
                Effect::Disk(effect) => {
                    if let Some(answer) = self.answer(effect, &mut Dump::default()) {
                        node.step(Input::Disk(answer));
                    }
                }
                _ => {}
            }
        }
        panic!("{search_key:?} has no answer");
    }

    /// Returns the last matching checkpoint, given one every `every` entries.
    fn checkpoint(&self, every: usize, is: impl Fn(&Applied) -> bool) -> Option<Box<Checkpoint>> {
        let mut states = self.states.iter().rev();
        let found =
            states.find(|state| (state.index.0 as usize).is_multiple_of(every) && is(state));
        found.map(|state| {
            Box::new(Checkpoint {
                applied: state.clone(),
                segment: SegmentId(1),
                offset: 0,
                terms: Vec::new(),
            })
        })
    }

    pub(crate) fn entries(&self) -> impl Iterator<Item = (&Row, &Bytes)> {
        self.rows.iter().zip(&self.bodies)
    }

    pub(crate) fn len(&self) -> usize {
        self.rows.len()
    }

    /// Runs a non-blocking dump to the end.
    pub(crate) fn dump(&self, asked: Asked) -> Dump {
        self.play(asked, None)
    }

    /// Runs a blocking dump for this long.
    pub(crate) fn dump_for(&self, asked: Asked, ms: u64) -> Dump {
        self.play(asked, Some(ms))
    }

    fn play(&self, asked: Asked, ms: Option<u64>) -> Dump {
        let mut node = self.node();
        let mut dump = Dump::default();
        let request = DumpRequest {
            non_block: ms.is_none(),
            ..asked.request()
        };
        node.step(Input::Replica(ReplicaInput::Dump {
            replica: REPLICA,
            request,
        }));
        let mut ticks = ms.unwrap_or(0) / TICK_MS;
        loop {
            let effects: Vec<Effect> = std::iter::from_fn(|| node.poll()).collect();
            if effects.is_empty() && dump.ended {
                // A shell takes a moment to close the connection.
                node.step(Input::Tick);
                assert!(
                    !std::iter::from_fn(|| node.poll())
                        .any(|more| matches!(more, Effect::Replica(_)))
                );
                return dump;
            }
            if effects.is_empty() {
                assert!(ms.is_some(), "it goes on until it ends: {:?}", dump.refused);
                if ticks == 0 {
                    return dump;
                }
                ticks -= 1;
                node.step(Input::Tick);
            }
            for effect in effects {
                match effect {
                    Effect::Disk(effect) => {
                        if let Some(answer) = self.answer(effect, &mut dump) {
                            node.step(Input::Disk(answer));
                        }
                    }
                    Effect::Replica(effect) => self.told(effect, &mut dump, &mut node),
                    _ => {}
                }
            }
        }
    }

    /// Simulates a restart: the index is complete, but only the first entry is known to be
    /// committed.
    pub(crate) fn forget_commits(&mut self) {
        self.applied = self.states[0].clone();
    }

    /// Returns the admin listing of the files, which must fit on one page.
    pub(crate) fn listed(&self) -> Vec<ListedFile> {
        let mut node = self.node();
        let (token, from) = (1, Index(0));
        node.step(Input::Admin(AdminInput::Files { token, from }));
        while let Some(effect) = node.poll() {
            match effect {
                Effect::Admin(AdminEffect::Files { files, next, .. }) => {
                    assert_eq!(next, None, "the list goes on");
                    return files;
                }
                Effect::Disk(DiskEffect::ReadCheckpoint { token, at }) => {
                    let checkpoint = self.checkpoint(1, |state| state.index <= at);
                    node.step(Input::Disk(DiskInput::Checkpoint { token, checkpoint }));
                }
                Effect::Disk(effect) => {
                    if let Some(answer) = self.answer(effect, &mut Dump::default()) {
                        node.step(Input::Disk(answer));
                    }
                }
                _ => {}
            }
        }
        panic!("the list is never answered")
    }

    fn told(&self, effect: ReplicaEffect, dump: &mut Dump, node: &mut Node) {
        assert!(!dump.ended, "nothing follows the end, and {effect:?} does");
        match effect {
            ReplicaEffect::Send { head, body, .. } => {
                let mut bytes = head.len() as u64;
                dump.head(&head);
                if let Some(slice) = body {
                    bytes += u64::from(slice.len());
                    let body = &self.bodies[slice.span.offset as usize - 1];
                    dump.events
                        .extend_from_slice(&body[slice.from as usize..slice.to as usize]);
                }
                node.step(Input::Replica(ReplicaInput::Drained {
                    replica: REPLICA,
                    bytes,
                }));
            }
            ReplicaEffect::Refuse { text, .. } => {
                dump.refused = Some(text);
                dump.ended = true;
            }
            ReplicaEffect::Eof { .. } | ReplicaEffect::Close { .. } => dump.ended = true,
        }
    }

    fn answer(&self, effect: DiskEffect, dump: &mut Dump) -> Option<DiskInput> {
        Some(match effect {
            DiskEffect::Write { seq, .. } => DiskInput::Written { seq },
            DiskEffect::FindCheckpoint { token, .. } => DiskInput::Checkpoint {
                token,
                checkpoint: None,
            },
            DiskEffect::ReadRows {
                token,
                from,
                to,
                rows_max,
            } => {
                // Entries that the node wrote later contain no binlog.
                let to = self.rows.len().min(to.0 as usize - 1);
                let rows = self.rows[to.min(from.0 as usize - 1)..to].iter();
                let rows: Vec<Row> = rows.take(rows_max).cloned().collect();
                dump.rows += rows.len();
                DiskInput::Rows { token, rows }
            }
            DiskEffect::ReadFile { token, at } => {
                let file = self.files.range(..=at).next_back();
                let file = file.map(|(_, file)| file.clone());
                DiskInput::File { token, file }
            }
            DiskEffect::ReadFiles {
                token,
                from,
                files_max,
            } => {
                let files = self.files.range(from..).take(files_max);
                let files = files.map(|(_, file)| file.clone()).collect();
                DiskInput::Files { token, files }
            }
            DiskEffect::ReadBody { token, span } => {
                let body = self.bodies[span.offset as usize - 1].clone();
                DiskInput::Body { token, body }
            }
            _ => return None,
        })
    }

    fn node(&self) -> Node {
        standalone::node(binlog::UUID, self.applied.clone())
    }
}

impl Dump {
    /// Sorts events into stored and generated ones. Unchanged file headers count as stored.
    pub(crate) fn head(&mut self, mut head: &[u8]) {
        while !head.is_empty() {
            let (event, rest) = head.split_at(event_len(head));
            head = rest;
            let header = Header::parse(event).expect("an event");
            let is_made = header.flags & flags::ARTIFICIAL != 0
                || matches!(header.kind, kind::HEARTBEAT | kind::HEARTBEAT_V2)
                || header.next_position == 0;
            match is_made {
                true => self.made.push(event.to_vec()),
                false => self.events.extend_from_slice(event),
            }
        }
    }
}

/// Chunks after the one that was not applied would leave a gap.
#[test]
fn a_connection_that_brought_a_chunk_twice_brings_no_more() {
    let mut binlog = Binlog::new(true);
    binlog.transaction(&[60]);
    let mut store = Store::of(&binlog, 0, false);
    binlog.transaction(&[60]);
    let bodies = Store::of(&binlog, 0, false).bodies;
    let [.., first, second] = &bodies[..] else {
        panic!("each has a chunk")
    };
    for (body, epoch, count) in [(first, 1, 1), (second, 1, 1), (second, 2, 2)] {
        store.put(body, epoch);
        assert_eq!(store.applied.executed.count(), count);
    }
}

#[test]
fn only_a_file_of_another_source_begins_a_generation() {
    let mut binlog = Binlog::new(true);
    let mut store = Store::of(&binlog, 0, false);
    store.applied.cluster_version = Version::LAST;
    for (source, generations) in [(0x8b, 0), (1, 1), (1, 1), (0x8b, 2)] {
        binlog.next_file();
        let identity = store.applied.catalog.identity.as_mut().expect("it has one");
        identity.server_uuid = Uuid([source; 16]);
        store.put(
            Store::of(&binlog, 0, false)
                .bodies
                .last()
                .expect("its head"),
            1,
        );
        assert_eq!(store.applied.generations.len(), generations);
    }
}
