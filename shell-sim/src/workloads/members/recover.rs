//! Simulates `kingbus recover`: the operator abandons the cluster and forces a new one on a single node.

use kingbus_base::types::DiskId;
use kingbus_base::version::Version;
use kingbus_log::{NewCluster, Recovered};
use kingbus_node::force_new_cluster;
use kingbus_node::io::DiskEffect;

use super::Membership;
use crate::engine::shell::process;
use crate::engine::shell::recovery::read_log;
use crate::engine::{Env, shell};
use crate::oracles::{Verdict, Violation, a_survivor_forms_a_new_cluster};
use crate::schedule::{Change, IndexLoss, Target};

/// The share of recovery writes during which the machine crashes. The operator then reruns the
/// command.
const INTERRUPTED_PPM: u64 = 150_000;

/// Forces a new cluster on the first member, starting at `from`, that has all committed
/// entries. Spare nodes then join it.
pub(super) fn recover(env: &mut Env<'_>, from: usize) -> Verdict {
    let nodes = env.machines.len();
    let mut all = (from..from + nodes).map(|node| node % nodes);
    let Some(survivor) = all.find(|node| env.oracles.can_survive(*node)) else {
        return Ok(());
    };
    for node in 0..nodes {
        process::stop(env, node)?;
        env.nodes[node].supported_version = Version::LAST;
    }
    let joint = env.oracles.members.last().is_joint();
    env.probes.hit_if(joint, "recovered_inside_a_change");
    force(env, survivor, &NewCluster::default())?;
    env.probes.hit("recovered");
    env.call(|membership: &mut Membership, _| {
        membership.changes.forget();
        Ok(())
    })?;
    for node in 0..nodes {
        let is_new = !env.oracles.was_member(node) && !env.nodes[node].is_absent;
        env.nodes[node].is_absent = node != survivor && !is_new;
        if is_new {
            let target = Target::Node(node as u64 + 1);
            env.call(|membership: &mut Membership, env| {
                membership.queue_change(env, &[(Change::Add, target)]);
                membership.queue_change(env, &[(Change::Promote, target)]);
                Ok(())
            })?;
        }
        process::start(env, node)?;
    }
    Ok(())
}

/// Stops expecting a wiped node to rejoin, because its machine is lost.
pub(crate) fn forget_wipe(env: &mut Env<'_>) -> Verdict {
    env.call(|membership: &mut Membership, _| {
        membership.voters_before_wipe = None;
        Ok(())
    })
}

/// Reads the log of a stopped node, whose disk the operator has made readable.
pub(crate) fn read_stopped(env: &mut Env<'_>, node: usize) -> Result<Recovered, Violation> {
    env.nodes[node].armed.clear();
    env.nodes[node].disk.bad_reads = None;
    env.nodes[node].disk.segments.repair();
    Ok(read_log(env, node)?.expect("its disk is sound"))
}

/// Forces a new cluster on a stopped node, and repeats that after each interruption.
pub(crate) fn force(env: &mut Env<'_>, node: usize, new: &NewCluster) -> Verdict {
    while !write_new_cluster(env, node, new)? {
        env.probes.hit("recovery_interrupted");
    }
    Ok(())
}

/// Runs the recovery once. Returns whether it completed.
fn write_new_cluster(env: &mut Env<'_>, node: usize, new: &NewCluster) -> Result<bool, Violation> {
    let before = read_stopped(env, node)?;
    let member = &mut env.nodes[node];
    let founder = DiskId::of_random(member.rng.draw() as u32);
    let config = process::config(env, node);
    let effects = force_new_cluster(&config, &before, founder, new);
    env.oracles.members.may_found(founder);
    for effect in effects {
        let is_write = matches!(effect, DiskEffect::Write { .. });
        shell::disk::execute(env, env.process(node), effect)?;
        env.oracles.forces_new_cluster(node);
        let member = &mut env.nodes[node];
        member.process.last_seq = 0;
        if is_write && member.rng.chance(INTERRUPTED_PPM) {
            member.disk.crash(env.settings, IndexLoss::Suffix);
            return Ok(false);
        }
        member.disk.stop();
        member.disk.sync_all();
        env.oracles.logs.synced(node, u64::MAX);
    }
    let after = read_log(env, node)?.expect("its disk is sound");
    a_survivor_forms_a_new_cluster(node, &new.learners, &before, &after)?;
    env.oracles.leads(node, after.hard.term)?;
    Ok(true)
}
