//! Runs and checks the nodes' maintenance jobs (scrub, repair and index rebuild), and plays the operator
//! who restores a backup when no copy is left.

use kingbus_api::states::{MemberRole, NodeRole};
use kingbus_api::status::Status;
use kingbus_base::types::Index;
use kingbus_log::state::index::Row;
use kingbus_log::{Done, Job, StableLog};
use kingbus_node::io::{DiskEffect, DiskInput, Effect, Input};

use super::Registration;
use crate::engine::{Channel, Env, PerNode, Workload, shell};
use crate::models::disk::CORRUPT_ITEM;
use crate::oracles::{
    UnsavedNotes, Verdict, a_crash_is_not_corruption, a_voter_has_checked_its_log,
    corruption_is_detected_in_time, corruption_is_remembered, heartbeats_continue,
    lost_data_has_no_copy, repairs_are_paced,
};
use crate::schedule::{Fault, Hardware, Structure, What};

pub(crate) const WORKLOAD: Registration =
    Registration::new(|env| env.add_workload(Repair::default()));

/// The operator restores data that no node has this long after the fault phase.
const BACKUP_US: u64 = 15_000_000;

#[derive(Default)]
pub(crate) struct Repair {
    nodes: PerNode<Maintenance>,
}

/// The simulator's view of one node's maintenance.
#[derive(Default)]
struct Maintenance {
    /// The tick of its last patch, and the log's first entry at that time.
    patched: Option<(u64, Index)>,
    unsaved_notes: UnsavedNotes,
    /// The number of corrupt ranges in its notes, unless the notes themselves were corrupted.
    noted: Option<usize>,

    /// When it last reported that it is handling corruption.
    knew_us: u64,
    /// Its first corrupt range, and a member that has had a copy ever since the range was found.
    witness: Option<((u64, u64), Option<usize>)>,
    /// Whether its disk was ever corrupt or unreadable when it was asked for a copy.
    was_corrupt: bool,
    /// The term and its learners when it was last leader with everything applied.
    learners: (u64, Vec<u64>),
}

impl Workload for Repair {
    fn strike(&mut self, env: &mut Env<'_>, fault: &Fault) -> Verdict {
        if let What::Hardware(Hardware::Rot {
            target,
            structure: Structure::Notes,
            ..
        }) = fault.what
        {
            self.nodes[env.resolve(target)].noted = None;
        }
        Ok(())
    }

    fn on_stop(&mut self, env: &mut Env<'_>, node: usize) {
        let own = &mut self.nodes[node];
        own.patched = None;
        own.unsaved_notes = UnsavedNotes::default();
        own.noted.take_if(|_| env.nodes[node].wiped);
    }

    fn on_effect(&mut self, env: &mut Env<'_>, node: usize, effect: &Effect) -> Verdict {
        match effect {
            Effect::Disk(DiskEffect::Job(job)) => self.run_job(env, node, (**job).clone()),
            _ => Ok(()),
        }
    }

    /// Checks that a node that has just started remembers its corrupt ranges.
    fn on_start(&mut self, env: &mut Env<'_>, node: usize) -> Verdict {
        let Some(noted) = self.nodes[node].noted else {
            return Ok(());
        };
        env.probes.hit_if(noted > 0, "started_with_known_damage");
        corruption_is_remembered(node, noted, fill(env, node, "flaws"))
    }

