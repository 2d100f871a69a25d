//! Parses client command packets.

use kingbus_api::dump_errors::NO_SUCH_FILE;
use kingbus_base::reader::Reader;
use kingbus_base::types::Coordinate;
use kingbus_binlog::gtid::GtidSet;

use super::result::SqlError;

/// The contents of a replica's COM_REGISTER_SLAVE.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Registration {
    /// The client's server ID.
    pub server_id: u32,
    /// Its `report_host`, usually empty.
    pub host: String,
    /// The port it listens on.
    pub port: u16,
}

impl Registration {
    /// Returns `HOST:PORT`, unless the host is empty.
    pub fn name(&self) -> Option<String> {
        (!self.host.is_empty()).then(|| format!("{}:{}", self.host, self.port))
    }
}

/// Longest packet of a client that has not logged in.
pub(super) const LOGIN_BYTES_MAX: usize = 64 << 10;
/// Longest command other than a dump.
pub(super) const STATEMENT_BYTES_MAX: usize = 1 << 20;
/// Longest dump command; most of it is the GTID set.
const DUMP_BYTES_MAX: usize = 16 << 20;
/// Longest command of any kind.
pub(super) const COMMAND_BYTES_MAX: usize = DUMP_BYTES_MAX;

/// Longest file name in a dump command: MySQL's `FN_REFLEN`.
const FILE_NAME_BYTES_MAX: usize = 512;

/// `BINLOG_DUMP_NON_BLOCK`.
const DUMP_NON_BLOCK: u16 = 0x0001;
/// Heartbeats may be HEARTBEAT_LOG_EVENT_V2; sent by MySQL 8.0.26 and later.
const DUMP_HEARTBEAT_V2: u16 = 0x0002;

/// Position of the first event in a binlog file.
const FIRST_POSITION: u64 = 4;

/// Command codes (`enum_server_command`).
pub(super) mod number {
    pub(crate) const QUIT: u8 = 0x01;
    pub(crate) const INIT_DB: u8 = 0x02;
    pub(crate) const QUERY: u8 = 0x03;
    pub(crate) const FIELD_LIST: u8 = 0x04;
    pub(crate) const STATISTICS: u8 = 0x09;
    pub(crate) const PROCESS_KILL: u8 = 0x0c;
    pub(crate) const PING: u8 = 0x0e;
    pub(crate) const CHANGE_USER: u8 = 0x11;
    pub(crate) const BINLOG_DUMP: u8 = 0x12;
    pub(crate) const REGISTER_SLAVE: u8 = 0x15;
    pub(crate) const STMT_PREPARE: u8 = 0x16;
    pub(crate) const STMT_EXECUTE: u8 = 0x17;
    pub(crate) const STMT_SEND_LONG_DATA: u8 = 0x18;
    pub(crate) const STMT_CLOSE: u8 = 0x19;
    pub(crate) const STMT_RESET: u8 = 0x1a;
    pub(crate) const SET_OPTION: u8 = 0x1b;
    pub(crate) const STMT_FETCH: u8 = 0x1c;
    pub(crate) const BINLOG_DUMP_GTID: u8 = 0x1e;
    pub(crate) const RESET_CONNECTION: u8 = 0x1f;
}

