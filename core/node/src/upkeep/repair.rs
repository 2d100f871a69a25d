//! The repair of one flaw at a time, and the help with those of others.
//!
//! ```text
//! check again ── ask each member, then the archive, until no body lacks ── seal the segment ── patch
//! ```

use kingbus_base::planted::{Bug, planted};
use kingbus_base::types::{Index, NodeId, Tick};
use kingbus_base::version::Version;
use kingbus_log::members::MEMBERS_MAX;
use kingbus_log::{CHORE_ROWS_MAX, Checked, Chore, Settled, Spare};
use serde::Serialize;

use super::flaws::Known;
use super::{NOTE_FLAWS_MS, Purpose};
use crate::Node;
use crate::port::{AdminEffect, Effect};
use crate::words::Word;

/// Between two repairs: at most 20 MiB a second.
const PAUSE_MS: u64 = 50;

/// A member's time to answer, and the pause before the next try. Both double with each try, so many times.
const PATIENCE_MS: u64 = 1_000;
const DOUBLINGS_MAX: u32 = 4;

/// The archive's time to answer: it reads a file from its beginning.
const ARCHIVE_MS: u64 = 600_000;

/// One try.
#[derive(Debug, Serialize)]
pub(super) struct Repair {
    known: Known,
    /// What is wrong just now; `lacking` shrinks as spares come.
    checked: Option<Checked>,
    spares: Vec<Spare>,
    /// Who was not asked yet, the next one last. None is the archive.
    unasked: Vec<Option<NodeId>>,
    /// Who is waited for, and until when.
    asked: Option<(Option<NodeId>, Tick)>,
    /// Everybody so far has answered.
    is_answered: bool,
    /// The log that is patched, as soon as this write is durable.
    sealed: Option<(Settled, u64)>,
}

impl Known {
    fn patience_ms(&self) -> u64 {
        PATIENCE_MS << self.tries.min(DOUBLINGS_MAX)
    }
}

impl Node {
    /// Takes the next step.
    pub(super) fn repair(&mut self, log: Settled) {
        self.upkeep
            .repair
            .take_if(|repair| repair.known.flaw.first < log.first);
        let Some(mut repair) = self.upkeep.repair.take().or_else(|| self.next_repair(&log)) else {
            return;
        };
        let (first, last) = (repair.known.flaw.first, repair.known.flaw.last);
        match &repair.checked {
            None => self.give_chore(Purpose::Repair, log, Chore::Check(first, last)),
            Some(checked)
                if !checked.lacking.is_empty()
                    && (repair.asked.is_some() || !repair.unasked.is_empty()) =>
            {
                self.ask_for_spares(&mut repair);
            }
            // Only the first try goes on without a spare, for the gaps.
            Some(checked)
                if !checked.lacking.is_empty()
                    && repair.spares.is_empty()
                    && repair.known.tries > 0 =>
            {
                return self.end_repair(&repair, checked);
            }
            Some(_) => self.patch_when_sealed(&mut repair, log),
        }
        self.upkeep.repair = Some(repair);
    }

    fn next_repair(&self, log: &Settled) -> Option<Repair> {
        let applied = self
            .upkeep
            .flaws
            .iter()
            .filter(|known| known.flaw.first <= log.applied.next());
        let known = applied.min_by_key(|known| known.due)?;
        let pause_ms = if known.tries == 0 {
            PAUSE_MS
        } else {
            PATIENCE_MS
        };
        let due = known.due.max(self.upkeep.repair_ended.after_ms(pause_ms));
        if self.now < due && !planted(Bug::RepairsHurry) {
            return None;
        }
        let others = self
            .members()
            .iter()
            .map(|member| member.id)
            .filter(|id| *id != self.config.id);
        let mut others: Vec<NodeId> = others.collect();
        // The leader's disk is for commits first.
        others.sort_by_key(|id| (self.is_heard(*id), id.0 != self.raft.raft.leader_id));
        if planted(Bug::OneMemberAsked) {
            others.truncate(1);
        }
        Some(Repair {
            known: known.clone(),
            checked: None,
            spares: Vec::new(),
            unasked: [None]
                .into_iter()
                .chain(others.into_iter().map(Some))
                .collect(),
            asked: None,
            // A node that is behind may not know all members.
            is_answered: self.currency.serves(),
            sealed: None,
        })
    }

    fn ask_for_spares(&mut self, repair: &mut Repair) {
        if let Some((_, until)) = repair.asked {
            if until < self.now {
                repair.asked = None;
                repair.is_answered &= planted(Bug::SilenceIsDenial);
            }
            return;
        }
        let checked = repair
            .checked
            .as_ref()
            .expect("a repair begins with a check");
        let (first, last) = (checked.first, checked.last);
        match (repair.unasked.pop().flatten(), &checked.file) {
            (Some(_), _) if self.applied.speaks < Version::SECOND => repair.is_answered = false,
            (Some(member), _) => {
                repair.asked = Some((Some(member), self.now.after_ms(repair.known.patience_ms())));
                self.say(&Word::Want { first, last }, [member]);
            }
            (None, Some(file)) if !planted(Bug::ArchiveNotAsked) => {
                repair.asked = Some((None, self.now.after_ms(ARCHIVE_MS)));
                let (file, rows) = (Box::new(file.clone()), checked.lacking.clone());
                self.out
                    .push_back(Effect::Admin(AdminEffect::Want { first, file, rows }));
            }
            (None, _) => {}
        }
    }

