//! Writes a model by driving a real node with a disk that stores only some of the bodies.

use std::collections::VecDeque;
use std::fs::{self, File};
use std::os::unix::fs::FileExt;
use std::path::Path;

use bytes::Bytes;
use kingbus_api::facts::SourceFacts;
use kingbus_base::sealed::Sealed;
use kingbus_base::types::{Epoch, NodeId};
use kingbus_binlog::gtid::{GtidSet, Uuid};
use kingbus_harness::synthetic::{SOURCE, VERSION};
use kingbus_log::Recovered;
use kingbus_log::members::{Member, Members};
use kingbus_log::state::catalog::{SemiSync, SourceDefinition, Start};
use kingbus_log::state::index::IndexOp;
use kingbus_node::config::{
    CHECKPOINT_BYTES_DEFAULT, LONG_BODY_BYTES_DEFAULT, RECENT_ROWS_MAX_DEFAULT,
    SEGMENT_BYTES_DEFAULT,
};
use kingbus_node::io::{
    AdminEffect, AdminInput, DiskEffect, DiskInput, Effect, Input, SourceEffect, SourceInput,
};
use kingbus_node::{Config, Node};
use kingbus_store::disk::index::Index;
use kingbus_store::disk::{Files, index_directory, log_directory};

/// Number of index operations per batch, as on a busy node.
const PUT_OPS_MAX: usize = 4096;
/// Writes up to this size are always stored. They are the headers and ends of segments.
const SHORT_BYTES: usize = 4096;

/// A single node and the disk that it writes.
pub(crate) struct LogWriter {
    node: Node,
    inputs: VecDeque<Input>,
    files: Files,
    file: Option<File>,
    /// Number of segments started.
    pub segments: u64,
    index: Index,
    ops: Vec<IndexOp>,
    executed: GtidSet,
    /// The source connection, once the node has requested a dump.
    epoch: Option<Epoch>,
    sent: u64,
    committed: u64,
}

impl LogWriter {
    /// Starts a node that replicates from a source with the GTIDs `executed`.
    pub(crate) fn begin(data: &Path, cluster: Uuid, executed: GtidSet) -> LogWriter {
        let log = log_directory(data);
        fs::create_dir_all(&log).expect("a directory for the log");
        let config = Config {
            id: NodeId(1),
            members: Members::new(vec![Member::voter(NodeId(1), "")]),
            cluster,
            server_id: 1,
            seed: 1,
            opening: 1,
            segment_bytes: SEGMENT_BYTES_DEFAULT,
            long_body_bytes: LONG_BODY_BYTES_DEFAULT,
            checkpoint_bytes: CHECKPOINT_BYTES_DEFAULT,
            recent_rows_max: RECENT_ROWS_MAX_DEFAULT,
            limits: Default::default(),
            options: Default::default(),
            supported_version: kingbus_base::version::Version::LAST,
            is_named_stream: false,
            upgraded_unix_s: None,
        };
        let mut writing = LogWriter {
            node: Node::new(config, Recovered::default()),
            inputs: VecDeque::new(),
            files: Files::open(&log).expect("a directory for the log"),
            file: None,
            segments: 0,
            index: Index::open(&index_directory(data)).expect("an index"),
            ops: Vec::new(),
            executed,
            epoch: None,
            sent: 0,
            committed: 0,
        };
        writing.settle(true);
        writing.configure_source(Some(SourceDefinition {
            host: "127.0.0.1".to_owned(),
            port: 1,
            user: "repl".to_owned(),
            password: Sealed(vec![0; 40]),
            start: Start::Earliest,
            semi_sync: SemiSync::Off,
            compression: Default::default(),
            encryption: Default::default(),
        }));
        // A leader connects in the tick after its leadership is confirmed.
        writing.inputs.push_back(Input::Tick);
        writing.settle(true);
        writing
    }

    /// Returns the epoch of the source connection.
    pub(crate) fn epoch(&self) -> Epoch {
        self.epoch.expect("the node asked for binlog")
    }

    /// Ingests a chunk until it is committed. Its body is written only if `kept` is set.
    pub(crate) fn chunk(&mut self, body: Bytes, kept: bool) {
        let (epoch, seq) = (self.epoch(), self.sent);
        self.sent += 1;
        let chunk = SourceInput::Chunk { epoch, seq, body };
        self.inputs.push_back(Input::Source(chunk));
        self.settle(kept);
        assert_eq!(self.committed, self.sent, "a node alone commits at once");
    }

    /// Stops like a killed node, leaving the index as it is.
    pub(crate) fn end(mut self) {
        self.configure_source(None);
        self.put();
    }

