//! Parses and builds the events that only MariaDB has.

use std::io::Read;

use flate2::bufread::{DeflateDecoder, ZlibDecoder};
use kingbus_base::reader::Reader;

use super::{Checksum, EventError, HEADER_LEN, Header, flags, kind, make, split_kind};
use crate::gtid::{Gtid, GtidSet};

/// Flags of a GTID event.
const STANDALONE: u8 = 1;
const HAS_COMMIT_ID: u8 = 2;
const XA_PREPARED: u8 = 64;
const XA_COMPLETED: u8 = 128;
/// Its extra flags for the start and the rollback of an ALTER under `binlog_alter_two_phase`.
const UNCOMMITTED_ALTER: u8 = 2 | 8;
/// The extra flags that add a field, each with that field's length.
const EXTRA_FIELDS: [(u8, usize); 2] = [(1, 1), (4 | 8, 8)];
const HAS_THREAD_ID: u8 = 16;
/// The rest of a GTID list's first field are flags.
const COUNT_MASK: u32 = (1 << 28) - 1;

const SEQUENCE_NUMBER: EventError = EventError::Field("sequence number");

/// The GTID event, which also takes the place of `BEGIN` and `XA START`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Begin<'a> {
    pub gtid: Gtid,
    /// Whether the transaction is one statement without a commit event.
    pub is_standalone: bool,
    /// Whether that statement is an ALTER that has no effect here.
    pub is_uncommitted_alter: bool,
    /// The connection ID on the source, from MariaDB 11.5 on.
    pub thread_id: Option<u32>,
    /// The format ID and the two parts of the XID, if the transaction ends with XA PREPARE.
    xid: Option<(u32, [&'a [u8]; 2])>,
}

impl<'a> Begin<'a> {
    pub fn parse(event: &'a [u8], checksum: Checksum) -> Result<Begin<'a>, EventError> {
        let (head, body) = split_kind(event, kind::MARIADB_GTID, checksum)?;
        let mut r = Reader::new(body);
        let mut fields = || {
            let (gno, domain, flags) = (r.u64()?, r.u32()?, r.u8()?);
            if flags & HAS_COMMIT_ID != 0 {
                r.u64()?;
            }
            let mut xid = None;
            if flags & (XA_PREPARED | XA_COMPLETED) != 0 {
                let (format, [global, branch]) = (r.u32()?, r.array()?);
                xid = Some((format, [r.bytes(global.into())?, r.bytes(branch.into())?]));
            }
            Some((gno, domain, flags, xid))
        };
        let (gno, domain, flags, xid) = fields().ok_or(EventError::Truncated)?;
        let extra = r.u8().unwrap_or_default();
        let mut thread_id = || {
            for (flags, len) in EXTRA_FIELDS {
                r.bytes(if extra & flags == 0 { 0 } else { len })?;
            }
            r.u32().filter(|_| extra & HAS_THREAD_ID != 0)
        };
        Ok(Begin {
            thread_id: thread_id(),
            gtid: Gtid::mariadb(domain, head.server_id, gno).ok_or(SEQUENCE_NUMBER)?,
            is_standalone: flags & STANDALONE != 0,
            is_uncommitted_alter: extra & UNCOMMITTED_ALTER != 0,
            xid: xid.filter(|_| flags & XA_PREPARED != 0),
        })
    }

    /// Returns the XID of an XA transaction, spelled as in its `XA COMMIT`.
    pub fn xid(&self) -> Option<String> {
        let (format, parts) = self.xid?;
        let [global, branch] = parts.map(hex::encode);
        Some(format!("X'{global}',X'{branch}',{format}"))
    }
}

/// Parses the body of GTID_LIST: the state after all earlier files.
pub(super) fn parse_gtid_list(body: &[u8]) -> Result<GtidSet, EventError> {
    let mut r = Reader::new(body);
    let count = r.u32().ok_or(EventError::Truncated)? & COUNT_MASK;
    let mut next = || Some(Gtid::mariadb(r.u32()?, r.u32()?, r.u64()?));
    (0..count)
        .map(|_| next().ok_or(EventError::Truncated)?.ok_or(SEQUENCE_NUMBER))
        .collect()
}

/// Encodes the body of GTID_LIST.
pub fn gtid_list_body(executed: &GtidSet) -> Vec<u8> {
    let state = executed.state();
    let mut body = (state.len() as u32).to_le_bytes().to_vec();
    for gtid in state {
        let (domain, server_id) = gtid
            .tsid
            .uuid
            .as_mariadb()
            .expect("a state has only such GTIDs");
        body.extend([domain, server_id].map(u32::to_le_bytes).as_flattened());
        body.extend(gtid.gno.to_le_bytes());
    }
    body
}

/// Lengthens a GTID_LIST with zeros after its last GTID, where readers ignore them.
pub fn pad_gtid_list(head: Header, event: &[u8], checksum: Checksum, bytes: usize) -> Vec<u8> {
    let end = event.len().saturating_sub(checksum.trailer_len());
    let mut body = event.get(HEADER_LEN..end).unwrap_or_default().to_vec();
    body.resize(body.len() + bytes, 0);
    make(head, &body, checksum == Checksum::Crc32)
}

/// Builds the artificial GTID_LIST that tells a replica its position after skipped transactions.
pub fn make_gtid_list(
    server_id: u32,
    executed: &GtidSet,
    position: u64,
    checksum: bool,
) -> Vec<u8> {
    let head = Header {
        kind: kind::GTID_LIST,
        server_id,
        next_position: position as u32,
        flags: flags::ARTIFICIAL,
        ..Header::default()
    };
    make(head, &gtid_list_body(executed), checksum)
}

/// Builds a HEARTBEAT. A position that does not fit into the header precedes the file name.
pub fn make_heartbeat(server_id: u32, file: &str, position: u64, checksum: bool) -> Vec<u8> {
    if u32::try_from(position).is_ok() {
        return super::make_heartbeat(server_id, file, position, checksum);
    }
    let head = Header {
        kind: kind::HEARTBEAT,
        server_id,
        ..Header::default()
    };
    make(
        head,
        &[&position.to_le_bytes(), file.as_bytes()].concat(),
        checksum,
    )
}

/// A QUERY or rows event that was written with `log_bin_compress`.
#[derive(Clone, Copy, Debug)]
pub struct Compressed<'a> {
    /// The header of the plain event, which has no checksum.
    pub head: Header,
    /// The fields before the statement or the rows.
    fields: &'a [u8],
    data: Deflated<'a>,
}

impl<'a> Compressed<'a> {
    /// Parses an event or a prefix of it. Returns `None` if it is malformed or of another kind.
    pub fn parse(event: &'a [u8]) -> Option<Compressed<'a>> {
        let (head, body) = (Header::parse(event)?, &event[HEADER_LEN..]);
        let plain = [
            kind::QUERY,
            kind::WRITE_ROWS_V1,
            kind::UPDATE_ROWS_V1,
            kind::DELETE_ROWS_V1,
            kind::WRITE_ROWS,
            kind::UPDATE_ROWS,
            kind::DELETE_ROWS,
        ];
        let kind = *plain.get(usize::from(head.kind.checked_sub(kind::QUERY_COMPRESSED)?))?;
        let rest = match kind {
            kind::QUERY => super::query::parse_body(body)?.statement,
            _ => after_column_bitmaps(kind, Reader::new(body))?,
        };
        let (fields, data) = (&body[..body.len() - rest.len()], Deflated::parse(rest)?);
        let len = u32::try_from(HEADER_LEN + fields.len() + data.len).ok()?;
        Some(Compressed {
            head: Header {
                kind,
                len,
                next_position: 0,
                ..head
            },
            fields,
            data,
        })
    }

    /// Returns the plain event. It is truncated after about `len_max` bytes, and where the input is corrupt.
    pub fn inflate(&self, len_max: usize) -> Vec<u8> {
        let mut event = [&self.head.encode(), self.fields].concat();
        self.data.inflate(len_max, &mut event);
        event
    }
}

fn after_column_bitmaps(of: u8, mut r: Reader<'_>) -> Option<&[u8]> {
    let _table_and_flags = r.u64()?;
    if of >= kind::WRITE_ROWS {
        let extra = r.u16()?.checked_sub(2)?;
        r.bytes(extra.into())?;
    }
    let images = 1 + u64::from(matches!(of, kind::UPDATE_ROWS_V1 | kind::UPDATE_ROWS));
    let bitmaps = images * r.lenenc()?.div_ceil(8);
    r.bytes(usize::try_from(bitmaps).ok()?)?;
    Some(r.rest())
}

/// The compressed part of an event, or the value of a `COMPRESSED` column.
#[derive(Clone, Copy, Debug)]
pub struct Deflated<'a> {
    /// The declared length of the result.
    pub len: usize,
    has_zlib_header: bool,
    data: &'a [u8],
}

impl<'a> Deflated<'a> {
    pub fn parse(bytes: &'a [u8]) -> Option<Deflated<'a>> {
        let (format @ (0x81..=0x84 | 0x89..=0x8c), rest) = bytes.split_first()? else {
            return None;
        };
        let (len, data) = rest.split_at_checked(usize::from(format & 7))?;
        let len = len
            .iter()
            .fold(0, |len, byte| len << 8 | usize::from(*byte));
        Some(Deflated {
            len,
            has_zlib_header: format & 8 == 0,
            data,
        })
    }

    /// Appends at most `len_max` bytes of the result, and returns whether it is complete.
    pub fn inflate(&self, len_max: usize, out: &mut Vec<u8>) -> bool {
        let limit = self.len.min(len_max);
        out.reserve_exact(limit);
        let read = match self.has_zlib_header {
            true => ZlibDecoder::new(self.data)
                .take(limit as u64)
                .read_to_end(out),
            false => DeflateDecoder::new(self.data)
                .take(limit as u64)
                .read_to_end(out),
        };
        read.is_ok_and(|len| len == self.len)
    }
}
