//! Queues records in order with what may be stored after them, and sends one batch at a time.

use std::collections::VecDeque;

use kingbus_api::stream_position::Progress;
use kingbus_base::backoff::Backoff;
use kingbus_base::injected::{Bug, injected};
use kingbus_binlog::scn::Scn;
use kingbus_log::state::delivery::DeliveryChange;

use crate::batch_size::BatchSize;
use crate::lease::CHANGES_MAX;
use crate::{Batch, Config, Failure, Guarantee, Outcome, Record, RecordKind};

/// For a webhook, and the least for Kafka.
const BATCH_BYTES_MAX: usize = 512 << 10;
/// A Kafka transaction waits for several round trips, however large it is.
const KAFKA_BATCH_BYTES_MAX: usize = 16 << 20;
/// A node's Kafka sinks share this, because an outage fills all their queues at once.
const KAFKA_BATCHES_BYTES_MAX: usize = 64 << 20;
/// A comparison removes most rows from a batch, so a larger one would only take memory.
const COMPARED_BATCH_BYTES_MAX: usize = 2 << 20;
/// The estimated memory of a Kafka record besides its content.
const KAFKA_RECORD_BYTES: usize = 256;
/// The estimated memory of a [`DeliveryChange`].
const CHANGE_BYTES: usize = 256;
const BACKOFF: Backoff = Backoff::new(250, 15_000);
/// After this many failures in a row, a webhook's batch is split to find a record that always fails.
const FAILURES_BEFORE_SPLIT: u32 = 3;
const SPLIT_BACKOFF_MS_MAX: u64 = 500;
const RETRY_AFTER_MS_MAX: u64 = 3_600_000;

/// What follows a batch.
pub(crate) enum Next {
    Send,
    /// It is retried after a pause, because of this error.
    Retry(String),
    /// The same, and it has only this record, which keeps failing.
    RetrySuspect(Record, String),
    /// This record was rejected on its own, and has been removed from the queue.
    Rejected(Record, String),
    /// This topic's records without a key have to be withheld.
    NeedsKey(String),
    Stop(String),
}

/// What may be stored once all earlier records are acknowledged. It is stored in one step.
#[derive(Clone, Debug)]
pub(crate) struct Advance {
    pub(crate) scn: Scn,
    pub(crate) lines: u64,
    /// Whether it is between two transactions of the source, or two chunks of a snapshot.
    pub(crate) is_boundary: bool,
    /// Set if it has changed.
    pub(crate) progress: Option<Box<Progress>>,
    pub(crate) changes: Vec<DeliveryChange>,
}

#[derive(Debug)]
pub(crate) struct Queue {
    records: VecDeque<Record>,
    /// Each with the number of records before it, including those that are done.
    advances: VecDeque<(u64, Advance)>,
    records_done: u64,
    bytes: usize,
    size: BatchSize,
    /// What a batch may take of the node's memory.
    share_bytes: usize,
    is_compared: bool,
    is_kafka: bool,
    /// Whether batches end at boundaries, where size allows.
    keeps_transactions_whole: bool,
    /// The number of records before the last boundary.
    last_boundary: u64,
    /// Batches ignore boundaries up to here, to isolate a rejected record.
    split_until: u64,
    /// The records up to here were in a batch that kept failing.
    suspects_until: u64,
    /// The unexplained failures and timeouts since the last success.
    failures: u32,
    batch_number: u64,
    /// The length of the batch that is in flight or will be repeated, or 0.
    batch_len: usize,
    is_transaction: bool,
    sent_ms: u64,
    backoff_ms: u64,
    retry_ms: u64,
}

impl Queue {
    pub(crate) fn new(config: &Config) -> Queue {
        Queue {
            records: VecDeque::new(),
            advances: VecDeque::new(),
            records_done: 0,
            bytes: 0,
            size: BatchSize::new(config.policy.batch_records_max),
            share_bytes: BATCH_BYTES_MAX,
            is_compared: false,
            is_kafka: config.topics.is_some(),
            keeps_transactions_whole: config.policy.guarantee == Guarantee::ExactlyOnce,
            last_boundary: 0,
            split_until: 0,
            suspects_until: 0,
            failures: 0,
            batch_number: 0,
            batch_len: 0,
            is_transaction: false,
            sent_ms: 0,
            backoff_ms: 0,
            retry_ms: 0,
        }
    }