    /// A member, or the archive, says what it has of the entries from `first` on. None: it cannot tell now.
    pub(crate) fn spares_came(
        &mut self,
        from: Option<NodeId>,
        first: Index,
        spares: Option<Vec<Spare>>,
    ) {
        let Some(repair) = &mut self.upkeep.repair else {
            return;
        };
        let Some(checked) = &mut repair.checked else {
            return;
        };
        if repair
            .asked
            .take_if(|(asked, _)| *asked == from && checked.first == first)
            .is_some()
        {
            repair.is_answered &= spares.is_some();
        }
        // A late answer helps as well.
        for spare in spares.into_iter().flatten() {
            if let Some(at) = checked.lacking.iter().position(|row| spare.fits(row)) {
                checked.lacking.remove(at);
                repair.spares.push(spare);
            }
        }
    }

    /// Padding takes the place of hard states, and of replaced and purged entries. So all that supersedes
    /// them must be durable in a later segment.
    fn patch_when_sealed(&mut self, repair: &mut Repair, log: Settled) {
        let checked = repair
            .checked
            .as_ref()
            .expect("a repair begins with a check");
        match repair
            .sealed
            .filter(|(sealed, _)| sealed.first == log.first)
        {
            Some((sealed, seq)) if self.writer.is_durable(seq) => {
                let patch = Chore::Patch(checked.first, checked.last, repair.spares.clone());
                self.upkeep.seam = Some(checked.last.next());
                return self.give_chore(Purpose::Repair, sealed, patch);
            }
            Some(_) => return,
            None => {}
        }
        let is_open = checked
            .flaws
            .iter()
            .any(|flaw| flaw.reaches >= self.writer.segment());
        let is_stale = self.writer.begins() != log.first && !planted(Bug::PurgedEntriesPadded);
        if !is_open && !is_stale && !self.writer.sealed() {
            repair.sealed = Some((log, self.writer.last_seq()));
        } else if !self.is_nearly_full() {
            self.rotate();
        }
    }

    /// The check at the beginning of a repair, or the one behind its patch.
    pub(super) fn repair_checked(&mut self, checked: Checked) {
        let Some(mut repair) = self.upkeep.repair.take() else {
            return;
        };
        if repair.checked.is_none() && !checked.flaws.is_empty() {
            repair.checked = Some(checked);
            self.upkeep.repair = Some(repair);
            return;
        }
        if repair.checked.is_some() && checked.flaws.is_empty() {
            self.upkeep.flaws.repaired += 1;
            self.upkeep.flaws.last_repaired = Some(Known::from(repair.known.flaw.clone()).status());
        }
        self.end_repair(&repair, &checked);
    }

    fn end_repair(&mut self, repair: &Repair, left: &Checked) {
        let (known, upkeep) = (&repair.known, &mut self.upkeep);
        let is_denied = repair.is_answered && repair.unasked.is_empty() && repair.spares.is_empty();
        upkeep.repair_ended = self.now;
        upkeep.flaws.remove(left.first, left.last);
        for flaw in &left.flaws {
            upkeep.flaws.add(Known {
                flaw: flaw.clone(),
                tries: known.tries.saturating_add(1),
                denials: if is_denied {
                    known.denials.saturating_add(1)
                } else {
                    0
                },
                due: self.now.after_ms(known.patience_ms()),
            });
        }
        if left.flaws != std::slice::from_ref(&known.flaw) {
            upkeep.note_by(self.now.after_ms(NOTE_FLAWS_MS));
        }
    }

    /// A member lacks these entries.
    pub(crate) fn wanted_by(&mut self, member: NodeId, first: Index, last: Index) {
        if self.upkeep.wants.len() < MEMBERS_MAX {
            self.upkeep.wants.insert(member, (first, last));
        }
    }

    pub(super) fn lend(&mut self, log: Settled) {
        // What is purged here will be so there.
        let wanted = self
            .upkeep
            .wants
            .pop_first()
            .filter(|(_, (first, _))| *first >= log.first);
        let Some((member, (first, last))) = wanted else {
            return;
        };
        if first > last.min(self.log().last()) {
            return self.lent(member, first, Vec::new());
        }
        let unapplied = (first.max(log.applied.next()).0..=last.0).take(CHORE_ROWS_MAX);
        let rows = unapplied.filter_map(|index| Some(self.log().meta(Index(index))?.row.clone()));
        self.give_chore(
            Purpose::Lend(member, first),
            log,
            Chore::Lend(first, last, rows.collect()),
        );
    }

    pub(super) fn lent(&mut self, member: NodeId, first: Index, spares: Vec<Spare>) {
        self.say(&Word::Spares { first, spares }, [member]);
    }
}
