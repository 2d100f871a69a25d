//! Reads a text result set row by row, without collecting or copying the rows.

use bytes::{Buf, BytesMut};
use kingbus_protocol::packet::{HEADER_LEN, Inbound, PACKET_BYTES_MAX, PacketError, parse_header};

use crate::client::Reply;
use crate::reply::{ServerError, is_eof};

#[derive(Debug)]
pub struct RowReader {
    inbound: Inbound,
    /// Whether the column definitions have ended.
    has_rows: bool,
}

impl RowReader {
    pub fn new(row_bytes_max: usize) -> RowReader {
        RowReader {
            inbound: Inbound::new(row_bytes_max),
            has_rows: false,
        }
    }

    /// Returns the memory that an incomplete row takes outside the input.
    pub fn buffered_bytes(&self) -> usize {
        self.inbound.buffered_bytes()
    }

    /// Passes the payload of each complete row to `row`. Returns how the result ends, once it does.
    pub fn take(
        &mut self,
        input: &mut BytesMut,
        row: &mut dyn FnMut(&[u8]),
    ) -> Result<Option<Reply>, PacketError> {
        while let Some((len, _)) = parse_header(input) {
            let end = match input[HEADER_LEN..].get(..len) {
                Some(payload) if len < PACKET_BYTES_MAX && self.buffered_bytes() == 0 => {
                    let end = self.payload(payload, row);
                    input.advance(HEADER_LEN + len);
                    end
                }
                _ => match self.inbound.feed(input).transpose()? {
                    Some(payload) => self.payload(&payload.bytes, row),
                    None => break,
                },
            };
            if end.is_some() {
                return Ok(end);
            }
        }
        Ok(None)
    }

    fn payload(&mut self, payload: &[u8], row: &mut dyn FnMut(&[u8])) -> Option<Reply> {
        if is_eof(payload) {
            return std::mem::replace(&mut self.has_rows, true).then_some(Reply::Done);
        } else if let Some(ServerError { code, message, .. }) = ServerError::parse(payload) {
            return Some(Reply::Error { code, message });
        } else if self.has_rows {
            row(payload);
        }
        None
    }
}
