//! Models the tables of database `d`, as a function of the number of stored transactions.
//!
//! The sources' own transactions have no meaningful rows, because faults lose and reorder them. This model
//! gives the stored ones a content instead, which [`Rewriter`] puts into a sink's dump.

mod binlog;

use std::collections::BTreeMap;
use std::rc::Rc;
use std::sync::Arc;

use kingbus_api::sink_tables::StaleReason;
use kingbus_schema::{History, Statement};

pub use self::binlog::Rewriter;
use crate::rng::Rng;

pub const NAMES: [&str; 4] = ["a", "b", "child", "parent"];
/// `id` is the key, and the child's `v` refers to the parent. DDL adds and drops `w`.
pub const COLUMNS: [&str; 3] = ["id", "v", "w"];
pub const KEYS: u64 = 24;
const ADDED_VALUE: i32 = 7;

pub type Row = Vec<i32>;
pub type Database = BTreeMap<&'static str, Rc<Table>>;

#[derive(Clone, Debug)]
pub struct Table {
    pub width: usize,
    pub rows: BTreeMap<i32, Row>,
}

pub struct Tables {
    /// The number of the last transaction before the first state.
    origin: u64,
    states: Vec<Database>,
    /// The content of the transaction that follows each state.
    transactions: Vec<Vec<Logged>>,
    history: Arc<History>,
    first_swap: Option<u64>,
    rng: Rng,
}

/// A part of a transaction in the binlog.
enum Logged {
    Ddl(String),
    Query(String),
    /// An image is empty if there is none. The after image may be a prefix of the row.
    Row {
        table: &'static str,
        width: usize,
        before: Row,
        after: Row,
    },
    Incident,
}

impl Tables {
    pub fn new(origin: u64, mut rng: Rng) -> Tables {
        let mut history = History::default();
        let mut database = Database::new();
        for name in NAMES {
            follow(&mut history, origin, &create(name));
            let rows = (0..KEYS as i32)
                .filter(|_| rng.chance(700_000))
                .map(|id| (id, vec![id, id]))
                .collect();
            database.insert(name, Rc::new(Table { width: 2, rows }));
        }
        history.until = origin;
        Tables {
            origin,
            states: vec![database],
            transactions: Vec::new(),
            history: Arc::new(history),
            first_swap: None,
            rng,
        }
    }

    /// Adds transactions up to this number. `irregular_ppm` of them change rows without full row events.
    pub fn extend_to(&mut self, last: u64, irregular_ppm: u64) {
        for number in self.history.until + 1..=last {
            let mut database = self.at(number - 1).clone();
            let logged = if self.rng.chance(irregular_ppm) {
                self.irregular(&mut database, number as i32)
            } else {
                self.writes(&mut database, number as i32)
            };
            let history = Arc::make_mut(&mut self.history);
            if let [Logged::Ddl(text)] = &logged[..] {
                follow(history, number, text);
            }
            history.until = number;
            self.states.push(database);
            self.transactions.push(logged);
        }
    }

    /// Returns the tables after a transaction.
    pub fn at(&self, number: u64) -> &Database {
        &self.states[(number - self.origin) as usize]
    }

    /// Returns the tables and keys of a transaction's row events.
    pub fn written(&self, number: u64) -> impl Iterator<Item = (&'static str, i32)> {
        let keys = self.logged(number).iter().flat_map(|logged| match logged {
            Logged::Row {
                table,
                before,
                after,
                ..
            } => [before, after].map(|image| Some((*table, *image.first()?))),
            Logged::Ddl(_) | Logged::Query(_) | Logged::Incident => [None, None],
        });
        keys.flatten()
    }

    /// Returns why a transaction's row events may not tell what it has done to a table.
    pub fn stale_reason(&self, number: u64, name: &str) -> Option<StaleReason> {
        let is_written = || self.written(number).any(|(table, _)| table == name);
        match self.logged(number) {
            [Logged::Incident] => Some(StaleReason::Skipped),
            [Logged::Query(_)] => Some(StaleReason::Statement),
            [Logged::Query(_), ..] if is_written() => Some(StaleReason::Rollback),
            [
                Logged::Row {
                    table: "parent",
                    after,
                    ..
                },
            ] if after.is_empty() && name == "child" => Some(StaleReason::Cascade),
            [Logged::Row { after, .. }] if after.len() == 1 && is_written() => {
                Some(StaleReason::PartialImage)
            }
            [Logged::Ddl(text)] if text.split(' ').any(|word| word == name) => {
                match Vec::from_iter(text.split(' '))[..] {
                    ["TRUNCATE", ..] => Some(StaleReason::Truncated),
                    ["DROP", ..] => Some(StaleReason::Dropped),
                    ["RENAME", ..] => Some(StaleReason::Renamed),
                    ["ALTER", _, _, "ADD" | "DROP", ..] => Some(StaleReason::Altered),
                    _ => None,
                }
            }
            _ => None,
        }
    }

    /// Whether a table has taken part in a swap up to this transaction.
    pub fn has_swapped(&self, name: &str, number: u64) -> bool {
        NAMES[..2].contains(&name) && self.first_swap.is_some_and(|first| first <= number)
    }

