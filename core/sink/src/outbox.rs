//! Queues records in order with what may be stored after them, and sends one batch at a time.

use std::collections::VecDeque;

use kingbus_api::stream_position::Progress;
use kingbus_base::backoff::Backoff;
use kingbus_base::injected::{Bug, injected};
use kingbus_binlog::scn::Scn;
use kingbus_log::state::delivery::DeliveryChange;

use crate::Record;
use crate::batch_size::BatchSize;

const BATCH_BYTES_MAX: usize = 512 << 10;
/// The next batch is collected while one is in flight.
const BYTES_MAX: usize = 2 * BATCH_BYTES_MAX;
/// The estimated memory of a [`DeliveryChange`].
const CHANGE_BYTES: usize = 256;
const BACKOFF: Backoff = Backoff::new(250, 15_000);
const RETRY_AFTER_MS_MAX: u64 = 3_600_000;

#[derive(Clone, Debug)]
pub struct Batch {
    /// Within an epoch, only a retry of the same records has the same number.
    pub number: u64,
    pub records: Vec<Record>,
}

/// The result of a batch. An error has the number of records before the first one that failed.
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
    /// The destination will never accept some record of the batch.
    Rejected(String),
}

/// What follows a batch.
pub(crate) enum Next {
    Send,
    /// It is retried after a pause, because of this error.
    Retry(String),
    /// This record was rejected on its own, and has been removed from the outbox.
    Rejected(Record, String),
}

/// What may be stored once all earlier records are acknowledged. It is stored in one step.
#[derive(Debug)]
pub(crate) struct Advance {
    pub(crate) scn: Scn,
    pub(crate) lines: u64,
    /// Set if it has changed.
    pub(crate) progress: Option<Box<Progress>>,
    pub(crate) changes: Vec<DeliveryChange>,
}

#[derive(Debug)]
pub(crate) struct Outbox {
    records: VecDeque<Record>,
    /// Each with the number of records before it, including those that are done.
    advances: VecDeque<(u64, Advance)>,
    records_done: u64,
    bytes: usize,
    size: BatchSize,
    batch_number: u64,
    /// The length of the batch that is in flight or will be repeated, or 0.
    batch_len: usize,
    sent_ms: u64,
    backoff_ms: u64,
    retry_ms: u64,
}

impl Failure {
    pub fn transient(text: impl Into<String>) -> Failure {
        Failure::Transient {
            text: text.into(),
            retry_after_ms: 0,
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

impl Outbox {
    pub(crate) fn new(batch_records_max: usize) -> Outbox {
        Outbox {
            records: VecDeque::new(),
            advances: VecDeque::new(),
            records_done: 0,
            bytes: 0,
            size: BatchSize::new(batch_records_max),
            batch_number: 0,
            batch_len: 0,
            sent_ms: 0,
            backoff_ms: 0,
            retry_ms: 0,
        }
    }

    pub(crate) fn push(&mut self, record: Record) {
        self.bytes += record.bytes();
        self.records.push_back(record);
    }

    /// Puts a record in the place of the one that has just been rejected.
    pub(crate) fn replace_rejected(&mut self, record: Record) {
        self.bytes += record.bytes();
        self.records_done -= 1;
        self.records.push_front(record);
    }

    pub(crate) fn push_advance(&mut self, mut advance: Advance) {
        let after = self.records_done + self.records.len() as u64;
        let is_superseded =
            |(at, last): &mut (u64, Advance)| *at == after && last.changes.is_empty();
        if let Some((_, last)) = self.advances.pop_back_if(is_superseded) {
            advance.progress = advance.progress.or(last.progress);
        }
        self.bytes += advance.changes.len() * CHANGE_BYTES;
        self.advances.push_back((after, advance));
    }

    /// Returns the next advance whose records are done.
    pub(crate) fn pop_advance(&mut self) -> Option<Advance> {
        let (_, advance) = self
            .advances
            .pop_front_if(|(after, _)| *after <= self.records_done)?;
        self.bytes -= advance.changes.len() * CHANGE_BYTES;
        Some(advance)
    }

    pub(crate) fn is_full(&self) -> bool {
        self.bytes >= BYTES_MAX
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.records.is_empty() && self.advances.is_empty()
    }

    pub(crate) fn is_retrying(&self) -> bool {
        self.backoff_ms > 0
    }

    /// Whether there are records to send now, or in flight.
    pub(crate) fn is_due(&self, now_ms: u64) -> bool {
        !self.records.is_empty() && now_ms >= self.retry_ms
    }

    pub(crate) fn start_batch(&mut self, now_ms: u64) -> Batch {
        if self.batch_len == 0 {
            let mut bytes = 0;
            for record in self.records.iter().take(self.size.limit()) {
                bytes += record.bytes();
                self.batch_len += 1;
                if bytes >= BATCH_BYTES_MAX {
                    break;
                }
            }
            self.batch_number += 1;
        }
        self.sent_ms = now_ms;
        Batch {
            number: self.batch_number,
            records: self.records.range(..self.batch_len).cloned().collect(),
        }
    }

    /// Takes the result of that batch, and returns how many records it has acknowledged. All records after a
    /// failed one are sent again, which keeps the last value of each key the newest.
    pub(crate) fn finish_batch(&mut self, outcome: Outcome, now_ms: u64) -> (usize, Next) {
        let len = std::mem::take(&mut self.batch_len);
        let elapsed_ms = now_ms - self.sent_ms;
        let Some((succeeded, failure)) =
            outcome.err().filter(|_| !injected(Bug::FailedRecordPassed))
        else {
            self.remove(len);
            self.size.succeeded(len, elapsed_ms);
            self.backoff_ms = 0;
            return (len, Next::Send);
        };
        assert!(succeeded < len, "a record of the batch has failed");
        self.remove(succeeded);
        let next = match failure {
            Failure::TimedOut {
                text,
                retry_after_ms,
            } if len > 1 => {
                self.size.timed_out(len, elapsed_ms);
                self.retry(text, retry_after_ms, now_ms)
            }
            Failure::TimedOut {
                text,
                retry_after_ms,
            }
            | Failure::Transient {
                text,
                retry_after_ms,
            } => {
                if succeeded == 0 {
                    self.batch_len = len;
                }
                self.retry(text, retry_after_ms, now_ms)
            }
            Failure::Rejected(_) if len > 1 => {
                self.size.rejected();
                Next::Send
            }
            Failure::Rejected(cause) => {
                let record = self.records[0].clone();
                self.remove(1);
                self.backoff_ms = 0;
                Next::Rejected(record, cause)
            }
        };
        (succeeded, next)
    }

    fn retry(&mut self, error: String, retry_after_ms: u64, now_ms: u64) -> Next {
        self.backoff_ms = BACKOFF.next_ms(self.backoff_ms);
        self.retry_ms = now_ms + retry_after_ms.clamp(self.backoff_ms, RETRY_AFTER_MS_MAX);
        Next::Retry(error)
    }

    fn remove(&mut self, count: usize) {
        self.bytes -= self
            .records
            .drain(..count)
            .map(|record| record.bytes())
            .sum::<usize>();
        self.records_done += count as u64;
    }
}
