//! Converts a binlog stream into JSON lines.
//!
//! ```text
//! the consumer's dump ──────> Input ─┐ whole events
//!                                    ├──────────────> Decoder ──> Lines
//! a prepared XA transaction ─> Input ─┘
//! ```

mod cascades;
mod compressed;
mod ddl;
mod decoder;
mod input;
mod memory;
mod queries;
mod rows;
mod service_writes;
mod snapshot;
mod unlogged;
mod warnings;
mod writes;
mod xa;

use std::sync::Arc;

use kingbus_api::refusal::Refusal;
use kingbus_api::states::SourceState;
use kingbus_api::status::Status;
use kingbus_base::budget::Exhausted;
use kingbus_binlog::event::Checksum;
use kingbus_binlog::scn::Scn;
use kingbus_schema::{History, Name, OrderAnswer, OrderCheck, ReadOutlook};

use self::decoder::{Decoder, Purpose};
use self::input::Input;
pub(crate) use self::memory::OUT_BYTES;
pub use self::service_writes::ServiceWrites;
pub use self::writes::{Write, Writes};
use crate::event::Event;
use crate::{StreamOptions, Unreadable};

/// One call decodes at most this many events or blocks, even if they produce no lines.
const STEPS_MAX: usize = 4_096;

/// A consumer's change stream: binlog in, JSON lines out.
#[derive(Debug)]
pub struct Changes {
    until: Option<Scn>,
    awaits_snapshot: bool,
    input: Input,
    /// Set while the caller supplies [earlier binlog](Self::rewind).
    rewound: Option<Input>,
    decoder: Decoder,
}

impl Changes {
    /// Creates a stream for a consumer.
    pub fn new(options: StreamOptions) -> Changes {
        Changes::with_purpose(options, Purpose::Consumer)
    }

    /// Creates a stream that only updates a schema history.
    pub fn for_history(history: Arc<History>) -> Changes {
        let options = StreamOptions {
            privileges: "!*.*".parse().expect("a pattern"),
            tolerant: true,
            history: Some(history),
            ..StreamOptions::default()
        };
        Changes::with_purpose(options, Purpose::History)
    }

    fn with_purpose(options: StreamOptions, purpose: Purpose) -> Changes {
        Changes {
            until: options.until,
            awaits_snapshot: options
                .snapshot
                .as_ref()
                .is_some_and(|one| one.extends_until),
            input: Input::new(Checksum::Crc32),
            rewound: None,
            decoder: Decoder::new(options, purpose),
        }
    }

    /// Returns the history, updated with the transactions read.
    pub fn into_history(self) -> Option<History> {
        self.decoder.schema.into_history()
    }

    /// Decodes input and appends lines until `out` reaches 64 KiB. Returns the number of bytes
    /// consumed. The input may end anywhere; the next call continues it.
    pub fn take(&mut self, bytes: &[u8], out: &mut Vec<u8>) -> Result<usize, Unreadable> {
        self.decoder.memory.shortage = None;
        self.decoder.schema.resolve(None);
        self.decoder.report_missed_cascades();
        let mut rest = bytes;
        let result = self.run(&mut rest, out);
        self.decoder.memory.release(out.len());
        result.map(|()| bytes.len() - rest.len())
    }

    fn run(&mut self, bytes: &mut &[u8], out: &mut Vec<u8>) -> Result<(), Unreadable> {
        for _ in 0..STEPS_MAX {
            if out.len() >= OUT_BYTES || self.shortage().is_some() || self.wants_history() {
                break;
            } else if self.decoder.has_backlog() {
                self.decoder.continue_backlog(out)?;
                continue;
            } else if self.is_done() || self.wants_rewind() || self.awaits_read() {
                break;
            }
            let input = self.rewound.as_mut().unwrap_or(&mut self.input);
            if bytes.is_empty() && !input.has_more() {
                break;
            }
            input.step(bytes, &mut self.decoder, out)?;
            if self
                .rewound
                .take_if(|_| !self.decoder.xa.is_rewound())
                .is_some()
            {
                self.decoder.memory.decompression_bytes = 0;
                break;
            }
        }
        Ok(())
    }

    /// Takes all output so far of a sink's stream, and returns its events.
    pub fn events(&mut self, out: Vec<u8>) -> Vec<Event> {
        let recorder = self.decoder.lines.recorder.as_mut();
        recorder.expect("the stream is a sink's").drain(out)
    }

    /// Whether [`take`](Self::take) can make progress without more input.
    pub fn has_more(&self) -> bool {
        self.decoder.has_backlog() || self.rewound.as_ref().unwrap_or(&self.input).has_more()
    }

    /// Returns the SCN of the last fully delivered transaction, or 0.
    pub fn told(&self) -> u64 {
        self.decoder.delivered()
    }

    /// Whether the last requested transaction has been delivered. No more input is consumed then.
    pub fn is_done(&self) -> bool {
        self.until.is_some_and(|until| {
            Scn(self.told()).number() >= until.number()
                && !self.decoder.has_backlog()
                && !(self.awaits_snapshot && self.has_snapshot())
        })
    }

