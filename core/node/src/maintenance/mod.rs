//! Detects and repairs corruption on this node's disk, while the node keeps voting and serving the
//! intact data.
//!
//! ```text
//! scrub ───────┐
//! failed read ─┼─> Check ──> corrupt ranges ──> repair copies from members or the archive ──> Patch
//! recovery ────┘     └─────> index failure ──> Reindex
//! ```
//!
//! The disk runs one [`Job`] at a time, and is given at most one per tick. See
//! docs/internals/repair.md.

mod checkpoint;
mod corrupt_ranges;
mod index_rebuild;
mod repair;
mod scrub;

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use kingbus_base::checksum::crc32c;
use kingbus_base::types::{Index, NodeId, Span, Tick};
use kingbus_log::error::LogError;
use kingbus_log::{
    Checked, CorruptRange, Done, Job, LogPosition, Recovered, StableLog, record_start,
};
use serde::Serialize;

pub(crate) use self::corrupt_ranges::CORRUPT_RANGES_MAX;
use self::corrupt_ranges::CorruptRanges;
use self::index_rebuild::Reindexing;
use self::repair::Repair;
use self::scrub::Scrub;
use crate::consensus::{Consensus, Replication};
use crate::disk_reads::Reads;
use crate::health::Health;
use crate::io::{DiskEffect, Effect};
use crate::peers::Peers;
use crate::readers::freshness::Freshness;
use crate::retention::purge::Purge;
use crate::state::{Effects, NodeState};

/// Maximum number of positions waiting to be checked. Any others are found again by their next
/// reader or by the scrub.
pub(crate) const SUSPECTS_MAX: usize = 64;

/// Delay before the maintenance state is saved, after the scrub advances and after the corrupt
/// ranges change.
const SAVE_SCRUB_MS: u64 = 60_000;
const SAVE_CORRUPT_RANGES_MS: u64 = 500;

/// Format version of the saved maintenance state. Other versions are ignored, since the scrub finds
/// everything again.
const SAVED_STATE_VERSION: u8 = 1;

/// A node's state for scrubbing, repair and index rebuilds.
#[derive(Debug, Default, Serialize)]
pub(crate) struct Maintenance {
    /// The job that the disk is running, and the log's first entry when the job started.
    busy: Option<(Purpose, Index)>,
    /// Positions at which reads failed.
    suspects: BTreeSet<LogPosition>,
    /// The entry after a check that ended inside a corrupt range.
    resume_at: Option<Index>,
    /// The entry after the last patch. If its header was unreadable during the patch, the checksum
    /// chain is broken there.
    after_patch: Option<Index>,
    corrupt_ranges: CorruptRanges,
    repair: Option<Repair>,
    /// When the last repair ended.
    repair_ended: Tick,
    /// The entries that other members have requested repair copies of.
    copy_requests: BTreeMap<NodeId, (Index, Index)>,
    scrub: Scrub,
    reindexing: Option<Reindexing>,

    /// The last entry that got a timer-driven checkpoint.
    checkpointed: Index,
    save_due: Option<Tick>,
}

/// The reason why a job was started.
#[derive(Clone, Copy, Debug, Serialize)]
enum Purpose {
    Scrub,
    Suspect,
    Repair,
    /// Read repair copies for this member, starting at this entry.
    ReadCopies(NodeId, Index),
    Index,
    SaveState,
}

impl Maintenance {
    pub(crate) fn new(recovered: &Recovered) -> Maintenance {
        let mut maintenance = Maintenance {
            suspects: recovered.passed.into_iter().collect(),
            reindexing: recovered.unindexed.map(Reindexing::after),
            ..Maintenance::default()
        };
        let notes = recovered.notes.split_last_chunk();
        if let Some((notes, _)) = notes.filter(|(notes, crc)| crc32c(notes).to_le_bytes() == **crc)
            && let Ok((SAVED_STATE_VERSION, pass, ranges)) =
                postcard::from_bytes::<(u8, _, Vec<CorruptRange>)>(notes)
        {
            maintenance.scrub.pass = pass;
            for range in ranges {
                maintenance.corrupt_ranges.add(range.into());
            }
        }
        maintenance
    }

    pub(crate) fn corrupt_ranges(&self) -> &CorruptRanges {
        &self.corrupt_ranges
    }

    /// Returns the number of positions that wait to be checked.
    pub(crate) fn suspects(&self) -> usize {
        self.suspects.len()
    }

    /// Returns the number of members that wait for repair copies.
    pub(crate) fn copy_requests(&self) -> usize {
        self.copy_requests.len()
    }

    fn encode_state(&self) -> Bytes {
        let ranges: Vec<&CorruptRange> = self
            .corrupt_ranges
            .iter()
            .map(|known| &known.corrupt_range)
            .collect();
        let mut notes = postcard::to_stdvec(&(SAVED_STATE_VERSION, &self.scrub.pass, ranges))
            .expect("notes can be encoded");
        notes.extend(crc32c(&notes).to_le_bytes());
        notes.into()
    }

    fn save_by(&mut self, due: Tick) {
        self.save_due = Some(self.save_due.map_or(due, |before| before.min(due)));
    }

    /// Schedules a check of a body that could not be read.
    pub(crate) fn suspect(&mut self, span: Span) {
        if self.suspects.len() < SUSPECTS_MAX && self.corrupt_ranges.over(span).is_none() {
            self.suspects.insert(record_start(span));
        }
    }
}