    /// Checks a node's status against its own disk and the other nodes' disks.
    fn on_status(&mut self, env: &mut Env<'_>, node: usize, status: &Status) -> Verdict {
        self.watch_leader(env, node, status)?;
        self.watch_losses(env, node, status)?;
        env.nodes[node].reported.is_unrepairable = !can_be_repaired(env, node, status);
        let member = &mut env.nodes[node];
        let is_calm = env.timeline.is_healed() || env.schedule.faults.is_empty();
        let is_free = is_calm && !member.disk.index_failed && status.role != NodeRole::Corrupt;
        self.nodes[node]
            .unsaved_notes
            .watch(member.process.ticks, status, is_free)?;
        // The scrub stops at the first unapplied entry.
        if status.applied < status.last
            || !status.disk.corruption.is_empty()
            || member.disk.index_failed
            || member.corrupt
            || member.reported.has_given_up
        {
            self.nodes[node].knew_us = env.now_us;
        }
        let Some(healed_us) = env.timeline.healed_us else {
            return Ok(());
        };
        let for_us = env.now_us
            - healed_us
                .max(member.started_us)
                .max(self.nodes[node].knew_us);
        let settings = env.settings;
        let corrupt_range = || {
            self.nodes[node].knew_us = env.now_us;
            let has_corrupt_row = member
                .disk
                .index
                .has_corrupt_row(Index(status.first), Index(status.applied + 1));
            has_corrupt_row
                .then(|| CORRUPT_ITEM.to_owned())
                .or_else(|| member.disk.find_corruption(settings))
        };
        corruption_is_detected_in_time(node, for_us, settings.scrub_s, corrupt_range)?;
        if healed_us + BACKUP_US < env.now_us && env.nodes[node].reported.is_unrepairable {
            for range in &status.disk.corruption {
                env.excuse(
                    "excused_last_copy_put_back",
                    format!("entries {} to {}", range.first, range.last),
                );
            }
            env.nodes[node].disk.segments.repair();
            env.timeline.healed_us = Some(env.now_us);
        }
        Ok(())
    }

    /// Describes what a member has yet to repair, if anything.
    fn pending(&mut self, env: &mut Env<'_>) -> Option<String> {
        env.nodes
            .indexes()
            .filter(|node| env.takes_part(*node))
            .find_map(|node| {
                let disk = &env.nodes[node].disk;
                let lacks_index = disk.index_failed
                    || disk
                        .index
                        .has_corrupt_row(env.oracles.purges.first(node), Index(u64::MAX));
                let corrupt_range = lacks_index
                    .then(|| "its index".to_owned())
                    .or_else(|| disk.find_corruption(env.settings))?;
                Some(format!(
                    "node {} has not repaired {corrupt_range}",
                    node + 1
                ))
            })
    }
}

impl Repair {
    /// Whether a node's disk has ever been corrupt or unreadable during a job.
    pub(crate) fn was_corrupt(&self, node: usize) -> bool {
        self.nodes[node].was_corrupt
    }

    fn run_job(&mut self, env: &mut Env<'_>, node: usize, (job, log): (Job, StableLog)) -> Verdict {
        if let Job::Note(_) = job {
            self.nodes[node].noted = Some(fill(env, node, "flaws"));
            self.nodes[node].unsaved_notes.noted();
        }
        let member = &mut env.nodes[node];
        if let Job::Reindex { .. } = job {
            // An index failure aborts a repair, and the next one starts without a pause.
            self.nodes[node].patched = None;
        }
        if let Job::Patch(..) = job {
            let tick = member.process.ticks;
            let before = self.nodes[node].patched.replace((tick, log.first));
            // A patch that a purge has overtaken is retried immediately.
            let before = before.filter(|(_, first)| *first == log.first);
            repairs_are_paced(node, tick, before.map(|(tick, _)| tick))?;
        }
        let is_unsound = member.disk.segments.has_overlays() || member.disk.bad_reads.is_some();
        self.nodes[node].was_corrupt |= is_unsound;
        member.process.has_job = true;
        env.probes.hit_if(
            matches!(&job, Job::Patch(_, _, repair_copies) if !repair_copies.is_empty()),
            "patched_with_a_copy",
        );
        env.probes.hit_if(
            matches!(&job, Job::Patch(_, _, repair_copies) if repair_copies.is_empty()),
            "patched_without_a_copy",
        );
        let done = member.disk.job(job, &log);
        member.process.is_reindexed = matches!(done, Done::Reindexed(None));
        match &done {
            Done::Checked(checked) if !checked.flaws.is_empty() && !is_unsound => {
                return a_crash_is_not_corruption(node, &format!("{:?}", checked.flaws));
            }
            Done::IndexFailed(why) if why != CORRUPT_ITEM => {
                return a_crash_is_not_corruption(node, why);
            }
            Done::Stuck(..) if is_unsound => member.process.may_give_up = true,
            Done::Reindexed(None) => env.probes.hit("index_made_anew_while_running"),
            Done::Reindexed(Some(_)) => env.probes.hit("index_made_in_parts"),
            _ => {}
        }
        let us = member.disk.read_us(env.settings);
        env.in_process(env.process(node), Channel::Read, us, move |env| {
            job_done(env, node, done)
        });
        Ok(())
    }

