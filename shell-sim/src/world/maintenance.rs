//! Runs and checks a node's maintenance jobs (scrub, repair and index rebuild), and simulates the
//! operator who restores a backup when no copy is left.

use kingbus_api::states::{MemberRole, NodeRole};
use kingbus_api::status::Status;
use kingbus_base::types::{Index, NodeId};
use kingbus_log::{Done, Job, StableLog};
use kingbus_node::io::{DiskInput, Input};

use super::{Event, World};
use crate::models::disk::CORRUPT_ITEM;
use crate::oracles::{
    Violation, a_crash_is_not_corruption, a_voter_has_checked_its_log,
    corruption_is_detected_in_time, corruption_is_remembered, heartbeats_continue,
    lost_data_has_no_copy, repairs_are_paced,
};

/// The operator restores data that no node has this long after the fault phase.
const BACKUP_US: u64 = 15_000_000;

/// The simulator's view of one node's maintenance.
#[derive(Default)]
pub struct Maintenance {
    /// The incarnation that is waiting for a job.
    pub busy: Option<u64>,
    /// The incarnation that encountered corruption from which it cannot continue.
    pub may_give_up: Option<u64>,
    /// The number of corrupt ranges in its notes, unless the notes themselves were corrupted.
    pub noted: Option<usize>,
    /// The term of its last heartbeat, and its ticks since then.
    pub heartbeat: Option<(u64, u64)>,
    /// Whether it reports corruption of which no other member has a copy. Anyone who needs that
    /// range has to wait.
    pub is_unrepairable: bool,
    /// When it last reported that it is handling corruption.
    knew_us: u64,
    /// Its first corrupt range, and a member that has had a copy ever since the range was found.
    witness: Option<((u64, u64), Option<usize>)>,
    /// Whether its disk was ever corrupt or unreadable when it was asked for a copy.
    pub was_corrupt: bool,
    /// The term and its learners when it was last leader with everything applied.
    learners: (u64, Vec<u64>),
}

impl World {
    pub(super) fn job(
        &mut self,
        node: usize,
        life: u64,
        (job, log): (Job, StableLog),
    ) -> Result<(), Violation> {
        if let Job::Note(_) = job {
            self.hosts[node].maintenance.noted = Some(self.fill(node, "flaws"));
            self.hosts[node].process.unsaved_notes.noted();
        }
        let host = &mut self.hosts[node];
        if let Job::Reindex { .. } = job {
            // An index failure aborts a repair, and the next one starts without a pause.
            host.process.patched = None;
        }
        if let Job::Patch(..) = job {
            let tick = host.process.ticks;
            let before = host.process.patched.replace((tick, log.first));
            // A patch that a purge has overtaken is retried immediately.
            let before = before.filter(|(_, first)| *first == log.first);
            repairs_are_paced(node, tick, before.map(|(tick, _)| tick))?;
        }
        let is_unsound = host.disk.segments.has_overlays() || host.disk.bad_reads.is_some();
        host.maintenance.was_corrupt |= is_unsound;
        host.maintenance.busy = Some(life);
        self.probes.hit_if(
            matches!(&job, Job::Patch(_, _, repair_copies) if !repair_copies.is_empty()),
            "patched_with_a_copy",
        );
        self.probes.hit_if(
            matches!(&job, Job::Patch(_, _, repair_copies) if repair_copies.is_empty()),
            "patched_without_a_copy",
        );
        let done = host.disk.job(job, &log);
        host.process.is_reindexed = matches!(done, Done::Reindexed(None));
        match &done {
            Done::Checked(checked) if !checked.flaws.is_empty() && !is_unsound => {
                return a_crash_is_not_corruption(node, &format!("{:?}", checked.flaws));
            }
            Done::IndexFailed(why) if why != CORRUPT_ITEM => {
                return a_crash_is_not_corruption(node, why);
            }
            Done::Stuck(..) if is_unsound => host.maintenance.may_give_up = Some(life),
            Done::Reindexed(None) => self.probes.hit("index_made_anew_while_running"),
            Done::Reindexed(Some(_)) => self.probes.hit("index_made_in_parts"),
            _ => {}
        }
        let us = host.disk.read_us(&self.schedule.settings);
        self.after(
            us,
            Event::Done {
                node,
                life,
                done: Box::new(done),
            },
        );
        Ok(())
    }

