//! Runs nodes without a shell, executing their effects immediately, in order and in memory.

use std::collections::{BTreeMap, VecDeque};

use bytes::Bytes;
use kingbus_api::facts::SourceFacts;
use kingbus_base::sealed::Sealed;
use kingbus_base::types::{Epoch, Index, NodeId, Slice, Span};
use kingbus_binlog::gtid::{GtidSet, Uuid};
use kingbus_log::Recovered;
use kingbus_log::members::{Member, Members};
use kingbus_log::state::catalog::{SemiSync, SourceDefinition, Start};
use kingbus_log::state::index::{BinlogFile, IndexOp};
use kingbus_node::envelope::Envelope;
use kingbus_node::io::{
    AdminInput, DiskEffect, DiskInput, Effect, Input, PeerInput, ReplicaEffect, SourceEffect,
    SourceInput,
};
use kingbus_node::{Config, Node};

use crate::peers::wire;
use kingbus_fixtures::binlog;

/// A node with its disk.
pub(crate) struct Machine {
    pub(crate) node: Node,
    /// Bodies of records, by segment and offset.
    bodies: BTreeMap<(u64, u64), Bytes>,
    pub(crate) file: Option<BinlogFile>,
    /// The last entry in the index.
    applied: Index,
}

/// A cluster whose first node is the leader.
pub(crate) struct Cluster {
    pub(crate) machines: Vec<Machine>,
    inputs: VecDeque<(usize, Input)>,
    /// The last chunk that the leader reported as committed to the source session.
    pub(crate) committed: Option<u64>,
    dump: Option<Epoch>,
    /// The leader's pending sends to replicas.
    pub(crate) sends: VecDeque<(Bytes, Option<Slice>)>,
}

pub(crate) fn config(id: u64, nodes: u64) -> Config {
    let voter = |id| Member::voter(NodeId(id), format!("n{id}"));
    Config {
        id: NodeId(id),
        members: Members::new((1..=nodes).map(voter).collect()),
        cluster: Uuid([7; 16]),
        server_id: 33_070,
        seed: 5,
        opening: id as u32,
        segment_bytes: 256 << 20,
        long_body_bytes: 512 << 10,
        checkpoint_bytes: 16 << 20,
        recent_rows_max: 4096,
        limits: Default::default(),
        options: Default::default(),
        supported_version: kingbus_base::version::Version::LAST,
        is_named_stream: false,
        upgraded_unix_s: None,
    }
}

impl Cluster {
    /// Creates a cluster whose first node is the leader and replicates from a source in epoch 1.
    pub(crate) fn streaming(nodes: u64) -> Cluster {
        let machine = |id| Machine {
            node: Node::new(config(id, nodes), Recovered::default()),
            bodies: BTreeMap::new(),
            file: None,
            applied: Index(0),
        };
        let mut cluster = Cluster {
            machines: (1..=nodes).map(machine).collect(),
            inputs: VecDeque::new(),
            committed: None,
            dump: None,
            sends: VecDeque::new(),
        };
        let definition = Some(SourceDefinition {
            host: "db1".to_owned(),
            port: 3306,
            user: "repl".to_owned(),
            password: Sealed(vec![1, 2, 3]),
            start: Start::Earliest,
            semi_sync: SemiSync::On,
            compression: Default::default(),
            encryption: Default::default(),
        });
        // Only the first node ticks until it is elected, so no other node becomes a candidate.
        for _ in 0..200 {
            cluster.tell(Input::Tick);
        }
        cluster.tell(Input::Admin(AdminInput::SetSource {
            token: 1,
            definition,
        }));
        // A quorum first confirms the leadership.
        cluster.tell(Input::Tick);
        cluster.tell(Input::Source(SourceInput::Established {
            epoch: Epoch(1),
            facts: facts(),
        }));
        assert_eq!(cluster.dump, Some(Epoch(1)), "it streams");
        cluster
    }

    /// Delivers an input to the leader and runs until the cluster is idle.
    pub(crate) fn tell(&mut self, input: Input) {
        self.inputs.push_back((0, input));
        // First drain the effects from startup.
        for at in 0..self.machines.len() {
            self.poll(at);
        }
        while let Some((at, input)) = self.inputs.pop_front() {
            self.machines[at].node.step(input);
            self.poll(at);
        }
    }

