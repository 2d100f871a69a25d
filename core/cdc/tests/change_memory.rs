//! Tests that change streams keep within the memory budget and share the schema history.

use std::sync::Arc;

use kingbus_base::budget::Budget;
use kingbus_binlog::event::{kind, make_scn_event};
use kingbus_cdc::{Changes, StreamOptions, Unreadable};
use kingbus_fixtures::binlog::Binlog;
use kingbus_schema::{History, Statement};
use serde_json::Value;

const MIB: usize = 1 << 20;

/// Appends a transaction that inserts these rows into `d.t`, which has one LONGTEXT column.
fn insert(binlog: &mut Binlog, values: &[&[u8]]) {
    binlog.begin();
    let map = b"\x07\0\0\0\0\0\0\0\x01d\0\x01t\0\x01\xfc\x01\x04\x01\x02\x01\x2d";
    binlog.event(kind::TABLE_MAP, map);
    let mut rows = b"\x07\0\0\0\0\0\x01\0\x02\0\x01\x01".to_vec();
    for value in values {
        rows.extend([&[0], &(value.len() as u32).to_le_bytes()[..], value].concat());
    }
    binlog.event(kind::WRITE_ROWS, &rows);
    binlog.event(kind::XID, &[0; 8]);
}

fn inserted(values: &[&[u8]]) -> Vec<u8> {
    let mut binlog = Binlog::new(true);
    insert(&mut binlog, values);
    binlog.bytes
}

/// A consumer and the events that it has not decoded yet.
struct Consumer<'a> {
    changes: Changes,
    events: &'a [u8],
    out: Vec<u8>,
}

impl<'a> Consumer<'a> {
    fn new(budget: &Budget, events: &'a [u8], history: Option<Arc<History>>) -> Consumer<'a> {
        let changes = Changes::new(StreamOptions {
            share: budget.share("token a"),
            history,
            ..StreamOptions::default()
        });
        let out = Vec::new();
        Consumer {
            changes,
            events,
            out,
        }
    }

    /// Decodes one batch and returns its length.
    fn take(&mut self) -> Result<usize, Unreadable> {
        let mut out = Vec::new();
        self.events = &self.events[self.changes.take(self.events, &mut out)?..];
        self.out.extend_from_slice(&out);
        Ok(out.len())
    }

    /// Decodes the first batch of a table without column names, which the stream asks for first.
    fn take_unnamed(&mut self) -> Result<usize, Unreadable> {
        assert!(self.take() == Ok(0) && self.changes.wants_history());
        self.take()
    }

    /// Decodes the rest and returns the `after` image of each row.
    fn finish(mut self) -> Vec<Value> {
        while !self.events.is_empty() || self.changes.has_more() {
            self.take().expect("lines");
            assert_eq!(self.changes.shortage(), None);
        }
        let lines = str::from_utf8(&self.out).expect("text").lines();
        let lines = lines.map(|line| serde_json::from_str::<Value>(line).expect("JSON"));
        let images = lines.map(|mut line| line["after"].take());
        images.filter(Value::is_object).collect()
    }
}

fn only_value(image: &Value) -> &str {
    let mut values = image.as_object().expect("an image").values();
    values.next().and_then(Value::as_str).expect("a string")
}

#[test]
fn consumers_of_large_rows_take_turns() {
    // Escaped NULs take twice as much as is reserved before a row is decoded.
    for (byte, limit) in [(b'x', 5 * MIB), (0, 16 * MIB)] {
        let (budget, value) = (Budget::new(limit), vec![byte; MIB]);
        let events = inserted(&[&value]);
        let [mut first, mut second] = [(); 2].map(|()| Consumer::new(&budget, &events, None));
        assert!(first.take_unnamed().expect("a line") > MIB && first.changes.holds_shared_memory());
        assert_eq!(second.take_unnamed(), Ok(0));
        assert!(second.changes.shortage().is_some());
        first.changes.sent();
        for consumer in [second, first] {
            let rows = consumer.finish();
            assert!(rows.len() == 1 && only_value(&rows[0]).as_bytes() == value);
        }
        assert_eq!(budget.usage().used_bytes, 0);
    }
}

#[test]
fn row_that_can_never_fit_is_reported_with_the_remedy() {
    for (byte, limit) in [(b'x', 2 * MIB), (0, 6 * MIB)] {
        let events = inserted(&[&vec![byte; MIB]]);
        let error = Consumer::new(&Budget::new(limit), &events, None).take_unnamed();
        let text = error.expect_err("too large").text;
        assert!(text.contains("Raise client_memory"), "{text}");
    }
}

#[test]
fn event_with_many_rows_is_decoded_in_batches_within_the_allowance() {
    let values: Vec<String> = (0..3_000).map(|number| number.to_string()).collect();
    let events = inserted(&values.iter().map(String::as_bytes).collect::<Vec<_>>());
    let mut consumer = Consumer::new(&Budget::new(0), &events, None);
    assert!(consumer.take_unnamed().expect("lines") < MIB / 4 && consumer.changes.has_more());
    let rows = consumer.finish();
    assert_eq!(rows.iter().map(only_value).collect::<Vec<_>>(), values);
}

#[test]
fn consumer_adopts_the_shared_history_after_ddl_or_else_applies_the_ddl_itself() {
    let follow = |history: &mut History, number, text: &str| {
        let statement = Statement {
            text: text.into(),
            ..Statement::default()
        };
        history.follow(number, &statement);
        history.until = number;
    };
    let mut history = History::default();
    for table in (0..100).map(|n| format!("t{n}")).chain(["t".to_owned()]) {
        follow(
            &mut history,
            0,
            &format!("CREATE TABLE d.{table} (a LONGTEXT)"),
        );
    }
    let (mut binlog, ddl) = (Binlog::new(true), "ALTER TABLE d.t CHANGE a b LONGTEXT");
    binlog.gtid();
    binlog.query(ddl);
    insert(&mut binlog, &[b"x"]);
    let stale = Arc::new(history.clone());
    follow(&mut history, 1, ddl);
    let current = Arc::new(history);
    for (offered, users) in [(Some(&current), 2), (Some(&stale), 1), (None, 1)] {
        let mut consumer = Consumer::new(&Budget::new(MIB), &binlog.bytes, Some(stale.clone()));
        consumer.take().expect("a line");
        assert!(consumer.changes.wants_history() && Arc::strong_count(&stale) == 2);
        consumer.changes.share_history(offered.cloned());
        assert_eq!(Arc::strong_count(&current), users);
        assert_eq!(consumer.finish()[0]["b"], "x");
    }
}

#[test]
fn largest_scn_does_not_overflow() {
    let events = [make_scn_event(u64::MAX), inserted(&[b"x"])].concat();
    assert_eq!(
        Consumer::new(&Budget::new(MIB), &events, None)
            .finish()
            .len(),
        1
    );
}
