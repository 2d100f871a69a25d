//! Simulates an operator who transfers leadership.

use kingbus_core::node::io::Input;

use super::World;
use crate::operator::transfer_leadership;
use crate::oracles::{Violation, check_leadership_transferred};
use crate::trace::Note;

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
        }
        Ok(())
    }
}
