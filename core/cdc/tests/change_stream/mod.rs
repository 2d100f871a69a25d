//! Tests the change stream's options with generated binlog.

mod ddl;
mod large;
mod selection;
mod snapshot;
mod stale;
mod xa;

use std::sync::Arc;

use kingbus_binlog::event::{kind, make_scn_event};
use kingbus_binlog::scn::Scn;
use kingbus_cdc::{Changes, StreamOptions, Unreadable};
use kingbus_fixtures::binlog::{Binlog, event};
use kingbus_schema::History;
use serde_json::Value;

/// An event's kind and body.
type Event = (u8, Vec<u8>);

/// A statement whose default database is `d`.
fn query(text: &str) -> Vec<Event> {
    vec![(
        kind::QUERY,
        [b"\0\0\0\0\0\0\0\0\x01\0\0\0\0d\0", text.as_bytes()].concat(),
    )]
}

/// Inserts into `d.TABLE (id INT PRIMARY KEY, v LONGTEXT)`, with full row metadata.
fn insert(table: &str, ids: impl IntoIterator<Item = u32>, value: &[u8]) -> Vec<Event> {
    let columns = b"\0\x02\x03\xfc\x01\x04\x02\x01\x01\0\x02\x01\x2d\x04\x05\x02id\x01v\x08\x01\0";
    let map = [
        &b"\x07\0\0\0\0\0\0\0\x01d\0"[..],
        &[table.len() as u8],
        table.as_bytes(),
        columns,
    ]
    .concat();
    let mut rows = b"\x07\0\0\0\0\0\x01\0\x02\0\x02\x03".to_vec();
    for id in ids {
        rows.extend(
            [
                &[0][..],
                &id.to_le_bytes(),
                &(value.len() as u32).to_le_bytes(),
                value,
            ]
            .concat(),
        );
    }
    vec![(kind::TABLE_MAP, map), (kind::WRITE_ROWS, rows)]
}

/// The same with minimal row metadata.
fn insert_without_names(table: &str, value: &[u8]) -> Vec<Event> {
    let mut events = insert(table, [1], value);
    let map = &mut events[0].1;
    map.truncate(map.len() - b"\x04\x05\x02id\x01v\x08\x01\0".len());
    events
}

fn committed(statements: &[Vec<Event>]) -> Vec<Event> {
    [
        query("BEGIN"),
        statements.concat(),
        vec![(kind::XID, vec![0; 8])],
    ]
    .concat()
}

fn compressed(events: &[Event]) -> Vec<Event> {
    let plain: Vec<_> = events
        .iter()
        .map(|(kind, body)| event(*kind, body, 0, false))
        .collect();
    let plain = plain.concat();
    let payload = zstd::encode_all(&plain[..], 1).expect("in memory");
    let field = |code, value: usize| [&[code, 9, 0xfe][..], &(value as u64).to_le_bytes()].concat();
    let body = [
        field(2, 0),
        field(3, plain.len()),
        field(1, payload.len()),
        vec![0],
        payload,
    ]
    .concat();
    vec![(kind::TRANSACTION_PAYLOAD, body)]
}

fn tables(patterns: &str) -> StreamOptions {
    StreamOptions {
        filter: patterns.parse().expect("patterns"),
        ..StreamOptions::default()
    }
}

/// Stored transactions. The first one has SCN 1.
struct Store {
    transactions: Vec<Vec<u8>>,
    /// The oldest one that has not been purged.
    first: Scn,
}

impl Store {
    fn new(transactions: &[Vec<Event>]) -> Store {
        let mut binlog = Binlog::new(true);
        let transactions = transactions.iter().map(|events| {
            binlog.bytes.clear();
            binlog.gtid();
            events
                .iter()
                .for_each(|(kind, body)| binlog.event(*kind, body));
            binlog.bytes.clone()
        });
        Store {
            transactions: transactions.collect(),
            first: Scn(1),
        }
    }

    fn history(&self) -> Option<Arc<History>> {
        let mut tracker = Changes::for_history(Arc::default());
        self.dump(Scn(0), &mut tracker, &mut Vec::new())
            .expect("readable");
        tracker.into_history().map(Arc::new)
    }

    fn lines(&self, after: u64, options: StreamOptions) -> Vec<Value> {
        let text = self.read(after, options).expect("readable");
        text.lines()
            .map(|line| serde_json::from_str(line).expect(line))
            .collect()
    }

    fn read(&self, after: u64, options: StreamOptions) -> Result<String, Unreadable> {
        let mut all = Vec::new();
        self.dump(Scn(after), &mut Changes::new(options), &mut all)?;
        Ok(String::from_utf8(all).expect("text"))
    }

    /// Feeds a dump to the stream in small pieces, and opens other dumps as a node does.
    fn dump(&self, after: Scn, changes: &mut Changes, all: &mut Vec<u8>) -> Result<(), Unreadable> {
        assert!(after.0 + 1 >= self.first.0, "purged");
        let events = [
            make_scn_event(after.0),
            self.transactions[after.0 as usize..].concat(),
        ]
        .concat();
        let is_rewound = changes.is_rewound();
        for mut piece in events.chunks(997) {
            while (!piece.is_empty() || changes.has_more()) && changes.is_rewound() == is_rewound {
                let mut out = Vec::new();
                piece = &piece[changes.take(piece, &mut out)?..];
                assert_eq!(changes.shortage(), None);
                all.append(&mut out);
                while changes.wants_rewind() && !is_rewound {
                    if let Some(after) = changes.rewind(self.first, all)? {
                        self.dump(after, changes, all)?;
                    }
                }
            }
        }
        Ok(())
    }
}

/// Returns these fields of each line, omitting those that it does not have.
fn summary(lines: &[Value], pointers: &[&str]) -> Vec<String> {
    let of = |line: &Value| {
        let fields = pointers.iter().filter_map(|pointer| line.pointer(pointer));
        fields
            .map(|field| field.to_string().replace('"', ""))
            .collect::<Vec<_>>()
            .join(" ")
    };
    lines.iter().map(of).collect()
}
