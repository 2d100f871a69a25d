//! Finds the end of a server's response without buffering its packets.

use kingbus_base::reader::Reader;
use kingbus_protocol::packet::{HEADER_LEN, PACKET_BYTES_MAX, parse_header};

/// This much of a payload includes the status flags of an OK packet.
const PREFIX_BYTES: usize = 24;

const MORE_RESULTS: u16 = 0x0008;
const CURSOR_EXISTS: u16 = 0x0040;

/// What the next packet of a response is.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Expected {
    /// OK, or a column count.
    Result,
    /// This many more column definitions of a result.
    Columns(u64),
    EndOfColumns,
    /// A row or their end.
    Rows,
    /// The OK of COM_STMT_PREPARE.
    Prepared,
    /// This many more packets that describe a prepared statement.
    Definitions(u32),
    Nothing,
}

#[derive(Debug)]
pub(crate) struct ResponseReader {
    expected: Expected,
    deprecate_eof: bool,
    /// The rest of the current packet.
    unread_bytes: usize,
    /// Whether the next packet continues its payload.
    is_continued: bool,
    pub(crate) has_begun: bool,
    pub(crate) error: Option<u16>,
    /// The number of complete results, one for each statement that has succeeded.
    pub(crate) results: usize,
    /// The server's latest status flags.
    pub(crate) status: Option<u16>,
    /// The ID and parameter count of the statement that was prepared.
    pub(crate) prepared: Option<(u32, u16)>,
}

impl ResponseReader {
    pub(crate) fn new(expected: Expected, deprecate_eof: bool) -> ResponseReader {
        ResponseReader {
            expected,
            deprecate_eof,
            unread_bytes: 0,
            is_continued: false,
            has_begun: false,
            error: None,
            results: 0,
            status: None,
            prepared: None,
        }
    }

    pub(crate) fn is_complete(&self) -> bool {
        self.expected == Expected::Nothing && self.unread_bytes == 0
    }

    /// Returns how many of these bytes can be relayed, or `None` if they are malformed.
    pub(crate) fn take(&mut self, bytes: &[u8]) -> Option<usize> {
        let mut taken = 0;
        loop {
            let len = self.unread_bytes.min(bytes.len() - taken);
            (taken, self.unread_bytes) = (taken + len, self.unread_bytes - len);
            let rest = &bytes[taken..];
            let Some((len, _)) = parse_header(rest).filter(|_| !self.is_complete()) else {
                return Some(taken);
            };
            let Some(prefix) = rest[HEADER_LEN..].get(..len.min(PREFIX_BYTES)) else {
                return Some(taken);
            };
            if !std::mem::replace(&mut self.is_continued, len == PACKET_BYTES_MAX) {
                self.expected = self.after(prefix)?;
            }
            (self.unread_bytes, self.has_begun) = (HEADER_LEN + len, true);
        }
    }

    fn after(&mut self, payload: &[u8]) -> Option<Expected> {
        let mut r = Reader::new(payload);
        Some(match (self.expected, r.u8()?) {
            (_, 0xff) => {
                self.error = Some(r.u16().unwrap_or(0));
                Expected::Nothing
            }
            (Expected::Result, 0) => self.end(ok_status(r)?),
            (Expected::Result, _) => Expected::Columns(Reader::new(payload).lenenc()?),
            (Expected::Columns(..=1), _) if self.deprecate_eof => Expected::Rows,
            (Expected::Columns(..=1), _) => Expected::EndOfColumns,
            (Expected::Columns(left), _) => Expected::Columns(left - 1),
            (Expected::EndOfColumns, _) if eof_status(r)? & CURSOR_EXISTS != 0 => {
                self.end(eof_status(r)? & !MORE_RESULTS)
            }
            // A row starts with this byte only if it fills the packet.
            (Expected::Rows, 0xfe) if !self.is_continued => match self.deprecate_eof {
                true => self.end(ok_status(r)?),
                false => self.end(eof_status(r)?),
            },
            (Expected::EndOfColumns | Expected::Rows, _) => Expected::Rows,
            (Expected::Prepared, _) => {
                let (id, columns, parameters) = (r.u32()?, r.u16()?, r.u16()?);
                self.prepared = Some((id, parameters));
                let packets =
                    |count: u16| u32::from(count) + u32::from(count > 0 && !self.deprecate_eof);
                definitions(packets(columns) + packets(parameters))
            }
            (Expected::Definitions(left), _) => definitions(left - 1),
            (Expected::Nothing, _) => return None,
        })
    }

    fn end(&mut self, status: u16) -> Expected {
        self.status = Some(status);
        self.results += 1;
        if status & MORE_RESULTS == 0 {
            Expected::Nothing
        } else {
            Expected::Result
        }
    }
}

fn definitions(left: u32) -> Expected {
    if left == 0 {
        Expected::Nothing
    } else {
        Expected::Definitions(left)
    }
}

fn ok_status(mut r: Reader<'_>) -> Option<u16> {
    let (_affected_rows, _insert_id) = (r.lenenc()?, r.lenenc()?);
    r.u16()
}

fn eof_status(mut r: Reader<'_>) -> Option<u16> {
    let _warnings = r.u16()?;
    r.u16()
}

#[cfg(test)]
mod tests {
    use kingbus_protocol::packet::write_packet;

    use super::*;

    #[test]
    fn response_ends_at_its_last_byte_however_it_is_split() {
        let [eof, more, cursor] = [2, 10, 0x42].map(|status| [0xfe, 0, 0, status, 0]);
        let (column, ok) = (&[3; 40][..], &[0, 0, 0, 2, 0, 0, 0][..]);
        let prepared = [0, 7, 0, 0, 0, 1, 0, 1, 0, 0, 0, 0];
        let cases: [(_, _, &[&[u8]]); 6] = [
            (
                Expected::Result,
                false,
                &[&[1], column, &eof, &[0], &more, ok],
            ),
            (
                Expected::Result,
                true,
                &[&[2], column, column, &[0xfb, 0], &eof],
            ),
            (Expected::Result, false, &[&[1], column, &cursor]),
            (
                Expected::Result,
                true,
                &[&[1], column, &[0], b"\xff\x25\x05"],
            ),
            (
                Expected::Prepared,
                false,
                &[&prepared, column, &eof, column, &eof],
            ),
            (Expected::Prepared, true, &[&prepared, column, column]),
        ];
        for (expected, deprecate_eof, payloads) in cases {
            let mut bytes = Vec::new();
            payloads
                .iter()
                .for_each(|payload| write_packet(&mut bytes, &mut 1, payload));
            let (mut reader, mut taken) = (ResponseReader::new(expected, deprecate_eof), 0);
            for received in 0..=bytes.len() {
                taken += reader.take(&bytes[taken..received]).unwrap();
                assert_eq!(
                    reader.is_complete(),
                    received == bytes.len(),
                    "{payloads:?}"
                );
            }
        }
    }
}