    pub fn history(&self) -> Arc<History> {
        self.history.clone()
    }

    fn logged(&self, number: u64) -> &[Logged] {
        let index = number.checked_sub(self.origin + 1);
        index
            .and_then(|index| self.transactions.get(index as usize))
            .map_or(&[], Vec::as_slice)
    }

    /// Inserts, updates or deletes a few rows, or changes their keys.
    fn writes(&mut self, database: &mut Database, value: i32) -> Vec<Logged> {
        let mut logged = Vec::new();
        for _ in 0..self.rng.below(4) {
            let name = *self.rng.pick(&NAMES);
            let Some(table) = database.get_mut(name).map(Rc::make_mut) else {
                continue;
            };
            let [id, other] = [(); 2].map(|()| self.rng.below(KEYS) as i32);
            let before = table.rows.remove(&id).unwrap_or_default();
            let mut after = vec![id, if name == "child" { other } else { value }, value];
            after.truncate(table.width);
            match self.rng.below(6) {
                _ if before.is_empty() || name == "parent" => {}
                0 => after.clear(),
                1 if !table.rows.contains_key(&other) => after[0] = other,
                _ => {}
            }
            table
                .rows
                .extend(after.first().map(|id| (*id, after.clone())));
            logged.push(Logged::Row {
                table: name,
                width: table.width,
                before,
                after,
            });
        }
        logged
    }

    fn irregular(&mut self, database: &mut Database, value: i32) -> Vec<Logged> {
        let name = *self.rng.pick(&NAMES[..2]);
        let id = self.rng.below(KEYS) as i32;
        let has_both = database.len() == NAMES.len();
        let Some(table) = database.get_mut(name).map(Rc::make_mut) else {
            database.insert(
                name,
                Rc::new(Table {
                    width: 2,
                    rows: BTreeMap::new(),
                }),
            );
            return vec![Logged::Ddl(create(name))];
        };
        let ddl = match self.rng.below(16) {
            0 | 1 => {
                table.rows.clear();
                format!("TRUNCATE {name}")
            }
            2 => {
                database.remove(name);
                format!("DROP TABLE {name}")
            }
            3 | 4 if has_both => {
                self.first_swap.get_or_insert(self.history.until + 1);
                database.extend([("a", database["b"].clone()), ("b", database["a"].clone())]);
                "RENAME TABLE a TO spare, b TO a, spare TO b".to_owned()
            }
            5 | 6 => table.add_or_drop_column(name),
            7 => format!("ALTER TABLE {name} COMMENT 'changes no row'"),
            8 => {
                table.rows.remove(&id);
                return vec![Logged::Query(format!("DELETE FROM {name} WHERE id = {id}"))];
            }
            9 => {
                table.rows.remove(&id);
                return vec![Logged::Incident];
            }
            10 => return vec![table.write_with_partial_image(name, id, value)],
            11 => {
                let mut logged = vec![Logged::Query("SAVEPOINT s".to_owned())];
                logged.extend(self.writes(&mut database.clone(), value));
                logged.push(Logged::Query("ROLLBACK TO s".to_owned()));
                return logged;
            }
            _ => return Vec::from_iter(delete_parent(database, id)),
        };
        vec![Logged::Ddl(ddl)]
    }
}

impl Table {
    fn add_or_drop_column(&mut self, name: &str) -> String {
        let (width, clause) = match self.width {
            2 => (3, format!("ADD w INT NOT NULL DEFAULT {ADDED_VALUE}")),
            _ => (2, "DROP w".to_owned()),
        };
        self.width = width;
        self.rows
            .values_mut()
            .for_each(|row| row.resize(width, ADDED_VALUE));
        format!("ALTER TABLE {name} {clause}")
    }

    fn write_with_partial_image(&mut self, name: &'static str, id: i32, value: i32) -> Logged {
        let before = self
            .rows
            .get(&id)
            .map(|row| row[..1].to_vec())
            .unwrap_or_default();
        self.rows
            .entry(id)
            .or_insert_with(|| [id, value, value][..self.width].to_vec());
        Logged::Row {
            table: name,
            width: self.width,
            before,
            after: vec![id],
        }
    }
}

fn delete_parent(database: &mut Database, id: i32) -> Option<Logged> {
    let before = Rc::make_mut(database.get_mut("parent")?).rows.remove(&id)?;
    Rc::make_mut(database.get_mut("child")?)
        .rows
        .retain(|_, row| row[1] != id);
    Some(Logged::Row {
        table: "parent",
        width: 2,
        before,
        after: Row::new(),
    })
}

fn create(name: &str) -> String {
    let foreign_key = match name {
        "child" => ", FOREIGN KEY (v) REFERENCES parent (id) ON DELETE CASCADE",
        _ => "",
    };
    format!("CREATE TABLE {name} (id INT PRIMARY KEY, v INT NOT NULL{foreign_key})")
}

fn follow(history: &mut History, number: u64, text: &str) {
    let statement = Statement {
        database: "d".into(),
        text: text.into(),
        ..Statement::default()
    };
    history.follow(number, &statement);
}
