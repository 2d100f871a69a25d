//! Converts a binlog stream into JSON lines, reassembling events and tracking transactions.

mod input;

use std::collections::VecDeque;
use std::fmt;
use std::sync::Arc;

use kingbus_base::budget::{Exhausted, Reservation, Share};
use kingbus_binlog::event::{
    Checksum, FormatDescription, GtidEvent, HEADER_LEN, Header, Query, clock, kind,
};
use kingbus_binlog::scn::Scn;

use self::input::{ALLOWANCE_BYTES, PendingRows};
use super::compressed::CompressedTransaction;
use super::filter::Filter;
use super::line::{Format, Lines, Transaction};
use super::statement::{StatementKind, classify, statement};
use super::tables::Tables;
use crate::schema::{Ddl, History, Statement};

/// Longest event that is decoded. Long events hold a single large row or a compressed transaction.
pub(super) const EVENT_BYTES_MAX: usize = 64 << 20;

/// How many of a transaction's most recent savepoints are tracked.
const SAVEPOINTS_MAX: usize = 1_024;

/// The options and privileges of a consumer's stream.
#[derive(Clone, Debug, Default)]
pub struct StreamOptions {
    /// The requested tables.
    pub filter: Filter,
    /// The tables that it may read.
    pub rights: Filter,
    pub format: Format,
    /// Each line is a server-sent event.
    pub is_event_stream: bool,
    /// Report undecodable changes as lines instead of failing.
    pub tolerant: bool,
    /// The last transaction to deliver.
    pub until: Option<Scn>,
    /// Supplies column metadata that the binlog omits.
    pub history: Option<Arc<History>>,
    /// The consumer's share of the memory budget.
    pub share: Share,
}

/// The error for a change that cannot be decoded.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Unreadable {
    /// The transaction's SCN.
    pub scn: u64,
    pub text: String,
}

impl fmt::Display for Unreadable {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "transaction {}: {}", self.scn, self.text)
    }
}

/// The purpose of a stream.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Purpose {
    Reader,
    /// Only updates the schema history.
    History {
        doubts: bool,
    },
}

/// A consumer's change stream: binlog in, JSON lines out.
#[derive(Debug)]
pub struct Changes {
    purpose: Purpose,
    tolerant: bool,
    until: Option<Scn>,
    checksum: Checksum,
    /// The received part of an incomplete event.
    begun: Vec<u8>,
    /// Remaining bytes of an event that is being skipped.
    unwanted: usize,
    /// The rest of a compressed transaction.
    packed: Option<CompressedTransaction>,
    /// Its memory, while one of its events is being decoded.
    unpacking_bytes: usize,
    pending: Option<PendingRows>,
    memory: Reservation,
    shortage: Option<Exhausted>,
    tables: Tables,
    lines: Lines,
    /// Whether a transaction is open.
    is_inside: bool,
    /// Whether it started with BEGIN; otherwise it is a single statement.
    is_block: bool,
    /// Its savepoints, each with the number of lines before it.
    savepoints: VecDeque<(String, u64)>,
}

impl Changes {
    /// Creates a stream for a consumer.
    pub fn new(wanted: StreamOptions) -> Changes {
        Changes {
            purpose: Purpose::Reader,
            tolerant: wanted.tolerant,
            until: wanted.until,
            checksum: Checksum::Crc32,
            begun: Vec::new(),
            unwanted: 0,
            packed: None,
            unpacking_bytes: 0,
            pending: None,
            memory: wanted.share.reservation(ALLOWANCE_BYTES),
            shortage: None,
            tables: Tables::new(wanted.filter, wanted.rights, wanted.history, &wanted.share),
            lines: Lines::new(wanted.format, wanted.is_event_stream),
            is_inside: false,
            is_block: false,
            savepoints: VecDeque::new(),
        }
    }

    /// Creates a stream that only updates a schema history. With `doubts`, the statements ran while
    /// the source's schema was being read, so the history may already reflect them: their tables
    /// become unknown.
    pub fn for_history(history: Arc<History>, doubts: bool) -> Changes {
        let wanted = StreamOptions {
            rights: "!*.*".parse().expect("a pattern"),
            tolerant: true,
            history: Some(history),
            ..StreamOptions::default()
        };
        Changes {
            purpose: Purpose::History { doubts },
            ..Changes::new(wanted)
        }
    }

    /// Returns the history, updated with the transactions read.
    pub fn into_history(self) -> Option<History> {
        self.tables.into_history()
    }

    /// Returns the SCN of the last fully delivered transaction, or 0.
    pub fn told(&self) -> u64 {
        self.lines.transaction.scn - u64::from(self.is_inside)
    }

