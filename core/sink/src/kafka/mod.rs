//! Decides in which order a Kafka producer delivers a batch, and what its errors mean.

mod errors;
mod pacing;

use bytes::Bytes;

pub use self::errors::{ErrorClass, FailedRecords};
pub use self::pacing::round_len;
use crate::{Batch, Outcome, Record};

/// It starts once the one before it has succeeded. After a failure, the producer aborts its transaction and
/// is replaced, because its sequence numbers have a gap and its requests may still arrive.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Step {
    Begin,
    /// Queue the records in [rounds](round_len), until one fails.
    Produce,
    /// Fail if the records are slow because a topic has been deleted. The library would wait until the
    /// transaction times out, and not name the topic.
    CheckTopics,
    /// Wait until each record has an offset.
    Flush,
    /// Send this position record, and wait for its offset. It goes last, so that not even a torn transaction
    /// commits a position without its records.
    WritePosition(Bytes),
    Commit,
}

impl Batch {
    pub fn steps(&self) -> Vec<Step> {
        if !self.is_transaction {
            assert!(
                self.position_record.is_none(),
                "a position needs a transaction"
            );
            return vec![Step::Produce, Step::Flush];
        }
        let mut steps = vec![Step::Begin, Step::Produce, Step::CheckTopics, Step::Flush];
        steps.extend(self.position_record.clone().map(Step::WritePosition));
        steps.push(Step::Commit);
        steps
    }

    /// Returns what to deliver, if anything, once a check has found the first record that is bound to fail.
    pub fn deliverable(&self, checked: &Outcome) -> Option<&[Record]> {
        match checked {
            Ok(()) => Some(&self.records),
            Err(_) if self.is_transaction => None,
            Err((failed, _)) => Some(&self.records[..*failed]),
        }
    }
}

#[test]
fn position_follows_the_acknowledged_records_and_commits_with_them() {
    let position = Bytes::from("position");
    let batch = Batch {
        number: 1,
        records: Vec::new(),
        is_transaction: true,
        position_record: Some(position.clone()),
        is_compared: false,
    };
    assert!(
        batch
            .steps()
            .ends_with(&[Step::Flush, Step::WritePosition(position), Step::Commit])
    );
    assert!(
        batch
            .deliverable(&Err((0, crate::Failure::transient(""))))
            .is_none()
    );
}
