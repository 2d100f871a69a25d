//! Connects a change stream with the requests and reads of its snapshots.

use kingbus_api::refusal::Refusal;
use kingbus_api::stream_position::Job;

use super::Changes;
use super::decoder::Decoder;
use crate::snapshot::{Delay, Reply, Request};

impl Changes {
    /// Whether there are rows left to read.
    pub fn has_snapshot(&self) -> bool {
        self.decoder
            .snapshot
            .as_ref()
            .is_some_and(|one| one.is_active())
    }

    /// Also delivers the tables that match these patterns. Call it before the first input.
    pub fn widen(&mut self, patterns: &str) {
        self.decoder.tables.widen(patterns);
    }

    /// Passes on a consumer's request for a snapshot. A request that is already known is ignored.
    pub fn request_snapshot(&mut self, id: u64, job: Option<Job>) {
        if let Some(snapshot) = &mut self.decoder.snapshot {
            snapshot.add(id, job);
        }
    }

    /// Returns what to read from the query server. Call it until it returns `None`. An error ends the
    /// stream.
    pub fn next_read(&mut self) -> Result<Option<Request>, Refusal> {
        let Decoder {
            snapshot, tables, ..
        } = &mut self.decoder;
        snapshot
            .as_mut()
            .map_or(Ok(None), |snapshot| snapshot.next_request(tables))
    }

    pub fn complete_read(&mut self, reader: usize, reply: Result<Reply, Refusal>) {
        if let Some(snapshot) = &mut self.decoder.snapshot {
            snapshot.receive(reader, reply);
        }
    }

    /// Takes note that a read is being retried. Returns whether the consumer should be
    /// [warned](Self::put_snapshot_warning).
    pub fn delay_read(&mut self, reader: usize, delay: &Delay) -> bool {
        self.decoder
            .snapshot
            .as_mut()
            .is_some_and(|snapshot| snapshot.delay(reader, delay))
    }

    /// Whether [`take`](Self::take) consumes no input until a read completes or is delayed.
    #[inline]
    pub fn awaits_read(&self) -> bool {
        self.decoder
            .snapshot
            .as_ref()
            .is_some_and(|snapshot| snapshot.holds_stream())
            && self.decoder.is_between_transactions()
            && !self.has_more()
    }

    /// Says why the snapshot is waiting. Does nothing inside a transaction.
    pub fn put_snapshot_warning(&mut self, out: &mut Vec<u8>, text: &str) {
        if self.decoder.is_between_transactions() {
            self.decoder
                .lines
                .warning(out, "snapshot_waiting", None, text);
        }
    }

    /// Continues a snapshot that has [paused](crate::snapshot::Milestone::pauses).
    pub fn resume_snapshot(&mut self) {
        if let Some(snapshot) = &mut self.decoder.snapshot {
            snapshot.resume();
        }
    }

    /// Queues a job after the current transaction. It adds no tables to the stream.
    pub fn reread(&mut self, job: Job) {
        if let Some(snapshot) = &mut self.decoder.snapshot {
            snapshot.reread(job);
        }
    }
}
