//! Guarantee 6: kingbus leaves other channels alone, and changes nothing on a member of a group.

use super::{Change, World, name};
use crate::failover::world::{FOREIGN_CHANNEL, KINGBUS};

impl World {
    pub(super) fn only_our_channel_changes(&mut self, server: usize, user: &str, change: &Change) {
        let is_foreign = matches!(change, Change::Channel(name) if name == FOREIGN_CHANNEL);
        if user == KINGBUS && (is_foreign || self.plan.is_group) {
            self.fail(
                "only_our_channel_changes",
                format!("kingbus changes {change:?} on {}", name(server)),
            );
        }
    }
}
