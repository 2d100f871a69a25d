//! Simulates an operator who transfers leadership.

use kingbus_node::io::Input;

use super::{Event, World};
use crate::engine::trace::Note;
use crate::models::operator::transfer_leadership;
use crate::oracles::{Violation, check_leadership_transferred};

/// How long a node is down if the operator restarts it after the transfer.
const RESTART_US: u64 = 1_000_000;

impl World {
    pub(super) fn request_leadership_transfer(&mut self) -> Result<(), Violation> {
        let leader = self.oracles.elections.leader();
        let Some(node) = leader.filter(|node| self.hosts[*node].paused == 0) else {
            return Ok(());
        };
        let life = self.hosts[node].life;
        self.input(node, life, Input::Admin(transfer_leadership()))
    }

    pub(super) fn leadership_transfer_answered(
        &mut self,
        node: usize,
        done: bool,
    ) -> Result<(), Violation> {
        self.note(Note::TransferLeadership {
            node: node as u64 + 1,
            done,
        });
        if done {
            self.probes.hit("handed_over");
            check_leadership_transferred(node, &self.oracles.elections)?;
            if self.schedule.settings.stops_nodes > 0 && !self.timeline.is_healed() {
                self.probes.hit("former_leader_stopped");
                self.stop(node);
                self.after(RESTART_US, Event::Start { node });
            }
        }
        Ok(())
    }
}
