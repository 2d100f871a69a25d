//! Decides when a node's panics raise an alert.

use kingbus_base::types::Tick;
use serde::Serialize;

use crate::state::NodeState;

/// This many panics raise the alert.
const REPEATED_MIN: u64 = 3;

/// The count is reset after this long without a panic.
const QUIET_MS: u64 = 600_000;

#[derive(Debug, Default, Serialize)]
pub(crate) struct Panics {
    /// Since the process started.
    total: u64,
    /// Since the last quiet period.
    recent: u64,
    last_at: Tick,
}

impl Panics {
    pub(crate) fn record(&mut self, node: &NodeState, total: u64) {
        if total <= self.total {
            return;
        }
        self.recent = self.recent(node) + total - self.total;
        self.total = total;
        self.last_at = node.now;
    }

    pub(crate) fn alert_text(&self, node: &NodeState) -> Option<String> {
        let count = self.recent(node);
        (count >= REPEATED_MIN).then(|| {
            format!(
                "Tasks on node {} have panicked {count} times",
                node.config.id
            )
        })
    }

    fn recent(&self, node: &NodeState) -> u64 {
        if node.ms_since(self.last_at) > QUIET_MS {
            0
        } else {
            self.recent
        }
    }
}