    pub(super) fn job_done(&mut self, node: usize, life: u64, done: Done) -> Result<(), Violation> {
        let host = &mut self.hosts[node];
        if host.is(life) {
            host.maintenance.busy = None;
            host.process.is_reindexed = false;
            host.disk.segments.patches_are_durable();
        }
        self.input(node, life, Input::Disk(DiskInput::Done(done)))
    }

    /// Returns the current usage of one of a running node's queues.
    fn fill(&self, node: usize, name: &str) -> usize {
        let bounds = self.hosts[node].node.as_ref().expect("it runs").bounds();
        bounds
            .iter()
            .find(|bound| bound.name == name)
            .expect("a queue's name")
            .used
    }

    /// Checks that a node that has just started remembers its corrupt ranges.
    pub(super) fn remembers_corruption(&mut self, node: usize) -> Result<(), Violation> {
        let Some(noted) = self.hosts[node].maintenance.noted else {
            return Ok(());
        };
        self.probes.hit_if(noted > 0, "started_with_known_damage");
        corruption_is_remembered(node, noted, self.fill(node, "flaws"))
    }

    /// Checks a node's status against its own disk and the other nodes' disks.
    pub(super) fn check_maintenance(
        &mut self,
        node: usize,
        status: &Status,
    ) -> Result<(), Violation> {
        self.watch_leader(node, status)?;
        self.watch_losses(node, status)?;
        self.hosts[node].maintenance.is_unrepairable = !self.can_be_repaired(node, status);
        let host = &mut self.hosts[node];
        let is_calm = self.timeline.is_healed() || self.schedule.faults.is_empty();
        let is_free = is_calm && !host.disk.index_failed && status.role != NodeRole::Corrupt;
        let process = &mut host.process;
        process
            .unsaved_notes
            .watch(process.ticks, status, is_free)?;
        // The scrub stops at the first unapplied entry.
        if status.applied < status.last
            || !status.disk.corruption.is_empty()
            || host.disk.index_failed
            || host.corrupt
            || host.given_up
        {
            host.maintenance.knew_us = self.now_us;
        }
        let Some(healed_us) = self.timeline.healed_us() else {
            return Ok(());
        };
        let for_us = self.now_us - healed_us.max(host.started_us).max(host.maintenance.knew_us);
        let settings = &self.schedule.settings;
        let corrupt_range = || {
            host.maintenance.knew_us = self.now_us;
            let has_corrupt_row = host
                .disk
                .index
                .has_corrupt_row(Index(status.first), Index(status.applied + 1));
            has_corrupt_row
                .then(|| CORRUPT_ITEM.to_owned())
                .or_else(|| host.disk.find_corruption(settings))
        };
        corruption_is_detected_in_time(node, for_us, settings.scrub_s, corrupt_range)?;
        if healed_us + BACKUP_US < self.now_us && self.hosts[node].maintenance.is_unrepairable {
            self.probes.hit("excused_last_copy_put_back");
            self.hosts[node].disk.segments.repair();
            self.timeline.mark_healed(self.now_us);
        }
        Ok(())
    }

    fn can_be_repaired(&self, node: usize, status: &Status) -> bool {
        let answers = |other: usize| {
            let host = &self.hosts[other];
            host.node.is_some() && host.paused == 0 && !self.network.is_cut((other, node))
        };
        let helps = |other: &usize| {
            *other == node
                || status.cluster_version > 1 && self.takes_part(*other) && answers(*other)
        };
        let mut entries = status
            .disk
            .corruption
            .iter()
            .flat_map(|corruption| corruption.first..=corruption.last.min(status.applied));
        !self.hosts[node].disk.segments.has_overlays()
            || entries.all(|entry| {
                self.is_archived(node, entry)
                    || (0..self.hosts.len())
                        .filter(helps)
                        .any(|other| self.hosts[other].disk.has_intact(Index(entry)))
            })
    }

