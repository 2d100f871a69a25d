//! Tests a comparison against two scripted servers with one table of integers.

use std::collections::BTreeMap;

use kingbus_binlog::gtid::GtidSet;
use kingbus_log::state::failover_state::Server;
use kingbus_mysql::{Io, SessionError};
use kingbus_source::Reply;
use serde_json::{Value, json};

use crate::{Comparison, Difference, Error, Mismatch, Report, Side, Verdict, World};

const UUID: &str = "3e11fa47-71ca-11e1-9e33-c80aa9429562";

type Table = BTreeMap<u32, [u32; 2]>;

/// A transaction that runs before each `SELECT` of rows. It changes a table, and returns its line.
type Load = fn(&mut Table, u32) -> Value;

#[derive(Default)]
struct Model {
    tables: [Table; 2],
    load: Option<Load>,
    lines: Vec<Value>,
    selected: [Vec<Vec<u8>>; 2],
    is_replica_stopped: bool,
    /// The call that fails, counted from 1.
    failing_call: u32,
    calls: u32,
    now_ms: u64,
}

impl Model {
    fn with_rows(count: u32) -> Model {
        let table: Table = (1..=count).map(|id| (id, [0; 2])).collect();
        Model {
            tables: [table.clone(), table],
            ..Model::default()
        }
    }

    fn compare(&mut self) -> Result<Report, Error> {
        let comparison = Comparison {
            tables: String::new(),
            rows_per_s_max: None,
            timeout_ms: 5_000,
        };
        comparison.run(self)
    }

    fn verdict(&mut self) -> Verdict {
        self.compare().expect("it starts").tables.remove(0).verdict
    }

    fn differences(&mut self) -> Vec<(String, Mismatch)> {
        match self.verdict() {
            Verdict::Different(Difference::Rows { rows, .. }) => rows
                .into_iter()
                .map(|row| (row.key, row.mismatch))
                .collect(),
            other => panic!("{other:?}"),
        }
    }

    fn executed(&self) -> String {
        format!("{UUID}:1-{}", self.lines.len() + 1)
    }

    fn call(&mut self) -> Result<(), Error> {
        self.calls += 1;
        if self.calls == self.failing_call {
            return Err(Error::Io("lost".to_owned()));
        }
        Ok(())
    }
}

fn numbers_after<'a>(text: &'a str, prefix: &'a str) -> impl Iterator<Item = u32> + 'a {
    let number = |rest: &str| rest.split([' ', ')']).next()?.parse().ok();
    text.split(prefix).skip(1).filter_map(number)
}

impl Io for Model {
    fn query(&mut self, server: &Server, statement: &str) -> Result<Reply, SessionError> {
        self.call()
            .map_err(|error| SessionError::Lost(error.to_string()))?;
        let side = Side::BOTH[usize::from(server.port)];
        let has = |part: &str| statement.contains(part);
        let text = match side {
            _ if has("server_uuid") => format!("8.4.2,{}{},root@%,", server.port, &UUID[1..]),
            Side::Replica if has("gtid_executed") && self.is_replica_stopped => String::new(),
            _ if has("gtid_executed") => self.executed(),
            _ if has("'BASE TABLE'") => "d,t".to_owned(),
            _ if has("TABLE_ROWS") => "0,BASE TABLE,InnoDB".to_owned(),
            _ if has("COLUMN_TYPE") => {
                "id,int,int,,,PRI,NO\na,int,int,,,,NO\nb,int,int,,,,NO".to_owned()
            }
            _ if has("SHOW INDEX") => "t,0,PRIMARY,1,id,A,,,,".to_owned(),
            _ if has("KEY_COLUMN_USAGE") && has("'t'") => "b,d,parent,id".to_owned(),
            _ => String::new(),
        };
        Ok(Reply::Rows {
            columns: Vec::new(),
            rows: text
                .lines()
                .map(|row| row.split(',').map(str::to_owned).collect())
                .collect(),
        })
    }

    fn now_ms(&self) -> u64 {
        self.now_ms
    }

    fn sleep(&mut self, ms: u64) {
        self.now_ms += ms;
    }

    fn progress(&mut self, _: &str) {}
}

impl World for Model {
    fn server(&self, side: Side) -> Server {
        Server {
            host: "db".to_owned(),
            port: side as u16,
        }
    }

    fn select(&mut self, side: Side, statement: &str) -> Result<(), Error> {
        self.call()?;
        if let Some(load) = self.load {
            let number = self.lines.len() as u32 + 1;
            load(&mut self.tables[1], number);
            self.lines.push(load(&mut self.tables[0], number));
        }
        let keys: Vec<u32> = numbers_after(statement, "`id` = ").collect();
        let after = numbers_after(statement, "`id` > ").next().unwrap_or(0);
        let limit = numbers_after(statement, "LIMIT ")
            .next()
            .unwrap_or(u32::MAX);
        let rows = self.tables[side as usize].range(after + 1..);
        let rows = rows.filter(|(id, _)| keys.is_empty() || keys.contains(id));
        let encoded = |value: &u32| {
            [
                &[value.to_string().len() as u8],
                value.to_string().as_bytes(),
            ]
            .concat()
        };
        let rows = rows.map(|(id, [a, b])| [id, a, b].map(encoded).concat());
        self.selected[side as usize] = rows.take(limit as usize).collect();
        Ok(())
    }

