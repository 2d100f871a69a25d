//! Copies some of a server's transactions from its binlog into a binlog file of their own.

use bytes::BytesMut;
use kingbus_base::sql::string_without_escapes as quoted;
use kingbus_binlog::event::{
    Checksum, FormatDescription, GtidEvent, Header, MAGIC, Query, kind, mariadb,
};
use kingbus_binlog::gtid::GtidSet;
use kingbus_log::state::failover_state::Server;
use kingbus_mysql::{SessionError, on, printable};
use kingbus_protocol::packet::Inbound;

use crate::error::{Error, Problem};
use crate::history::{History, gtids};
use crate::world::World;

/// The longest event that a server sends, with its packet's first byte.
const PACKET_BYTES_MAX: usize = (1 << 30) + 1_024;

const COM_BINLOG_DUMP: u8 = 0x12;

/// End at the end of the binlog, and on MariaDB include the statements of row events.
const DUMP_FLAGS_MYSQL: u16 = 1;
const DUMP_FLAGS_MARIADB: u16 = 3;

/// What to read from a server.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Salvage {
    pub server: Server,
    /// No earlier file has a wanted transaction.
    pub(crate) first_file: String,
    pub(crate) wanted: Wanted,
    /// The last wanted transaction of each range. MariaDB's sequence numbers can have gaps.
    pub(crate) expected: GtidSet,
    pub(crate) is_mariadb: bool,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Wanted {
    Errant(History),
    These(GtidSet),
}

impl Wanted {
    fn among(&self, gtids: &GtidSet) -> GtidSet {
        match self {
            Wanted::Errant(history) => history.errant_among(gtids),
            Wanted::These(wanted) => wanted.intersection(gtids),
        }
    }

    /// Returns the last binlog file that no wanted transaction precedes. If there is none, returns the first
    /// file, and those before it.
    pub(crate) fn locate(
        &self,
        world: &mut dyn World,
        server: &Server,
    ) -> Result<Option<(String, GtidSet)>, Error> {
        let mut found = None;
        for row in on(world, server).rows("SHOW BINARY LOGS")?.iter().rev() {
            let file = row.first().cloned().unwrap_or_default();
            let earlier = self.among(&gtids_before(world, server, &file)?);
            let is_first = earlier.is_empty();
            found = Some((file, earlier));
            if is_first {
                break;
            }
        }
        Ok(found)
    }
}

/// Reads the GTIDs that precede a binlog file from its first events.
fn gtids_before(world: &mut dyn World, server: &Server, file: &str) -> Result<GtidSet, Error> {
    let events =
        on(world, server).rows(&format!("SHOW BINLOG EVENTS IN {} LIMIT 3", quoted(file)))?;
    let list = events.iter().find_map(|row| match row.as_slice() {
        [_, _, kind, .., info] if kind == "Previous_gtids" || kind == "Gtid_list" => {
            Some(info.as_str())
        }
        _ => None,
    });
    let text = list.unwrap_or_default().trim_matches(['[', ']']);
    text.parse().map_err(|error| {
        SessionError::unreadable(server, format!("{}: {error}", printable(file))).into()
    })
}

/// Turns the server's response into the bytes of the file.
pub struct SalvageReader<'a> {
    salvage: &'a Salvage,
    inbound: Inbound,
    checksum: Checksum,
    has_magic: bool,
    /// The GTID of the current transaction, if it is wanted.
    current: GtidSet,
    saved: GtidSet,
    with_changes: GtidSet,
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
            current: GtidSet::new(),
            saved: GtidSet::new(),
            with_changes: GtidSet::new(),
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
            let has_all = self.current.is_empty() && self.saved.contains_set(&salvage.expected);
            if has_all && matches!(salvage.wanted, Wanted::These(_)) {
                return Ok(Some(self.saved.count()));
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
                self.current = GtidSet::new();
                return Some(());
            }
            kind::ROTATE | kind::STOP | kind::ANONYMOUS_GTID => None,
            kind::GTID | kind::GTID_TAGGED => GtidEvent::parse(event, self.checksum).ok()?.gtid,
            kind::MARIADB_GTID => Some(mariadb::Begin::parse(event, self.checksum).ok()?.gtid),
            _ => {
                if !self.current.is_empty() {
                    out.extend_from_slice(event);
                    if !self.is_boundary(event) {
                        self.with_changes.union(&self.current);
                    }
                }
                return Some(());
            }
        };
        self.current = self.salvage.wanted.among(&gtid.into_iter().collect());
        if !self.current.is_empty() {
            self.saved.union(&self.current);
            out.extend_from_slice(event);
        }
        Some(())
    }

    fn is_boundary(&self, event: &[u8]) -> bool {
        Header::parse(event).is_some_and(|head| head.kind == kind::QUERY)
            && Query::parse(event, self.checksum)
                .is_ok_and(|query| matches!(query.statement, b"BEGIN" | b"COMMIT"))
    }

    /// Returns the wanted transactions that were empty.
    pub fn empty(&self) -> GtidSet {
        self.saved.minus(&self.with_changes)
    }
}
