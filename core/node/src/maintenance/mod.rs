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

mod corrupt_ranges;
mod index;
mod repair;
mod scrub;

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use kingbus_base::checksum::crc32c;
use kingbus_base::injected::{Bug, injected};
use kingbus_base::types::{Index, NodeId, Span, Tick};
use kingbus_log::{
    Checked, CorruptRange, Done, Job, LogPosition, Recovered, StableLog, record_start,
};
use serde::Serialize;

pub(super) use self::corrupt_ranges::CORRUPT_RANGES_MAX;
use self::corrupt_ranges::CorruptRanges;
use self::index::Reindexing;
use self::repair::Repair;
use self::scrub::Scrub;
use super::Node;
use super::port::{DiskEffect, Effect};

/// Maximum number of positions waiting to be checked. Any others are found again by their next
/// reader or by the scrub.
pub(super) const SUSPECTS_MAX: usize = 64;

/// Delay before the maintenance state is saved, after the scrub advances and after the corrupt
/// ranges change.
const SAVE_SCRUB_MS: u64 = 60_000;
const SAVE_CORRUPT_RANGES_MS: u64 = 500;

/// Format version of the saved maintenance state. Other versions are ignored, since the scrub finds
/// everything again.
const NOTES_VERSION: u8 = 1;

/// A node's state for scrubbing, repair and index rebuilds.
#[derive(Debug, Default, Serialize)]
pub(super) struct Maintenance {
    /// The job that the disk is running, and the log's first entry when the job started.
    busy: Option<(Purpose, Index)>,
    /// Positions at which reads failed.
    pub(super) suspects: BTreeSet<LogPosition>,
    /// The entry after a check that ended inside a corrupt range.
    trail: Option<Index>,
    /// The entry after the last patch. If its header was unreadable during the patch, the checksum
    /// chain is broken there.
    seam: Option<Index>,
    pub(super) flaws: CorruptRanges,
    repair: Option<Repair>,
    /// When the last repair ended.
    repair_ended: Tick,
    /// The entries that other members have requested repair copies of.
    pub(super) wants: BTreeMap<NodeId, (Index, Index)>,
    scrub: Scrub,
    reindexing: Option<Reindexing>,
    /// Bytes waiting to be indexed, as last reported by the shell.
    pub(super) unindexed: usize,
    /// The last entry that got a timer-driven checkpoint.
    checkpointed: Index,
    notes_due: Option<Tick>,
}

/// The reason why a job was started.
#[derive(Clone, Copy, Debug, Serialize)]
enum Purpose {
    Scrub,
    Suspect,
    Repair,
    /// Read repair copies for this member, starting at this entry.
    Lend(NodeId, Index),
    Index,
    Notes,
}

impl Maintenance {
    pub(super) fn new(recovered: &Recovered) -> Maintenance {
        let mut maintenance = Maintenance {
            suspects: recovered.passed.into_iter().collect(),
            reindexing: recovered
                .unindexed
                .filter(|_| !injected(Bug::IndexNotMadeAfterStart))
                .map(Reindexing::behind),
            ..Maintenance::default()
        };
        let notes = recovered.notes.split_last_chunk();
        if let Some((notes, _)) = notes.filter(|(notes, crc)| crc32c(notes).to_le_bytes() == **crc)
            && let Ok((NOTES_VERSION, pass, flaws)) =
                postcard::from_bytes::<(u8, _, Vec<CorruptRange>)>(notes)
        {
            maintenance.scrub.pass = pass;
            let known = flaws
                .into_iter()
                .filter(|_| !injected(Bug::CorruptRangesForgotten));
            known.for_each(|corrupt_range| maintenance.flaws.add(corrupt_range.into()));
        }
        maintenance
    }

    fn notes(&self) -> Bytes {
        let flaws: Vec<&CorruptRange> = self
            .flaws
            .iter()
            .map(|known| &known.corrupt_range)
            .collect();
        let mut notes = postcard::to_stdvec(&(NOTES_VERSION, &self.scrub.pass, flaws))
            .expect("notes can be encoded");
        notes.extend(crc32c(&notes).to_le_bytes());
        notes.into()
    }

    fn save_by(&mut self, due: Tick) {
        self.notes_due = Some(self.notes_due.map_or(due, |before| before.min(due)));
    }

    fn suspect(&mut self, span: Span) {
        if self.suspects.len() < SUSPECTS_MAX && self.flaws.over(span).is_none() {
            self.suspects.insert(record_start(span));
        }
    }
}

