//! A webhook that keeps a copy as docs/guides/copies.md describes, without any knowledge of DDL.

use std::collections::{BTreeMap, BTreeSet};
use std::io::{self, BufRead, BufReader, Read, Write};
use std::net::{SocketAddr, TcpListener, TcpStream};
use std::sync::{Arc, Mutex};
use std::thread;

use serde_json::Value;

use super::super::consumer::{fields, name_of, take, text};
use super::super::source::{Cell, Name, Row, Table};

#[derive(Default)]
pub(crate) struct Destination {
    pub tables: BTreeMap<Name, TableCopy>,
    generation: u64,
    sequence: String,
}

#[derive(Clone, Default)]
pub(crate) struct TableCopy {
    rows: Vec<StoredRow>,
    /// The IDs of the records without a key since the last start marker.
    seen: BTreeSet<String>,
}

#[derive(Clone)]
struct StoredRow {
    /// The key, or all values if there is none.
    identity: Value,
    record: Value,
    generation: u64,
}

impl Destination {
    pub(crate) fn listen() -> (SocketAddr, Arc<Mutex<Destination>>) {
        let listener = TcpListener::bind("127.0.0.1:0").expect("a port");
        let address = listener.local_addr().expect("an address");
        let destination = Arc::new(Mutex::new(Destination::default()));
        let shared = destination.clone();
        thread::spawn(move || {
            for stream in listener.incoming().flatten() {
                // The sink repeats a request that has failed.
                let _ = answer(&stream, &shared);
            }
        });
        (address, destination)
    }

    fn apply(&mut self, record: Value) {
        let generation = record["generation"].as_u64().unwrap_or_default();
        let covers = |part: &str, name: &str| record[part].is_null() || record[part] == name;
        match text(&record["op"]) {
            "snapshot-start" => {
                self.generation = self.generation.max(generation);
                if let Some(copy) = self.tables.get_mut(&name_of(&record)) {
                    copy.seen.clear();
                }
            }
            "snapshot-end" => self.tables.retain(|(database, table), copy| {
                if covers("database", database) && covers("table", table) {
                    copy.rows.retain(|row| row.generation >= generation);
                }
                !copy.rows.is_empty() || !copy.seen.is_empty()
            }),
            "read" | "insert" | "update" | "delete" => {
                let copy = self.tables.entry(name_of(&record)).or_default();
                copy.change(record, self.generation);
            }
            _ => {}
        }
    }
}

impl TableCopy {
    /// Describes the first difference from the source's table.
    pub(crate) fn difference(&self, table: &Table) -> Option<String> {
        let mut expected = table.rows.clone();
        for StoredRow { record, .. } in &self.rows {
            for (name, value) in fields(&record["after"]) {
                if !value.is_null() && table.columns.iter().all(|column| column.name != *name) {
                    return Some(format!("the source has no column {name}: {record}"));
                }
            }
            if let Err(error) = take(&mut expected, &row_of(record, table), false) {
                return Some(format!("{error}: {record}"));
            }
        }
        expected
            .first()
            .map(|row| format!("the copy lacks {row:?}"))
    }

    /// Whether a snapshot has met an `ENUM` or `SET` member that is not valid text.
    pub(crate) fn has_invalid_member(&self) -> bool {
        self.rows
            .iter()
            .any(|row| row.record["op"] == "read" && row.record["unknown"] == "members")
    }

    fn change(&mut self, record: Value, generation: u64) {
        let after = &record["after"];
        let identity = if fields(&record["key"]).next().is_some() {
            let key = fields(&record["key"])
                .map(|(name, old)| (name, after.get(name).unwrap_or(old).clone()));
            let key: Value = key.collect();
            self.rows
                .retain(|row| row.identity != record["key"] && row.identity != key);
            key
        } else {
            if !self.seen.insert(text(&record["id"]).to_owned()) {
                return;
            }
            let old = without_nulls(&record["before"]);
            if record["before"].is_object()
                && let Some(at) = self.rows.iter().rposition(|row| row.identity == old)
            {
                self.rows.remove(at);
            }
            without_nulls(after)
        };
        if after.is_object() {
            self.rows.push(StoredRow {
                identity,
                record,
                generation,
            });
        }
    }
}

fn without_nulls(image: &Value) -> Value {
    let present = fields(image).filter(|(_, value)| !value.is_null());
    present.map(|(name, value)| (name, value.clone())).collect()
}

/// Reads a missing column as NULL.
fn row_of(record: &Value, table: &Table) -> Row {
    let mut row = Row::new();
    for column in &table.columns {
        let value = &record["after"][&column.name];
        let mut cell = Cell::default();
        if !value.is_null() && record["base64"][&column.name].is_string() {
            cell.base64 = Some(value.clone());
        } else {
            cell.plain = Some(column.class.normalize(value));
        }
        row.insert(column.name.clone(), cell);
    }
    row
}

fn answer(mut stream: &TcpStream, destination: &Mutex<Destination>) -> io::Result<()> {
    let mut input = BufReader::new(stream);
    let mut body = Vec::new();
    let mut sequence = String::new();
    for line in input.by_ref().lines() {
        match line?.split_once(' ') {
            Some(("content-length:", value)) => body.resize(value.parse().expect("a length"), 0),
            Some(("kingbus-sequence:", value)) => value.clone_into(&mut sequence),
            Some(_) => {}
            None => break,
        }
    }
    input.read_exact(&mut body)?;
    let mut destination = destination.lock().expect("no panic");
    if destination.sequence < sequence {
        destination.sequence = sequence;
        for line in str::from_utf8(&body).expect("text").lines() {
            destination.apply(serde_json::from_str(line).expect(line));
        }
    }
    stream.write_all(b"HTTP/1.1 204 No Content\r\nConnection: close\r\n\r\n")
}