    fn watch_losses(&mut self, env: &mut Env<'_>, node: usize, status: &Status) -> Verdict {
        let before = self.nodes[node].witness.take();
        let Some(corruption) = status.disk.corruption.first() else {
            return Ok(());
        };
        env.probes.hit_if(corruption.lost, "no_copy_is_left");
        let leads = status.role == NodeRole::Leader;
        env.probes.hit_if(leads, "leads_with_damage");
        let entries = (corruption.first, corruption.last);
        let has_copy = |other: &usize| {
            let member = &env.nodes[*other];
            let is_member = status
                .members
                .iter()
                .any(|member| member.node == *other as u64 + 1);
            *other != node
                && is_member
                && !self.nodes[*other].was_corrupt
                && member.disk.has_intact(Index(corruption.last))
        };
        let witness = match before {
            Some((of, witness)) if of == entries => witness.filter(has_copy),
            Some(_) | None => env
                .nodes
                .indexes()
                .find(has_copy)
                .filter(|_| !corruption.lost),
        };
        self.nodes[node].witness = Some((entries, witness));
        let is_archived =
            || (corruption.first..=corruption.last).all(|entry| is_archived(env, node, entry));
        let owner = match witness.filter(|_| corruption.lost) {
            Some(witness) => Some(format!("node {}", witness + 1)),
            None => (corruption.lost && is_archived()).then(|| "the archive".to_owned()),
        };
        lost_data_has_no_copy(node, corruption, owner)
    }

    fn watch_leader(&mut self, env: &mut Env<'_>, node: usize, status: &Status) -> Verdict {
        let maintenance = &mut self.nodes[node];
        if status.role != NodeRole::Leader || status.members.len() < 2 {
            env.nodes[node].process.heartbeat = None;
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
        if status.applied == status.last {
            maintenance.learners = (status.term, those(MemberRole::Learner).collect());
        }
        if let Some((_, tick)) = env.nodes[node]
            .process
            .heartbeat
            .filter(|(term, _)| *term == status.term)
        {
            let waiting = fill(env, node, "states that wait for the disk");
            if waiting >= kingbus_node::config::PENDING_MAX / 2 {
                // When this queue is full, Raft does not tick.
                env.nodes[node].process.heartbeat = None;
            } else {
                heartbeats_continue(node, env.nodes[node].process.ticks - tick)?;
            }
        }
        promoted.map_or(Ok(()), |id| {
            // The disk that it verified may have been wiped since.
            let member = &env.nodes[id as usize - 1];
            a_voter_has_checked_its_log(id, member.disk.has_checked || member.is_absent)
        })
    }
}

fn job_done(env: &mut Env<'_>, node: usize, done: Done) -> Verdict {
    let member = &mut env.nodes[node];
    member.process.has_job = false;
    member.process.is_reindexed = false;
    member.disk.segments.patches_are_durable();
    shell::step(env, env.process(node), Input::Disk(DiskInput::Done(done)))
}

/// Returns the current usage of one of a running node's queues.
fn fill(env: &Env<'_>, node: usize, name: &str) -> usize {
    let bounds = env.nodes[node].core.as_ref().expect("it runs").bounds();
    bounds
        .iter()
        .find(|bound| bound.name == name)
        .expect("a queue's name")
        .used
}

fn can_be_repaired(env: &Env<'_>, node: usize, status: &Status) -> bool {
    let answers = |other: usize| env.is_awake(other) && !env.is_cut(other, node);
    let helps = |other: &usize| *other == node || env.takes_part(*other) && answers(*other);
    let mut entries = status
        .disk
        .corruption
        .iter()
        .flat_map(|corruption| corruption.first..=corruption.last.min(status.applied));
    !env.nodes[node].disk.segments.has_overlays()
        || entries.all(|entry| {
            is_archived(env, node, entry)
                || env
                    .nodes
                    .indexes()
                    .filter(helps)
                    .any(|other| env.nodes[other].disk.has_intact(Index(entry)))
        })
}

/// Whether the archive has an entry of a node's log.
fn is_archived(env: &Env<'_>, node: usize, entry: u64) -> bool {
    let index = &env.nodes[node].disk.index;
    let entry = Index(entry);
    let is_binlog = |row: &Row| row.chunk().is_some();
    env.settings.archive > 0 && index.rows(entry, entry.next(), 1).iter().any(is_binlog)
}
