//! Reads the header events of a MariaDB binlog file from a dump by position.

use bytes::BytesMut;
use kingbus_binlog::event::{Header, kind};
use kingbus_protocol::packet::Inbound;

use crate::reply::ServerError;
use crate::{Failure, HistoryMismatch, WHOLE_EVENT_BYTES_MAX, dump, number};

#[derive(Debug)]
pub struct HeaderReader {
    inbound: Inbound,
    events: Vec<Vec<u8>>,
}

impl HeaderReader {
    /// Makes the server send its events unchanged.
    pub const SETUP: &str =
        "SET @mariadb_slave_capability = 4, @master_binlog_checksum = @@GLOBAL.binlog_checksum";

    /// Returns a reader, and the command to send after [`SETUP`](Self::SETUP).
    pub fn new(file: &str) -> (HeaderReader, Vec<u8>) {
        (
            HeaderReader {
                inbound: Inbound::new(WHOLE_EVENT_BYTES_MAX),
                events: Vec::new(),
            },
            dump::mariadb_command(0, file),
        )
    }

    /// Returns the failure of a dump whose header could not be read. The next one asks for the last stored
    /// transaction even if that is large, and then needs no header.
    pub fn failure(file: &str, error: &Failure) -> Failure {
        Failure {
            answered: true,
            mismatch: number(file).map(HistoryMismatch::Unlinked),
            ..format!("cannot read the header of {file}: {error}").into()
        }
    }

    /// Consumes packets, and returns the header once it is complete.
    pub fn receive(&mut self, input: &mut BytesMut) -> Result<Option<[Vec<u8>; 2]>, Failure> {
        while let Some(payload) = self.inbound.feed(input) {
            let payload = payload.map_err(|error| error.to_string())?.bytes;
            let Some((0, event)) = payload.split_first() else {
                return Err(ServerError::parse(&payload)
                    .map_or("the dump has ended".to_owned(), |error| error.to_string())
                    .into());
            };
            if Header::parse(event).is_none_or(|head| head.kind != kind::START_ENCRYPTION) {
                self.events.push(event.to_vec());
            }
            if let [_rotate, format, gtids] = &mut *self.events {
                return Ok(Some([format, gtids].map(std::mem::take)));
            }
        }
        Ok(None)
    }
}
