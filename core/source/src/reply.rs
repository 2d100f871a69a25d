//! Parses a server's response to a command: OK, an error, or a text result set.

use std::fmt;

use kingbus_base::reader::Reader;

const OK: u8 = 0x00;
const EOF: u8 = 0xfe;
const ERR: u8 = 0xff;
const LOCAL_FILE: u8 = 0xfb;

/// An EOF packet is shorter than this; a longer packet with the same first byte is a row.
pub(super) const EOF_BYTES_MAX: usize = 9;
/// Maximum columns in a result that kingbus requests.
const COLUMNS_MAX: u64 = 128;
/// Longest column name that is kept.
const NAME_BYTES_MAX: usize = 256;
/// Memory limit for the rows of a result; the largest is a list of tables.
const ROWS_BYTES_MAX: usize = 32 << 20;

/// An ERR packet.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct ServerError {
    pub(super) code: u16,
    state: String,
    pub(super) message: String,
}

impl ServerError {
    /// Parses a payload that starts with 0xff; None for any other. Errors before the handshake have
    /// no SQL state.
    pub(super) fn parse(payload: &[u8]) -> Option<ServerError> {
        let mut reader = Reader::new(payload);
        if reader.u8()? != ERR {
            return None;
        }
        let code = reader.u16()?;
        let (state, message) = match reader.rest() {
            [b'#', rest @ ..] if rest.len() >= 5 => rest.split_at(5),
            rest => (&[][..], rest),
        };
        let text = |bytes| String::from_utf8_lossy(bytes).into_owned();
        Some(ServerError {
            code,
            state: text(state),
            message: text(message),
        })
    }

    /// Extracts the account from a message such as `Access denied for user 'kb'@'%' (using password:
    /// YES)`.
    pub(super) fn denied_account(&self) -> Option<&str> {
        let (_, rest) = self.message.split_once("denied for user ")?;
        let (account, _) = rest.split_once(" (")?;
        Some(account)
    }
}

impl fmt::Display for ServerError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        // The caller appends more text.
        let message = self.message.trim_end_matches('.');
        match self.state.as_str() {
            "" => write!(f, "error {}: {message}", self.code),
            state => write!(f, "error {} ({state}): {message}", self.code),
        }
    }
}

/// Whether this payload is an EOF packet.
pub(super) fn is_eof(payload: &[u8]) -> bool {
    payload.first() == Some(&EOF) && payload.len() < EOF_BYTES_MAX
}

/// A value of a row; None for NULL.
pub(super) type Value = Option<Vec<u8>>;

/// A complete response.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Answer {
    Done,
    Refused(ServerError),
    Rows(Vec<Vec<Value>>),
}

impl Answer {
    /// Returns the number at the end of the first row: a single value, or that of a SHOW statement.
    pub(super) fn number(&self) -> Option<u64> {
        let Answer::Rows(rows) = self else {
            return None;
        };
        let value = rows.first()?.last()?.as_deref()?;
        str::from_utf8(value).ok()?.parse().ok()
    }
}

/// Collects the payloads of one response.
#[derive(Debug, Default)]
pub(super) struct AnswerReader {
    columns: Option<u64>,
    /// Column definitions, and the EOF after them, that are still to come.
    definitions_left: u64,
    /// The column names of the latest result set.
    names: Vec<String>,
    rows: Vec<Vec<Value>>,
    rows_bytes: usize,
    /// Whether no EOF follows the column definitions.
    pub(super) deprecate_eof: bool,
    /// Whether a result may exceed [`ROWS_BYTES_MAX`].
    pub(super) is_unlimited: bool,
}

impl AnswerReader {
    /// Consumes a payload. Returns the response once it is complete, or an error if it is
    /// malformed.
    pub(super) fn feed(&mut self, payload: &[u8]) -> Option<Result<Answer, Malformed>> {
        match self.take(payload) {
            Ok(None) => None,
            Ok(Some(answer)) => {
                *self = AnswerReader {
                    names: self.take_names(),
                    deprecate_eof: self.deprecate_eof,
                    is_unlimited: self.is_unlimited,
                    ..AnswerReader::default()
                };
                Some(Ok(answer))
            }
            Err(malformed) => Some(Err(malformed)),
        }
    }

    /// Whether the size of the result has made it fail.
    pub(super) fn is_too_large(&self) -> bool {
        self.rows_bytes > ROWS_BYTES_MAX && !self.is_unlimited
    }

    /// Returns the column names of the result set that was just completed.
    pub(super) fn take_names(&mut self) -> Vec<String> {
        std::mem::take(&mut self.names)
    }

    fn take(&mut self, payload: &[u8]) -> Result<Option<Answer>, Malformed> {
        if payload.first() == Some(&ERR) {
            let error = ServerError::parse(payload).ok_or(Malformed)?;
            return Ok(Some(Answer::Refused(error)));
        }
        let Some(columns) = self.columns else {
            return self.first(payload);
        };
        if self.definitions_left > 0 {
            self.definitions_left -= 1;
            let last = self.definitions_left == 0 && !self.deprecate_eof;
            self.names
                .extend((!last).then(|| column_name(payload).unwrap_or_default()));
            return if last == is_eof(payload) {
                Ok(None)
            } else {
                Err(Malformed)
            };
        }
        if is_eof(payload) {
            return Ok(Some(Answer::Rows(std::mem::take(&mut self.rows))));
        }
        self.rows_bytes += payload.len() + (columns as usize + 1) * size_of::<Value>();
        let row = parse_row(payload, columns).filter(|_| !self.is_too_large());
        self.rows.push(row.ok_or(Malformed)?);
        Ok(None)
    }