/// Schedules maintenance jobs and handles their results.
pub(crate) struct MaintenanceHandler<'a> {
    pub(crate) maintenance: &'a mut Maintenance,
    pub(crate) node: &'a NodeState,
    pub(crate) consensus: &'a mut Consensus,
    pub(crate) replication: &'a mut Replication,
    pub(crate) peers: &'a Peers,
    pub(crate) purge: &'a mut Purge,
    pub(crate) freshness: &'a Freshness,
    pub(crate) health: &'a Health,
    pub(crate) reads: &'a Reads,
    pub(crate) out: &'a mut Effects,
}

impl MaintenanceHandler<'_> {
    /// Starts the most urgent job.
    pub(crate) fn tick(&mut self) {
        self.maintenance
            .checkpoint_tick(self.node, self.consensus, self.out);
        self.transfer_leadership_without_index();
        if self.maintenance.busy.is_some()
            || self.node.disk.corrupt.is_some()
            || self.replication.is_restoring()
        {
            return;
        }
        let Some(log) = self.stable_log() else {
            return;
        };
        if self.maintenance.reindexing.is_some() {
            return self.reindex(log);
        }
        self.maintenance.corrupt_ranges.purge(log.first);
        for work in [
            Self::save_state,
            Self::serve_copy_request,
            Self::repair,
            Self::check_suspect,
            Self::scrub,
        ] {
            if self.maintenance.busy.is_none() {
                work(self, log);
            }
        }
    }

    fn stable_log(&self) -> Option<StableLog> {
        let (durable, unapplied) = (
            self.replication.writer().durable(),
            self.consensus.log().meta(self.node.applied.index.next()),
        );
        Some(StableLog {
            cluster: self.node.config.cluster,
            disk: self.node.disk.id?,
            first: self.node.applied.first(),
            first_segment: self
                .purge
                .is_idle()
                .then(|| self.replication.writer().first_segment()),
            applied: self.node.applied.index,
            end: unapplied.map_or(durable, |meta| record_start(meta.row.span).min(durable)),
            open: self.replication.writer().segment(),
        })
    }

    fn start_job(&mut self, purpose: Purpose, log: StableLog, job: Job) {
        self.maintenance.busy = Some((purpose, log.first));
        self.out
            .push_back(Effect::Disk(DiskEffect::Job(Box::new((job, log)))));
    }

    /// Handles the result of a job. Fails if the log is too corrupt for the index to be rebuilt.
    pub(crate) fn job_done(&mut self, done: Done) -> Result<(), LogError> {
        let (purpose, first) = self
            .maintenance
            .busy
            .take()
            .expect("the disk completes only submitted requests");
        match (done, purpose) {
            (Done::IndexFailed(why), _) => self.maintenance.index_failed(self.node, why),
            (Done::Reindexed(read), _) => self.reindexed(read),
            // A purge may have deleted files while the job was running.
            (Done::Checked(checked), _)
                if first != self.node.applied.first() && !checked.flaws.is_empty() =>
            {
                self.maintenance.resume_at = Some(checked.first);
            }
            (Done::Stuck(segment, _), _)
                if first != self.node.applied.first()
                    || segment < self.replication.writer().first_segment() => {}
            (Done::Stuck(_, what), _) => {
                return Err(LogError::Rebuild { what });
            }
            (Done::Checked(checked), Purpose::Repair) => self.repair_checked(*checked),
            (Done::Checked(checked), Purpose::Scrub) => {
                self.scrubbed(&checked);
                self.record_corruption(*checked);
            }
            (Done::Checked(checked), _) => self.record_corruption(*checked),
            (Done::Lent(repair_copies, unreadable), Purpose::ReadCopies(to, first)) => {
                unreadable
                    .into_iter()
                    .for_each(|span| self.maintenance.suspect(span));
                self.send_repair_copies(to, first, repair_copies);
            }
            (Done::Lent(..) | Done::Noted, _) => {}
        }
        Ok(())
    }

    fn check_suspect(&mut self, log: StableLog) {
        let (maintenance, after) = (&mut *self.maintenance, log.applied.next());
        let range = maintenance
            .after_patch
            .take()
            .map(|after_patch| (after_patch, after_patch))
            .or_else(|| Some((maintenance.resume_at.take()?, after)));
        let job = match range.filter(|(first, _)| *first <= after) {
            Some((first, last)) => Some(Job::Check(first.max(log.first), last.max(log.first))),
            None => maintenance.suspects.pop_first().map(Job::CheckAt),
        };
        if let Some(job) = job {
            self.start_job(Purpose::Suspect, log, job);
        }
    }

    fn record_corruption(&mut self, checked: Checked) {
        for corrupt_range in checked.flaws {
            if self.maintenance.corrupt_ranges.is_new(&corrupt_range) {
                if corrupt_range.last == checked.last {
                    self.maintenance.resume_at = Some(corrupt_range.last.next());
                }
                self.maintenance.corrupt_ranges.add(corrupt_range.into());
                self.maintenance
                    .save_by(self.node.now.after_ms(SAVE_CORRUPT_RANGES_MS));
                self.maintenance
                    .checkpoint_now(self.node, self.consensus, self.out);
            }
        }
    }

    fn save_state(&mut self, log: StableLog) {
        if self
            .maintenance
            .save_due
            .take_if(|due| *due <= self.node.now)
            .is_some()
        {
            self.start_job(
                Purpose::SaveState,
                log,
                Job::Note(self.maintenance.encode_state()),
            );
        }
    }
}
