//! Reads transactions from a server's binlog, to see which are empty or missing, and when it applied them.

use std::collections::BTreeMap;

use bytes::BytesMut;
use kingbus_api::dump_errors::FATAL_ERROR_READING_BINLOG;
use kingbus_binlog::event::{Checksum, FormatDescription, GtidEvent, Header, Query, kind, mariadb};
use kingbus_binlog::gtid::{Gtid, GtidSet};
use kingbus_protocol::packet::Inbound;

use crate::reply::{ServerError, is_eof};
use crate::substitutes::NO_SERVER;
use crate::{Failure, HeaderReader, dump};

/// The rest of a larger transaction is skipped with a new dump.
const TRANSACTION_BYTES_MAX: usize = 1 << 20;

/// A file's header can have any number of GTIDs.
const HEADER_BYTES_MAX: usize = 1 << 30;

#[derive(Debug)]
pub struct EmptyTransactionReader {
    executed: GtidSet,
    unread: GtidSet,
    inbound: Inbound,
    checksum: Checksum,
    /// The transaction that may yet be empty, and the server ID of its events.
    open: Option<(Gtid, u32)>,
    bytes: usize,
    copies: Copies,
    is_mariadb: bool,
}

/// What a server's binlog shows of some transactions.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct Copies {
    /// The empty ones, by the server ID of their events.
    pub empty: BTreeMap<u32, GtidSet>,
    /// When the server committed the first of them all.
    pub first_applied_us: Option<u64>,
    /// The first of them that MariaDB's binlog has.
    pub first_logged: Option<Gtid>,
}

/// Why an [`EmptyTransactionReader`] has finished with a connection.
#[derive(Debug, PartialEq, Eq)]
pub enum EmptySearch {
    Found(Copies),
    /// Continue on a new one.
    Reconnect,
}

impl EmptyTransactionReader {
    /// `executed` is the server's GTID set.
    pub fn new(wanted: GtidSet, executed: GtidSet) -> EmptyTransactionReader {
        EmptyTransactionReader {
            executed,
            is_mariadb: !wanted.domain_ends().is_empty(),
            unread: wanted,
            inbound: Inbound::new(HEADER_BYTES_MAX),
            checksum: Checksum::None,
            open: None,
            bytes: 0,
            copies: Copies::default(),
        }
    }

    /// Returns the statement that makes the server send its events unchanged.
    pub fn setup(&self) -> String {
        if !self.is_mariadb {
            return "SET @master_binlog_checksum = @@GLOBAL.binlog_checksum, \
                    @source_binlog_checksum = @@GLOBAL.binlog_checksum"
                .to_owned();
        }
        // Outside strict mode, a position need not be in the binlog.
        let mut starts = BTreeMap::new();
        for (tsid, gno, _) in self.unread.ranges() {
            let start = starts.entry(tsid.domain()).or_insert(Gtid { tsid, gno });
            if gno < start.gno {
                *start = Gtid { tsid, gno };
            }
        }
        let mut ends = self.executed.domain_ends();
        ends.retain(|domain, _| !starts.contains_key(&Some(*domain)));
        let before = starts.into_values().filter(|start| start.gno > 1);
        let before = before.map(|Gtid { tsid, gno }| Gtid { tsid, gno: gno - 1 });
        let position = GtidSet::from_iter(ends.into_values().chain(before));
        format!(
            "{}, @slave_connect_state = '{position}'",
            HeaderReader::SETUP
        )
    }

    /// Returns the command to send on a new connection, after the [`setup`](Self::setup).
    pub fn command(&mut self) -> Vec<u8> {
        (self.inbound, self.bytes) = (Inbound::new(HEADER_BYTES_MAX), 0);
        // With server ID 0, the dump displaces no replica and does not wait for new events.
        if self.is_mariadb {
            return dump::mariadb_command(0, "");
        }
        dump::command(0, &self.executed.minus(&self.unread))
    }

