//! Repairs one corrupt range at a time, and supplies repair copies to other members.
//!
//! ```text
//! recheck ── ask each member, then the archive, until no body is missing ── seal the segment ── patch
//! ```

use kingbus_base::backoff::Backoff;
use kingbus_base::injected::{Bug, injected};
use kingbus_base::types::{Index, NodeId, Tick};
use kingbus_log::members::MEMBERS_MAX;
use kingbus_log::{Checked, JOB_ROWS_MAX, Job, RepairCopy, StableLog};
use serde::Serialize;

use super::corrupt_ranges::TrackedRange;
use super::{Maintenance, MaintenanceHandler, Purpose, SAVE_CORRUPT_RANGES_MS};
use crate::io::{AdminEffect, Effect};
use crate::peers::control_message::ControlMessage;

/// Delay between two repairs, which limits the rate to 20 MiB per second.
const PAUSE_MS: u64 = 50;

/// Timeout for a member's response, and the delay before the next attempt. Both double with each
/// attempt.
const REPAIR_TIMEOUT_MS: u64 = 1_000;
const BACKOFF: Backoff = Backoff::new(REPAIR_TIMEOUT_MS, 16_000);

/// Timeout for the archive, which has to read a file from its start.
const ARCHIVE_MS: u64 = 600_000;

/// One repair attempt.
#[derive(Debug, Serialize)]
pub(super) struct Repair {
    known: TrackedRange,
    /// The result of the latest check. `lacking` shrinks as repair copies arrive.
    checked: Option<Checked>,
    repair_copies: Vec<RepairCopy>,
    /// The members not asked yet, with the next one last. `None` is the archive.
    remaining: Vec<Option<NodeId>>,
    /// The member whose response is pending, and the deadline.
    pending: Option<(Option<NodeId>, Tick)>,
    /// Whether every member asked so far has responded.
    is_answered: bool,
    /// The log to patch as soon as this write is durable.
    sealed: Option<(StableLog, u64)>,
}

impl TrackedRange {
    fn timeout_ms(&self) -> u64 {
        BACKOFF.delay_ms(self.tries.saturating_add(1))
    }
}

impl Maintenance {
    /// Handles the repair copies that a member or the archive has for the entries from `first` on.
    /// `None` means that it cannot tell right now.
    pub(crate) fn receive_repair_copies(
        &mut self,
        from: Option<NodeId>,
        first: Index,
        repair_copies: Option<Vec<RepairCopy>>,
    ) {
        let Some(repair) = &mut self.repair else {
            return;
        };
        let Some(checked) = &mut repair.checked else {
            return;
        };
        if repair
            .pending
            .take_if(|(pending, _)| *pending == from && checked.first == first)
            .is_some()
        {
            repair.is_answered &= repair_copies.is_some();
        }
        // A late response is still useful.
        for repair_copy in repair_copies.into_iter().flatten() {
            if let Some(at) = checked.lacking.iter().position(|row| repair_copy.fits(row)) {
                checked.lacking.remove(at);
                repair.repair_copies.push(repair_copy);
            }
        }
    }

    /// Records a member's request for repair copies of these entries.
    pub(crate) fn queue_copy_request(&mut self, member: NodeId, first: Index, last: Index) {
        if self.copy_requests.len() < MEMBERS_MAX {
            self.copy_requests.insert(member, (first, last));
        }
    }
}