    /// Whether the last requested transaction has been delivered. No more input is consumed then.
    pub fn is_done(&self) -> bool {
        self.until
            .is_some_and(|until| Scn(self.told()).number() >= until.number())
    }

    /// Whether the last [`take`](Self::take) stopped after DDL that the history is missing, or at the
    /// end of an archived history. Unless it is given a [newer history](Self::share_history), the
    /// stream continues with a private copy.
    pub fn wants_history(&self) -> bool {
        self.tables.has_deferred()
    }

    /// Continues with the node's current history, which all consumers share.
    pub fn share_history(&mut self, history: Option<Arc<History>>) {
        self.tables.resolve(history);
    }

    /// Writes a heartbeat with the last delivered SCN. Does nothing inside a transaction.
    pub fn put_heartbeat(&mut self, out: &mut Vec<u8>) {
        if !self.is_inside && self.told() > 0 {
            let warning = "no table has matched `tables` so far; names are case-sensitive";
            let warning = Some(warning).filter(|_| !self.tables.has_matched);
            self.lines.note(out, self.told(), "heartbeat", warning);
        }
    }

    /// Writes the error that ends the stream.
    pub fn put_error(&mut self, out: &mut Vec<u8>, text: &str) {
        self.lines.note(out, self.told(), "error", Some(text));
    }

    fn event(
        &mut self,
        event: &[u8],
        checksum: Checksum,
        out: &mut Vec<u8>,
    ) -> Result<(), Unreadable> {
        let head = Header::parse(event).expect("an event has a header");
        let end = event.len().saturating_sub(checksum.trailer_len());
        let body = event.get(HEADER_LEN..end).unwrap_or_default();
        // Events in a compressed transaction have no position of their own.
        if let Some(position) = head.next_position.checked_sub(head.len) {
            self.lines.place = (position, 0);
        }
        let mut read = Ok(());
        match head.kind {
            kind::IGNORABLE => {
                if let Some(scn) = clock(event) {
                    self.end(out);
                    self.lines.transaction.scn = scn;
                    let keeps_past = self.purpose != Purpose::Reader;
                    self.tables.skipped_to(self.number(), keeps_past);
                }
            }
            kind::FORMAT_DESCRIPTION => {
                if let Ok(format) = FormatDescription::parse(event) {
                    self.checksum = format.checksum;
                }
            }
            kind::ROTATE => {
                self.lines.file =
                    String::from_utf8_lossy(body.get(8..).unwrap_or_default()).into_owned();
            }
            kind::GTID | kind::ANONYMOUS_GTID | kind::GTID_TAGGED => {
                self.begin(
                    &head,
                    &GtidEvent::parse(event, checksum).unwrap_or_default(),
                    out,
                );
            }
            kind::TABLE_MAP => read = self.tables.describe(body, self.number()),
            _ if is_rows(head.kind) => read = self.rows(head.kind, body, out),
            kind::QUERY => match Query::parse(event, checksum) {
                Ok(query) if query.statement == b"BEGIN" => self.is_block = true,
                Ok(query) => read = self.query(&statement(&query), out),
                Err(_) => read = Err("malformed query event".to_owned()),
            },
            kind::EXECUTE_LOAD_QUERY => {
                self.lines
                    .say(out, "", None, "statement", Some("LOAD DATA"))
            }
            kind::INCIDENT => {
                self.lines
                    .say(out, "", None, "incident", Some("the source lost events"));
                self.end_unless_block(out);
            }
            kind::XID => self.end(out),
            kind::XA_PREPARE => {
                // `XA COMMIT .. ONE PHASE`: no separate commit will follow.
                if body.first() == Some(&1) && self.lines.count() > 0 {
                    self.lines.say(out, "", None, "xa commit", None);
                }
                self.end(out);
            }
            kind::TRANSACTION_PAYLOAD => {
                read = CompressedTransaction::new(event, checksum)
                    .map(|packed| self.packed = Some(packed));
            }
            _ => {}
        }
        read.or_else(|text| self.report_unreadable(text, out))
    }

    fn number(&self) -> u64 {
        Scn(self.lines.transaction.scn).number()
    }

    fn begin(&mut self, head: &Header, said: &GtidEvent, out: &mut Vec<u8>) {
        // Close a previous transaction whose end was not recognized.
        self.end(out);
        self.is_inside = true;
        self.lines.transaction = Transaction {
            scn: self.lines.transaction.scn.saturating_add(1),
            gtid: said.gtid,
            committed_us: match said.commit_timestamp {
                0 => u64::from(head.timestamp) * 1_000_000,
                us => us,
            },
            server_id: head.server_id,
            xa: None,
        };
    }

