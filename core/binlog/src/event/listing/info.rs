//! Formats the `Info` column of SHOW BINLOG EVENTS.

use std::fmt::{Display, Write};

use kingbus_base::reader::Reader;

use super::super::{
    Checksum, FormatDescription, GtidEvent, Header, PayloadCompression, PayloadHeader, Query,
    flags, kind, mariadb,
};
use super::{INFO_BYTES_MAX, body, user_var};
use crate::gtid::{Tag, Uuid};

/// Three extra bytes, so that a character split at this limit starts after the end of the final
/// text.
const GATHERED_BYTES_MAX: usize = INFO_BYTES_MAX + 3;

/// A size-limited text buffer for untrusted bytes.
#[derive(Default)]
pub(super) struct Text {
    bytes: Vec<u8>,
}

impl Text {
    pub(super) fn put(&mut self, bytes: &[u8]) {
        let room = GATHERED_BYTES_MAX - self.bytes.len();
        self.bytes
            .extend_from_slice(&bytes[..bytes.len().min(room)]);
    }

    pub(super) fn say(&mut self, said: impl Display) {
        write!(self, "{said}").expect("writing to a string cannot fail");
    }

    /// Appends an identifier in backticks.
    pub(super) fn name(&mut self, name: &[u8]) {
        self.put(b"`");
        for part in name.split_inclusive(|&b| b == b'`') {
            self.put(part);
            if part.ends_with(b"`") {
                self.put(b"`");
            }
        }
        self.put(b"`");
    }

    fn is_full(&self) -> bool {
        self.bytes.len() == GATHERED_BYTES_MAX
    }

    fn finish(self) -> String {
        let text = String::from_utf8(self.bytes);
        let mut text = text.unwrap_or_else(|e| String::from_utf8_lossy(e.as_bytes()).into_owned());
        text.truncate(text.floor_char_boundary(INFO_BYTES_MAX));
        text
    }
}

impl Write for Text {
    fn write_str(&mut self, s: &str) -> std::fmt::Result {
        self.put(s.as_bytes());
        Ok(())
    }
}

/// Formats the `Info` of an event or a prefix of it; empty if it cannot be parsed.
pub(super) fn info(head: &Header, event: &[u8], checksum: Checksum) -> String {
    let mut text = Text::default();
    let body = body(head, event, checksum);
    let mut r = Reader::new(body);
    let said = match head.kind {
        kind::QUERY => query(&mut text, head, event, checksum),
        kind::ROTATE => rotate(&mut text, &mut r),
        kind::INTVAR => intvar(&mut text, &mut r),
        kind::APPEND_BLOCK | kind::BEGIN_LOAD_QUERY => block(&mut text, head, checksum, &mut r),
        kind::DELETE_FILE => r.u32().map(|id| text.say(format_args!(";file_id={id}"))),
        kind::RAND => rand(&mut text, &mut r),
        kind::USER_VAR => user_var::say(&mut text, &mut r),
        kind::FORMAT_DESCRIPTION => format(&mut text, event),
        kind::XID => xid(&mut text, &mut r),
        kind::EXECUTE_LOAD_QUERY => execute_load(&mut text, &mut r),
        kind::TABLE_MAP => table_map(&mut text, &mut r),
        kind::WRITE_ROWS_V1
        | kind::UPDATE_ROWS_V1
        | kind::DELETE_ROWS_V1
        | kind::WRITE_ROWS
        | kind::UPDATE_ROWS
        | kind::DELETE_ROWS
        | kind::WRITE_ROWS_COMPRESSED_V1..=kind::DELETE_ROWS_COMPRESSED
        | kind::PARTIAL_UPDATE_ROWS => rows(&mut text, &mut r),
        kind::INCIDENT => incident(&mut text, &mut r),
        kind::IGNORABLE => {
            text.put(b"# Unrecognized ignorable event");
            Some(())
        }
        kind::ROWS_QUERY => rows_query(&mut text, &mut r),
        kind::GTID | kind::ANONYMOUS_GTID | kind::GTID_TAGGED => gtid(&mut text, event, checksum),
        kind::PREVIOUS_GTIDS => previous_gtids(&mut text, &mut r),
        kind::TRANSACTION_CONTEXT => transaction_context(&mut text, &mut r),
        kind::VIEW_CHANGE => view_change(&mut text, &mut r),
        kind::XA_PREPARE => xa_prepare(&mut text, &mut r),
        kind::TRANSACTION_PAYLOAD => payload(&mut text, event, checksum),
        kind::ANNOTATE_ROWS..=kind::QUERY_COMPRESSED => {
            of_mariadb(&mut text, head, event, checksum)
        }
        // STOP has no info, and neither do kinds that never occur in a file.
        _ => Some(()),
    };
    said.map(|()| text.finish()).unwrap_or_default()
}