    /// Consumes packets, and returns `None` while it needs more.
    pub fn receive(&mut self, input: &mut BytesMut) -> Result<Option<EmptySearch>, Failure> {
        while self.open.is_some() || !self.unread.is_empty() {
            if self.bytes > 0 && self.bytes + next_len(input) > TRANSACTION_BYTES_MAX {
                self.close(false);
                if !self.unread.is_empty() {
                    return Ok(Some(EmptySearch::Reconnect));
                }
                break;
            }
            let Some(payload) = self.inbound.feed(input) else {
                return Ok(None);
            };
            match &payload.map_err(|error| error.to_string())?.bytes[..] {
                [0, event @ ..] => self.event(event).ok_or("malformed event")?,
                end if is_eof(end) => break,
                error => {
                    let error = ServerError::parse(error).ok_or("malformed packet")?;
                    // MariaDB's binlog has nothing from that server or that time.
                    if self.is_mariadb && error.code == FATAL_ERROR_READING_BINLOG {
                        self.unread = GtidSet::new();
                        break;
                    }
                    return Err(error.to_string().into());
                }
            }
        }
        if self.is_mariadb {
            self.copies
                .empty
                .entry(NO_SERVER)
                .or_default()
                .union(&self.unread);
        }
        Ok(Some(EmptySearch::Found(std::mem::take(&mut self.copies))))
    }

    fn close(&mut self, is_empty: bool) {
        if let Some((gtid, id)) = self.open.take().filter(|_| is_empty) {
            self.copies.empty.entry(id).or_default().add(gtid);
        }
    }

    /// Takes the next GTID in MariaDB's binlog, which has each domain in ascending order.
    fn passed(&mut self, gtid: Gtid) {
        let domain = gtid.tsid.domain();
        let mut earlier = GtidSet::new();
        for (tsid, first, last) in self.unread.ranges() {
            if tsid.domain() == domain && first <= gtid.gno {
                earlier.add_range(tsid, first, last.min(gtid.gno));
            }
        }
        self.unread.subtract(&earlier);
        let missing = earlier.minus(&GtidSet::of(gtid));
        self.copies
            .empty
            .entry(NO_SERVER)
            .or_default()
            .union(&missing);
        if earlier.contains(&gtid) {
            self.copies.first_logged.get_or_insert(gtid);
        }
        self.executed.add(gtid);
    }

    /// Returns `None` if the event is malformed.
    fn event(&mut self, event: &[u8]) -> Option<()> {
        let head = Header::parse(event)?;
        match head.kind {
            kind::FORMAT_DESCRIPTION => {
                self.checksum = FormatDescription::parse(event).ok()?.checksum;
                self.bytes = 0;
            }
            kind::GTID | kind::GTID_TAGGED => {
                let begun = GtidEvent::parse(event, self.checksum).ok()?;
                let gtid = begun.gtid.filter(|gtid| self.unread.contains(gtid));
                self.unread.subtract(&gtid.into_iter().collect());
                self.open = gtid.map(|gtid| (gtid, head.server_id));
                // A transaction that is newer than `executed` would be sent again on a new connection.
                self.executed.extend(begun.gtid);
                self.bytes = event.len();
                if gtid.is_some() && begun.commit_timestamp != 0 {
                    (self.copies.first_applied_us).get_or_insert(begun.commit_timestamp);
                }
            }
            kind::MARIADB_GTID => {
                self.passed(mariadb::Begin::parse(event, self.checksum).ok()?.gtid);
                self.bytes = event.len();
            }
            kind::QUERY if self.open.is_some() => {
                let query = Query::parse(event, self.checksum).ok()?;
                // MySQL 5.7 keeps the original's time, and logs the delay as the statement's duration.
                let applied_s = head.timestamp.wrapping_add(query.seconds);
                (self.copies.first_applied_us).get_or_insert(u64::from(applied_s) * 1_000_000);
                if query.statement != b"BEGIN" {
                    self.close(query.statement == b"COMMIT");
                }
            }
            _ => {
                self.close(false);
                self.bytes += if self.bytes > 0 { event.len() } else { 0 };
            }
        }
        Some(())
    }
}

/// Returns the length of the packet at the start of the input, or 0 if that is not known yet.
fn next_len(input: &[u8]) -> usize {
    let len = input
        .first_chunk()
        .map(|[a, b, c]| u32::from_le_bytes([*a, *b, *c, 0]));
    len.unwrap_or(0) as usize
}

#[test]
fn empty_transaction_is_reported_with_its_commit_time() {
    let mut binlog = kingbus_fixtures::binlog::Binlog::new(true);
    binlog.committed_us = |_| Some(7);
    let gtid = binlog.begin();
    binlog.query("COMMIT");
    let mut reader = EmptyTransactionReader::new(GtidSet::of(gtid), binlog.executed.clone());
    for event in &binlog.stream {
        reader.event(event).expect("a valid event");
    }
    assert!(reader.copies.empty.values().eq([&GtidSet::of(gtid)]));
    assert_eq!(reader.copies.first_applied_us, Some(7));
}