impl MaintenanceHandler<'_> {
    /// Performs the next step of a repair.
    pub(super) fn repair(&mut self, log: StableLog) {
        self.maintenance
            .repair
            .take_if(|repair| repair.known.corrupt_range.first < log.first);
        let Some(mut repair) = self
            .maintenance
            .repair
            .take()
            .or_else(|| self.next_repair(&log))
        else {
            return;
        };
        let (first, last) = (
            repair.known.corrupt_range.first,
            repair.known.corrupt_range.last,
        );
        match &repair.checked {
            None => self.start_job(Purpose::Repair, log, Job::Check(first, last)),
            Some(checked)
                if !checked.lacking.is_empty()
                    && (repair.pending.is_some() || !repair.remaining.is_empty()) =>
            {
                self.request_repair_copies(&mut repair);
            }
            // Only the first attempt continues without a repair copy, in order to patch the gaps.
            Some(checked)
                if !checked.lacking.is_empty()
                    && repair.repair_copies.is_empty()
                    && repair.known.tries > 0 =>
            {
                return self.end_repair(&repair, checked);
            }
            Some(_) => self.patch_when_sealed(&mut repair, log),
        }
        self.maintenance.repair = Some(repair);
    }

    fn next_repair(&self, log: &StableLog) -> Option<Repair> {
        let applied = self
            .maintenance
            .corrupt_ranges
            .iter()
            .filter(|known| known.corrupt_range.first <= log.applied.next());
        let known = applied.min_by_key(|known| known.due)?;
        let pause_ms = if known.tries == 0 {
            PAUSE_MS
        } else {
            REPAIR_TIMEOUT_MS
        };
        let due = known
            .due
            .max(self.maintenance.repair_ended.after_ms(pause_ms));
        if self.node.now < due {
            return None;
        }
        let others = self
            .node
            .members()
            .iter()
            .map(|member| member.id)
            .filter(|id| *id != self.node.config.id);
        let mut others: Vec<NodeId> = others.collect();
        // Ask the leader last, because commits have priority on its disk.
        others.sort_by_key(|id| {
            (
                self.health.is_reachable(self.node, *id),
                Some(*id) != self.consensus.leader(),
            )
        });
        if injected(Bug::OneMemberAsked) {
            others.truncate(1);
        }
        Some(Repair {
            known: known.clone(),
            checked: None,
            repair_copies: Vec::new(),
            remaining: [None]
                .into_iter()
                .chain(others.into_iter().map(Some))
                .collect(),
            pending: None,
            // A lagging node may not know all members.
            is_answered: self.freshness.serves(),
            sealed: None,
        })
    }

    fn request_repair_copies(&mut self, repair: &mut Repair) {
        if let Some((_, until)) = repair.pending {
            if until < self.node.now {
                repair.pending = None;
                repair.is_answered = false;
            }
            return;
        }
        let checked = repair
            .checked
            .as_ref()
            .expect("a repair begins with a check");
        let (first, last) = (checked.first, checked.last);
        match (repair.remaining.pop().flatten(), &checked.file) {
            (Some(member), _) => {
                repair.pending = Some((
                    Some(member),
                    self.node.now.after_ms(repair.known.timeout_ms()),
                ));
                self.peers.send_control(
                    self.node,
                    self.consensus,
                    self.out,
                    &ControlMessage::RequestRepairCopies { first, last },
                    [member],
                );
            }
            (None, Some(file)) => {
                repair.pending = Some((None, self.node.now.after_ms(ARCHIVE_MS)));
                let (file, rows) = (Box::new(file.clone()), checked.lacking.clone());
                self.out
                    .push_back(Effect::Admin(AdminEffect::RequestRepairCopies {
                        first,
                        file,
                        rows,
                    }));
            }
            (None, _) => {}
        }
    }

    /// Patches the range once its segment is sealed. Padding replaces hard states and overwritten
    /// or purged entries, so everything that supersedes them must first be durable in a later
    /// segment.
    fn patch_when_sealed(&mut self, repair: &mut Repair, log: StableLog) {
        let checked = repair
            .checked
            .as_ref()
            .expect("a repair begins with a check");
        match repair
            .sealed
            .filter(|(sealed, _)| sealed.first == log.first)
        {
            Some((sealed, seq)) if self.replication.writer().is_durable(seq) => {
                let patch = Job::Patch(checked.first, checked.last, repair.repair_copies.clone());
                self.maintenance.after_patch = Some(checked.last.next());
                return self.start_job(Purpose::Repair, sealed, patch);
            }
            Some(_) => return,
            None => {}
        }
        let is_open = checked
            .flaws
            .iter()
            .any(|corrupt_range| corrupt_range.reaches >= self.replication.writer().segment());
        let is_stale = self.replication.writer().begins() != log.first;
        if !is_open && !is_stale && !self.replication.writer().sealed() {
            repair.sealed = Some((log, self.replication.writer().last_seq()));
        } else if !self.node.is_nearly_full() {
            self.replication
                .rotate(self.node, self.consensus, self.purge, self.out);
        }
    }

    /// Handles the result of the check at the start of a repair, or of the check after its patch.
    pub(super) fn repair_checked(&mut self, checked: Checked) {
        let Some(mut repair) = self.maintenance.repair.take() else {
            return;
        };
        if repair.checked.is_none() && !checked.flaws.is_empty() {
            repair.checked = Some(checked);
            self.maintenance.repair = Some(repair);
            return;
        }
        if repair.checked.is_some() && checked.flaws.is_empty() {
            self.maintenance.corrupt_ranges.repaired += 1;
            self.maintenance.corrupt_ranges.last_repaired =
                Some(TrackedRange::from(repair.known.corrupt_range.clone()).status());
        }
        self.end_repair(&repair, &checked);
    }

    fn end_repair(&mut self, repair: &Repair, left: &Checked) {
        let (known, maintenance) = (&repair.known, &mut *self.maintenance);
        let is_denied =
            repair.is_answered && repair.remaining.is_empty() && repair.repair_copies.is_empty();
        maintenance.repair_ended = self.node.now;
        maintenance.corrupt_ranges.remove(left.first, left.last);
        for corrupt_range in &left.flaws {
            maintenance.corrupt_ranges.add(TrackedRange {
                corrupt_range: corrupt_range.clone(),
                tries: known.tries.saturating_add(1),
                denials: if is_denied {
                    known.denials.saturating_add(1)
                } else {
                    0
                },
                due: self.node.now.after_ms(known.timeout_ms()),
            });
        }
        if left.flaws != std::slice::from_ref(&known.corrupt_range) {
            maintenance.save_by(self.node.now.after_ms(SAVE_CORRUPT_RANGES_MS));
        }
    }

    pub(super) fn serve_copy_request(&mut self, log: StableLog) {
        // Entries that are purged here will be purged on the requester too.
        let wanted = self
            .maintenance
            .copy_requests
            .pop_first()
            .filter(|(_, (first, _))| *first >= log.first);
        let Some((member, (first, last))) = wanted else {
            return;
        };
        if first > last.min(self.consensus.log().last()) {
            return self.send_repair_copies(member, first, Vec::new());
        }
        let unapplied = (first.max(log.applied.next()).0..=last.0).take(JOB_ROWS_MAX);
        let rows = unapplied
            .filter_map(|index| Some(self.consensus.log().meta(Index(index))?.row.clone()));
        self.start_job(
            Purpose::ReadCopies(member, first),
            log,
            Job::Lend(first, last, rows.collect()),
        );
    }

    pub(super) fn send_repair_copies(
        &mut self,
        member: NodeId,
        first: Index,
        repair_copies: Vec<RepairCopy>,
    ) {
        self.peers.send_control(
            self.node,
            self.consensus,
            self.out,
            &ControlMessage::RepairCopies {
                first,
                repair_copies,
            },
            [member],
        );
    }
}