fn of_mariadb(text: &mut Text, head: &Header, event: &[u8], checksum: Checksum) -> Option<()> {
    let body = body(head, event, checksum);
    match head.kind {
        kind::ANNOTATE_ROWS => text.put(body),
        kind::BINLOG_CHECKPOINT => text.put(body.get(4..)?),
        kind::GTID_LIST => text.say(format_args!("[{}]", mariadb::parse_gtid_list(body).ok()?)),
        kind::MARIADB_GTID => {
            let begin = mariadb::Begin::parse(event, checksum).ok()?;
            match begin.xid() {
                Some(xid) => text.say(format_args!("XA START {xid} ")),
                None if begin.is_standalone => {}
                None => text.put(b"BEGIN "),
            }
            text.say(format_args!("GTID {}", begin.gtid));
        }
        _ => query(
            text,
            head,
            &mariadb::Compressed::parse(event)?.inflate(GATHERED_BYTES_MAX),
            Checksum::None,
        )?,
    }
    Some(())
}

fn query(text: &mut Text, head: &Header, event: &[u8], checksum: Checksum) -> Option<()> {
    let query = Query::parse(event, checksum).ok()?;
    if head.flags & flags::SUPPRESS_USE == 0 {
        use_schema(text, query.schema);
    }
    text.put(until_nul(query.statement));
    if let Some(xid) = ddl_xid(query.status) {
        text.say(format_args!(" /* xid={xid} */"));
    }
    Some(())
}

fn use_schema(text: &mut Text, schema: &[u8]) {
    if !schema.is_empty() {
        text.put(b"use ");
        text.name(schema);
        text.put(b"; ");
    }
}

/// Returns the XID of a DDL statement's storage engine transaction: `Q_DDL_LOGGED_WITH_XID` in a
/// QUERY's status variables (MySQL's `Query_event`). Each variable is a code and a value whose
/// length depends on the code, so parsing stops at an unknown code.
fn ddl_xid(status: &[u8]) -> Option<u64> {
    const DDL_XID: u8 = 17;
    const SCHEMAS_MAX: u8 = 16;
    let mut r = Reader::new(status);
    loop {
        match r.u8()? {
            DDL_XID => return r.u64().filter(|&xid| xid != u64::MAX),
            // Flags and auto-increment.
            0 | 3 => r.bytes(4)?,
            // SQL mode and tables of a multi-table update.
            1 | 9 => r.bytes(8)?,
            // The catalog with its NUL.
            2 => {
                let len = r.u8()?;
                r.bytes(usize::from(len) + 1)?
            }
            // Character sets.
            4 => r.bytes(6)?,
            // Time zone and catalog.
            5 | 6 => short_string(&mut r)?,
            // Locale of dates, and collations.
            7 | 8 | 18 => r.bytes(2)?,
            // User and host.
            11 => {
                short_string(&mut r)?;
                short_string(&mut r)?
            }
            // The updated schemas, unless there are too many.
            12 => {
                let schemas = Some(r.u8()?).filter(|&n| n <= SCHEMAS_MAX);
                for _ in 0..schemas.unwrap_or(0) {
                    r.nul_str()?;
                }
                &[]
            }
            // Microseconds.
            13 => r.bytes(3)?,
            // Boolean settings.
            16 | 19 | 20 | 21 => r.bytes(1)?,
            _ => return None,
        };
    }
}

fn short_string<'a>(r: &mut Reader<'a>) -> Option<&'a [u8]> {
    let len = r.u8()?;
    r.bytes(usize::from(len))
}

