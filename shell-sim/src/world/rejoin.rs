//! Simulates a wiped node that rejoins with a new node ID. Each ID has its own host, and one host
//! per machine is active at a time.

use kingbus_base::types::NodeId;

use super::World;
use crate::oracles::{Violation, only_an_empty_node_is_renumbered};

impl World {
    /// Returns the host with the ID in this node's configuration file, which identifies its
    /// machine.
    pub(super) fn machine_of(&self, node: usize) -> usize {
        node % self.schedule.rejoin_step() as usize
    }

    /// Returns the host that is currently active on a machine.
    pub(super) fn runs_as(&self, machine: usize) -> usize {
        let mut all = (machine..self.hosts.len()).step_by(self.schedule.rejoin_step() as usize);
        all.find(|node| !self.hosts[*node].is_absent)
            .unwrap_or(machine)
    }

    /// Deletes the log and restarts the node with this ID, as the shell does.
    pub(super) fn renumber(&mut self, node: usize, id: NodeId) -> Result<(), Violation> {
        let next = id.0 as usize - 1;
        let is_own = next < self.hosts.len() && self.machine_of(next) == self.machine_of(node);
        only_an_empty_node_is_renumbered(node, id, self.hosts[node].wiped && is_own)?;
        self.probes.hit("node_renumbered");
        let is_again = next >= 2 * self.schedule.rejoin_step() as usize;
        self.probes.hit_if(is_again, "node_renumbered_again");
        self.take_down(node);
        self.end_replicas_of(node);
        self.empty(node);
        self.hosts[node].is_absent = true;
        self.hosts[next].is_absent = false;
        self.start(next)
    }

    /// If rejoining is enabled, describes a node that has not rejoined or a voter count that
    /// differs from the initial one.
    pub(super) fn pending_rejoin(&self) -> Option<String> {
        if self.hosts.len() as u64 == self.schedule.nodes || self.oracles.history.is_first_version()
        {
            return None;
        }
        let (members, founders) = (self.oracles.members.last(), self.schedule.members());
        let mut ids = members.iter().map(|member| member.id);
        if let Some(id) = ids.find(|id| self.hosts[id.0 as usize - 1].given_up) {
            return Some(format!("node {id} has not rejoined"));
        }
        let (are, were) = (members.voters().count(), founders.voters().count());
        (are != were).then(|| format!("{are} nodes are voters, expected {were}"))
    }
}
