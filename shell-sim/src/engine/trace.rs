//! Records the event log of a run, as readable text and as a single hash for comparing runs.

use std::collections::VecDeque;
use std::fmt;
use std::hash::{Hash, Hasher};
use std::io::Write;

use crate::engine::summary::{Summarizer, SummaryLine};
use crate::rng::mix;

/// The number of summary lines kept for a failure report.
const SUMMARY_LINES_MAX: usize = 40;

/// The number of final events kept in full.
const TAIL_MAX: usize = 20;

/// An entry in the event log. Node and replica numbers are one-based.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum Note {
    /// A fault started, was triggered or ended.
    Fault(String),
    /// Something that a workload reports.
    Text(String),
    /// An event of the named stream with this ID.
    InStream(u64, Box<Note>),
    /// A node started with its recovered state.
    Started {
        node: u64,
        term: u64,
        applied: u64,
        last: u64,
        cut_bytes: u64,
    },
    /// A node crashed, and `lost` of its unsynced writes were lost or torn.
    Crashed { node: u64, writes: u64, lost: u64 },
    /// A node declared its disk corrupt.
    Corrupt { node: u64, text: String },
    /// A node sent its first message as leader of a term.
    Leads { node: u64, term: u64 },
    /// A node answered a purge request.
    Purge { node: u64, done: bool },
    /// A node answered a leadership transfer request.
    TransferLeadership { node: u64, done: bool },
    /// A snapshot replaced a node's log.
    Restored { node: u64, index: u64 },
    /// A node deleted the segments before `before`.
    Deleted { node: u64, before: u64 },
    /// A message between nodes was sent or lost.
    Sent {
        from: u64,
        to: u64,
        kind: &'static str,
        term: u64,
        index: u64,
        entries: u64,
        commit: u64,
        lost: bool,
    },
    /// A message between nodes arrived.
    Arrived { from: u64, to: u64, crc: u32 },
    /// A write to a segment.
    Wrote {
        node: u64,
        seq: u64,
        segment: u64,
        offset: u64,
        len: u64,
        sync: bool,
    },
    /// An `fdatasync` completed.
    Synced { node: u64, seq: u64 },
    /// A node applied an entry.
    Applied {
        node: u64,
        index: u64,
        term: u64,
        crc: u32,
        void: bool,
    },
    /// A node started or stopped serving replicas.
    Serving { node: u64, yes: bool },
    /// The source committed a transaction.
    Committed { transaction: u64, len: u64 },
    /// The source acknowledged all transactions before this one to its clients.
    Acknowledged { before: u64 },
    /// The source came up or went down.
    Source { up: bool },
    /// A node connects to the source.
    Connect { node: u64, epoch: u64 },
    /// A node requested a dump from the source, starting with transaction `from`.
    Dump { node: u64, epoch: u64, from: u64 },
    /// A node received a chunk.
    Chunk {
        node: u64,
        epoch: u64,
        seq: u64,
        crc: u32,
    },
    /// A node's connection to the source ended.
    Disconnect { node: u64, epoch: u64 },
    /// A node reported why it does not replicate from its source.
    SourceRefused { node: u64, why: String },
    /// A node answered an operator's request.
    Operator { node: u64, done: bool },
    /// The first node applied a membership change.
    Members { index: u64, text: String },
    /// A replica started a dump.
    ReplicaDump { replica: u64, node: u64 },
    /// A node sent bytes to a replica.
    ReplicaSent { replica: u64, len: u64, crc: u32 },
    /// A replica received a transaction.
    ReplicaGot { replica: u64, transaction: u64 },
    /// A replica's connection ended.
    ReplicaLost {
        replica: u64,
        node: u64,
        why: &'static str,
    },
    /// A node reported its status.
    Status {
        node: u64,
        leader: bool,
        term: u64,
        commit: u64,
        applied: u64,
    },
    /// All faults are over.
    Healed,
    /// The cluster has converged.
    Complete,
}

