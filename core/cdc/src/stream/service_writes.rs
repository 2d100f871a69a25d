//! Finds the writes to a managed service's own tables in binlog events, without decoding rows.

use std::collections::BTreeSet;

use kingbus_binlog::Flavor;
use kingbus_binlog::event::{Checksum, HEADER_LEN, Header, Query, kind, mariadb};
use kingbus_rows::table_map;
use kingbus_schema::service_tables::{is_named_in, only_target, pattern_of};
use kingbus_schema::{Ddl, Statement};

use super::compressed::Decompressor;
use crate::statement::{StatementKind, classify, statement};

/// How much of a compressed event is examined.
const EVENT_BYTES_MAX: usize = 1 << 20;

/// What the events so far do to service tables.
#[derive(Default)]
pub struct ServiceWrites {
    /// The patterns of the tables that are written.
    pub patterns: BTreeSet<&'static str>,
    /// Whether a single statement may write both a service table and user data.
    pub is_mixed: bool,
    flavor: Flavor,
    payload: Option<Decompressor>,
    /// The start of the current event in that payload, and how many of its bytes have passed.
    inner: Vec<u8>,
    inner_bytes: usize,
}

impl ServiceWrites {
    pub fn new(flavor: Flavor) -> ServiceWrites {
        ServiceWrites {
            flavor,
            ..ServiceWrites::default()
        }
    }

    /// Takes an event, or the start of a long one.
    pub fn start(&mut self, event: &[u8], checksum: Checksum) {
        self.payload = Decompressor::new(event, checksum);
        self.inner.clear();
        self.inner_bytes = 0;
        self.resume(&[]);
        match mariadb::Compressed::parse(event).filter(|one| one.head.kind == kind::QUERY) {
            Some(query) => self.examine(&query.inflate(EVENT_BYTES_MAX), Checksum::None),
            None => self.examine(event, checksum),
        }
    }

    /// Takes more of that event.
    pub fn resume(&mut self, mut bytes: &[u8]) {
        let Some(mut payload) = self.payload.take() else {
            return;
        };
        while !payload.is_finished() && (payload.has_more() || !bytes.is_empty()) {
            // No server can apply a corrupt event either.
            if payload.decompress(&mut bytes).is_err() {
                return;
            }
            self.split(payload.output());
            payload.keep_output(0);
        }
        self.payload = Some(payload);
    }

    fn split(&mut self, mut bytes: &[u8]) {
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
                self.examine(&event, Checksum::None);
            }
        }
    }

    fn examine(&mut self, event: &[u8], checksum: Checksum) {
        let Some(head) = Header::parse(event) else {
            return;
        };
        if head.kind == kind::TABLE_MAP
            && let Some((_, database, table)) = table_map::names(&event[HEADER_LEN..])
        {
            let text = |bytes| String::from_utf8_lossy(bytes).into_owned();
            self.patterns
                .extend(pattern_of(&(text(database), text(table))));
        } else if head.kind == kind::QUERY
            && let Ok(query) = Query::parse(event, checksum)
            && query.statement != b"BEGIN"
        {
            self.statement(&statement(&query, &head, self.flavor, 0));
        }
    }

    fn statement(&mut self, statement: &Statement<'_>) {
        if !is_named_in(statement) {
            return;
        }
        if classify(statement) == StatementKind::Change {
            match only_target(statement) {
                Some(name) => self.patterns.extend(pattern_of(&name)),
                None => self.is_mixed = true,
            }
            return;
        }
        let tokens = statement.tokens();
        let ddl = Ddl::parse(&tokens, &statement.database);
        let patterns = Vec::from_iter(ddl.effects().iter().map(|effect| pattern_of(&effect.table)));
        self.is_mixed |= matches!(ddl, Ddl::Unreadable) || patterns.contains(&None);
        self.patterns.extend(patterns.into_iter().flatten());
    }
}