    fn configure_source(&mut self, definition: Option<SourceDefinition>) {
        let token = u64::from(definition.is_some());
        let admin = AdminInput::SetSource { token, definition };
        self.inputs.push_back(Input::Admin(admin));
        self.settle(true);
    }

    /// Executes the node's effects until there are none left.
    fn settle(&mut self, kept: bool) {
        loop {
            while let Some(effect) = self.node.poll() {
                self.execute_effect(effect, kept);
            }
            match self.inputs.pop_front() {
                Some(input) => self.node.step(input),
                None => return,
            }
        }
    }

    fn execute_effect(&mut self, effect: Effect, kept: bool) {
        match effect {
            Effect::Disk(effect) => self.disk(effect, kept),
            Effect::Source(effect) => self.source(effect),
            Effect::Admin(AdminEffect::Refused { refusal, .. }) => panic!("refused: {refusal}"),
            Effect::Admin(
                AdminEffect::Done { .. }
                | AdminEffect::Status { .. }
                | AdminEffect::Files { .. }
                | AdminEffect::Found { .. }
                | AdminEffect::Served { .. }
                | AdminEffect::Schemas { .. }
                | AdminEffect::RequestRepairCopies { .. }
                | AdminEffect::VerifyArchive { .. }
                | AdminEffect::Renumber { .. },
            )
            | Effect::Serving(_)
            | Effect::Members(_)
            | Effect::Accounts(_)
            | Effect::Event(_) => {}
            Effect::Peer(_) | Effect::Replica(_) => unreachable!("a node alone, without replicas"),
            Effect::Admin(AdminEffect::Catalog { .. }) => unreachable!("it is never requested"),
        }
    }

    fn disk(&mut self, effect: DiskEffect, kept: bool) {
        match effect {
            DiskEffect::Create { segment, len, .. } => {
                // Use a sparse file instead of preallocating, so that unwritten data takes no
                // space.
                let file = File::create(self.files.path(segment)).expect("a segment");
                file.set_len(len).expect("its length");
                self.segments += 1;
                self.file = Some(file);
            }
            DiskEffect::Write {
                seq,
                mut offset,
                parts,
                sync,
                ..
            } => {
                let file = self.file.as_ref().expect("it was made");
                let len: usize = parts.iter().map(Bytes::len).sum();
                for part in parts.iter().filter(|_| kept || len <= SHORT_BYTES) {
                    file.write_all_at(part, offset).expect("a write");
                    offset += part.len() as u64;
                }
                if sync {
                    let written = DiskInput::Written { seq };
                    self.inputs.push_back(Input::Disk(written));
                }
            }
            DiskEffect::Index(ops) => {
                self.ops.extend(ops);
                if self.ops.len() >= PUT_OPS_MAX {
                    self.put();
                }
            }
            DiskEffect::Forget { .. }
            | DiskEffect::ReadRows { .. }
            | DiskEffect::ReadCheckpoint { .. }
            | DiskEffect::FindCheckpoint { .. }
            | DiskEffect::ReadFile { .. }
            | DiskEffect::ReadFiles { .. }
            | DiskEffect::ReadBody { .. } => unreachable!("nobody reads or purges"),
            // Do not scrub while the log is being built.
            DiskEffect::Job(_) => {}
        }
    }

    fn source(&mut self, effect: SourceEffect) {
        match effect {
            SourceEffect::Connect { epoch, .. } => {
                let facts = SourceFacts {
                    semi_sync_enabled: None,
                    version: VERSION.to_owned(),
                    encrypted: false,
                    has_spare_acknowledgements: false,
                    server_id: 7,
                    server_uuid: SOURCE,
                    binlog_checksum: "CRC32".to_owned(),
                    owned: GtidSet::new(),
                    executed: self.executed.clone(),
                    purged: GtidSet::new(),
                    semi_sync: false,
                    variables: Default::default(),
                    read_only: false,
                };
                let established = SourceInput::Established { epoch, facts };
                self.inputs.push_back(Input::Source(established));
            }
            SourceEffect::Dump { epoch, .. } => self.epoch = Some(epoch),
            SourceEffect::Committed { .. } => self.committed += 1,
            SourceEffect::Probe { .. }
            | SourceEffect::Task { .. }
            | SourceEffect::Spare { .. }
            | SourceEffect::CheckEmpty { .. }
            | SourceEffect::Permit { .. }
            | SourceEffect::Disconnect { .. } => {}
        }
    }

    fn put(&mut self) {
        let ops = std::mem::take(&mut self.ops);
        self.index.put(&ops).expect("room for the index");
    }
}