fn until_nul(bytes: &[u8]) -> &[u8] {
    bytes.split(|&b| b == 0).next().unwrap_or_default()
}

fn rotate(text: &mut Text, r: &mut Reader<'_>) -> Option<()> {
    let position = r.u64()?;
    text.put(r.rest());
    text.say(format_args!(";pos={position}"));
    Some(())
}

fn intvar(text: &mut Text, r: &mut Reader<'_>) -> Option<()> {
    let name = match r.u8()? {
        0 => "INVALID_INT",
        1 => "LAST_INSERT_ID",
        2 => "INSERT_ID",
        _ => "UNKNOWN",
    };
    let value = r.u64()? as i64;
    text.say(format_args!("{name}={value}"));
    Some(())
}

fn block(text: &mut Text, head: &Header, checksum: Checksum, r: &mut Reader<'_>) -> Option<()> {
    let id = r.u32()?;
    let before = super::HEADER_LEN + 4 + checksum.trailer_len();
    let len = (head.len as usize).checked_sub(before)?;
    text.say(format_args!(";file_id={id};block_len={len}"));
    Some(())
}

fn rand(text: &mut Text, r: &mut Reader<'_>) -> Option<()> {
    let (one, two) = (r.u64()?, r.u64()?);
    text.say(format_args!("rand_seed1={one},rand_seed2={two}"));
    Some(())
}

fn format(text: &mut Text, event: &[u8]) -> Option<()> {
    let version = FormatDescription::parse(event).ok()?.server_version;
    text.say(format_args!("Server ver: {version}, Binlog ver: 4"));
    Some(())
}

fn xid(text: &mut Text, r: &mut Reader<'_>) -> Option<()> {
    let xid = r.u64()?;
    text.say(format_args!("COMMIT /* xid={xid} */"));
    Some(())
}

/// Same as QUERY, preceded by the file ID, the position of the file name in the statement, and the
/// duplicate handling.
fn execute_load(text: &mut Text, r: &mut Reader<'_>) -> Option<()> {
    let _thread_and_seconds = r.u64()?;
    let schema_len = r.u8()?;
    let _error_code = r.u16()?;
    let status_len = r.u16()?;
    let id = r.u32()?;
    r.bytes(4 + 4 + 1)?;
    r.bytes(usize::from(status_len))?;
    let schema = r.bytes(usize::from(schema_len))?;
    let _nul = r.u8()?;
    use_schema(text, schema);
    text.put(r.rest());
    text.say(format_args!(" ;file_id={id}"));
    Some(())
}

fn table_map(text: &mut Text, r: &mut Reader<'_>) -> Option<()> {
    let id = r.u48()?;
    let _flags = r.u16()?;
    let schema = short_string(r)?;
    let _nul = r.u8()?;
    let table = short_string(r)?;
    text.say(format_args!("table_id: {id} ("));
    text.put(schema);
    text.put(b".");
    text.put(table);
    text.put(b")");
    Some(())
}

fn rows(text: &mut Text, r: &mut Reader<'_>) -> Option<()> {
    const FLAGS: [(u16, &str); 5] = [
        (0x01, "STMT_END_F"),
        (0x02, "NO_FOREIGN_KEY_CHECKS_F"),
        (0x04, "RELAXED_UNIQUE_CHECKS_F"),
        (0x10, "USE_SQL_FOREIGN_KEY_F"),
        (0x08, "COMPLETE_ROWS_F"),
    ];
    let id = r.u48()?;
    let mut flags = r.u16()?;
    text.say(format_args!("table_id: {id}"));
    if flags != 0 {
        text.put(b" flags:");
    }
    for (flag, name) in FLAGS {
        if flags & flag != 0 {
            text.say(format_args!(" {name}"));
        }
        flags &= !flag;
    }
    if flags != 0 {
        text.say(format_args!(" UNKNOWN_FLAG({flags:#x})"));
    }
    Some(())
}