    fn end(&mut self, out: &mut Vec<u8>) {
        (self.is_inside, self.is_block) = (false, false);
        self.savepoints.clear();
        self.lines.end(out);
        self.tables.transaction_ended(self.number());
    }

    fn end_unless_block(&mut self, out: &mut Vec<u8>) {
        if !self.is_block {
            self.end(out);
        }
    }

    fn query(&mut self, statement: &Statement<'_>, out: &mut Vec<u8>) -> Result<(), String> {
        match classify(statement) {
            StatementKind::Nothing => {}
            StatementKind::Begin(xa) => (self.is_block, self.lines.transaction.xa) = (true, xa),
            StatementKind::Commit => self.end(out),
            StatementKind::Savepoint(name) => {
                self.savepoints.truncate(SAVEPOINTS_MAX - 1);
                self.savepoints.push_front((name, self.lines.count()));
            }
            StatementKind::Rollback(Some(name)) => {
                let found = self.savepoints.iter().find(|(known, _)| *known == name);
                let (_, kept) = found.ok_or("rollback to an unknown savepoint")?;
                self.lines.rollback(out, *kept);
            }
            StatementKind::Rollback(None) => {
                self.lines.rollback(out, 0);
                self.end(out);
            }
            StatementKind::EndXa(op, name) => {
                self.lines.transaction.xa = Some(name);
                self.lines.say(out, "", None, op, None);
                self.end(out);
            }
            StatementKind::Define => {
                self.define(statement, out);
                // The rows of `CREATE TABLE .. SELECT` follow the statement.
                self.is_block |= statement.text.trim_end().ends_with("START TRANSACTION");
                self.end_unless_block(out);
            }
            // It may change any table, whatever its default database is.
            StatementKind::Change => {
                match self.tables.rights().is_all() {
                    true => self.lines.say(
                        out,
                        &statement.database,
                        None,
                        "statement",
                        Some(&statement.text),
                    ),
                    false => self.lines.say(out, "", None, "statement", None),
                }
                self.end_unless_block(out);
            }
        }
        Ok(())
    }

    /// Handles DDL: writes a line for each requested table that it names. The SQL text is included
    /// only if the consumer may read every affected table.
    fn define(&mut self, statement: &Statement<'_>, out: &mut Vec<u8>) {
        if let Purpose::History { doubts } = self.purpose {
            let is_uncertain = doubts || statement.is_uncertain;
            let statement = Statement {
                is_uncertain,
                ..statement.clone()
            };
            return self.tables.record(self.number(), &statement);
        }
        let (database, tokens) = (&*statement.database, statement.tokens());
        let ddl = Ddl::parse(&tokens, database);
        if !matches!(ddl, Ddl::Other | Ddl::Keep(_)) {
            self.tables.define(self.number(), statement);
        }
        let (mut named, rights) = (ddl.tables(), self.tables.rights());
        let may_see = match ddl {
            Ddl::Other | Ddl::Unreadable => rights.is_all(),
            _ => named
                .iter()
                .all(|(database, table)| rights.wants(database, table)),
        };
        let text = Some(&*statement.text).filter(|_| may_see);
        if named.is_empty()
            && may_see
            && (database.is_empty() || self.tables.wants_some_of(database))
        {
            self.lines.say(out, database, None, "ddl", text);
        }
        named.sort_unstable();
        named.dedup();
        named.retain(|(database, table)| self.tables.wants(database, table));
        self.tables.has_matched |= !named.is_empty();
        for (nth, (database, table)) in named.into_iter().enumerate() {
            self.lines
                .say(out, database, Some(table), "ddl", text.filter(|_| nth == 0));
        }
    }

    /// Reports an undecodable change as a line if tolerant, otherwise as an error.
    fn report_unreadable(&mut self, text: String, out: &mut Vec<u8>) -> Result<(), Unreadable> {
        if !self.tolerant {
            let scn = self.lines.transaction.scn;
            return Err(Unreadable { scn, text });
        }
        self.lines.say(out, "", None, "unreadable", Some(&text));
        self.end_unless_block(out);
        Ok(())
    }
}

fn is_rows(of: u8) -> bool {
    matches!(
        of,
        kind::WRITE_ROWS_V1..=kind::DELETE_ROWS_V1
            | kind::WRITE_ROWS..=kind::DELETE_ROWS
            | kind::PARTIAL_UPDATE_ROWS
    )
}