impl fmt::Display for Note {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let yes = |is: bool, text: &'static str| if is { text } else { "" };
        match self {
            Note::Fault(text) => write!(f, "!! {text}"),
            Note::Started {
                node,
                term,
                applied,
                last,
                cut_bytes,
            } => write!(
                f,
                "node {node} up: term {term}, applied {applied}, last {last}, {cut_bytes} bytes cut"
            ),
            Note::Crashed { node, writes, lost } => {
                write!(
                    f,
                    "node {node} down: {lost} of {writes} unsynced writes lost or torn"
                )
            }
            Note::Corrupt { node, text } => {
                write!(f, "node {node} does not trust its disk: {text}")
            }
            Note::Leads { node, term } => write!(f, "node {node} leads in term {term}"),
            Note::Sent {
                from,
                to,
                kind,
                term,
                index,
                entries,
                commit,
                lost,
            } => write!(
                f,
                "{from} -> {to} {kind} term {term} index {index} entries {entries} commit {commit}{}",
                yes(*lost, " (lost)")
            ),
            Note::Arrived { from, to, crc } => write!(f, "{from} => {to} {crc:08x}"),
            Note::Wrote {
                node,
                seq,
                segment,
                offset,
                len,
                sync,
            } => write!(
                f,
                "node {node} write {seq}: segment {segment} at {offset}, {len} bytes{}",
                yes(*sync, ", sync")
            ),
            Note::Synced { node, seq } => write!(f, "node {node} durable up to write {seq}"),
            Note::Applied {
                node,
                index,
                term,
                crc,
                void,
            } => write!(
                f,
                "node {node} applied {index} of term {term}, {crc:08x}{}",
                yes(*void, ", void")
            ),
            Note::Serving { node, yes } => {
                write!(
                    f,
                    "node {node} {}",
                    if *yes { "serves" } else { "does not serve" }
                )
            }
            Note::Committed { transaction, len } => {
                write!(f, "source committed transaction {transaction}, {len} bytes")
            }
            Note::Acknowledged { before } => {
                write!(
                    f,
                    "source acknowledged to its clients all before transaction {before}"
                )
            }
            Note::Source { up } => write!(f, "source {}", if *up { "up" } else { "down" }),
            Note::Connect { node, epoch } => write!(f, "node {node} source connection {epoch}"),
            Note::Dump { node, epoch, from } => {
                write!(f, "node {node} source dump {epoch} from transaction {from}")
            }
            Note::Chunk {
                node,
                epoch,
                seq,
                crc,
            } => {
                write!(f, "node {node} chunk {epoch}/{seq} {crc:08x}")
            }
            Note::Disconnect { node, epoch } => {
                write!(f, "node {node} source connection {epoch} ends")
            }
            Note::SourceRefused { node, why } => {
                write!(f, "node {node} reports a source error: {why}")
            }
            Note::Operator { node, done } => {
                write!(
                    f,
                    "operator at node {node}: {}",
                    if *done { "done" } else { "refused" }
                )
            }
            Note::Members { index, text } => write!(f, "members from entry {index} on: {text}"),
            Note::Purge { node, done } => {
                let answer = if *done { "done" } else { "refused" };
                write!(f, "purge at node {node}: {answer}")
            }
            Note::TransferLeadership { node, done } => {
                let answer = if *done { "done" } else { "refused" };
                write!(f, "leadership transfer at node {node}: {answer}")
            }
            Note::Restored { node, index } => {
                write!(f, "node {node} restarts its log after entry {index}")
            }
            Note::Deleted { node, before } => {
                write!(f, "node {node} deletes the segments before {before}")
            }
            Note::ReplicaDump { replica, node } => {
                write!(f, "replica {replica} dumps from node {node}")
            }
            Note::ReplicaSent { replica, len, crc } => {
                write!(f, "to replica {replica}: {len} bytes {crc:08x}")
            }
            Note::ReplicaGot {
                replica,
                transaction,
            } => {
                write!(f, "replica {replica} has transaction {transaction}")
            }
            Note::ReplicaLost { replica, node, why } => {
                write!(f, "replica {replica} leaves node {node}: {why}")
            }
            Note::Status {
                node,
                leader,
                term,
                commit,
                applied,
            } => write!(
                f,
                "node {node} {}term {term}, commit {commit}, applied {applied}",
                yes(*leader, "leads, ")
            ),
            Note::Text(text) => f.write_str(text),
            Note::InStream(id, note) => write!(f, "stream {id}: {note}"),
            Note::Healed => f.write_str("all faults are over"),
            Note::Complete => f.write_str("the cluster has converged"),
        }
    }
}

