//! Simulates snapshots: a source whose keys move, a query server that lags or is replaced, and a consumer
//! that crashes.

use std::collections::BTreeMap;

use kingbus_api::stream_position::{Progress, StreamPosition};
use kingbus_base::budget::Share;
use kingbus_binlog::event::{kind, make_scn_event};
use kingbus_binlog::gtid::GtidSet;
use kingbus_binlog::scn::Scn;
use kingbus_cdc::snapshot::{Chunk, Found, Layout, Read, Reply, Request, SnapshotOptions};
use kingbus_cdc::{Changes, StreamOptions};
use kingbus_fixtures::binlog::UUID;
use proptest::prelude::*;
use serde_json::Value;

use super::{Store, committed, insert, query};

type Table = BTreeMap<u32, String>;

const KEYS: u32 = 24;

/// Returns the binlog, and the table before and after each transaction.
fn source(operations: &[(u8, u32, u32)]) -> (Store, Vec<Table>) {
    let mut table: Table = (0..KEYS)
        .filter(|id| id % 4 != 0)
        .map(|id| (id, "old".to_owned()))
        .collect();
    let (mut transactions, mut states) = (Vec::new(), vec![table.clone()]);
    for (nth, &(operation, id, other)) in operations.iter().enumerate() {
        let (old, new) = (table.get(&id).cloned(), nth.to_string());
        let mut events = insert("t", [id], old.as_ref().unwrap_or(&new).as_bytes());
        transactions.push(match (operation, old) {
            (0, _) => query("ALTER TABLE t ADD INDEX (id)"),
            (1, Some(_)) => {
                events[1].0 = kind::DELETE_ROWS;
                committed(&[query("SAVEPOINT `s`"), events, query("ROLLBACK TO `s`")])
            }
            (_, None) => {
                table.insert(id, new);
                committed(&[events])
            }
            (2..6, Some(_)) => {
                table.remove(&id);
                events[1].0 = kind::DELETE_ROWS;
                committed(&[events])
            }
            (_, Some(_)) => {
                let to = if table.contains_key(&other) {
                    id
                } else {
                    other
                };
                let after = insert("t", [to], new.as_bytes()).remove(1).1;
                events[1] = (
                    kind::UPDATE_ROWS,
                    [&events[1].1[..12], &events[1].1[11..], &after[12..]].concat(),
                );
                table.remove(&id);
                table.insert(to, new);
                committed(&[events])
            }
        });
        states.push(table.clone());
    }
    (Store::new(&transactions), states)
}

fn gtids(count: usize) -> GtidSet {
    format!("{UUID}:1-{count}").parse().expect("a set")
}

fn answer(request: &Request, table: &Table) -> Found {
    let rows = |rows: &[&str]| {
        rows.iter()
            .map(|row| row.split(',').map(str::to_owned).collect())
            .collect()
    };
    match &request.read {
        Read::Tables(_) => Found::Tables(vec![("d".to_owned(), "t".to_owned())]),
        Read::Layout(name) => {
            let results = [
                rows(&[]),
                rows(&["id,int,int,,", "v,text,text,utf8mb4,"]),
                rows(&["t,0,PRIMARY,1,id,A,,,,"]),
                rows(&[]),
            ];
            Found::Layout(Box::new(
                Layout::parse(name, &request.target, &results).expect("a key"),
            ))
        }
        Read::Chunk { statement, limit } => {
            let after = statement
                .split_once("> ")
                .and_then(|(_, rest)| rest.split(')').next()?.parse::<u32>().ok());
            let mut chunk = Chunk::new(*limit, &Share::default());
            for (id, value) in table
                .iter()
                .filter(|(id, _)| Some(**id) > after)
                .take(*limit as usize)
            {
                chunk.push(
                    &[&id.to_string(), value]
                        .map(|text| [&[text.len() as u8], text.as_bytes()].concat())
                        .concat(),
                );
            }
            Found::Chunk(chunk)
        }
    }
}

struct Consumer {
    copy: Table,
    position: StreamPosition,
    /// The lines after that position.
    output: Vec<u8>,
}

