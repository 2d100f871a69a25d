//! Simulates mixed-version clusters by restarting nodes with a different binary.

use kingbus_base::types::NodeId;
use kingbus_base::version::Version;

use super::World;
use crate::oracles::{Violation, may_run};
use crate::schedule::IndexLoss;

impl World {
    /// Whether a node may run a binary that supports versions up to `version`.
    pub(super) fn may_run(&self, node: usize, version: Version) -> bool {
        let members = self.oracles.members.last();
        let others = self.hosts.iter().enumerate();
        let others = others
            .filter(|(other, _)| *other != node && members.is_voter(NodeId(*other as u64 + 1)));
        let supported_version = self.hosts[node].supported_version;
        may_run(
            version,
            supported_version,
            others.map(|(_, host)| host.supported_version),
        )
    }

    pub(super) fn replace_binary(
        &mut self,
        fault: usize,
        node: usize,
        version: Version,
    ) -> Result<(), Violation> {
        let host = &mut self.hosts[node];
        self.probes
            .hit_if(version > host.supported_version, "program_exchanged");
        self.probes
            .hit_if(version < host.supported_version, "program_went_back");
        host.supported_version = version;
        let life = host.life;
        self.crash_planned(node, life, fault)
    }

    /// Upgrades all remaining nodes when the faults heal.
    pub(super) fn end_upgrade(&mut self) {
        for node in 0..self.hosts.len() {
            if self.hosts[node].supported_version == Version::LAST {
                continue;
            }
            self.hosts[node].supported_version = Version::LAST;
            if self.hosts[node].node.is_some() {
                self.take_down(node);
                let settings = &self.schedule.settings;
                self.hosts[node].disk.crash(settings, IndexLoss::AllKept);
                self.end_replicas_of(node);
            }
        }
    }
}