/// Selects what is printed from the event log during a run.
pub enum Print {
    /// Nothing.
    Nothing,
    /// Every event.
    Full(Box<dyn Write + Send>),
    /// The summary of significant events.
    Story(Box<dyn Write + Send>),
}

/// The event log.
pub struct Trace {
    hash: Fold,
    count: u64,
    summarizer: Summarizer,
    story: VecDeque<SummaryLine>,
    tail: VecDeque<(u64, Note)>,
    print: Print,
}

impl Trace {
    /// Creates an event log that prints as `print` specifies.
    pub fn new(print: Print) -> Trace {
        Trace {
            hash: Fold(0),
            count: 0,
            summarizer: Summarizer::default(),
            story: VecDeque::with_capacity(SUMMARY_LINES_MAX),
            tail: VecDeque::with_capacity(TAIL_MAX),
            print,
        }
    }

    /// Records an event at `now_us`.
    pub fn note(&mut self, now_us: u64, note: Note) {
        self.count += 1;
        (now_us, &note).hash(&mut self.hash);
        if let Print::Full(out) = &mut self.print {
            // A closed pipe must not affect the run.
            let _ = writeln!(out, "{}", line(now_us, &note));
        }
        if let Some((meanwhile, event)) = self.summarizer.tell(now_us, &note) {
            if let Some(meanwhile) = meanwhile {
                self.told(SummaryLine::RoutineCounts(meanwhile));
            }
            self.told(event);
        }
        if self.tail.len() == TAIL_MAX {
            self.tail.pop_front();
        }
        self.tail.push_back((now_us, note));
    }

    fn told(&mut self, told: SummaryLine) {
        if let Print::Story(out) = &mut self.print {
            let _ = writeln!(out, "{told}");
        }
        if self.story.len() == SUMMARY_LINES_MAX {
            self.story.pop_front();
        }
        self.story.push_back(told);
    }

    /// Returns the hash of all events so far.
    pub fn hash(&self) -> u64 {
        self.hash.finish()
    }

    /// Returns the number of events so far.
    pub fn count(&self) -> u64 {
        self.count
    }

    /// Returns the last summary lines, followed by the last events in full.
    pub fn story(&self) -> Vec<String> {
        let rest = self.summarizer.rest().map(SummaryLine::RoutineCounts);
        let story = self.story.iter().chain(&rest).map(SummaryLine::to_string);
        let tail = self.tail.iter().map(|(at, note)| line(*at, note));
        let between = "and the last notes in full:".to_owned();
        story.chain([between]).chain(tail).collect()
    }
}

/// Returns a short checksum of the first bytes and the length, to distinguish payloads in the event
/// log.
pub fn mark(bytes: &[u8]) -> u32 {
    const BYTES_MAX: usize = 512;
    crc32c::crc32c(&bytes[..bytes.len().min(BYTES_MAX)]) ^ bytes.len() as u32
}

/// Formats an event with its time in milliseconds.
pub(crate) fn line(now_us: u64, note: &Note) -> String {
    let ms = now_us / 1_000;
    let us = now_us % 1_000;
    format!("{ms:>7}.{us:03} {note}")
}

/// A hash that is the same in every process.
struct Fold(u64);

impl Hasher for Fold {
    fn finish(&self) -> u64 {
        self.0
    }

    fn write(&mut self, bytes: &[u8]) {
        for chunk in bytes.chunks(8) {
            let mut word = [0; 8];
            word[..chunk.len()].copy_from_slice(chunk);
            self.write_u64(u64::from_le_bytes(word));
        }
    }

    fn write_u64(&mut self, word: u64) {
        self.0 = mix(self.0 ^ word);
    }

    fn write_u8(&mut self, byte: u8) {
        self.write_u64(u64::from(byte));
    }

    fn write_u32(&mut self, word: u32) {
        self.write_u64(u64::from(word));
    }

    fn write_usize(&mut self, word: usize) {
        self.write_u64(word as u64);
    }

    fn write_isize(&mut self, word: isize) {
        self.write_u64(word as u64);
    }
}
