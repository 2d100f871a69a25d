//! Finds what binlog events write, without decoding rows.

use kingbus_binlog::Flavor;
use kingbus_binlog::event::{Checksum, HEADER_LEN, Header, Query, kind, mariadb};
use kingbus_rows::table_map;
use kingbus_schema::{Name, Statement};

use super::compressed::Decompressor;
use crate::statement::{StatementKind, classify, statement};

/// How much of a compressed event is examined.
const EVENT_BYTES_MAX: usize = 1 << 20;

#[derive(Clone, Copy)]
pub enum Write<'a> {
    /// Rows of this table follow.
    Rows(&'a Name),
    /// A write in statement format.
    Statement(&'a Statement<'a>),
    /// DDL, or another statement that is not transaction control.
    Ddl(&'a Statement<'a>),
}

/// Reports the writes of consecutive events, also within compressed transactions.
#[derive(Default)]
pub struct Writes {
    flavor: Flavor,
    payload: Option<Decompressor>,
    /// The start of the current event in that payload, and how many of its bytes have passed.
    inner: Vec<u8>,
    inner_bytes: usize,
}

impl Writes {
    pub fn new(flavor: Flavor) -> Writes {
        Writes {
            flavor,
            ..Writes::default()
        }
    }

    /// Takes an event, or the start of a long one.
    pub fn start(&mut self, event: &[u8], checksum: Checksum, visit: &mut dyn FnMut(Write<'_>)) {
        self.payload = Decompressor::new(event, checksum);
        self.inner.clear();
        self.inner_bytes = 0;
        self.resume(&[], visit);
        match mariadb::Compressed::parse(event).filter(|one| one.head.kind == kind::QUERY) {
            Some(query) => self.examine(&query.inflate(EVENT_BYTES_MAX), Checksum::None, visit),
            None => self.examine(event, checksum, visit),
        }
    }

    /// Takes more of that event.
    pub fn resume(&mut self, mut bytes: &[u8], visit: &mut dyn FnMut(Write<'_>)) {
        let Some(mut payload) = self.payload.take() else {
            return;
        };
        while !payload.is_finished() && (payload.has_more() || !bytes.is_empty()) {
            // No server can apply a corrupt event either.
            if payload.decompress(&mut bytes).is_err() {
                return;
            }
            self.split(payload.output(), visit);
            payload.keep_output(0);
        }
        self.payload = Some(payload);
    }

    fn split(&mut self, mut bytes: &[u8], visit: &mut dyn FnMut(Write<'_>)) {
        let len_of =
            |event: &[u8]| HEADER_LEN.max(Header::parse(event).map_or(0, |head| head.len as usize));
        while !bytes.is_empty() {
            let (part, rest) =
                bytes.split_at(bytes.len().min(len_of(&self.inner) - self.inner_bytes));
            bytes = rest;
            if self.inner.len() < EVENT_BYTES_MAX {
                self.inner.extend_from_slice(part);
            }
            self.inner_bytes += part.len();
            if self.inner_bytes == len_of(&self.inner) {
                let event = std::mem::take(&mut self.inner);
                self.inner_bytes = 0;
                self.examine(&event, Checksum::None, visit);
            }
        }
    }

    fn examine(&self, event: &[u8], checksum: Checksum, visit: &mut dyn FnMut(Write<'_>)) {
        let Some(head) = Header::parse(event) else {
            return;
        };
        if head.kind == kind::TABLE_MAP
            && let Some((_, database, table)) = table_map::names(&event[HEADER_LEN..])
        {
            let text = |bytes| String::from_utf8_lossy(bytes).into_owned();
            visit(Write::Rows(&(text(database), text(table))));
        } else if head.kind == kind::QUERY
            && let Ok(query) = Query::parse(event, checksum)
            && query.statement != b"BEGIN"
        {
            let statement = statement(&query, &head, self.flavor, 0);
            let kind = classify(&statement);
            if kind == StatementKind::Change {
                visit(Write::Statement(&statement));
            } else if kind == StatementKind::Define {
                visit(Write::Ddl(&statement));
            }
        }
    }
}
