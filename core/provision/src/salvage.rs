//! Copies a server's errant transactions from its binlog into a binlog file of their own.

use bytes::BytesMut;
use kingbus_binlog::event::{Checksum, FormatDescription, GtidEvent, Header, MAGIC, kind, mariadb};
use kingbus_binlog::gtid::GtidSet;
use kingbus_log::state::failover_state::Server;
use kingbus_mysql::printable;
use kingbus_protocol::packet::Inbound;

use crate::error::{Error, Problem};
use crate::history::{History, gtids};

/// The longest event that a server sends, with its packet's first byte.
const PACKET_BYTES_MAX: usize = (1 << 30) + 1_024;

const COM_BINLOG_DUMP: u8 = 0x12;

/// End at the end of the binlog, and on MariaDB include the statements of row events.
const DUMP_FLAGS_MYSQL: u16 = 1;
const DUMP_FLAGS_MARIADB: u16 = 3;

/// What to read from a server.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Salvage {
    pub(crate) server: Server,
    /// No earlier file has an errant transaction.
    pub(crate) first_file: String,
    pub(crate) history: History,
    /// The last errant transaction of each range. MariaDB's sequence numbers can have gaps.
    pub(crate) expected: GtidSet,
    pub(crate) is_mariadb: bool,
}

/// Turns the server's response into the bytes of the file.
pub struct SalvageReader<'a> {
    salvage: &'a Salvage,
    inbound: Inbound,
    checksum: Checksum,
    has_magic: bool,
    is_errant: bool,
    saved: GtidSet,
}

impl Salvage {
    /// The session must announce that it understands checksums and MariaDB's GTIDs.
    pub const SESSION: &str = "SET @master_binlog_checksum = @@GLOBAL.binlog_checksum, \
        @source_binlog_checksum = @@GLOBAL.binlog_checksum, @mariadb_slave_capability = 4";

    /// Returns the payload of the command that requests the binlog.
    pub fn request(&self) -> Vec<u8> {
        let flags = if self.is_mariadb {
            DUMP_FLAGS_MARIADB
        } else {
            DUMP_FLAGS_MYSQL
        };
        let (position, server_id) = (MAGIC.len() as u32, 0_u32);
        [
            &[COM_BINLOG_DUMP][..],
            &position.to_le_bytes(),
            &flags.to_le_bytes(),
            &server_id.to_le_bytes(),
            self.first_file.as_bytes(),
        ]
        .concat()
    }

    pub fn reader(&self) -> SalvageReader<'_> {
        SalvageReader {
            salvage: self,
            inbound: Inbound::new(PACKET_BYTES_MAX),
            checksum: Checksum::None,
            has_magic: false,
            is_errant: false,
            saved: GtidSet::new(),
        }
    }
}

impl SalvageReader<'_> {
    /// Consumes the input, and appends to the file's bytes. Returns the number of transactions once all of
    /// them are there.
    pub fn take(&mut self, input: &mut BytesMut, out: &mut Vec<u8>) -> Result<Option<u64>, Error> {
        let salvage = self.salvage;
        let failed = |cause: String| Problem::NotSaved(cause).of(&salvage.server);
        while let Some(payload) = self.inbound.feed(input) {
            let payload = payload.map_err(|error| failed(error.to_string()))?;
            match &payload.bytes[..] {
                [0, event @ ..] => self
                    .event(event, out)
                    .ok_or_else(|| failed("malformed event".to_owned()))?,
                [0xfe, ..] if self.saved.contains_set(&salvage.expected) => {
                    return Ok(Some(self.saved.count()));
                }
                [0xfe, ..] => {
                    let missing = gtids(&salvage.expected.minus(&self.saved));
                    return Err(failed(format!("its binlog ends without {missing}")));
                }
                // An error has a code and an SQL state before its message.
                other => {
                    return Err(failed(printable(&String::from_utf8_lossy(
                        other.get(9..).unwrap_or_default(),
                    ))));
                }
            }
        }
        Ok(None)
    }

    fn event(&mut self, event: &[u8], out: &mut Vec<u8>) -> Option<()> {
        let gtid = match Header::parse(event)?.kind {
            kind::FORMAT_DESCRIPTION => {
                self.checksum = FormatDescription::parse(event).ok()?.checksum;
                if !std::mem::replace(&mut self.has_magic, true) {
                    out.extend_from_slice(&MAGIC);
                }
                out.extend_from_slice(event);
                self.is_errant = false;
                return Some(());
            }
            kind::ROTATE | kind::STOP | kind::ANONYMOUS_GTID => None,
            kind::GTID | kind::GTID_TAGGED => GtidEvent::parse(event, self.checksum).ok()?.gtid,
            kind::MARIADB_GTID => Some(mariadb::Begin::parse(event, self.checksum).ok()?.gtid),
            _ => {
                if self.is_errant {
                    out.extend_from_slice(event);
                }
                return Some(());
            }
        };
        let errant = self
            .salvage
            .history
            .errant_among(&gtid.into_iter().collect());
        self.is_errant = !errant.is_empty();
        if self.is_errant {
            self.saved.union(&errant);
            out.extend_from_slice(event);
        }
        Some(())
    }
}
