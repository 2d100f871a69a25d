//! Classifies Kafka's errors, and finds the record to blame for a failed batch.

use crate::{Batch, Failure, Record, TopicRole};

/// The negative codes are librdkafka's own, and the others are the protocol's.
const CLASSES: [(i32, &str, ErrorClass); 18] = [
    (-195, "BrokerTransportFailure", ErrorClass::Unreachable),
    (-192, "MessageTimedOut", ErrorClass::Expired),
    (-187, "AllBrokersDown", ErrorClass::Unreachable),
    (-185, "OperationTimedOut", ErrorClass::Unreachable),
    (-172, "State", ErrorClass::Consequence),
    (-166, "TimedOutQueue", ErrorClass::Unreachable),
    (-152, "PurgeQueue", ErrorClass::Consequence),
    (-151, "PurgeInflight", ErrorClass::Consequence),
    (-150, "Fatal", ErrorClass::Consequence),
    (-144, "Fenced", ErrorClass::Fenced),
    (-138, "InvalidDifferentRecord", ErrorClass::Invalid),
    (2, "InvalidMessage", ErrorClass::Invalid),
    (10, "MessageSizeTooLarge", ErrorClass::Rejected),
    (17, "InvalidTopic", ErrorClass::Rejected),
    (18, "MessageBatchTooLarge", ErrorClass::Rejected),
    (45, "OutOfOrderSequenceNumber", ErrorClass::Consequence),
    (47, "InvalidProducerEpoch", ErrorClass::Fenced),
    (87, "InvalidRecord", ErrorClass::Invalid),
];

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ErrorClass {
    /// The broker will never accept some record of the request.
    Rejected,
    /// The same, because of the record's form. That is how a compacted topic rejects one without a key.
    Invalid,
    /// No broker has responded.
    Unreachable,
    /// A record has waited too long, because no broker responds or because the batch is too large.
    Expired,
    /// The broker also fences a producer whose transaction has timed out.
    Fenced,
    /// A record has failed only because something else did.
    Consequence,
    Other,
}

/// What is known about the failed records of a batch. `E` describes an error.
#[derive(Clone, Debug)]
pub struct FailedRecords<E> {
    /// The index of the first one.
    first: usize,
    /// The index of the first one that is not a mere consequence, if there is one.
    pub culprit: usize,
    pub class: ErrorClass,
    pub error: E,
}

impl ErrorClass {
    pub fn of(code: i32) -> ErrorClass {
        let known = CLASSES.iter().find(|(known, ..)| *known == code);
        known.map_or(ErrorClass::Other, |(.., class)| *class)
    }

    /// Returns the codes that have a class, with their names in the `rdkafka` crate.
    pub fn codes() -> impl Iterator<Item = (i32, &'static str)> {
        CLASSES.into_iter().map(|(code, name, _)| (code, name))
    }

    /// Whether an earlier error of a connection may explain it.
    pub fn is_unanswered(self) -> bool {
        matches!(self, ErrorClass::Unreachable | ErrorClass::Expired)
    }

    pub fn failure(self, text: String) -> Failure {
        match self {
            ErrorClass::Rejected | ErrorClass::Invalid => Failure::Rejected(text),
            ErrorClass::Expired | ErrorClass::Fenced => Failure::TimedOut {
                text,
                retry_after_ms: 0,
            },
            ErrorClass::Unreachable | ErrorClass::Consequence | ErrorClass::Other => {
                Failure::transient(text)
            }
        }
    }
}

impl<E> FailedRecords<E> {
    pub fn new(index: usize, class: ErrorClass, error: E) -> FailedRecords<E> {
        FailedRecords {
            first: index,
            culprit: index,
            class,
            error,
        }
    }

    /// Delivery reports arrive in any order.
    pub fn merge(self, other: FailedRecords<E>) -> FailedRecords<E> {
        let first = self.first.min(other.first);
        let rank = |failed: &Self| (failed.class == ErrorClass::Consequence, failed.culprit);
        let cause = std::cmp::min_by_key(self, other, rank);
        FailedRecords { first, ..cause }
    }

    /// Returns the batch's [`Outcome`](crate::Outcome). Outside a transaction, the records before its index
    /// count as acknowledged, so that cannot be the culprit's.
    pub fn outcome(&self, batch: &Batch, failure: Failure) -> (usize, Failure) {
        let index = if batch.is_transaction {
            self.culprit
        } else {
            self.first
        };
        let topic = batch.records.get(self.culprit).map(|one| &one.route.topic);
        let lacks_key = |one: &&Record| {
            Some(&one.route.topic) == topic
                && one.topic_role() == TopicRole::KeylessTable
                && one.key.is_empty()
        };
        match (self.class, batch.records.iter().find(lacks_key)) {
            (ErrorClass::Consequence, _) => (0, Failure::transient(failure.into_text())),
            (ErrorClass::Invalid, Some(row)) => (index, Failure::NeedsKey(row.route.topic.clone())),
            _ => (index, failure),
        }
    }
}

#[test]
fn purged_record_is_neither_blamed_nor_acknowledged() {
    let purged = FailedRecords::new(3, ErrorClass::of(-152), ());
    let [too_large, later] = [5, 7].map(|index| FailedRecords::new(index, ErrorClass::of(10), ()));
    let outcome = |failed: &FailedRecords<()>, is_transaction| {
        let batch = Batch {
            number: 1,
            records: Vec::new(),
            is_transaction,
            position_record: None,
            is_compared: false,
        };
        failed.outcome(&batch, Failure::Rejected(String::new()))
    };
    assert!(matches!(
        outcome(&purged, false),
        (0, Failure::Transient { .. })
    ));
    let all = later.merge(purged).merge(too_large);
    assert!(matches!(outcome(&all, true), (5, Failure::Rejected(_))));
    assert!(matches!(outcome(&all, false), (3, Failure::Rejected(_))));
}