impl Consumer {
    /// Returns a new stream and its binlog.
    fn connect(&mut self, store: &Store) -> (Changes, Vec<u8>) {
        self.output.clear();
        let after = self.position.scn.0 as usize;
        let snapshot = SnapshotOptions {
            executed: gtids(after),
            progress: self.position.progress.clone(),
            xa_at_commit: None,
            rows_per_s_max: Some(16),
            extends_until: false,
            outlasts_failures: false,
        };
        let changes = Changes::new(StreamOptions {
            snapshot: Some(snapshot),
            ..StreamOptions::default()
        });
        (
            changes,
            [
                make_scn_event(after as u64),
                store.transactions[after..].concat(),
            ]
            .concat(),
        )
    }

    /// Applies complete transactions and chunks. No row of the copy may ever differ from the source's.
    fn apply(&mut self, states: &[Table]) {
        let (text, mut copy, mut len) = (
            String::from_utf8(self.output.clone()).expect("text"),
            self.copy.clone(),
            0,
        );
        for text in text
            .split_inclusive('\n')
            .filter(|line| line.ends_with('\n'))
        {
            let line: Value = serde_json::from_str(text).expect(text);
            let id = |image: &str| line[image]["id"].as_u64().map(|id| id as u32);
            copy.retain(|key, _| Some(*key) != id("before"));
            copy.extend(id("after").zip(line["after"]["v"].as_str().map(str::to_owned)));
            len += text.len();
            if line["op"] == "rollback" {
                copy.clone_from(&self.copy);
            }
            if let Some(position) = line["position"].as_str() {
                (self.copy, self.position) = (
                    copy.clone(),
                    StreamPosition::of_stream(position).expect(position),
                );
                self.output.drain(..std::mem::take(&mut len));
                let state = &states[self.position.scn.0 as usize];
                assert!(
                    copy.iter().all(|(id, value)| state.get(id) == Some(value)),
                    "{line}"
                );
                assert!(!self.is_complete() || copy == *state, "{line}");
            }
        }
    }

    fn is_complete(&self) -> bool {
        self.position
            .progress
            .as_ref()
            .is_some_and(|progress| progress.jobs.is_empty())
    }
}

proptest! {
    #[test]
    fn copy_is_never_stale_and_ends_complete(
        operations in prop::collection::vec((0..24_u8, 0..KEYS, 0..KEYS), 60),
        steps in prop::collection::vec((0..40_u8, 0..4_usize), 300),
    ) {
        simulate(&operations, &steps);
    }
}

fn simulate(operations: &[(u8, u32, u32)], steps: &[(u8, usize)]) {
    let (store, states) = source(operations);
    let position = StreamPosition {
        progress: Some(Progress::initial()),
        ..StreamPosition::after(Scn(3))
    };
    let mut consumer = Consumer {
        copy: Table::new(),
        position,
        output: Vec::new(),
    };
    let (mut changes, mut binlog) = consumer.connect(&store);
    let (mut applied, mut request, mut reply): (usize, Option<Request>, _) = (1, None, None);
    let calm = [(2, 3), (10, 0), (20, 0), (30, 3)]
        .into_iter()
        .cycle()
        .take(400);
    for (step, size) in steps.iter().copied().chain(calm) {
        let mut len = 0;
        match step {
            0 if size == 0 => {
                ((changes, binlog), request, reply) = (consumer.connect(&store), None, None)
            }
            // Another server, which lags more.
            1 => applied = applied.saturating_sub(size).max(1),
            0 | 2..8 => applied = operations.len().min(applied + size),
            8..18 => {
                if let Some(request) =
                    request.take_if(|request| gtids(applied).contains_set(&request.floor))
                {
                    let (low, high) = (applied, operations.len().min(applied + size));
                    let found = answer(
                        &request,
                        &states[low + usize::from(step) % (high - low + 1)],
                    );
                    reply = Some(Reply {
                        low: gtids(low),
                        high: Scn(high as u64),
                        unix_us: 1,
                        found,
                    });
                }
            }
            18..28 => reply
                .take()
                .into_iter()
                .for_each(|reply| changes.complete_read(Ok(reply))),
            _ => len = binlog.len().min(size * 130),
        }
        let mut out = Vec::new();
        binlog.drain(..changes.take(&binlog[..len], &mut out).expect("readable"));
        request = request.or(changes.next_read().expect("no failure"));
        if !out.is_empty() {
            consumer.output.append(&mut out);
            consumer.apply(&states);
        }
    }
    assert!(consumer.is_complete() && Some(&consumer.copy) == states.last());
}
