//! Parses QUERY events, which carry a statement, including BEGIN and COMMIT.

use kingbus_base::reader::Reader;

use super::{Checksum, EventError, HEADER_LEN, Header, kind};

/// A QUERY event.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Query<'a> {
    /// The connection ID on the source.
    pub thread_id: u32,
    /// How long after the event's timestamp it was logged. On a replica, that includes the lag.
    pub seconds: u32,
    /// The statement's error code on the source, which a replica must reproduce; usually 0.
    pub error_code: u16,
    /// Status variables: session settings, each a code and a value.
    pub status: &'a [u8],
    /// The default database.
    pub schema: &'a [u8],
    /// The statement; truncated if the event is.
    pub statement: &'a [u8],
}

impl<'a> Query<'a> {
    /// Parses the event. If `event` is only a prefix, `statement` is truncated.
    pub fn parse(event: &'a [u8], checksum: Checksum) -> Result<Query<'a>, EventError> {
        let head = Header::parse(event).ok_or(EventError::Truncated)?;
        if head.kind != kind::QUERY {
            return Err(EventError::Kind(head.kind));
        }
        let end = (head.len as usize).checked_sub(checksum.trailer_len());
        let end = end.ok_or(EventError::Truncated)?.min(event.len());
        let body = event.get(HEADER_LEN..end).ok_or(EventError::Truncated)?;
        parse_body(body).ok_or(EventError::Truncated)
    }
}

pub(super) fn parse_body(body: &[u8]) -> Option<Query<'_>> {
    let mut r = Reader::new(body);
    let thread_id = r.u32()?;
    let seconds = r.u32()?;
    let schema_len = r.u8()?;
    let error_code = r.u16()?;
    let status_len = r.u16()?;
    let status = r.bytes(usize::from(status_len))?;
    let schema = r.bytes(usize::from(schema_len))?;
    let _nul = r.u8()?;
    Some(Query {
        thread_id,
        seconds,
        error_code,
        status,
        schema,
        statement: r.rest(),
    })
}