    pub(crate) fn chunk(&mut self, seq: u64, body: Bytes) {
        let epoch = Epoch(1);
        self.tell(Input::Source(SourceInput::Chunk { epoch, seq, body }));
    }

    /// Reads a slice from the leader's disk.
    pub(crate) fn bytes(&self, slice: Slice) -> Bytes {
        let body = self.machines[0].body(slice.span);
        body.slice(slice.from as usize..slice.to as usize)
    }

    pub(crate) fn assert_all_have_all(&self) {
        let leaders = self.machines[0].applied;
        assert!(leaders > Index(1));
        assert!(
            self.machines
                .iter()
                .all(|machine| machine.applied == leaders)
        );
    }

    fn poll(&mut self, at: usize) {
        while let Some(effect) = self.machines[at].node.poll() {
            match effect {
                Effect::Peer(envelope) => {
                    let (to, machine) = (envelope.to.0 as usize - 1, &self.machines[at]);
                    let bytes = wire(envelope.into_frame(), &|span| machine.body(span));
                    let envelope = Envelope::from_frame(bytes, &[]).expect("a frame");
                    let input = Input::Peer(PeerInput::Message(envelope));
                    self.inputs.push_back((to, input));
                }
                Effect::Disk(effect) => {
                    if let Some(answer) = self.machines[at].disk(effect) {
                        self.inputs.push_back((at, Input::Disk(answer)));
                    }
                }
                Effect::Source(SourceEffect::Committed { seq, .. }) => self.committed = Some(seq),
                Effect::Source(SourceEffect::Dump { epoch, .. }) => self.dump = Some(epoch),
                Effect::Replica(ReplicaEffect::Send { head, body, .. }) => {
                    self.sends.push_back((head, body));
                }
                Effect::Source(SourceEffect::Connect { .. })
                | Effect::Admin(_)
                | Effect::Serving(_)
                | Effect::Members(_)
                | Effect::Accounts(_)
                | Effect::Event(_) => {}
                other => panic!("not expected: {other:?}"),
            }
        }
    }
}

impl Machine {
    fn body(&self, span: Span) -> Bytes {
        self.bodies[&(span.segment.0, span.offset)].clone()
    }

    fn disk(&mut self, effect: DiskEffect) -> Option<DiskInput> {
        match effect {
            DiskEffect::Write {
                seq,
                segment,
                mut offset,
                parts,
                sync,
            } => {
                for part in parts {
                    let len = part.len() as u64;
                    self.bodies.insert((segment.0, offset), part);
                    offset += len;
                }
                sync.then_some(DiskInput::Written { seq })
            }
            DiskEffect::Index(ops) => {
                for op in ops {
                    match op {
                        IndexOp::Row(row) => self.applied = row.index,
                        IndexOp::File(file) => self.file = Some(file),
                        IndexOp::Checkpoint(_) | IndexOp::Forget(_) => {}
                    }
                }
                None
            }
            DiskEffect::Create { .. } => None,
            // The few checkpoints that exist would hardly change the counts.
            DiskEffect::FindCheckpoint { token, .. } => Some(DiskInput::Checkpoint {
                token,
                checkpoint: None,
            }),
            DiskEffect::ReadBody { token, span } => {
                let body = self.body(span);
                Some(DiskInput::Body { token, body })
            }
            other => panic!("not expected: {other:?}"),
        }
    }
}

pub(crate) fn facts() -> SourceFacts {
    SourceFacts {
        semi_sync_enabled: None,
        version: "9.7.4".to_owned(),
        encrypted: false,
        has_spare_acknowledgements: false,
        server_id: binlog::SERVER_ID,
        server_uuid: binlog::UUID,
        binlog_checksum: "CRC32".to_owned(),
        owned: GtidSet::new(),
        executed: GtidSet::new(),
        purged: GtidSet::new(),
        semi_sync: true,
        variables: Default::default(),
        read_only: false,
    }
}
