//! Tests what a worker does about stale tables without an operator.

use std::collections::BTreeSet;
use std::sync::Arc;

use kingbus_api::sink_tables::{StaleReason, TableSet};
use kingbus_api::stream_position::Job;
use kingbus_binlog::scn::Scn;
use kingbus_cdc::event::Event;
use kingbus_cdc::snapshot::Milestone;
use kingbus_schema::{History, Statement};
use kingbus_sink::worker::Facts;
use serde_json::json;

use crate::support::{Node, boundary};
use crate::tables::{acknowledge, history_of, stale, update};

fn with_history(settings: serde_json::Value, tables: &[&str]) -> Node {
    let mut node = Node::new(settings);
    node.worker.inform(Facts {
        has_query_server: true,
        history: Some(Arc::new(history_of(tables))),
        ..Facts::default()
    });
    node
}

fn mark(scn: u64, table: &str, reason: StaleReason) -> Vec<Event> {
    let tables = TableSet::Table(("d".to_owned(), table.to_owned()));
    let scn = Scn(scn);
    vec![
        Event::Stale {
            scn,
            tables,
            reason,
        },
        boundary(scn.0),
    ]
}

fn is_repairing(node: &Node) -> bool {
    node.worker.report().expect("it runs").0.is_repairing
}

#[test]
fn action_repair_reads_only_what_can_become_live_without_a_scan() {
    use StaleReason::{Altered, Cascade, Unlogged};

    for (markers, table, reason, is_read) in [
        (true, "t", Cascade, true),
        (true, "log", Cascade, false),
        (true, "unknown", Cascade, false),
        (true, "t", Unlogged, false),
        (false, "t", Cascade, false),
        (false, "t", Altered, true),
    ] {
        let settings = json!({ "url": "http://d", "on_stale": "repair", "markers": markers });
        let mut node = with_history(settings, &["t (id INT PRIMARY KEY)", "log (line TEXT)"]);
        node.feed(mark(1, table, reason));
        node.wait(5_000);
        assert_eq!(!node.rereads.is_empty(), is_read, "{table} {reason}");
        assert_eq!(is_repairing(&node), is_read, "{table} {reason}");
    }
}

#[test]
fn failed_repair_is_repeated_once_the_table_has_a_new_key_or_is_gone() {
    use StaleReason::{Altered, Dropped, KeyChanged, LeftoverRows};

    for (reason, is_read) in [(Altered, false), (KeyChanged, true), (Dropped, true)] {
        let settings =
            json!({ "kafka": "k", "on_stale": "repair", "repair": "compare", "fencing": false });
        let mut node = with_history(settings, &["t (id INT PRIMARY KEY)"]);
        for (scn, reason) in (1..).zip([LeftoverRows, reason, Altered]) {
            node.feed(mark(scn, "t", reason));
        }
        node.wait(5_000);
        assert_eq!(!node.rereads.is_empty(), is_read, "{reason}");
    }
}

#[test]
fn automatic_repair_that_never_starts_is_overdue() {
    let settings = json!({ "url": "http://d", "on_stale": "repair", "markers": true });
    let mut node = with_history(settings, &["t (id INT PRIMARY KEY)"]);
    node.feed(mark(1, "t", StaleReason::Cascade));
    node.wait(300_000);
    assert!(is_repairing(&node));
    node.wait(70_000);
    assert!(!is_repairing(&node));
}

#[test]
fn action_repair_neither_skips_a_change_nor_restarts_a_cancelled_snapshot() {
    let settings = json!({ "url": "http://d", "on_stale": "repair", "markers": true });
    let mut node = with_history(settings, &["t (id INT PRIMARY KEY)"]);
    node.feed(vec![Event::Boundary {
        scn: Scn(0),
        progress: None,
        milestones: vec![Milestone::Cancelled(vec![Job::default()])],
    }]);
    node.wait(120_000);
    assert_eq!(stale(&node), ["*.* not-read"]);
    assert!(node.rereads.is_empty() && !is_repairing(&node));
    node.feed(vec![Event::Lost {
        scn: Scn(1),
        tables: TableSet::All,
        text: "an incident".to_owned(),
        is_read: false,
    }]);
    assert!(node.log.stored().sink.failure.is_some());
}

#[test]
fn status_record_follows_each_new_mark_even_if_it_is_ignored() {
    let mut node =
        Node::new(json!({ "url": "http://d", "on_stale": "ignore", "status_records": true }));
    node.feed(mark(1, "t", StaleReason::Cascade));
    node.feed(mark(2, "t", StaleReason::Cascade));
    let acknowledged = acknowledge(&node, "");
    update(&mut node, acknowledged);
    node.wait(60_000);
    let scns = node.delivered.iter().map(|record| {
        let value: serde_json::Value = serde_json::from_slice(&record.value).expect("JSON");
        value["stale"][0]["scn"].as_u64()
    });
    assert_eq!(Vec::from_iter(scns), [None, Some(1), Some(2), None]);
}

#[test]
fn table_without_a_key_does_not_hold_up_the_repair_of_its_group() {
    let settings = json!({ "url": "http://d", "on_stale": "repair", "markers": true });
    let mut history = History::default();
    for text in [
        "CREATE DATABASE d",
        "CREATE TABLE t (id INT PRIMARY KEY)",
        "CREATE TABLE log (line INT)",
    ] {
        let statement = Statement {
            text: text.into(),
            database: "d".into(),
            ..Statement::default()
        };
        history.follow(1, &statement);
    }
    let mut node = Node::new(settings);
    node.worker.inform(Facts {
        has_query_server: true,
        history: Some(Arc::new(history)),
        ..Facts::default()
    });
    let mark = Event::Stale {
        scn: Scn(1),
        tables: TableSet::Database("d".to_owned()),
        reason: StaleReason::Statement,
    };
    node.feed(vec![mark, boundary(1)]);
    node.wait(8_000);
    assert_eq!(stale(&node), ["d.log statement", "d.t statement"]);
    let read = BTreeSet::from_iter(node.rereads.iter().map(String::as_str));
    assert_eq!(read, ["`d`.`t`"].into());
}
