//! Encodes responses to commands: OK, error, EOF and result sets.

use std::fmt::Display;

use kingbus_base::reader::put_lenenc;
use kingbus_protocol::packet::{ERROR_TEXT_BYTES_MAX, write_packet};

/// `SERVER_STATUS_AUTOCOMMIT`.
pub(super) const STATUS_AUTOCOMMIT: u16 = 0x0002;
/// `SERVER_STATUS_IN_TRANS`.
pub(super) const STATUS_IN_TRANSACTION: u16 = 0x0001;
/// `SERVER_STATUS_NO_BACKSLASH_ESCAPES`, which tells clients how to escape strings.
pub(super) const STATUS_NO_BACKSLASH_ESCAPES: u16 = 0x0200;
/// `SERVER_QUERY_NO_INDEX_USED`: MySQL sets it in the result of SHOW VARIABLES.
const STATUS_NO_INDEX: u16 = 0x0020;

/// Column types (`enum_field_types`).
pub(super) mod column_type {
    pub(crate) const LONG: u8 = 3;
    pub(crate) const LONGLONG: u8 = 8;
    pub(crate) const DATETIME: u8 = 12;
    pub(crate) const NEWDECIMAL: u8 = 246;
    pub(crate) const LONG_BLOB: u8 = 251;
    pub(crate) const VAR_STRING: u8 = 253;
}

/// Column flags.
pub(super) mod column_flag {
    pub(crate) const NOT_NULL: u16 = 0x0001;
    pub(crate) const UNSIGNED: u16 = 0x0020;
    pub(crate) const BINARY: u16 = 0x0080;
    pub(crate) const NO_DEFAULT: u16 = 0x1000;
}

/// An error for the client. It does not necessarily close the connection.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct SqlError {
    /// MySQL's error code.
    pub(super) code: u16,
    /// SQL state, five characters.
    pub(super) state: &'static str,
    /// The message, truncated when it is written.
    pub(super) text: String,
}

impl SqlError {
    pub(super) fn new(code: u16, state: &'static str, text: impl Display) -> SqlError {
        assert!(state.len() == 5, "an SQL state has five characters");
        SqlError {
            code,
            state,
            text: text.to_string(),
        }
    }
}

/// Definition of one column of a result set.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Column {
    /// Its name, as the client wrote it.
    pub(super) name: String,
    /// Schema and table, for columns of a table; their original name is `name` too.
    pub(super) table: Option<(&'static str, &'static str)>,
    /// One of [`column_type`].
    pub(super) kind: u8,
    /// Longest value in bytes.
    pub(super) length: u32,
    /// Collation.
    pub(super) charset: u16,
    /// Bits from [`column_flag`].
    pub(super) flags: u16,
    /// Digits after the point; 31 for texts.
    pub(super) decimals: u8,
}

/// A result set whose values are strings.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct ResultSet {
    pub(super) columns: Vec<Column>,
    /// One value per column; None is NULL.
    pub(super) rows: Vec<Vec<Option<String>>>,
    /// Sets the status bit "no index used".
    pub(super) no_index: bool,
}

/// Writes the packets of one response.
#[derive(Debug)]
pub(super) struct Writer<'a> {
    pub(super) out: &'a mut Vec<u8>,
    /// Sequence number of the next packet.
    pub(super) seq: u8,
    /// Server status in OK and EOF packets.
    pub(super) status: u16,
    /// Whether CLIENT_DEPRECATE_EOF was negotiated.
    pub(super) deprecate_eof: bool,
}

