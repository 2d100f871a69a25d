//! Models a source's history, and a query server that has applied some of it.

use std::collections::{BTreeMap, VecDeque};

use kingbus_api::refusal::Refusal;
use kingbus_base::budget::Share;
use kingbus_binlog::event::kind;
use kingbus_binlog::gtid::GtidSet;
use kingbus_cdc::snapshot::reader::{Answer, Call, Query, Server};
use kingbus_cdc::snapshot::{Chunk, Select};
use kingbus_fixtures::binlog::UUID;

use crate::change_stream::{Event, Store, committed, insert, query};

pub(super) const KEYS: u32 = 32;
pub(super) const KEYLESS: &str = "keyless";
/// The first one is created by the first operation on it.
pub(super) const TABLES: [&str; 4] = ["created", "integer", KEYLESS, "prefix"];

pub(super) type Row = (u32, String);

#[derive(Clone, Copy, Debug)]
pub(super) enum Write {
    Alter,
    RolledBack,
    Insert,
    Delete,
    Update,
    /// Changes a key without row events, like a cascade.
    Statement,
}

/// A write, its table, its row, and the new key of that row.
pub(super) type Operation = (Write, &'static str, u32, u32);

pub(super) struct Source {
    pub(super) store: Store,
    /// The sorted rows before and after each transaction.
    pub(super) states: Vec<BTreeMap<&'static str, Vec<Row>>>,
    pub(super) operations: Vec<Operation>,
}

impl Source {
    pub(super) fn new(operations: &[Operation]) -> Source {
        let old = |table| {
            let ids = (0..KEYS).filter(|id| id % 4 != 0);
            let duplicates = if table == KEYLESS { 3 } else { 1 };
            (
                table,
                ids.map(|id| (id / duplicates, "old".to_owned())).collect(),
            )
        };
        let mut tables: BTreeMap<_, Vec<Row>> = TABLES.into_iter().skip(1).map(old).collect();
        let mut states = vec![tables.clone()];
        let mut transactions = Vec::new();
        for (nth, &operation @ (_, table, ..)) in operations.iter().enumerate() {
            if let Some(rows) = tables.get_mut(table) {
                transactions.push(execute(operation, nth, rows));
                rows.sort();
            } else {
                transactions.push(query(&format!(
                    "CREATE TABLE {table} (id INT PRIMARY KEY, v LONGTEXT)"
                )));
                tables.insert(table, Vec::new());
            }
            states.push(tables.clone());
        }
        Source {
            store: Store::new(&transactions),
            states,
            operations: operations.to_vec(),
        }
    }
}

fn execute((write, table, id, other): Operation, nth: usize, rows: &mut Vec<Row>) -> Vec<Event> {
    let is_free = |id| table == KEYLESS || rows.iter().all(|row| row.0 != id);
    let new = if table == KEYLESS {
        "old".to_owned()
    } else {
        nth.to_string()
    };
    let to = if is_free(other) { other } else { id };
    let adds_duplicate = matches!(write, Write::Insert) && is_free(id);
    let Some(at) = rows.iter().position(|row| row.0 == id && !adds_duplicate) else {
        rows.push((id, new.clone()));
        return committed(&[insert(table, [id], new.as_bytes())]);
    };
    let mut events = insert(table, [id], rows[at].1.as_bytes());
    events[1].0 = kind::DELETE_ROWS;
    match write {
        Write::Alter => return query(&format!("ALTER TABLE `{table}` ADD INDEX (id)")),
        Write::RolledBack => {
            events = [query("SAVEPOINT `s`"), events, query("ROLLBACK TO `s`")].concat()
        }
        Write::Delete => drop(rows.remove(at)),
        Write::Statement if table != KEYLESS && to == other => {
            rows[at].0 = to;
            events = query(&format!("UPDATE `{table}` SET id = {to} WHERE id = {id}"));
        }
        Write::Insert | Write::Update | Write::Statement => {
            let before = &events[1].1;
            let after = insert(table, [to], new.as_bytes()).remove(1).1;
            events[1] = (
                kind::UPDATE_ROWS,
                [&before[..12], &before[11..], &after[12..]].concat(),
            );
            rows[at] = (to, new);
        }
    }
    committed(&[events])
}

pub(super) fn gtids(count: usize) -> GtidSet {
    format!("{UUID}:1-{count}").parse().expect("a set")
}

#[derive(Default)]
pub(super) struct Connection {
    is_open: bool,
    view: Option<usize>,
    result: VecDeque<Row>,
}

impl Connection {
    /// The rows of the transactions up to `visible` can be seen before they count as `applied`.
    pub(super) fn answer(
        &mut self,
        call: &Call,
        source: &Source,
        applied: usize,
        visible: usize,
    ) -> Result<Answer, Refusal> {
        let tables = &source.states[self.view.unwrap_or(applied)];
        Ok(match call {
            Call::Wait { .. } | Call::Report(_) => Answer::Done,
            Call::Settings => Answer::Settings {
                is_connected: true,
                row_image: None,
            },
            Call::Connect => {
                self.is_open = true;
                Answer::Connected(Server::default())
            }
            Call::Disconnect => {
                *self = Connection::default();
                Answer::Done
            }
            Call::Locate(_) => unreachable!("the node answers it"),
            _ if !self.is_open => return Err(Refusal::unavailable("the connection is closed")),
            Call::Executed(_) => Answer::Gtids(gtids(applied)),
            Call::Query(Query::BeginView) => {
                self.view = Some(applied);
                rows("")
            }
            Call::Query(Query::Open((_, table))) if table == KEYLESS => {
                self.view = self.view.map(|_| visible);
                rows("")
            }
            Call::Query(Query::Rollback) => {
                self.view = None;
                rows("")
            }
            Call::Query(Query::Owned) => rows(&format!("{UUID}:{}#1", self.view.expect("a view"))),
            Call::Query(Query::Tables(_)) => rows(
                &tables
                    .keys()
                    .map(|table| format!("d,{table} "))
                    .collect::<Vec<_>>()
                    .concat(),
            ),
            Call::Query(Query::Columns(_)) => rows("id,int,int,, v,text,text,utf8mb4,"),
            Call::Query(Query::Indexes((_, table))) => rows(match table.as_str() {
                KEYLESS => "",
                "prefix" => "t,0,PRIMARY,1,id,A,,9,,",
                _ => "t,0,PRIMARY,1,id,A,,,,",
            }),
            Call::Query(Query::Status(_)) => rows("0,,InnoDB"),
            Call::Query(_) => rows(""),
            Call::Select(Select {
                table,
                after,
                until,
                limit,
                ..
            }) => {
                let after = after
                    .first()
                    .map(|id| String::from_utf8_lossy(id).parse().expect("an ID"));
                self.result = tables[table.1.as_str()].clone().into();
                self.result.retain(|(id, _)| {
                    Some(*id) > after && until.is_none_or(|until| until >= (*id).into())
                });
                self.fetch(*limit)
            }
            Call::Fetch { limit } => self.fetch(*limit),
        })
    }

    fn fetch(&mut self, limit: u64) -> Answer {
        let mut chunk = Chunk::new(limit, 1, &Share::default());
        while chunk.has_room()
            && let Some((id, value)) = self.result.pop_front()
        {
            let cells =
                [id.to_string(), value].map(|text| [&[text.len() as u8], text.as_bytes()].concat());
            chunk.push(&cells.concat());
        }
        Answer::Chunk(chunk)
    }
}

fn rows(text: &str) -> Answer {
    let rows = text
        .split_whitespace()
        .map(|row| row.split(',').map(str::to_owned).collect());
    Answer::Rows {
        columns: Vec::new(),
        rows: rows.collect(),
    }
}