    pub(crate) fn share_memory(&mut self, kafka_sinks: usize) {
        if self.is_kafka {
            let share = KAFKA_BATCHES_BYTES_MAX / kafka_sinks.max(1);
            self.share_bytes = share.clamp(BATCH_BYTES_MAX, KAFKA_BATCH_BYTES_MAX);
        }
    }

    /// Says whether batches pass through a comparison.
    pub(crate) fn set_compared(&mut self, is_compared: bool) {
        self.is_compared = is_compared;
    }

    fn batch_bytes_max(&self) -> usize {
        if self.is_compared {
            return self.share_bytes.min(COMPARED_BATCH_BYTES_MAX);
        }
        self.share_bytes
    }

    pub(crate) fn push(&mut self, record: Record) {
        self.bytes += weight(&record, self.is_kafka);
        self.records.push_back(record);
    }

    /// Puts a record in the place of the one that has just been rejected.
    pub(crate) fn replace_rejected(&mut self, record: Record) {
        self.bytes += weight(&record, self.is_kafka);
        self.records_done -= 1;
        self.records.push_front(record);
    }

    pub(crate) fn push_advance(&mut self, mut advance: Advance) {
        let after = self.records_pushed();
        let is_superseded =
            |(at, last): &mut (u64, Advance)| *at == after && last.changes.is_empty();
        if let Some((_, last)) = self.advances.pop_back_if(is_superseded) {
            advance.progress = advance.progress.or(last.progress);
        }
        if advance.is_boundary {
            self.last_boundary = after;
        }
        advance.is_boundary = self.last_boundary == after;
        self.bytes += advance.changes.len() * CHANGE_BYTES;
        self.advances.push_back((after, advance));
    }

    /// Replaces each record for which `withhold` returns changes with those. They join the next advance.
    /// Returns the changes that no advance follows. No batch may be in flight.
    pub(crate) fn withhold(
        &mut self,
        withhold: impl Fn(&Record) -> Option<Vec<DeliveryChange>>,
    ) -> Vec<DeliveryChange> {
        assert_eq!(self.batch_len, 0);
        let mut records = std::mem::take(&mut self.records);
        let advances = std::mem::take(&mut self.advances);
        let mut passed = self.records_done;
        (self.bytes, self.split_until) = (0, 0);
        self.last_boundary = self.last_boundary.min(passed);
        let mut take = |queue: &mut Queue, count: usize| {
            let mut changes = Vec::new();
            for record in records.drain(..count.min(records.len())) {
                match withhold(&record) {
                    Some(more) => changes.extend(more),
                    None => queue.push(record),
                }
            }
            changes.dedup();
            changes
        };
        for (after, mut advance) in advances {
            let changes = take(self, after.saturating_sub(passed) as usize);
            passed = passed.max(after);
            advance.changes.splice(..0, changes);
            self.push_advance(advance);
        }
        take(self, usize::MAX)
    }

    /// Returns the next advance whose records are done.
    pub(crate) fn pop_advance(&mut self) -> Option<Advance> {
        let (_, advance) = self
            .advances
            .pop_front_if(|(after, _)| *after <= self.records_done)?;
        self.bytes -= advance.changes.len() * CHANGE_BYTES;
        Some(advance)
    }

    /// The next batch is collected while one is in flight.
    pub(crate) fn is_full(&self) -> bool {
        self.bytes >= 2 * self.batch_bytes_max()
    }

    /// Whether nothing can be sent or stored until the stream yields more.
    pub(crate) fn is_drained(&self) -> bool {
        !self.has_batch() && self.advances_within(0).next().is_none()
    }

    /// Keeps the reads that start in it from repairing a mark that is stored before them.
    pub(crate) fn abandon_reads(&mut self) {
        for change in self
            .advances
            .iter_mut()
            .flat_map(|(_, one)| &mut one.changes)
        {
            if let DeliveryChange::StartRead { tables, .. } = change {
                *change = DeliveryChange::RequestRepair(tables.clone());
            }
        }
    }

