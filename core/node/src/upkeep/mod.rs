//! Detects and repairs corruption on this node's disk, while the node keeps voting and serving the
//! intact data.
//!
//! ```text
//! scrub ───────┐
//! failed read ─┼─> Check ──> corrupt ranges ──> repair copies from members or the archive ──> Patch
//! recovery ────┘     └─────> index failure ──> Reindex
//! ```
//!
//! The disk runs one [`Chore`] at a time, and is given at most one per tick. See
//! docs/internals/repair.md.

mod flaws;
mod index;
mod repair;
mod scrub;

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use kingbus_base::checksum::crc32c;
use kingbus_base::planted::{Bug, planted};
use kingbus_base::types::{Index, NodeId, Span, Tick};
use kingbus_log::{Checked, Chore, Done, Flaw, Place, Recovered, Settled, record_start};
use serde::Serialize;

pub(super) use self::flaws::FLAWS_MAX;
use self::flaws::Flaws;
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
const NOTE_SCRUB_MS: u64 = 60_000;
const NOTE_FLAWS_MS: u64 = 500;

/// Format version of the saved maintenance state. Other versions are ignored, since the scrub finds
/// everything again.
const NOTES_VERSION: u8 = 1;

/// A node's state for scrubbing, repair and index rebuilds.
#[derive(Debug, Default, Serialize)]
pub(super) struct Upkeep {
    /// The job that the disk is running, and the log's first entry when the job started.
    busy: Option<(Purpose, Index)>,
    /// Positions at which reads failed.
    pub(super) suspects: BTreeSet<Place>,
    /// The entry after a check that ended inside a corrupt range.
    trail: Option<Index>,
    /// The entry after the last patch. If its header was unreadable during the patch, the checksum
    /// chain is broken there.
    seam: Option<Index>,
    pub(super) flaws: Flaws,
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

impl Upkeep {
    pub(super) fn new(recovered: &Recovered) -> Upkeep {
        let mut upkeep = Upkeep {
            suspects: recovered.passed.into_iter().collect(),
            reindexing: recovered
                .unindexed
                .filter(|_| !planted(Bug::IndexNotMadeAfterStart))
                .map(Reindexing::behind),
            ..Upkeep::default()
        };
        let notes = recovered.notes.split_last_chunk();
        if let Some((notes, _)) = notes.filter(|(notes, crc)| crc32c(notes).to_le_bytes() == **crc)
            && let Ok((NOTES_VERSION, pass, flaws)) =
                postcard::from_bytes::<(u8, _, Vec<Flaw>)>(notes)
        {
            upkeep.scrub.pass = pass;
            let known = flaws.into_iter().filter(|_| !planted(Bug::FlawsForgotten));
            known.for_each(|flaw| upkeep.flaws.add(flaw.into()));
        }
        upkeep
    }

    fn notes(&self) -> Bytes {
        let flaws: Vec<&Flaw> = self.flaws.iter().map(|known| &known.flaw).collect();
        let mut notes = postcard::to_stdvec(&(NOTES_VERSION, &self.scrub.pass, flaws))
            .expect("notes can be encoded");
        notes.extend(crc32c(&notes).to_le_bytes());
        notes.into()
    }

    fn note_by(&mut self, due: Tick) {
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
    pub(super) fn upkeep_tick(&mut self) {
        self.checkpoint_tick();
        self.hand_over_without_index();
        if self.upkeep.busy.is_some() || self.disk.damaged.is_some() || self.is_restoring() {
            return;
        }
        let Some(log) = self.settled_log() else {
            return;
        };
        if self.upkeep.reindexing.is_some() {
            return self.reindex(log);
        }
        self.upkeep.flaws.purge(log.first);
        for work in [
            Node::keep_notes,
            Node::lend,
            Node::repair,
            Node::check_suspect,
            Node::scrub,
        ] {
            if self.upkeep.busy.is_none() {
                work(self, log);
            }
        }
    }

    fn settled_log(&self) -> Option<Settled> {
        let (durable, unapplied) = (
            self.writer.durable(),
            self.log().meta(self.applied.index.next()),
        );
        Some(Settled {
            cluster: self.config.cluster,
            disk: self.writer.disk()?,
            first: self.applied.first(),
            first_segment: self.purge.is_idle().then(|| self.writer.first_segment()),
            applied: self.applied.index,
            end: unapplied.map_or(durable, |meta| record_start(meta.row.span).min(durable)),
            open: self.writer.segment(),
        })
    }

    fn give_chore(&mut self, purpose: Purpose, log: Settled, chore: Chore) {
        self.upkeep.busy = Some((purpose, log.first));
        self.out
            .push_back(Effect::Disk(DiskEffect::Chore(Box::new((chore, log)))));
    }

    pub(super) fn chore_done(&mut self, done: Done) {
        let (purpose, first) = self
            .upkeep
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
                self.upkeep.trail = Some(checked.first);
            }
            (Done::Stuck(segment, _), _)
                if first != self.applied.first() || segment < self.writer.first_segment() => {}
            (Done::Stuck(_, what), _) => {
                self.disk.damaged =
                    Some(format!("the index failed, and cannot be made anew: {what}"));
            }
            (Done::Checked(checked), Purpose::Repair) => self.repair_checked(*checked),
            (Done::Checked(checked), Purpose::Scrub) => {
                self.scrubbed(&checked);
                self.found(*checked);
            }
            (Done::Checked(checked), _) => self.found(*checked),
            (Done::Lent(spares, unreadable), Purpose::Lend(to, first)) => {
                unreadable
                    .into_iter()
                    .for_each(|span| self.upkeep.suspect(span));
                self.lent(to, first, spares);
            }
            (Done::Lent(..) | Done::Noted, _) => {}
        }
    }

    /// Handles a failed read of a body, regardless of who requested it.
    pub(super) fn unreadable(&mut self, span: Span, text: String) {
        // This node has acknowledged the unapplied entry, and may have had the only copy.
        if self.unapplied().any(|meta| meta.row.span == span) || planted(Bug::FlawCostsVote) {
            self.disk.damaged = Some(text);
            return;
        }
        self.upkeep.suspect(span);
        self.body_failed(span, &text);
    }

    fn check_suspect(&mut self, log: Settled) {
        let (upkeep, behind) = (&mut self.upkeep, log.applied.next());
        let range = upkeep
            .seam
            .take()
            .map(|seam| (seam, seam))
            .or_else(|| Some((upkeep.trail.take()?, behind)));
        let chore = match range.filter(|(first, _)| *first <= behind) {
            Some((first, last)) => Some(Chore::Check(first.max(log.first), last.max(log.first))),
            None => upkeep.suspects.pop_first().map(Chore::CheckAt),
        };
        if let Some(chore) = chore {
            self.give_chore(Purpose::Suspect, log, chore);
        }
    }

    fn found(&mut self, checked: Checked) {
        for flaw in checked.flaws {
            if self.upkeep.flaws.is_news(&flaw) {
                if flaw.last == checked.last {
                    self.upkeep.trail = Some(flaw.last.next());
                }
                self.upkeep.flaws.add(flaw.into());
                self.upkeep.note_by(self.now.after_ms(NOTE_FLAWS_MS));
                self.checkpoint_now();
            }
        }
    }

    fn keep_notes(&mut self, log: Settled) {
        if self
            .upkeep
            .notes_due
            .take_if(|due| *due <= self.now)
            .is_some()
        {
            self.give_chore(Purpose::Notes, log, Chore::Note(self.upkeep.notes()));
        }
    }
}
