//! Finds out whether someone has committed an empty transaction on a MySQL server under a given GTID.

use bytes::BytesMut;
use kingbus_binlog::event::{Checksum, FormatDescription, GtidEvent, Header, Query, kind};
use kingbus_binlog::gtid::{Gtid, GtidSet};
use kingbus_protocol::packet::{Inbound, PACKET_BYTES_MAX};

use crate::reply::{ServerError, is_eof};
use crate::{Failure, dump};

#[derive(Debug)]
pub struct EmptyTransactionReader {
    gtid: Gtid,
    /// When the real transaction was committed, which may be empty too. Before MySQL 8.0 it is 0, and the
    /// real one is not empty.
    committed_us: u64,
    inbound: Inbound,
    checksum: Checksum,
    has_begun: bool,
}

impl EmptyTransactionReader {
    /// Makes the server send its events unchanged.
    pub const SETUP: &str = "SET @master_binlog_checksum = @@GLOBAL.binlog_checksum, \
        @source_binlog_checksum = @@GLOBAL.binlog_checksum";

    /// Returns a reader, and the command to send after [`SETUP`](Self::SETUP).
    pub fn new(
        gtid: Gtid,
        committed_us: u64,
        executed: &GtidSet,
    ) -> (EmptyTransactionReader, Vec<u8>) {
        let reader = EmptyTransactionReader {
            gtid,
            committed_us,
            inbound: Inbound::new(PACKET_BYTES_MAX),
            checksum: Checksum::None,
            has_begun: false,
        };
        // With server ID 0, the dump displaces no replica and does not wait for new events.
        (
            reader,
            dump::command(0, &executed.minus(&GtidSet::of(gtid))),
        )
    }

    /// Consumes packets, and returns the answer once it is known.
    pub fn receive(&mut self, input: &mut BytesMut) -> Result<Option<bool>, Failure> {
        while let Some(payload) = self.inbound.feed(input) {
            let payload = match payload {
                Ok(payload) => payload.bytes,
                Err(_) if self.has_begun => return Ok(Some(false)),
                Err(error) => return Err(error.to_string().into()),
            };
            let answer = match &payload[..] {
                [0, event @ ..] => self.event(event).ok_or("malformed event")?,
                end if is_eof(end) => Some(false),
                error => {
                    let error = ServerError::parse(error).ok_or("malformed packet")?;
                    return Err(error.to_string().into());
                }
            };
            if answer.is_some() {
                return Ok(answer);
            }
        }
        Ok(None)
    }

    /// Returns `None` if the event is malformed.
    fn event(&mut self, event: &[u8]) -> Option<Option<bool>> {
        let head = Header::parse(event)?;
        Some(match head.kind {
            kind::QUERY if self.has_begun => {
                let statement = Query::parse(event, self.checksum).ok()?.statement;
                (statement != b"BEGIN").then_some(statement == b"COMMIT")
            }
            _ if self.has_begun => Some(false),
            kind::FORMAT_DESCRIPTION => {
                self.checksum = FormatDescription::parse(event).ok()?.checksum;
                None
            }
            kind::GTID | kind::GTID_TAGGED => {
                let begun = GtidEvent::parse(event, self.checksum).ok()?;
                self.has_begun = begun.gtid == Some(self.gtid);
                let is_original =
                    self.committed_us != 0 && begun.original_commit_timestamp == self.committed_us;
                (self.has_begun && is_original).then_some(false)
            }
            _ => None,
        })
    }
}

#[test]
fn empty_original_is_no_substitute_even_on_its_own_server() {
    let mut binlog = kingbus_fixtures::binlog::Binlog::new(true);
    binlog.committed_us = |_| Some(7);
    let gtid = binlog.begin();
    binlog.query("COMMIT");
    for (stored_us, is_substitute) in [(7, false), (6, true), (0, true)] {
        let (mut reader, _) = EmptyTransactionReader::new(gtid, stored_us, &binlog.executed);
        let mut events = binlog.stream.iter();
        let answer = events.find_map(|event| reader.event(event).expect("a valid event"));
        assert_eq!(answer, Some(is_substitute));
    }
}