    pub(crate) fn records_done(&self) -> u64 {
        self.records_done
    }

    /// Includes those that are done.
    pub(crate) fn records_pushed(&self) -> u64 {
        self.records_done + self.records.len() as u64
    }

    pub(crate) fn starts_with_dead_letter(&self) -> bool {
        self.records
            .front()
            .is_some_and(|record| record.route.is_dead_letter)
    }

    pub(crate) fn is_retrying(&self) -> bool {
        self.backoff_ms > 0
    }

    /// Whether there are records to send now, or in flight.
    pub(crate) fn is_due(&self, now_ms: u64) -> bool {
        self.has_batch() && now_ms >= self.retry_ms
    }

    pub(crate) fn start_batch(&mut self, is_transaction: bool, now_ms: u64) -> Batch {
        if self.batch_len == 0 {
            self.batch_len = self.next_len();
            self.batch_number += 1;
        }
        self.is_transaction = is_transaction;
        self.sent_ms = now_ms;
        Batch {
            number: self.batch_number,
            records: self.records.range(..self.batch_len).cloned().collect(),
            is_transaction,
            position_record: None,
            is_compared: self.is_compared,
        }
    }

    /// Returns the advances that commit with that batch. Of those after its last record, the first is enough.
    pub(crate) fn batch_advances(&self) -> impl Iterator<Item = &Advance> {
        let inside = self.advances_within(self.batch_len - 1).count();
        let all = self.advances_within(self.batch_len).take(inside + 1);
        all.map(|(_, advance)| advance)
    }