    fn fetch(&mut self, side: Side, row: &mut dyn FnMut(&[u8])) -> Result<Option<Reply>, Error> {
        self.call()?;
        self.selected[side as usize]
            .iter()
            .for_each(|bytes| row(bytes));
        Ok(Some(Reply::Done))
    }

    fn stored(&mut self) -> Result<GtidSet, Error> {
        self.call()?;
        Ok(self.executed().parse().expect("GTIDs"))
    }

    fn changes(
        &mut self,
        after: &GtidSet,
        _: &str,
        line: &mut dyn FnMut(&[u8]),
    ) -> Result<(), Error> {
        self.call()?;
        for value in &self.lines[after.count() as usize - 1..] {
            line(value.to_string().as_bytes());
        }
        Ok(())
    }

    fn report_lag(&mut self) {}
}

fn hot_row(table: &mut Table, number: u32) -> Value {
    table.entry(1).and_modify(|row| row[0] = number);
    json!({ "op": "update", "database": "d", "table": "t", "before": { "id": 1 }, "after": { "a": number } })
}

fn changed(id: u32, column: &str) -> (String, Mismatch) {
    (
        format!("id={id}"),
        Mismatch::Columns(vec![column.to_owned()]),
    )
}

#[test]
fn row_that_changes_between_all_reads_is_settled_by_its_images() {
    let mut model = Model::with_rows(3);
    model.load = Some(hot_row);
    assert_eq!(model.verdict(), Verdict::Equal);

    model.tables[1].insert(1, [0, 7]);
    assert_eq!(model.differences(), [changed(1, "b")]);

    model.tables[1].remove(&1);
    assert_eq!(
        model.differences(),
        [("id=1".to_owned(), Mismatch::Missing)]
    );
}

#[test]
fn changes_that_come_and_go_without_row_images_prove_nothing() {
    // The two reads of the source agree, and the replica's is in between.
    let loads: [(Load, &str); 2] = [
        (
            |table, number| {
                table.insert(1, [0, number % 2]);
                json!({ "op": "statement" })
            },
            "statement format",
        ),
        (
            |table, number| {
                table.insert(1, [0, number % 2]);
                json!({ "op": "update", "database": "d", "table": "parent", "after": { "id": number % 2 } })
            },
            "constant writes",
        ),
    ];
    for (load, cause) in loads {
        let mut model = Model::with_rows(3);
        model.load = Some(load);
        let verdict = model.verdict();
        assert!(
            matches!(&verdict, Verdict::NotChecked(reason) if reason.contains(cause)),
            "{verdict:?}"
        );
    }
}

#[test]
fn counter_that_statements_have_made_drift_is_never_equal() {
    // The replica is read one write later, so the first scan finds -1 equal. Later rounds do that for 1.
    for start in [9, 11] {
        let mut model = Model::with_rows(3);
        model.tables[0].insert(1, [10, 0]);
        model.tables[1].insert(1, [start, 0]);
        model.load = Some(|table, _| {
            table.entry(1).and_modify(|row| row[0] += 1);
            json!({ "op": "statement" })
        });
        let verdict = model.verdict();
        assert_eq!(verdict, Verdict::NotChecked(Error::Statements.to_string()));

        model.load = None;
        assert_eq!(model.differences(), [changed(1, "a")]);
    }
}

#[test]
fn table_is_compared_again_after_a_statement() {
    let mut model = Model::with_rows(3);
    model.load = Some(|table, number| match number {
        1 => json!({ "op": "statement" }),
        _ => hot_row(table, number),
    });
    assert_eq!(model.verdict(), Verdict::Equal);
}

#[test]
fn more_suspects_than_fit_in_memory_take_several_scans() {
    let mut model = Model::with_rows(3_000);
    model.tables[1].retain(|id, _| !(100..900).contains(id));
    model.tables[1].insert(2_999, [1, 0]);
    let missing = (100..900).map(|id| (format!("id={id}"), Mismatch::Missing));
    let expected: Vec<_> = missing.chain([changed(2_999, "a")]).collect();
    assert_eq!(model.differences(), expected);

    model.tables[1].clear();
    let Verdict::Different(difference) = model.verdict() else {
        panic!("an empty table differs");
    };
    assert_eq!(difference.to_string(), "at least 1000 rows differ");
}

#[test]
fn no_failed_call_hides_a_difference() {
    for failing_call in 1.. {
        let mut model = Model::with_rows(300);
        model.tables[1].remove(&290);
        model.load = Some(hot_row);
        model.failing_call = failing_call;
        if let Ok(report) = model.compare() {
            assert!(
                matches!(report.tables[0].verdict, Verdict::Different(_)),
                "{report:?}"
            );
        }
        if model.calls < failing_call {
            break;
        }
    }
}

#[test]
fn stopped_replica_is_not_checked() {
    let mut model = Model::with_rows(1);
    model.is_replica_stopped = true;
    assert!(matches!(
        model.compare(),
        Err(Error::ReplicaStalled { seconds: 5, .. })
    ));
}
