//! Sends records in order, one batch at a time, and decides what follows a failure.

use std::sync::Arc;

use kingbus_base::backoff::Backoff;
use serde_json::json;

use crate::records::{Record, Route};

/// No more records are taken from the stream at this size.
const BYTES_MAX: usize = 512 << 10;

const BACKOFF: Backoff = Backoff::new(250, 15_000);
const RETRY_AFTER_MS_MAX: u64 = 3_600_000;

/// A dead letter includes a value up to this length.
const DEAD_VALUE_BYTES_MAX: usize = 16 << 10;

/// An alert shows this much of a key.
const KEY_CHARS_MAX: usize = 200;

/// The result of a batch. An error has the number of records before the first one that failed.
pub type Outcome = Result<(), (usize, Failure)>;

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Failure {
    Transient {
        text: String,
        retry_after_ms: u64,
    },
    /// The destination will never accept some record of the batch.
    Rejected(String),
}

#[derive(Debug, PartialEq, Eq)]
pub enum Next {
    Send,
    Retry {
        error: String,
        after_ms: u64,
    },
    /// A record has been replaced by its dead letter, for this reason.
    DeadLetter(String),
    Stop(String),
}

#[derive(Debug)]
pub struct Outbox {
    sink: String,
    dead_letter_topic: Option<String>,
    records: Vec<Record>,
    acknowledged: usize,
    bytes: usize,
    /// After a rejection, batches grow from a single record, to find the one at fault.
    batch_max: usize,
    backoff_ms: u64,
}

impl Failure {
    pub fn transient(text: impl Into<String>) -> Failure {
        Failure::Transient {
            text: text.into(),
            retry_after_ms: 0,
        }
    }

    /// Judges a webhook's response. Only a status that blames the body rejects it.
    pub fn of_status(status: u16, retry_after_ms: u64) -> Option<Failure> {
        let text = format!("HTTP status {status}");
        match status {
            200..300 => None,
            300..400 => Some(Failure::transient(text + "; redirects are not followed")),
            400 | 413 | 422 => Some(Failure::Rejected(text)),
            _ => Some(Failure::Transient {
                text,
                retry_after_ms,
            }),
        }
    }
}

impl Outbox {
    pub fn new(sink: &str, dead_letter_topic: Option<String>) -> Outbox {
        Outbox {
            sink: sink.to_owned(),
            dead_letter_topic,
            records: Vec::new(),
            acknowledged: 0,
            bytes: 0,
            batch_max: usize::MAX,
            backoff_ms: 0,
        }
    }

    pub fn push(&mut self, record: Record) {
        self.bytes += size_of::<Record>() + record.key.len() + record.value.len();
        self.records.push(record);
    }

    pub fn is_full(&self) -> bool {
        self.bytes >= BYTES_MAX
    }

    pub fn bytes(&self) -> usize {
        self.bytes
    }

    /// Returns the records to send. None are left once all have been acknowledged.
    pub fn batch(&self) -> &[Record] {
        let rest = &self.records[self.acknowledged..];
        &rest[..rest.len().min(self.batch_max)]
    }

    /// Takes the result of that batch. All records after a failed one are sent again, which keeps the last
    /// value of each key the newest.
    pub fn finish(&mut self, outcome: Outcome) -> Next {
        let len = self.batch().len();
        let Err((succeeded, failure)) = outcome else {
            (self.acknowledged, self.backoff_ms) = (self.acknowledged + len, 0);
            self.batch_max = self.batch_max.saturating_mul(2);
            if self.acknowledged == self.records.len() {
                self.records.clear();
                (self.acknowledged, self.bytes) = (0, 0);
            }
            return Next::Send;
        };
        self.acknowledged += succeeded;
        match failure {
            Failure::Transient {
                text,
                retry_after_ms,
            } => {
                self.backoff_ms = BACKOFF.next_ms(self.backoff_ms);
                Next::Retry {
                    error: text,
                    after_ms: retry_after_ms.clamp(self.backoff_ms, RETRY_AFTER_MS_MAX),
                }
            }
            Failure::Rejected(_) if len > 1 => {
                self.batch_max = 1;
                Next::Send
            }
            Failure::Rejected(cause) => self.reject(&cause),
        }
    }

    fn reject(&mut self, cause: &str) -> Next {
        let record = &mut self.records[self.acknowledged];
        let (Record { id, route, .. }, key) = (&*record, record.key_text());
        let text = format!(
            "the destination rejected record {id} of {} with the key {key:.KEY_CHARS_MAX$}: {cause}",
            route.table
        );
        let Some(topic) = self
            .dead_letter_topic
            .clone()
            .filter(|topic| *topic != route.topic)
        else {
            let sink = &self.sink;
            let settings = if route.topic.is_empty() {
                ""
            } else {
                ", or set --max-record-size or --dead-letter-topic"
            };
            let skip = record.position().map(|after| {
                format!(". To skip it, run `kingbus sink reset {sink} --after {after}`")
            });
            return Next::Stop(format!(
                "{text}. Make the destination accept it{settings}{}",
                skip.unwrap_or_default()
            ));
        };
        let value = (record.value.len() <= DEAD_VALUE_BYTES_MAX)
            .then(|| String::from_utf8_lossy(&record.value));
        let letter = json!({
            "id": id, "table": route.table, "topic": route.topic, "key": key, "error": cause, "value": value,
        });
        record.route = Arc::new(Route {
            topic,
            table: route.table.clone(),
            is_ddl: false,
        });
        record.value = letter.to_string().into_bytes();
        Next::DeadLetter(text)
    }
}
