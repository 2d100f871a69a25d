//! The parts of the simulations in which all nodes tick together, and a message or a sync takes one tick.

use std::collections::BTreeSet;

use kingbus_base::types::NodeId;
use kingbus_base::version::Version;
use kingbus_binlog::gtid::Uuid;
use kingbus_log::members::{Member, Members};
use kingbus_log::state::streams::Addresses;
use kingbus_node::envelope::Envelope;
use kingbus_node::io::{DiskEffect, DiskInput, Input};
use kingbus_node::{Config, Node};

use crate::engine::frames::frame_bytes;
use crate::models::disk::Disk;
use crate::runner::run::{Failure, FailureKind};
use crate::schedule::Settings;

/// The result of a run.
#[derive(Debug, Default)]
pub struct Outcome {
    pub failure: Option<Failure>,
    /// Whether it failed at a documented limit.
    pub is_excused: bool,
    pub story: Vec<String>,
    /// The kinds of fault that occurred.
    pub faults: BTreeSet<&'static str>,
}

impl Outcome {
    pub(crate) fn fail(&mut self, kind: FailureKind, text: String) {
        self.failure.get_or_insert(Failure {
            kind,
            text,
            story: Vec::new(),
        });
    }
}

/// Starts a node on this disk.
pub(crate) fn open(
    id: NodeId,
    founders: Addresses,
    cluster: Uuid,
    (seed, opening): (u64, u32),
    disk: &mut Disk,
) -> Box<Node> {
    let settings = Settings::default();
    let config = Config {
        id,
        members: Members::new(
            founders
                .into_iter()
                .map(|(id, at)| Member::voter(id, at))
                .collect(),
        ),
        cluster,
        server_id: 33_070,
        seed,
        opening,
        segment_bytes: 32 << 10,
        long_body_bytes: settings.long_body_bytes as usize,
        checkpoint_bytes: settings.checkpoint_bytes,
        recent_rows_max: 16,
        limits: Default::default(),
        options: Default::default(),
        supported_version: Version::LAST,
    };
    disk.sync_all();
    let opened = disk
        .open(cluster, config.checkpoint_bytes, Version::LAST)
        .expect("the disk is sound");
    Box::new(Node::new(config, opened.recovered))
}

/// Returns a message as its receiver decodes it.
pub(crate) fn transmit(disk: &Disk, envelope: Envelope) -> Envelope {
    let frame = frame_bytes(envelope, |span| Some(disk.segments.bytes(span)));
    Envelope::from_frame(frame.expect("reads do not fail").freeze(), &[])
        .expect("the frame is whole")
}

/// Executes an effect, and returns the answer. `unsynced` is the last write that awaits a sync.
pub(crate) fn execute(
    disk: &mut Disk,
    settings: &Settings,
    unsynced: &mut Option<u64>,
    effect: DiskEffect,
) -> Option<Input> {
    let mut answer = None;
    match effect {
        DiskEffect::Create { segment, len } => disk.segments.create(segment, len),
        DiskEffect::Write {
            seq,
            segment,
            offset,
            parts,
            sync,
        } => {
            *unsynced = sync.then_some(seq).or(*unsynced);
            disk.write(seq, segment, offset, &parts, sync);
        }
        DiskEffect::Index(ops) => disk.put(ops, settings),
        DiskEffect::Job(job) => answer = Some(DiskInput::Done(disk.job(job.0, &job.1))),
        DiskEffect::ReadBody { token, span } => {
            answer = Some(DiskInput::Body {
                token,
                body: disk.segments.bytes(span),
            })
        }
        // As in the shell, reads are dropped until the index has been rebuilt.
        _ if disk.index_failed => {}
        question => answer = disk.answer(&question, settings),
    }
    answer.map(Input::Disk)
}