/// A command.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Command<'a> {
    /// COM_QUIT.
    Quit,
    /// COM_PING and COM_STMT_RESET: only need an OK.
    Nothing,
    /// COM_SET_OPTION: only needs an EOF.
    SetOption,
    /// COM_INIT_DB: the database.
    InitDb(&'a [u8]),
    /// COM_STATISTICS.
    Statistics,
    /// COM_PROCESS_KILL: the connection ID.
    Kill(u32),
    /// COM_CHANGE_USER: what follows its first byte.
    ChangeUser(&'a [u8]),
    /// COM_STMT_PREPARE: the statement.
    Prepare(&'a [u8]),
    /// COM_STMT_EXECUTE: what follows its first byte.
    Execute(&'a [u8]),
    /// COM_STMT_CLOSE, which has no response: the statement ID.
    CloseStatement(u32),
    /// COM_RESET_CONNECTION.
    Reset,
    /// COM_QUERY: the statement.
    Query(&'a [u8]),
    /// COM_CLONE.
    Clone,
    /// COM_REGISTER_SLAVE.
    Register(Registration),
    /// COM_BINLOG_DUMP or COM_BINLOG_DUMP_GTID.
    Dump(Dump),
}

/// The arguments of a dump command.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Dump {
    /// The client's server id.
    pub(super) server_id: u32,
    /// End the dump at the end of the binlog instead of waiting.
    pub(super) non_block: bool,
    /// Understands heartbeats of version 2.
    pub(super) heartbeat_v2: bool,
    /// The start position; an empty name means the first file.
    pub(super) place: Option<Coordinate>,
    /// The client's executed GTIDs.
    pub(super) executed: GtidSet,
    /// Whether it is COM_BINLOG_DUMP_GTID.
    pub(super) by_gtid: bool,
}

/// A command that cannot be executed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct BadCommand {
    pub(super) error: SqlError,
    /// Close the connection after the error, as MySQL does after any dump command.
    pub(super) fatal: bool,
}

/// Returns the payload size limit of a command with this first byte.
pub(super) fn bytes_max(first: u8) -> usize {
    if first == number::BINLOG_DUMP_GTID {
        DUMP_BYTES_MAX
    } else {
        STATEMENT_BYTES_MAX
    }
}

/// Whether this payload is COM_QUIT.
pub(super) fn is_quit(payload: &[u8]) -> bool {
    payload.first() == Some(&number::QUIT)
}

/// Parses a command. With `query_attributes`, a query has attributes before its text.
pub(super) fn parse(payload: &[u8], query_attributes: bool) -> Result<Command<'_>, BadCommand> {
    let Some((first, body)) = payload.split_first() else {
        return Err(malformed(true));
    };
    let mut reader = Reader::new(body);
    match *first {
        number::QUIT => Ok(Command::Quit),
        number::PING | number::STMT_RESET => Ok(Command::Nothing),
        number::SET_OPTION => Ok(Command::SetOption),
        number::INIT_DB => Ok(Command::InitDb(body)),
        number::STATISTICS => Ok(Command::Statistics),
        number::PROCESS_KILL => reader.u32().map(Command::Kill).ok_or(malformed(false)),
        number::CHANGE_USER => Ok(Command::ChangeUser(body)),
        number::STMT_PREPARE => Ok(Command::Prepare(body)),
        number::STMT_EXECUTE => Ok(Command::Execute(body)),
        number::STMT_CLOSE => {
            let number = reader.u32().ok_or(malformed(false))?;
            Ok(Command::CloseStatement(number))
        }
        number::RESET_CONNECTION => Ok(Command::Reset),
        number::QUERY => {
            let text = if query_attributes {
                after_attributes(reader)
            } else {
                Some(body)
            };
            text.map(Command::Query).ok_or(malformed(false))
        }
        kingbus_clone::COM_CLONE => Ok(Command::Clone),
        number::REGISTER_SLAVE => registration(&mut reader)
            .map(Command::Register)
            .ok_or(malformed(false)),
        number::BINLOG_DUMP => dump_by_position(&mut reader).map(Command::Dump),
        number::BINLOG_DUMP_GTID => dump_by_gtid(&mut reader).map(Command::Dump),
        _ => {
            let error = SqlError::new(1047, "08S01", "Unknown command");
            Err(BadCommand {
                error,
                fatal: false,
            })
        }
    }
}

fn malformed(fatal: bool) -> BadCommand {
    let error = SqlError::new(1835, "HY000", "Malformed communication packet.");
    BadCommand { error, fatal }
}

/// Parses COM_REGISTER_SLAVE after its first byte.
fn registration(reader: &mut Reader<'_>) -> Option<Registration> {
    let server_id = reader.u32()?;
    let host = short_text(reader)?;
    let _user = short_text(reader)?;
    let _password = short_text(reader)?;
    let port = reader.u16()?;
    let _rank = reader.u32()?;
    let _source_id = reader.u32()?;
    Some(Registration {
        server_id,
        host,
        port,
    })
}

/// Reads a string with a one-byte length prefix.
fn short_text(reader: &mut Reader<'_>) -> Option<String> {
    let len = reader.u8()?;
    let bytes = reader.bytes(usize::from(len))?;
    Some(String::from_utf8_lossy(bytes).into_owned())
}

/// Parses COM_BINLOG_DUMP after its first byte.
fn dump_by_position(reader: &mut Reader<'_>) -> Result<Dump, BadCommand> {
    let mut fields = || Some((reader.u32()?, reader.u16()?, reader.u32()?));
    let (position, flags, server_id) = fields().ok_or(malformed(true))?;
    let place = place(reader.rest(), u64::from(position))?;
    Ok(Dump {
        place: Some(place),
        ..Dump::new(flags, server_id)
    })
}

/// Parses COM_BINLOG_DUMP_GTID after its first byte.
fn dump_by_gtid(reader: &mut Reader<'_>) -> Result<Dump, BadCommand> {
    let mut fields = || {
        let (flags, server_id, file_len) = (reader.u16()?, reader.u32()?, reader.u32()?);
        let file = reader.bytes(file_len as usize)?;
        let (position, set_len) = (reader.u64()?, reader.u32()?);
        Some((
            flags,
            server_id,
            file,
            position,
            reader.bytes(set_len as usize)?,
        ))
    };
    let (flags, server_id, file, position, set) = fields().ok_or(malformed(true))?;
    let place = place(file, position)?;
    check_position(&place).map_err(|error| BadCommand { error, fatal: true })?;
    let executed = GtidSet::decode(set).map_err(|_| BadCommand {
        error: SqlError::new(1773, "HY000", "Malformed GTID set encoding."),
        fatal: true,
    })?;
    Ok(Dump {
        // Without a file name, the GTID set determines the start.
        place: Some(place).filter(|place| !place.file.is_empty()),
        executed,
        by_gtid: true,
        ..Dump::new(flags, server_id)
    })
}

impl Dump {
    fn new(flags: u16, server_id: u32) -> Dump {
        Dump {
            server_id,
            // Old versions of mysqlbinlog signal this only by server ID 0.
            non_block: flags & DUMP_NON_BLOCK != 0 || server_id == 0,
            heartbeat_v2: flags & DUMP_HEARTBEAT_V2 != 0,
            place: None,
            executed: GtidSet::new(),
            by_gtid: false,
        }
    }
}

/// Validates the file name. Clients may terminate the name with a NUL, or send only NULs.
fn place(name: &[u8], position: u64) -> Result<Coordinate, BadCommand> {
    let name = name.split(|byte| *byte == 0).next().unwrap_or_default();
    if name.len() > FILE_NAME_BYTES_MAX {
        return Err(BadCommand {
            error: SqlError::new(1236, "HY000", NO_SUCH_FILE),
            fatal: true,
        });
    }
    Ok(Coordinate {
        file: String::from_utf8_lossy(name).into_owned(),
        position,
    })
}

/// Refuses a position before a file's first event.
pub(super) fn check_position(place: &Coordinate) -> Result<(), SqlError> {
    if place.position < FIRST_POSITION {
        let text = "Client requested source to start replication from position < 4";
        return Err(SqlError::new(1236, "HY000", text));
    }
    Ok(())
}

/// Skips the query attributes and returns the query text.
fn after_attributes<'a>(mut reader: Reader<'a>) -> Option<&'a [u8]> {
    let count = usize::try_from(reader.lenenc()?).ok()?;
    let _sets = reader.lenenc()?;
    if count == 0 {
        return Some(reader.rest());
    }
    let nulls = reader.bytes(count.checked_add(7)? / 8)?;
    // Types must always be sent: there is no earlier binding to reuse.
    if reader.u8()? != 1 {
        return None;
    }
    let mut types = Vec::new();
    for _ in 0..count {
        let [kind, _sign] = *reader.bytes(2)? else {
            return None;
        };
        types.push(kind);
        let _name = reader.lenenc_bytes()?;
    }
    for (n, kind) in types.into_iter().enumerate() {
        if nulls[n / 8] & (1 << (n % 8)) == 0 {
            skip_value(&mut reader, kind)?;
        }
    }
    Some(reader.rest())
}

/// Skips a value of the binary protocol.
fn skip_value(reader: &mut Reader<'_>, kind: u8) -> Option<()> {
    let len = match kind {
        6 => 0,                                   // NULL
        1 => 1,                                   // TINY
        2 | 13 => 2,                              // SHORT, YEAR
        3 | 4 | 9 => 4,                           // LONG, FLOAT, INT24
        5 | 8 => 8,                               // DOUBLE, LONGLONG
        7 | 10..=12 => usize::from(reader.u8()?), // times, with their length before them
        _ => return reader.lenenc_bytes().map(|_| ()),
    };
    reader.bytes(len).map(|_| ())
}