    /// Writes the last lines of a stream that has reached its end.
    pub fn finish(&mut self, out: &mut Vec<u8>) {
        if let Some(scanner) = &mut self.decoder.lines.scanner {
            scanner.finish(out);
        }
        self.put_heartbeat(out);
    }

    /// Returns the reason if the last [`take`](Self::take) stopped because memory was denied. Calling
    /// it again retries.
    pub fn shortage(&self) -> Option<&Exhausted> {
        self.decoder.memory.shortage.as_ref()
    }

    /// Whether the stream holds memory that other consumers could use.
    pub fn holds_shared_memory(&self) -> bool {
        self.decoder.memory.is_shared()
    }

    /// Releases the memory of lines that have been sent.
    pub fn sent(&mut self) {
        self.decoder.memory.release(0);
    }

    /// Whether the last [`take`](Self::take) stopped because the stream's history may be outdated.
    /// Unless it is given a [newer one](Self::share_history), it continues with a private copy.
    pub fn wants_history(&self) -> bool {
        self.decoder.schema.has_deferred()
    }

    /// Whether the stream has stopped at a table that the node's history has yet to get from the source.
    pub fn awaits_definition(&self, history: Option<&History>) -> bool {
        self.decoder.schema.awaits_definition(history)
    }

    /// Says whether that definition is worth waiting for. An optional one is not, once a read has failed.
    /// One that may show where hidden data has gone is, even while the source is paused.
    pub fn read_outlook(&self, status: &Status, has_history: bool) -> ReadOutlook {
        let has_failed = status
            .schema
            .as_ref()
            .is_some_and(|schema| schema.report.error.is_some());
        let is_optional = self.decoder.schema.is_request_optional();
        let hides_data = (self.decoder.tables.scope.hiding_selections().next()).is_some();
        match ReadOutlook::of(status, has_history) {
            ReadOutlook::Pending if has_failed && is_optional => ReadOutlook::Impossible,
            ReadOutlook::Impossible
                if hides_data
                    && has_history
                    && !is_optional
                    && status.source.state == SourceState::Paused =>
            {
                ReadOutlook::Pending
            }
            outlook => outlook,
        }
    }

    /// Tells a consumer of lines that the stream [awaits a definition](Self::awaits_definition). It omits
    /// the source's error, which can name tables that a token may not read.
    pub fn put_schema_warning(&mut self, out: &mut Vec<u8>) {
        let text =
            "the stream is waiting for table definitions from the source; see `kingbus status`";
        let delivered = self.decoder.delivered();
        self.decoder.lines.schema_waiting(out, delivered, text);
    }

    /// Returns what the node has to check before the stream can apply column rules to its next rows.
    pub fn order_check(&self) -> Option<OrderCheck> {
        let (schema, scope) = (&self.decoder.schema, &self.decoder.tables.scope);
        let has_rules = |name: &Name| scope.may_exclude_columns(name);
        (schema.orders).check(schema.history()?, |name| scope.wants(name), has_rules)
    }

    /// Call this before [`share_history`](Self::share_history). Without it, those rows are unreadable.
    pub fn order_checked(&mut self, answer: OrderAnswer) {
        self.decoder.schema.orders.resolve(Some(answer));
    }

    /// Continues with the node's current history, which all consumers share.
    pub fn share_history(&mut self, history: Option<Arc<History>>) {
        self.decoder.schema.resolve(history);
    }

    /// Whether the stream has stopped at the commit of an XA transaction whose rows it does not
    /// have in memory.
    pub fn wants_rewind(&self) -> bool {
        self.decoder.xa.wants_rewind()
    }

    /// Returns the SCN after which a second dump must start. [`take`](Self::take) expects the events
    /// of that dump for as long as the stream [is rewound](Self::is_rewound). Returns None if the XA
    /// transaction was skipped, because it was prepared before `first`, the oldest stored SCN.
    pub fn rewind(&mut self, first: Scn, out: &mut Vec<u8>) -> Result<Option<Scn>, Unreadable> {
        // A commit is the last event of its transaction.
        self.input.skip_compressed(&mut self.decoder);
        let after = self.decoder.xa.rewind(first);
        match after {
            Some(_) => self.rewound = Some(Input::new(Checksum::Crc32)),
            None => self.decoder.abandon_transaction(
                "this XA transaction was prepared before the oldest stored binlog".to_owned(),
                out,
            )?,
        }
        Ok(after)
    }

    pub fn is_rewound(&self) -> bool {
        self.rewound.is_some()
    }

    /// Writes a heartbeat with the last delivered SCN. Does nothing inside a transaction.
    pub fn put_heartbeat(&mut self, out: &mut Vec<u8>) {
        if self.decoder.is_between_transactions() {
            let warning = self.decoder.warnings.no_match();
            self.decoder
                .lines
                .heartbeat(out, self.decoder.delivered(), warning);
        }
    }

    /// Writes bytes without meaning, which keep a proxy from closing the connection.
    pub fn put_keepalive(&self, out: &mut Vec<u8>) {
        self.decoder.lines.keepalive(out);
    }

    /// Writes the error that ends the stream.
    pub fn put_error(&mut self, out: &mut Vec<u8>, error: &Refusal) {
        self.decoder
            .lines
            .error(out, self.decoder.delivered(), error);
    }
}
