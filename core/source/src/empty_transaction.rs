//! Finds the empty transactions that someone has committed on a MySQL server in place of another server's.

use std::collections::{BTreeMap, BTreeSet};

use bytes::BytesMut;
use kingbus_binlog::event::{Checksum, FormatDescription, GtidEvent, Header, Query, kind};
use kingbus_binlog::gtid::{Gtid, GtidSet};
use kingbus_protocol::packet::Inbound;

use crate::reply::{ServerError, is_eof};
use crate::{Failure, dump};

/// The rest of a larger transaction is skipped with a new dump.
const TRANSACTION_BYTES_MAX: usize = 1 << 20;

/// A file's header can have any number of GTIDs.
const HEADER_BYTES_MAX: usize = 1 << 30;

#[derive(Debug)]
pub struct EmptyTransactionReader {
    /// The stored original of this one is not empty, but a replication filter may have emptied its copy.
    last: Gtid,
    /// When that original was committed, or 0 before MySQL 8.0.
    committed_us: u64,
    executed: GtidSet,
    unread: GtidSet,
    inbound: Inbound,
    checksum: Checksum,
    /// The transaction that may yet be empty, and the server ID of its events.
    open: Option<(Gtid, u32)>,
    bytes: usize,
    /// Replication keeps an event's server ID, so these identify the server that committed the originals.
    origins: BTreeSet<u32>,
    empty: BTreeMap<Gtid, u32>,
}

/// Why an [`EmptyTransactionReader`] has finished with a connection.
#[derive(Debug, PartialEq, Eq)]
pub enum EmptySearch {
    Found(GtidSet),
    /// Continue on a new one.
    Reconnect,
}

impl EmptyTransactionReader {
    /// Makes the server send its events unchanged.
    pub const SETUP: &str = "SET @master_binlog_checksum = @@GLOBAL.binlog_checksum, \
        @source_binlog_checksum = @@GLOBAL.binlog_checksum";

    /// `wanted` are GTIDs that one server has committed, up to `last`.
    pub fn new(
        wanted: GtidSet,
        last: Gtid,
        committed_us: u64,
        executed: GtidSet,
    ) -> EmptyTransactionReader {
        EmptyTransactionReader {
            last,
            committed_us,
            executed,
            unread: wanted,
            inbound: Inbound::new(HEADER_BYTES_MAX),
            checksum: Checksum::None,
            open: None,
            bytes: 0,
            origins: BTreeSet::new(),
            empty: BTreeMap::new(),
        }
    }

    /// Returns the command to send on a new connection, after [`SETUP`](Self::SETUP).
    pub fn command(&mut self) -> Vec<u8> {
        (self.inbound, self.bytes) = (Inbound::new(HEADER_BYTES_MAX), 0);
        // With server ID 0, the dump displaces no replica and does not wait for new events.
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
                    return Err(error.to_string().into());
                }
            }
        }
        Ok(Some(EmptySearch::Found(self.substitutes())))
    }

    fn substitutes(&self) -> GtidSet {
        let is_substitute = |gtid: &Gtid, id: &u32| {
            *gtid == self.last || !self.origins.is_empty() && !self.origins.contains(id)
        };
        let found = self
            .empty
            .iter()
            .filter(|(gtid, id)| is_substitute(gtid, id));
        found.map(|(gtid, _)| *gtid).collect()
    }

    fn close(&mut self, is_empty: bool) {
        match self.open.take() {
            Some((gtid, id)) if is_empty => drop(self.empty.insert(gtid, id)),
            Some((_, id)) => drop(self.origins.insert(id)),
            None => {}
        }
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
                if gtid == Some(self.last)
                    && self.committed_us != 0
                    && begun.original_commit_timestamp == self.committed_us
                {
                    self.close(false);
                }
            }
            kind::QUERY if self.open.is_some() => {
                let statement = Query::parse(event, self.checksum).ok()?.statement;
                if statement != b"BEGIN" {
                    self.close(statement == b"COMMIT");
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
fn empty_original_is_no_substitute_even_on_its_own_server() {
    let mut binlog = kingbus_fixtures::binlog::Binlog::new(true);
    binlog.committed_us = |_| Some(7);
    let gtid = binlog.begin();
    binlog.query("COMMIT");
    for (stored_us, is_substitute) in [(7, false), (6, true), (0, true)] {
        let executed = binlog.executed.clone();
        let mut reader = EmptyTransactionReader::new(GtidSet::of(gtid), gtid, stored_us, executed);
        for event in &binlog.stream {
            reader.event(event).expect("a valid event");
        }
        assert_eq!(reader.substitutes().contains(&gtid), is_substitute);
    }
}