    fn first(&mut self, payload: &[u8]) -> Result<Option<Answer>, Malformed> {
        match payload.first() {
            Some(&OK) => Ok(Some(Answer::Done)),
            None | Some(&(EOF | LOCAL_FILE)) => Err(Malformed),
            Some(_) => {
                let columns = Reader::new(payload).lenenc().ok_or(Malformed)?;
                if !(1..=COLUMNS_MAX).contains(&columns) {
                    return Err(Malformed);
                }
                self.names.clear();
                self.columns = Some(columns);
                self.definitions_left = columns + u64::from(!self.deprecate_eof);
                Ok(None)
            }
        }
    }
}

/// The error for a response that violates MySQL's protocol.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Malformed;

/// Reads the name from a column definition. It follows the catalog, the schema and two table names.
fn column_name(definition: &[u8]) -> Option<String> {
    let mut reader = Reader::new(definition);
    for _ in 0..4 {
        reader.lenenc_bytes()?;
    }
    let name = reader
        .lenenc_bytes()
        .filter(|name| name.len() <= NAME_BYTES_MAX)?;
    Some(String::from_utf8_lossy(name).into_owned())
}

fn parse_row(payload: &[u8], columns: u64) -> Option<Vec<Value>> {
    let mut reader = Reader::new(payload);
    let mut row = Vec::new();
    for _ in 0..columns {
        row.push(match reader.rest().first()? {
            0xfb => {
                reader.u8()?;
                None
            }
            _ => Some(reader.lenenc_bytes()?.to_vec()),
        });
    }
    reader.is_empty().then_some(row)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn denied_account_is_the_one_that_the_source_matched() {
        let payload = b"\xff\x15\x04#28000Access denied for user 'kb'@'10.%' (using password: YES)";
        let error = ServerError::parse(payload).expect("an error");
        assert_eq!(error.denied_account(), Some("'kb'@'10.%'"));
    }

    fn read(payloads: &[&[u8]]) -> Option<Result<Answer, Malformed>> {
        let mut reader = AnswerReader::default();
        let (last, before) = payloads.split_last().unwrap();
        assert!(before.iter().all(|payload| reader.feed(payload).is_none()));
        reader.feed(last)
    }

    const EOF_PACKET: &[u8] = &[0xfe, 0, 0, 2, 0];

    #[test]
    fn ok_errors_and_rows_are_told_apart() {
        assert_eq!(read(&[&[0, 0, 0, 2, 0, 0, 0]]), Some(Ok(Answer::Done)));
        let refused = read(&[b"\xff\xa9\x04#HY000Unknown system variable 'x'"]);
        let Some(Ok(Answer::Refused(error))) = refused else {
            panic!("{refused:?}")
        };
        assert_eq!(
            error.to_string(),
            "error 1193 (HY000): Unknown system variable 'x'"
        );
        let row = read(&[
            &[2],
            b"\x03def",
            b"\x03def",
            EOF_PACKET,
            b"\x0213\xfb",
            EOF_PACKET,
        ]);
        assert_eq!(
            row,
            Some(Ok(Answer::Rows(vec![vec![Some(b"13".to_vec()), None]])))
        );
        assert_eq!(
            read(&[&[1], b"\x03def", EOF_PACKET, EOF_PACKET]),
            Some(Ok(Answer::Rows(Vec::new())))
        );
    }

    #[test]
    fn an_error_before_the_handshake_has_no_state() {
        let error = ServerError::parse(b"\xff\x10\x04Too many connections").unwrap();
        assert_eq!(error.to_string(), "error 1040: Too many connections");
        assert_eq!(ServerError::parse(b"\xff\x10"), None);
    }

    #[test]
    fn what_is_no_answer_is_malformed() {
        for payloads in [
            &[&b""[..]][..],
            &[EOF_PACKET],
            &[b"\xfbfile"],
            &[&[0xfd, 0, 0, 1]],
            &[&[1], EOF_PACKET],
            &[&[1], b"\x03def", b"\x03def"],
            &[&[1], b"\x03def", EOF_PACKET, b"\x09short"],
            &[&[1], b"\x03def", EOF_PACKET, b"\x01a\x01b"],
        ] {
            assert_eq!(read(payloads), Some(Err(Malformed)), "{payloads:?}");
        }
    }

    #[test]
    fn rows_without_end_are_malformed() {
        let mut reader = AnswerReader::default();
        for payload in [&[1], &b"\x03def"[..], EOF_PACKET] {
            assert_eq!(reader.feed(payload), None);
        }
        let row = [&[250][..], &[b'x'; 250]].concat();
        let mut answers = (0..ROWS_BYTES_MAX / row.len()).map(|_| reader.feed(&row));
        assert_eq!(answers.find_map(|answer| answer), Some(Err(Malformed)));
    }
}