    /// Takes the result of that batch, and returns how many records it has acknowledged. All records after a
    /// failed one are sent again, which keeps the last value of each key the newest.
    pub(crate) fn finish_batch(&mut self, outcome: Outcome, now_ms: u64) -> (usize, Next) {
        let len = std::mem::take(&mut self.batch_len);
        let elapsed_ms = now_ms - self.sent_ms;
        let Some((failed, failure)) = outcome.err().filter(|_| !injected(Bug::FailedRecordPassed))
        else {
            self.remove(len);
            self.size.succeeded(len, elapsed_ms);
            self.backoff_ms = 0;
            self.failures = 0;
            return (len, Next::Send);
        };
        assert!(failed < len, "a record of the batch has failed");
        let acknowledged = if self.is_transaction { 0 } else { failed };
        self.remove(acknowledged);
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
            | Failure::Unexplained {
                text,
                retry_after_ms,
            } if !self.is_kafka && acknowledged == 0 => {
                self.retry_suspects(len, text, retry_after_ms, now_ms)
            }
            Failure::TimedOut {
                text,
                retry_after_ms,
            }
            | Failure::Unexplained {
                text,
                retry_after_ms,
            }
            | Failure::Transient {
                text,
                retry_after_ms,
            } => {
                if self.is_kafka {
                    // Otherwise, each attempt would append the whole batch to the topics that work.
                    self.size.isolate(self.prefix_len(failed - acknowledged));
                } else if acknowledged == 0 {
                    self.batch_len = len;
                }
                self.retry(text, retry_after_ms, now_ms)
            }
            Failure::NeedsKey(topic) => Next::NeedsKey(topic),
            Failure::Fatal(cause) => match self.prefix_len(failed - acknowledged) {
                0 => Next::Stop(cause),
                good => {
                    self.size.isolate(good);
                    Next::Send
                }
            },
            Failure::Rejected(_) if len > self.with_tombstone(1) => {
                if self.prefix_len(len - 1) == 0 {
                    self.split_until = self.split_until.max(self.records_done + len as u64);
                }
                self.size.isolate(self.prefix_len(failed - acknowledged));
                Next::Send
            }
            Failure::Rejected(cause) => {
                self.records.swap(0, failed);
                let record = self.records[0].clone();
                self.remove(1);
                self.backoff_ms = 0;
                Next::Rejected(record, cause)
            }
        };
        (acknowledged, next)
    }

    /// Removes the record of [`Next::RetrySuspect`].
    pub(crate) fn skip_suspect(&mut self) {
        assert_eq!(std::mem::take(&mut self.batch_len), 1);
        self.remove(1);
        self.failures = 0;
        self.backoff_ms = 0;
        self.retry_ms = 0;
    }

    /// Repeats a batch as it is, so that a short outage changes no request ID, and then halves it.
    fn retry_suspects(
        &mut self,
        len: usize,
        text: String,
        retry_after_ms: u64,
        now_ms: u64,
    ) -> Next {
        self.failures = self.failures.saturating_add(1);
        let is_persistent = self.failures >= FAILURES_BEFORE_SPLIT;
        let next = self.retry(text.clone(), retry_after_ms, now_ms);
        if len > 1 && (is_persistent || self.records_done < self.suspects_until) {
            self.suspects_until = self.records_done + len as u64;
            self.size.isolate(len / 2);
            // A smaller batch says nothing new about an outage, so its pause does not grow.
            self.backoff_ms = self.backoff_ms.min(SPLIT_BACKOFF_MS_MAX);
            return next;
        }
        self.batch_len = len;
        if is_persistent {
            return Next::RetrySuspect(self.records[0].clone(), text);
        }
        next
    }

    fn has_batch(&self) -> bool {
        let is_complete = !self.keeps_transactions_whole
            || self.last_boundary.max(self.split_until) > self.records_done
            || self.bytes >= self.batch_bytes_max()
            || self.records.len() >= self.size.configured();
        is_complete && !self.records.is_empty()
    }

    fn next_len(&self) -> usize {
        let wanted = self.size.limit();
        if !self.keeps_transactions_whole {
            return self.fitting_len(wanted);
        }
        let mut len_max = self.fitting_len(self.size.configured());
        if let suspects @ 1.. = self.split_until.saturating_sub(self.records_done) {
            len_max = len_max.min(wanted).min(suspects as usize);
        }
        let mut boundary = None;
        let mut changes = 0;
        for (len, advance) in self.advances_within(len_max).filter(|(len, _)| *len > 0) {
            changes += advance.changes.len();
            if advance.is_boundary {
                boundary = Some(len);
            }
            if boundary >= Some(wanted) || changes >= CHANGES_MAX {
                return boundary.unwrap_or(len);
            }
        }
        boundary.unwrap_or_else(|| self.with_tombstone(len_max))
    }

    fn fitting_len(&self, len_max: usize) -> usize {
        let mut bytes = 0;
        let fits = |record: &&Record| {
            let has_room = bytes < self.batch_bytes_max();
            bytes += weight(record, self.is_kafka);
            has_room
        };
        self.records.iter().take(len_max).take_while(fits).count()
    }

    /// There is no position between a delete and its tombstone, so they must commit together.
    fn with_tombstone(&self, len: usize) -> usize {
        let splits_them = self.keeps_transactions_whole
            && matches!(
                self.records[len - 1].kind,
                RecordKind::Delete | RecordKind::Leftover
            )
            && self.advances_within(len).all(|(after, _)| after < len);
        len + usize::from(splits_them)
    }

    /// Returns the length of the longest batch that has at most this many records.
    fn prefix_len(&self, len_max: usize) -> usize {
        if !self.keeps_transactions_whole {
            return len_max;
        }
        let boundaries = self
            .advances_within(len_max)
            .filter(|(_, advance)| advance.is_boundary);
        boundaries.last().map_or(0, |(len, _)| len)
    }

    /// Returns the advances that this many records complete, each with the number that it needs.
    fn advances_within(&self, len_max: usize) -> impl Iterator<Item = (usize, &Advance)> {
        self.advances
            .iter()
            .map(|(after, advance)| (after.saturating_sub(self.records_done) as usize, advance))
            .take_while(move |(len, _)| *len <= len_max)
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
            .map(|record| weight(&record, self.is_kafka))
            .sum::<usize>();
        self.records_done += count as u64;
    }
}

fn weight(record: &Record, is_kafka: bool) -> usize {
    record.bytes() + if is_kafka { KAFKA_RECORD_BYTES } else { 0 }
}
