//! Creates a new stream again if one of its founders has failed, since the first election needs them all.

use std::collections::BTreeMap;

use kingbus_base::types::StreamId;
use kingbus_log::state::streams::{Addresses, Stream, StreamChange};

use crate::view::View;

/// How long a new stream waits for a founder while a quorum of its nodes is ready.
const FOUNDER_WAIT_MS: u64 = 10_000;

#[derive(Debug, Default)]
pub(crate) struct Founding {
    blocked_since_ms: BTreeMap<StreamId, u64>,
}

impl Founding {
    /// Returns the changes for the streams that have waited too long.
    pub(crate) fn overdue(&mut self, view: &View) -> Vec<(StreamId, StreamChange)> {
        let before = std::mem::take(&mut self.blocked_since_ms);
        let mut changes = Vec::new();
        for (id, stream) in &view.registry().streams {
            let Some(founders) = new_founders(view, *id, stream) else {
                continue;
            };
            let since_ms = before.get(id).copied().unwrap_or(view.now_ms);
            self.blocked_since_ms.insert(*id, since_ms);
            if since_ms + FOUNDER_WAIT_MS <= view.now_ms {
                changes.push((*id, StreamChange::Recreate(founders)));
            }
        }
        changes
    }
}

/// Returns the nodes that run a new stream, if they are a quorum and a founder is not among them.
fn new_founders(view: &View, id: StreamId, stream: &Stream) -> Option<Addresses> {
    if !stream.is_new() || view.copies(id).any(|(_, copy)| copy.source.is_some()) {
        return None;
    }
    let mut ready = stream.placement.voters.clone();
    ready.retain(|member, _| view.copies(id).any(|(node, _)| node == *member));
    let is_blocked = stream.founders.keys().any(|id| !ready.contains_key(id));
    (is_blocked && 2 * ready.len() > stream.placement.voters.len()).then_some(ready)
}