impl Writer<'_> {
    /// Writes a raw payload.
    pub(super) fn payload(&mut self, payload: &[u8]) {
        write_packet(self.out, &mut self.seq, payload);
    }

    /// Writes OK with no affected rows.
    pub(super) fn ok(&mut self) {
        self.ok_with_warnings(0);
    }

    /// Writes OK with a text of at most 250 bytes.
    pub(super) fn ok_with_info(&mut self, info: &str) {
        let [low, high] = self.status.to_le_bytes();
        self.payload(
            &[
                &[0, 0, 0, low, high, 0, 0, info.len() as u8],
                info.as_bytes(),
            ]
            .concat(),
        );
    }

    pub(super) fn ok_with_warnings(&mut self, warnings: u8) {
        self.end(0x00, self.status, warnings);
    }

    /// Writes an error with its SQL state.
    pub(super) fn error(&mut self, error: &SqlError) {
        let mut payload = error_head(error.code);
        payload.push(b'#');
        payload.extend_from_slice(error.state.as_bytes());
        payload.extend_from_slice(cut(&error.text).as_bytes());
        self.payload(&payload);
    }

    /// Writes an error instead of the greeting. It has no SQL state, because no protocol has been
    /// negotiated.
    pub(super) fn error_before_greeting(&mut self, code: u16, text: &str) {
        let mut payload = error_head(code);
        payload.extend_from_slice(cut(text).as_bytes());
        self.payload(&payload);
    }

    /// Writes the 5-byte EOF, which ends a dump regardless of the negotiated capabilities.
    pub(super) fn eof(&mut self, status: u16) {
        let [low, high] = status.to_le_bytes();
        self.payload(&[0xfe, 0, 0, low, high]);
    }

    /// Writes the response to COM_STMT_PREPARE: statement ID and parameter count. Columns are sent
    /// later, with the rows.
    pub(super) fn prepared(&mut self, number: u32, parameters: usize) {
        let mut payload = vec![0];
        payload.extend_from_slice(&number.to_le_bytes());
        payload.extend_from_slice(&[0, 0]);
        payload.extend_from_slice(&(parameters as u16).to_le_bytes());
        payload.extend_from_slice(&[0, 0, 0]);
        self.payload(&payload);
        let parameter = Column {
            name: "?".to_owned(),
            table: None,
            kind: column_type::VAR_STRING,
            length: 0,
            charset: 63,
            flags: column_flag::BINARY,
            decimals: 0,
        };
        for _ in 0..parameters {
            self.payload(&definition(&parameter));
        }
        if parameters > 0 && !self.deprecate_eof {
            self.eof(self.status);
        }
    }

    /// Writes a result set. `binary` selects the row format of prepared statements.
    pub(super) fn result_set(&mut self, set: &ResultSet, binary: bool) {
        let status = self.status | if set.no_index { STATUS_NO_INDEX } else { 0 };
        let mut payload = Vec::new();
        put_lenenc(&mut payload, set.columns.len() as u64);
        self.payload(&payload);
        for column in &set.columns {
            self.payload(&definition(column));
        }
        if !self.deprecate_eof {
            self.eof(status);
        }
        for row in &set.rows {
            assert!(
                row.len() == set.columns.len(),
                "a row has a value for each column"
            );
            payload.clear();
            if binary {
                put_binary(&mut payload, &set.columns, row);
                self.payload(&payload);
                continue;
            }
            for value in row {
                match value {
                    Some(text) => put_text(&mut payload, text),
                    None => payload.push(0xfb),
                }
            }
            self.payload(&payload);
        }
        if self.deprecate_eof {
            self.end(0xfe, status, 0);
        } else {
            self.eof(status);
        }
    }

    /// Writes OK or, with a different first byte, the end of rows: no affected rows or insert ID.
    fn end(&mut self, head: u8, status: u16, warnings: u8) {
        let [low, high] = status.to_le_bytes();
        self.payload(&[head, 0, 0, low, high, warnings, 0]);
    }
}

/// Appends a row in the binary protocol.
fn put_binary(out: &mut Vec<u8>, columns: &[Column], row: &[Option<String>]) {
    out.push(0);
    // The first two bits of the NULL bitmap are unused.
    let map = out.len();
    out.resize(map + (row.len() + 9) / 8, 0);
    for (n, (column, value)) in columns.iter().zip(row).enumerate() {
        let Some(value) = value else {
            out[map + (n + 2) / 8] |= 1 << ((n + 2) % 8);
            continue;
        };
        let number = || value.parse::<i128>().unwrap_or(0) as u64;
        match column.kind {
            column_type::LONG => out.extend_from_slice(&(number() as u32).to_le_bytes()),
            column_type::LONGLONG => out.extend_from_slice(&number().to_le_bytes()),
            column_type::DATETIME => {
                let parts: Vec<u16> = value
                    .split(|c: char| !c.is_ascii_digit())
                    .map(|part| part.parse().unwrap_or(0))
                    .collect();
                let [year, rest @ ..] = &parts[..] else {
                    unreachable!("a time has a year")
                };
                out.push(2 + rest.len() as u8);
                out.extend_from_slice(&year.to_le_bytes());
                out.extend(rest.iter().map(|part| *part as u8));
            }
            _ => put_text(out, value),
        }
    }
}

/// Returns the first bytes of an error packet.
fn error_head(code: u16) -> Vec<u8> {
    let [low, high] = code.to_le_bytes();
    vec![0xff, low, high]
}

/// Truncates a message to the error size limit, at a character boundary.
fn cut(text: &str) -> &str {
    &text[..text.floor_char_boundary(ERROR_TEXT_BYTES_MAX)]
}

/// Encodes `Protocol::ColumnDefinition41`.
fn definition(column: &Column) -> Vec<u8> {
    let mut out = Vec::with_capacity(64);
    let (schema, table) = column.table.unwrap_or(("", ""));
    let original_name = if column.table.is_some() {
        column.name.as_str()
    } else {
        ""
    };
    for text in ["def", schema, table, table, &column.name, original_name] {
        put_text(&mut out, text);
    }
    out.push(0x0c); // length of what follows
    out.extend_from_slice(&column.charset.to_le_bytes());
    out.extend_from_slice(&column.length.to_le_bytes());
    out.push(column.kind);
    out.extend_from_slice(&column.flags.to_le_bytes());
    out.push(column.decimals);
    out.extend_from_slice(&[0, 0]);
    out
}

/// Appends a length-encoded string.
fn put_text(out: &mut Vec<u8>, text: &str) {
    put_lenenc(out, text.len() as u64);
    out.extend_from_slice(text.as_bytes());
}