impl Node {
    /// Starts the most urgent job.
    pub(super) fn maintenance_tick(&mut self) {
        self.checkpoint_tick();
        self.transfer_leadership_without_index();
        if self.maintenance.busy.is_some() || self.disk.corrupt.is_some() || self.is_restoring() {
            return;
        }
        let Some(log) = self.settled_log() else {
            return;
        };
        if self.maintenance.reindexing.is_some() {
            return self.reindex(log);
        }
        self.maintenance.flaws.purge(log.first);
        for work in [
            Node::keep_notes,
            Node::lend,
            Node::repair,
            Node::check_suspect,
            Node::scrub,
        ] {
            if self.maintenance.busy.is_none() {
                work(self, log);
            }
        }
    }

    fn settled_log(&self) -> Option<StableLog> {
        let (durable, unapplied) = (
            self.writer.durable(),
            self.log().meta(self.applied.index.next()),
        );
        Some(StableLog {
            cluster: self.config.cluster,
            disk: self.writer.disk()?,
            first: self.applied.first(),
            first_segment: self.purge.is_idle().then(|| self.writer.first_segment()),
            applied: self.applied.index,
            end: unapplied.map_or(durable, |meta| record_start(meta.row.span).min(durable)),
            open: self.writer.segment(),
        })
    }

    fn give_job(&mut self, purpose: Purpose, log: StableLog, job: Job) {
        self.maintenance.busy = Some((purpose, log.first));
        self.out
            .push_back(Effect::Disk(DiskEffect::Job(Box::new((job, log)))));
    }

    pub(super) fn job_done(&mut self, done: Done) {
        let (purpose, first) = self
            .maintenance
            .busy
            .take()
            .expect("the disk answers what it was given");
        match (done, purpose) {
            (Done::IndexFailed(why), _) => self.index_failed(why),
            (Done::Reindexed(read), _) => self.reindexed(read),
            // A purge may have deleted files while the job was running.
            (Done::Checked(checked), _)
                if first != self.applied.first() && !checked.flaws.is_empty() =>
            {
                self.maintenance.trail = Some(checked.first);
            }
            (Done::Stuck(segment, _), _)
                if first != self.applied.first() || segment < self.writer.first_segment() => {}
            (Done::Stuck(_, what), _) => {
                self.disk.corrupt =
                    Some(format!("the index failed, and cannot be made anew: {what}"));
            }
            (Done::Checked(checked), Purpose::Repair) => self.repair_checked(*checked),
            (Done::Checked(checked), Purpose::Scrub) => {
                self.scrubbed(&checked);
                self.found(*checked);
            }
            (Done::Checked(checked), _) => self.found(*checked),
            (Done::Lent(repair_copies, unreadable), Purpose::Lend(to, first)) => {
                unreadable
                    .into_iter()
                    .for_each(|span| self.maintenance.suspect(span));
                self.lent(to, first, repair_copies);
            }
            (Done::Lent(..) | Done::Noted, _) => {}
        }
    }

    /// Handles a failed read of a body, regardless of who requested it.
    pub(super) fn unreadable(&mut self, span: Span, text: String) {
        // This node has acknowledged the unapplied entry, and may have had the only copy.
        if self.unapplied().any(|meta| meta.row.span == span)
            || injected(Bug::CorruptRangeCostsVote)
        {
            self.disk.corrupt = Some(text);
            return;
        }
        self.maintenance.suspect(span);
        self.body_failed(span, &text);
    }

    fn check_suspect(&mut self, log: StableLog) {
        let (maintenance, behind) = (&mut self.maintenance, log.applied.next());
        let range = maintenance
            .seam
            .take()
            .map(|seam| (seam, seam))
            .or_else(|| Some((maintenance.trail.take()?, behind)));
        let job = match range.filter(|(first, _)| *first <= behind) {
            Some((first, last)) => Some(Job::Check(first.max(log.first), last.max(log.first))),
            None => maintenance.suspects.pop_first().map(Job::CheckAt),
        };
        if let Some(job) = job {
            self.give_job(Purpose::Suspect, log, job);
        }
    }

    fn found(&mut self, checked: Checked) {
        for corrupt_range in checked.flaws {
            if self.maintenance.flaws.is_new(&corrupt_range) {
                if corrupt_range.last == checked.last {
                    self.maintenance.trail = Some(corrupt_range.last.next());
                }
                self.maintenance.flaws.add(corrupt_range.into());
                self.maintenance
                    .save_by(self.now.after_ms(SAVE_CORRUPT_RANGES_MS));
                self.checkpoint_now();
            }
        }
    }

    fn keep_notes(&mut self, log: StableLog) {
        if self
            .maintenance
            .notes_due
            .take_if(|due| *due <= self.now)
            .is_some()
        {
            self.give_job(Purpose::Notes, log, Job::Note(self.maintenance.notes()));
        }
    }
}
