//! Defines what a sink sends at once, and how that can fail.

use bytes::Bytes;

use crate::Record;

/// A webhook's request, or as many Kafka requests as it takes.
#[derive(Clone, Debug)]
pub struct Batch {
    /// Within an epoch, only a retry of the same records has the same number.
    pub number: u64,
    pub records: Vec<Record>,
    /// Whether it is a Kafka transaction, of the producer that has last fenced.
    pub is_transaction: bool,
    /// For the position topic, in the same transaction.
    pub position_record: Option<Bytes>,
    /// Whether it passes through the [comparison](crate::comparison) that was last loaded. Otherwise, that
    /// one is over.
    pub is_compared: bool,
}

/// The result of a batch. An error has the number of records before the first one that failed. Those
/// are acknowledged, unless the batch is a transaction.
pub type Outcome = Result<(), (usize, Failure)>;

#[derive(Clone, Debug)]
pub enum Failure {
    Transient {
        text: String,
        retry_after_ms: u64,
    },
    /// The destination may need a smaller batch.
    TimedOut {
        text: String,
        retry_after_ms: u64,
    },
    /// A webhook has failed without saying why. One record may be the cause, or an outage.
    Unexplained {
        text: String,
        retry_after_ms: u64,
    },
    /// The destination will never accept some record of the batch.
    Rejected(String),
    /// This topic is compacted, so it accepts no record without a key.
    NeedsKey(String),
    /// Nothing can be sent from this record on until an operator acts. It is never skipped.
    Fatal(String),
}

impl Failure {
    pub fn transient(text: impl Into<String>) -> Failure {
        Failure::Transient {
            text: text.into(),
            retry_after_ms: 0,
        }
    }

    pub fn into_text(self) -> String {
        match self {
            Failure::Transient { text, .. }
            | Failure::TimedOut { text, .. }
            | Failure::Unexplained { text, .. }
            | Failure::Rejected(text)
            | Failure::Fatal(text) => text,
            Failure::NeedsKey(topic) => format!("topic {topic} accepts no record without a key"),
        }
    }

    /// Judges a webhook's response. Only a status that blames the body rejects it.
    pub fn of_status(status: u16, reason: &str, retry_after_ms: u64) -> Option<Failure> {
        let mut text = format!("HTTP status {status}");
        if !reason.is_empty() {
            text += &format!(" ({reason})");
        }
        match status {
            200..300 => None,
            300..400 => Some(Failure::transient(text + "; redirects are not followed")),
            400 | 413 | 422 => Some(Failure::Rejected(text)),
            // This is how a web framework reports an unhandled exception.
            500 => Some(Failure::Unexplained {
                text,
                retry_after_ms,
            }),
            // Gateways also use 502 and 503 for a backend that took too long. 524 is Cloudflare's.
            408 | 502..=504 | 524 => Some(Failure::TimedOut {
                text,
                retry_after_ms,
            }),
            _ => Some(Failure::Transient {
                text,
                retry_after_ms,
            }),
        }
    }
}