fn incident(text: &mut Text, r: &mut Reader<'_>) -> Option<()> {
    const LOST_EVENTS: u16 = 1;
    if r.u16()? != LOST_EVENTS {
        return None;
    }
    text.put(b"#1 (LOST_EVENTS)");
    // MySQL prints the separator only if the message is empty, and never prints the message.
    if short_string(r)?.is_empty() {
        text.put(b": ");
    }
    Some(())
}

fn rows_query(text: &mut Text, r: &mut Reader<'_>) -> Option<()> {
    // Its length modulo 256.
    r.u8()?;
    text.put(b"# ");
    text.put(r.rest());
    Some(())
}

fn gtid(text: &mut Text, event: &[u8], checksum: Checksum) -> Option<()> {
    text.put(b"SET @@SESSION.GTID_NEXT= '");
    match GtidEvent::parse(event, checksum).ok()?.gtid {
        Some(gtid) => text.say(gtid),
        None => text.put(b"ANONYMOUS"),
    }
    text.put(b"'");
    Some(())
}

/// Formats the set in stored order, as MySQL does. Parsing stops when the text is full.
fn previous_gtids(text: &mut Text, r: &mut Reader<'_>) -> Option<()> {
    let head = r.array::<8>()?;
    let is_tagged = head[7] != 0;
    let mut before = None;
    while !r.is_empty() && !text.is_full() {
        let uuid = Uuid(r.array()?);
        let mut tag = Tag::NONE;
        if is_tagged {
            let len = usize::try_from(r.varint()?).ok()?;
            tag = Tag::new(r.bytes(len)?)?;
        }
        match before {
            Some(same) if same == uuid => {}
            Some(_) => text.say(format_args!(",\n{uuid}")),
            None => text.say(uuid),
        }
        before = Some(uuid);
        if !tag.is_none() {
            text.say(format_args!(":{tag}"));
        }
        for _ in 0..r.u64()? {
            let (first, end) = (r.u64()?, r.u64()?);
            text.say(format_args!(":{first}"));
            if end.checked_sub(1)? > first {
                text.say(format_args!("-{}", end - 1));
            }
            if text.is_full() {
                break;
            }
        }
    }
    Some(())
}

fn transaction_context(text: &mut Text, r: &mut Reader<'_>) -> Option<()> {
    let uuid_len = r.u8()?;
    let thread_id = r.u32()?;
    // Whether it has a GTID, and the lengths of its sets.
    r.bytes(1 + 3 * 4)?;
    let uuid = r.bytes(usize::from(uuid_len))?;
    text.put(b"server_uuid=");
    text.put(uuid);
    text.say(format_args!("\tthread_id={thread_id}"));
    Some(())
}

fn view_change(text: &mut Text, r: &mut Reader<'_>) -> Option<()> {
    const VIEW_ID_LEN: usize = 40;
    text.put(b"view_id=");
    text.put(until_nul(r.bytes(VIEW_ID_LEN)?));
    Some(())
}

fn xa_prepare(text: &mut Text, r: &mut Reader<'_>) -> Option<()> {
    let one_phase = r.u8()? != 0;
    let format = r.u32()?;
    let lengths = [r.u32()?, r.u32()?];
    text.put(if one_phase {
        b"XA COMMIT "
    } else {
        b"XA PREPARE "
    });
    for len in lengths {
        text.put(b"X'");
        hex(text, r.bytes(usize::try_from(len).ok()?)?);
        text.put(b"',");
    }
    text.say(format);
    if one_phase {
        text.put(b" ONE PHASE");
    }
    Some(())
}

fn hex(text: &mut Text, bytes: &[u8]) {
    for byte in bytes.iter().take(INFO_BYTES_MAX) {
        text.say(format_args!("{byte:02x}"));
    }
}

fn payload(text: &mut Text, event: &[u8], checksum: Checksum) -> Option<()> {
    let payload = PayloadHeader::parse(event, checksum).ok()?;
    let compression = match payload.compression {
        PayloadCompression::None => "NONE",
        PayloadCompression::Zstd => "ZSTD",
        PayloadCompression::Other(_) => return None,
    };
    let size = payload.uncompressed_size;
    text.say(format_args!(
        "compression='{compression}', decompressed_size={size} bytes"
    ));
    Some(())
}
