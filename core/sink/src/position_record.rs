//! Encodes the position that an exactly-once sink commits in each Kafka transaction, and recovers from it.
//!
//! The Raft log stores the position about once a second, so Kafka is usually ahead. After fencing, the last
//! record in the position topic says by how much.

use bytes::Bytes;
use kingbus_api::stream_position::StreamPosition;
use kingbus_log::state::delivery::{CommitId, DeliveryChange};
use serde::{Deserialize, Serialize};

use crate::lease::Acknowledged;
use crate::worker::Assignment;

/// Later versions must be able to read it.
#[derive(Serialize, Deserialize)]
struct PositionRecord {
    commit: CommitId,
    position: String,
    /// Only those of this transaction. It does not start until all earlier ones are stored.
    changes: Vec<DeliveryChange>,
}

pub(crate) enum Recovery {
    /// Nothing has committed after the known transaction.
    Current,
    Ahead(Acknowledged),
    /// The topic no longer says what has committed.
    Lost,
}

pub(crate) fn encode(commit: CommitId, reached: Acknowledged) -> Bytes {
    let record = PositionRecord {
        commit,
        position: reached.position.to_string(),
        changes: reached.changes,
    };
    serde_json::to_vec(&record).expect("it has no maps").into()
}

/// Compares the last committed record with the last transaction that is known to have committed.
pub(crate) fn recover(stored: &Assignment, known: CommitId, last: Option<&[u8]>) -> Recovery {
    let Ok(record) = last
        .map(serde_json::from_slice::<PositionRecord>)
        .transpose()
    else {
        return Recovery::Lost;
    };
    let record = record.filter(|record| record.commit >= known);
    match record {
        None if known.number == 0 => Recovery::Current,
        Some(record) if record.commit == known => Recovery::Current,
        Some(record) if record.commit.sequence == known.sequence => record.adopt(stored),
        // A record of a later epoch means that a forced recovery has truncated the Raft log.
        Some(_) | None => Recovery::Lost,
    }
}

impl PositionRecord {
    fn adopt(self, stored: &Assignment) -> Recovery {
        let Some(mut position) = StreamPosition::of_stream(&self.position) else {
            return Recovery::Lost;
        };
        let mut changes = self.changes;
        let in_doubt = stored.delivery.in_doubt;
        if in_doubt.is_some_and(|in_doubt| in_doubt.is_renumbered) {
            position.lines = 0;
        }
        // A read that is stored after those marks would repair them, although it started before.
        if in_doubt.is_some_and(|in_doubt| in_doubt.has_later_marks) {
            for change in &mut changes {
                if let DeliveryChange::StartRead { .. } = change {
                    *change = DeliveryChange::AbandonReads;
                }
            }
        }
        Recovery::Ahead(Acknowledged { position, changes })
    }
}
