//! Simulates the operator's purge requests and the deletion of segments by nodes.

use kingbus_base::types::SegmentId;
use kingbus_node::io::Input;
use kingbus_sim::engine::trace::Note;
use kingbus_sim::models::operator;
use kingbus_sim::oracles::Violation;

use crate::world::World;

impl World {
    /// Requests a purge of everything before one of the source's last files.
    pub fn ask_purge(&self, keep: u64) {
        let Some(to) = self.oracles.history.files.newest(keep) else {
            return;
        };
        let Some(node) = self.oracles.elections.leader() else {
            return;
        };
        let host = &self.hosts[node];
        if let Some(inbox) = host.inbox.as_ref().filter(|_| host.paused == 0) {
            // If the node's queue is full, nothing is purged.
            let _ = inbox.try_send(Input::Admin(operator::purge(to, 0)));
        }
    }

    /// Deletes a node's segments before `before`.
    pub fn delete(&mut self, node: usize, before: SegmentId) -> Result<(), Violation> {
        let disk = &mut self.hosts[node].disk;
        self.oracles.forgets(node, before, disk)?;
        disk.forget(before);
        self.note(Note::Deleted {
            node: node as u64 + 1,
            before: before.0,
        });
        Ok(())
    }
}
