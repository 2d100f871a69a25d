//! Simulates `kingbus recover`: the operator abandons the cluster and forces a new one on a single
//! node.

use kingbus_base::types::DiskId;
use kingbus_base::version::Version;
use kingbus_node::force_new_cluster;
use kingbus_node::io::DiskEffect;

use super::World;
use crate::oracles::{Violation, a_survivor_forms_a_new_cluster};
use crate::schedule::{Change, IndexLoss, Target};

/// The share of recovery writes during which the machine crashes. The operator then reruns the
/// command.
const INTERRUPTED_PPM: u64 = 150_000;

impl World {
    /// Forces a new cluster on the first member, starting at `from`, that has all committed
    /// entries. Spare nodes then join it.
    pub(super) fn recover(&mut self, from: usize) -> Result<(), Violation> {
        let nodes = self.hosts.len();
        let mut all = (from..from + nodes).map(|node| node % nodes);
        let Some(survivor) = all.find(|node| self.oracles.can_survive(*node)) else {
            return Ok(());
        };
        for node in 0..nodes {
            self.stop(node);
            self.hosts[node].supported_version = Version::LAST;
        }
        self.hosts[survivor].armed.clear();
        self.hosts[survivor].disk.bad_reads = None;
        self.hosts[survivor].disk.segments.repair();
        let joint = self.oracles.members.last().is_joint();
        self.probes.hit_if(joint, "recovered_inside_a_change");
        while !self.write_new_cluster(survivor)? {
            self.probes.hit("recovery_interrupted");
        }
        self.probes.hit("recovered");
        self.member_changes.forget();
        for node in 0..nodes {
            let is_new = !self.oracles.was_member(node) && !self.hosts[node].is_absent;
            self.hosts[node].is_absent = node != survivor && !is_new;
            if is_new {
                let target = Target::Node(node as u64 + 1);
                self.queue_member_change(&[(Change::Add, target)]);
                self.queue_member_change(&[(Change::Promote, target)]);
            }
            self.start(node)?;
        }
        Ok(())
    }

    /// Runs the recovery once. Returns whether it completed.
    fn write_new_cluster(&mut self, node: usize) -> Result<bool, Violation> {
        let before = self.read_log(node)?.expect("its disk is sound");
        let host = &mut self.hosts[node];
        let founder = DiskId::of_random(host.rng.draw() as u32);
        let config = self.schedule.config(node, host.life);
        let effects = force_new_cluster(&config, &before, founder);
        self.oracles.members.may_found(founder);
        for effect in effects {
            let is_write = matches!(effect, DiskEffect::Write { .. });
            self.disk_effect(node, self.hosts[node].life, effect)?;
            self.oracles.forces_new_cluster(node);
            let host = &mut self.hosts[node];
            host.last_seq = 0;
            if is_write && host.rng.chance(INTERRUPTED_PPM) {
                host.disk.crash(&self.schedule.settings, IndexLoss::Suffix);
                return Ok(false);
            }
            host.disk.stop();
            host.disk.sync_all();
            self.oracles.logs.synced(node, u64::MAX);
        }
        let after = self.read_log(node)?.expect("its disk is sound");
        a_survivor_forms_a_new_cluster(node, &before, &after)?;
        self.oracles.leads(node, after.hard.term)?;
        Ok(true)
    }
}
