//! Simulates the operator's membership changes.

use std::time::Duration;

use kingbus_log::state::index::{Content, Row};
use kingbus_node::io::Input;
use kingbus_sim::engine::trace::Note;
use kingbus_sim::oracles::{Violation, members_text};
use kingbus_sim::schedule::{Change, Target};
use madsim::time::sleep;

use crate::world::{Shared, World};

/// Delay between two attempts.
const PAUSE: Duration = Duration::from_millis(200);

/// Retries the pending changes until the run ends.
pub async fn change(shared: Shared) {
    loop {
        sleep(PAUSE).await;
        shared.lock().try_member_change();
    }
}

impl World {
    /// Queues another membership change.
    pub fn queue_member_change(&mut self, changes: &[(Change, Target)]) {
        let resolved = changes.iter().map(|(change, target)| {
            let node = self.resolve(*target);
            (*change, node)
        });
        let resolved: Vec<_> = resolved.collect();
        self.member_changes
            .queue_member_change(resolved.into_iter());
    }

    fn try_member_change(&mut self) {
        let runs = |node: usize, life| self.hosts[node].is(life);
        let Some(ask) = self.member_changes.next(runs) else {
            return;
        };
        let node = self.oracles.elections.leader().unwrap_or(0);
        let host = &self.hosts[node];
        let Some(inbox) = host.inbox.as_ref().filter(|_| host.paused == 0) else {
            return;
        };
        // If the node's queue is full, the request is retried.
        if inbox.try_send(Input::Admin(ask)).is_ok() {
            self.member_changes.asked(node, host.life);
        }
    }

    /// Tracks the membership when a node applies an entry.
    pub fn members_applied(&mut self, node: usize, row: &Row) -> Result<(), Violation> {
        let body = match row.content {
            Content::Members => Some(self.hosts[node].disk.row_body(row)),
            Content::Empty | Content::Command | Content::Chunk(_) => None,
        };
        let first = self
            .oracles
            .members
            .applied(node, row.index, body.as_deref())?;
        if let Some(after) = first {
            let text = members_text(after);
            let index = row.index.0;
            self.note(Note::Members { index, text });
        }
        Ok(())
    }
}