    pub(super) fn takes_part(&self, node: usize) -> bool {
        let is_member = self
            .oracles
            .members
            .last()
            .get(NodeId(node as u64 + 1))
            .is_some();
        is_member && !self.hosts[node].given_up
    }

    /// Describes what a member has yet to repair, if anything.
    pub(super) fn pending_repair(&self) -> Option<String> {
        (0..self.hosts.len())
            .filter(|node| self.takes_part(*node))
            .find_map(|node| {
                let disk = &self.hosts[node].disk;
                let lacks_index = disk.index_failed
                    || disk
                        .index
                        .has_corrupt_row(self.oracles.purges.first(node), Index(u64::MAX));
                let corrupt_range = lacks_index
                    .then(|| "its index".to_owned())
                    .or_else(|| disk.find_corruption(&self.schedule.settings))?;
                Some(format!(
                    "node {} has not repaired {corrupt_range}",
                    node + 1
                ))
            })
    }

    fn watch_losses(&mut self, node: usize, status: &Status) -> Result<(), Violation> {
        let before = self.hosts[node].maintenance.witness.take();
        let Some(corruption) = status.disk.corruption.first() else {
            return Ok(());
        };
        self.probes.hit_if(corruption.lost, "no_copy_is_left");
        let leads = status.role == NodeRole::Leader;
        self.probes.hit_if(leads, "leads_with_damage");
        let entries = (corruption.first, corruption.last);
        let has_copy = |other: &usize| {
            let host = &self.hosts[*other];
            let is_member = status
                .members
                .iter()
                .any(|member| member.node == *other as u64 + 1);
            *other != node
                && is_member
                && !host.maintenance.was_corrupt
                && host.disk.has_intact(Index(corruption.last))
        };
        let witness = match before {
            Some((of, witness)) if of == entries => witness.filter(has_copy),
            Some(_) | None => (0..self.hosts.len())
                .find(has_copy)
                .filter(|_| !corruption.lost),
        };
        self.hosts[node].maintenance.witness = Some((entries, witness));
        let is_archived =
            || (corruption.first..=corruption.last).all(|entry| self.is_archived(node, entry));
        let owner = match witness.filter(|_| corruption.lost) {
            Some(witness) => Some(format!("node {}", witness + 1)),
            None => (corruption.lost && is_archived()).then(|| "the archive".to_owned()),
        };
        lost_data_has_no_copy(node, corruption, owner)
    }

    fn watch_leader(&mut self, node: usize, status: &Status) -> Result<(), Violation> {
        let maintenance = &mut self.hosts[node].maintenance;
        if status.role != NodeRole::Leader || status.members.len() < 2 {
            maintenance.heartbeat = None;
            return Ok(());
        }
        let those = |role| {
            status
                .members
                .iter()
                .filter(move |member| member.role == role)
                .map(|member| member.node)
        };
        let (term, learners) = &maintenance.learners;
        let promoted =
            those(MemberRole::Voter).find(|voter| *term == status.term && learners.contains(voter));
        if status.cluster_version > 1 && status.applied == status.last {
            maintenance.learners = (status.term, those(MemberRole::Learner).collect());
        }
        if let Some((_, ticks)) = maintenance
            .heartbeat
            .filter(|(term, _)| *term == status.term)
        {
            let waiting = self.fill(node, "states that wait for the disk");
            if waiting >= kingbus_node::config::PENDING_MAX / 2 {
                // When this queue is full, Raft does not tick.
                self.hosts[node].maintenance.heartbeat = None;
            } else {
                heartbeats_continue(node, ticks)?;
            }
        }
        promoted.map_or(Ok(()), |id| {
            // The disk that it verified may have been wiped since.
            let host = &self.hosts[id as usize - 1];
            a_voter_has_checked_its_log(id, host.disk.has_checked || host.is_absent)
        })
    }
}
