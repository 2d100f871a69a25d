//! Simulates mixed-version clusters, in which each node is restarted with a different binary.

use kingbus_base::types::NodeId;
use kingbus_base::version::Version;
use kingbus_sim::oracles::may_run;
use kingbus_sim::schedule::IndexLoss;

use crate::world::{RunEvent, World};

impl World {
    /// Whether a node may run a binary whose highest supported version is `version`.
    pub fn may_run(&self, node: usize, version: Version) -> bool {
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

    /// Upgrades all nodes to the same binary when the faults end.
    pub fn end_upgrade(&mut self) {
        for node in 0..self.hosts.len() {
            let host = &mut self.hosts[node];
            let was = std::mem::replace(&mut host.supported_version, Version::LAST);
            if was != Version::LAST && host.inbox.is_some() {
                self.process_dies(node, IndexLoss::AllKept);
                self.tell(RunEvent::Start { node, after_ms: 1 });
            }
        }
    }
}
