//! Restores a follower from an older copy of its disk, which lacks entries that it has acknowledged.
//!
//! It must withdraw if a heartbeat shows that before it has received those entries again.

use kingbus_api::status::Status;
use kingbus_base::types::StreamId;
use kingbus_log::members::Members;

use super::Registration;
use crate::engine::probe::Rate;
use crate::engine::shell::process;
use crate::engine::{Env, PerNode, Workload, may_lose_data};
use crate::models::disk::{Index, Segments};
use crate::oracles::Verdict;
use crate::rng::Rng;
use crate::schedule::{Fault, FaultSyntax, Schedule, Target, What, syntax};

const RETRY_US: u64 = 20_000;

pub(crate) const WORKLOAD: Registration = Registration {
    faults: Some(FaultSyntax::of::<RestoreFault>()),
    probes: &[("disk_restored", Rate::Expected)],
    profile: Some((profile, 2)),
    ..Registration::new(|env| env.add_workload(DiskRestore::default()))
};

enum RestoreFault {
    /// Copies a disk, and restarts its node from that copy when the fault is over.
    RestoreDisk(Target),
}

syntax! {
    RestoreFault, "fault";
    "restore-disk" [target] => RestoreDisk(target),
}

#[derive(Default)]
struct DiskRestore {
    /// A restored node's last entry before the restore. It counts as wiped until it has that again.
    lost_until: PerNode<Option<u64>>,
}

struct Backup {
    node: usize,
    segments: Segments,
    index: Index,
    term: u64,
    members: Members,
}

impl Workload for DiskRestore {
    fn strike(&mut self, env: &mut Env<'_>, fault: &Fault) -> Verdict {
        let Some(RestoreFault::RestoreDisk(target)) = fault.what.downcast() else {
            return Ok(());
        };
        let node = env.resolve(target);
        let member = &env.nodes[node];
        if let Some((term, leader)) = env.oracles.elections.last()
            && leader != node
            && member.process.serves
            && !member.disk.segments.is_harmed()
        {
            let backup = Backup {
                node,
                segments: member.disk.segments.clone(),
                index: member.disk.index.clone(),
                term,
                members: env.oracles.members.of(node).clone(),
            };
            env.when_over(fault, |this: &mut Self, env| this.restore(env, backup));
        }
        Ok(())
    }

    fn on_status(&mut self, env: &mut Env<'_>, node: usize, status: &Status) -> Verdict {
        if self.lost_until[node].is_some_and(|last| status.applied >= last) {
            self.lost_until[node] = None;
            env.nodes[node].wiped = false;
        }
        Ok(())
    }
}

impl DiskRestore {
    fn restore(&mut self, env: &mut Env<'_>, backup: Backup) -> Verdict {
        if env.timeline.is_healed() {
            return Ok(());
        }
        if !is_survivable(env, &backup) {
            env.after(RETRY_US, |this: &mut Self, env| this.restore(env, backup));
            return Ok(());
        }
        let node = backup.node;
        self.lost_until[node] = Some(env.oracles.last_written(node));
        env.probes.hit("disk_restored");
        env.defer(move |env| {
            process::stop(env, node)?;
            process::erase(env, node)?;
            let member = &mut env.nodes[node];
            member.is_absent = false;
            member.disk.segments = backup.segments;
            member.disk.index = backup.index;
            member.disk.stop();
            member.disk.sync_all();
            process::start(env, node)
        });
        Ok(())
    }
}

/// A restored node votes until it detects the loss, so no election may depend on what it forgets.
fn is_survivable(env: &Env<'_>, backup: &Backup) -> bool {
    env.stream.id == StreamId::DEFAULT
        && env.is_responsive(backup.node)
        && !env.stream.is_changing_members
        && *env.oracles.members.last() == backup.members
        && may_lose_data(env.nodes, env.oracles, backup.node)
        && env.oracles.is_log_on_all_voters(backup.node, backup.term)
}

fn profile(schedule: &mut Schedule, rng: &mut Rng) {
    schedule.nodes = rng.range(3, 5);
    schedule.repeat(rng, 4_000, |rng, at_ms| {
        let what = What::of_workload(RestoreFault::RestoreDisk(Target::Follower));
        vec![Fault::new(at_ms, rng.range(100, 3_000), what)]
    });
}
