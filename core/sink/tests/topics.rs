//! Tests what a Kafka sink does if a topic loses records, or rejects rows without a key.

use std::ops::Range;
use std::sync::Arc;

use kingbus_api::sink_tables::{StaleReason, TableSet};
use kingbus_api::stream_position::Job;
use kingbus_base::types::NodeId;
use kingbus_base::version::Version;
use kingbus_binlog::scn::Scn;
use kingbus_cdc::event::{Change, ChangeKind, Event};
use kingbus_cdc::snapshot::Milestone;
use kingbus_sink::comparison::ReadError;
use kingbus_sink::worker::{Facts, Input};
use kingbus_sink::{TopicIdentity, TopicState, Worker, last_record};
use serde_json::json;

use crate::support::{Node, boundary, row};
use crate::tables::{acknowledge, stale, update};

fn start(node: &mut Node) {
    node.worker = Worker::new("s", NodeId(1));
    node.worker.inform(Facts {
        version: Version::LAST,
        ..Facts::default()
    });
    node.wait(5_000);
}

fn state(offsets: &[(i32, Range<u64>)]) -> TopicState {
    TopicState {
        name: "s.d.t".to_owned(),
        table: Arc::new(("d".to_owned(), "t".to_owned())),
        identity: Some(TopicIdentity {
            id: 1,
            partitions: 2,
        }),
        offsets: offsets.iter().cloned().collect(),
        ..TopicState::default()
    }
}

fn report(node: &mut Node, offsets: &[(i32, Range<u64>)]) {
    node.step(Input::Topic(state(offsets)));
    node.wait(2_000);
}

/// Delivers a transaction, whose record is first acknowledged at this offset.
fn write(node: &mut Node, scn: u64, offset: u64, fails: bool) {
    let written = TopicState {
        last_records: [(0, last_record(offset, b"id", b"row"))].into(),
        ..state(&[(0, offset..offset + 1)])
    };
    node.next_report = Some((written, fails));
    node.feed(vec![
        Event::Change(row(ChangeKind::Upsert, scn, "1")),
        boundary(scn),
    ]);
    node.wait(5_000);
}

/// Answers the only check, and returns the offset that it was for.
fn answer(node: &mut Node, is_lost: bool) -> u64 {
    let mut check = node.record_checks.pop().expect("a check");
    assert!(node.record_checks.is_empty());
    let offset = check.records[&0].record.offset;
    check.records.retain(|_, _| is_lost);
    node.step(Input::RecordsChecked(check));
    node.wait(2_000);
    offset
}

#[test]
fn last_committed_record_is_read_back_after_a_failed_batch() {
    for is_lost in [false, true] {
        let mut node = Node::new(json!({ "kafka": "k" }));
        start(&mut node);
        write(&mut node, 1, 0, false);
        write(&mut node, 2, 1, false);
        write(&mut node, 3, 2, true);
        assert!(node.record_checks.is_empty());
        write(&mut node, 4, 9, false);
        assert_eq!(answer(&mut node, is_lost), 1);
        assert_eq!(stale(&node) == ["d.t topic-changed"], is_lost);
    }
}

#[test]
fn next_epoch_repeats_an_unanswered_check_although_there_are_newer_records() {
    let mut node = Node::new(json!({ "kafka": "k" }));
    start(&mut node);
    write(&mut node, 1, 0, false);
    start(&mut node);
    write(&mut node, 2, 5, false);
    assert!(node.record_checks.pop().is_some());
    start(&mut node);
    report(&mut node, &[(0, 6..6), (1, 0..0)]);
    assert_eq!(answer(&mut node, true), 0);
    assert_eq!(stale(&node), ["d.t topic-changed"]);
}

#[test]
fn record_without_a_commit_marker_is_read_back() {
    for (end, checks) in [(1, 1), (2, 0)] {
        let mut node = Node::new(json!({ "kafka": "k" }));
        start(&mut node);
        write(&mut node, 1, 0, false);
        report(&mut node, &[(0, 1..1), (1, 0..0)]);
        assert!(node.record_checks.is_empty());
        report(&mut node, &[(0, end..end), (1, 0..0)]);
        assert_eq!(node.record_checks.len(), checks);
    }
}

#[test]
fn acknowledged_loss_leaves_nothing_to_check_after_a_takeover() {
    for is_written in [false, true] {
        let mut node = Node::new(json!({ "kafka": "k", "on_stale": "alert" }));
        start(&mut node);
        write(&mut node, 1, 5, false);
        report(&mut node, &[(0, 4..4), (1, 0..0)]);
        let acknowledged = acknowledge(&node, "");
        update(&mut node, acknowledged);
        if is_written {
            write(&mut node, 2, 4, false);
        }
        start(&mut node);
        report(&mut node, &[(0, 6..6), (1, 0..0)]);
        let mut check = node.record_checks.pop().expect("a check");
        check.records.clear();
        node.step(Input::RecordsChecked(check));
        node.wait(2_000);
        assert_eq!(stale(&node) == ["d.t unchecked"], !is_written);
    }
}

#[test]
fn offset_that_goes_back_makes_the_table_stale_even_after_a_takeover() {
    for (is_taken_over, offsets, has_lost) in [
        (false, &[(0, 8..9)][..], false),
        (false, &[(0, 7..20), (1, 5..50)], true),
        (false, &[(0, 9..9), (1, 4..4)], true),
        (true, &[(0, 8..8), (1, 5..5)], false),
        (true, &[(0, 8..8)], false),
        (true, &[(0, 8..8), (1, 4..4)], true),
    ] {
        let mut node = Node::new(json!({ "kafka": "k" }));
        start(&mut node);
        report(&mut node, &[(0, 0..0), (1, 5..5)]);
        report(&mut node, &[(0, 0..8)]);
        if is_taken_over {
            start(&mut node);
        }
        report(&mut node, offsets);
        assert_eq!(
            stale(&node) == ["d.t topic-changed"],
            has_lost,
            "{offsets:?}"
        );
    }
}

#[test]
fn growth_of_one_partition_does_not_hide_the_loss_in_another() {
    let mut node = Node::new(json!({ "kafka": "k" }));
    start(&mut node);
    report(&mut node, &[(0, 3..3), (1, 5..5)]);
    write(&mut node, 1, 3, false);
    start(&mut node);
    report(&mut node, &[(0, 3..3), (1, 9..9)]);
    assert_eq!(stale(&node), ["d.t topic-changed"]);
}

#[test]
fn exactly_once_sink_notices_the_loss_of_records_that_only_its_position_record_knew() {
    for (end, is_lost) in [(2, true), (3, false)] {
        let mut node = Node::new(json!({ "kafka": "k", "delivery": "exactly-once" }));
        start(&mut node);
        write(&mut node, 1, 0, false);
        // The second of these goes to another partition, and the node dies before it renews its lease.
        for (scn, partition, offset) in [(2, 0, 2), (3, 1, 0)] {
            let written = TopicState {
                last_records: [(partition, last_record(offset, b"id", b"row"))].into(),
                ..state(&[(partition, offset..offset + 1)])
            };
            node.next_report = Some((written, false));
            node.step(Input::Events(vec![
                Event::Change(row(ChangeKind::Upsert, scn, "1")),
                boundary(scn),
            ]));
            node.wait(100);
        }
        assert_eq!(node.transactions.len(), 3);
        assert_eq!(node.log.stored().position.scn.number(), 1);
        start(&mut node);
        report(&mut node, &[(0, end..end), (1, 1..1)]);
        assert_eq!(stale(&node) == ["d.t topic-changed"], is_lost);
    }
}

#[test]
fn exactly_once_sink_advises_the_position_that_kafka_still_has() {
    let mut node = Node::new(json!({ "kafka": "k", "delivery": "exactly-once" }));
    let insert = |scn| {
        vec![
            Event::Change(row(ChangeKind::Upsert, scn, "1")),
            boundary(scn),
        ]
    };
    node.feed(insert(1));
    let earlier = node.position_record.clone();
    node.feed(insert(2));
    node.position_record = earlier;
    start(&mut node);
    let failure = node.log.stored().sink.failure.expect("it has stopped");
    assert!(failure.ends_with("--after 1`"), "{failure}");
    assert_eq!(stale(&node), ["*.* topic-changed"]);
}

#[test]
fn rows_without_a_key_are_withheld_and_other_tables_are_delivered() {
    for delivery in ["at-least-once", "exactly-once"] {
        let mut node = Node::new(json!({ "kafka": "k", "delivery": delivery }));
        node.compacted_topic = Some("s.d.t");
        let other = |scn| Change {
            table: Arc::new(("d".to_owned(), "other".to_owned())),
            ..row(ChangeKind::Upsert, scn, "")
        };
        for first in [1, 4] {
            let changes = [
                row(ChangeKind::Upsert, first, "1"),
                row(ChangeKind::Delete, first + 1, ""),
                other(first + 2),
            ];
            let events = changes.map(|change| [boundary(change.scn.0 - 1), Event::Change(change)]);
            node.feed([events.concat(), vec![boundary(first + 2)]].concat());
        }
        let ids = Vec::from_iter(node.delivered.iter().map(|record| &*record.id));
        assert_eq!(ids, ["1/1", "3/1", "4/1", "6/1"]);
        assert_eq!(node.log.stored().position.scn.0, 6);
        assert_eq!(stale(&node), ["d.t rejected"]);
    }
}

#[test]
fn changes_are_delivered_while_a_topic_is_loaded() {
    let mut node = Node::new(json!({ "kafka": "k", "repair": "compare" }));
    node.is_load_slow = true;
    let job = Job {
        tables: "d.t".to_owned(),
        ..Job::default()
    };
    node.feed(vec![
        Event::Stale {
            scn: Scn(1),
            tables: TableSet::Table(("d".to_owned(), "t".to_owned())),
            reason: StaleReason::Cascade,
        },
        Event::Boundary {
            scn: Scn(1),
            progress: None,
            milestones: vec![Milestone::JobStarted(job)],
        },
    ]);
    node.feed(vec![
        Event::Change(row(ChangeKind::Upsert, 2, "1")),
        boundary(2),
    ]);
    assert_eq!(
        (
            node.log.stored().position.scn.0,
            node.delivered.len(),
            node.resumptions
        ),
        (2, 1, 0)
    );
    node.step(Input::TopicLoaded(Err(
        ReadError::Impossible(String::new()),
    )));
    assert_eq!(node.resumptions, 1);
}

#[test]
fn topic_that_cannot_be_read_back_is_stale_after_a_takeover() {
    let mut node = Node::new(json!({ "kafka": "k" }));
    start(&mut node);
    write(&mut node, 1, 0, false);
    start(&mut node);
    report(&mut node, &[(0, 9..9), (1, 0..0)]);
    let mut check = node.record_checks.pop().expect("a check");
    check.records.clear();
    check.is_denied = true;
    node.step(Input::RecordsChecked(check));
    node.wait(2_000);
    assert_eq!(stale(&node), ["d.t unchecked"]);
}

#[test]
fn partitions_that_the_log_has_no_room_for_are_stale_after_a_restart_unless_they_are_verified() {
    let verified = json!({ "kafka": "k", "verify_interval": "24h" });
    for (settings, partitions, is_stale) in [
        (json!({ "kafka": "k" }), 1_000, false),
        (json!({ "kafka": "k" }), 1_001, true),
        (verified, 1_001, false),
    ] {
        let wide = |range: Range<u64>| {
            let mut wide = state(&Vec::from_iter(
                (0..partitions).map(|at| (at, range.clone())),
            ));
            wide.identity.as_mut().expect("it exists").partitions = partitions.cast_unsigned();
            wide
        };
        let mut node = Node::new(settings);
        start(&mut node);
        let mut written = wide(0..1);
        written.last_records = (0..partitions)
            .map(|at| (at, last_record(0, b"id", b"row")))
            .collect();
        node.next_report = Some((written, false));
        node.feed(vec![
            Event::Change(row(ChangeKind::Upsert, 1, "1")),
            boundary(1),
        ]);
        node.wait(5_000);
        start(&mut node);
        node.step(Input::Topic(wide(1..1)));
        node.wait(2_000);
        assert_eq!(stale(&node) == ["d.t unchecked"], is_stale, "{partitions}");
    }
}

#[test]
fn record_that_a_comparison_has_read_shows_a_second_loss() {
    let mut node = Node::new(json!({ "kafka": "k", "repair": "compare" }));
    node.is_load_slow = true;
    start(&mut node);
    write(&mut node, 1, 5, false);
    report(&mut node, &[(0, 4..4), (1, 0..0)]);
    let job = Job {
        tables: "d.t".to_owned(),
        ..Job::default()
    };
    node.feed(vec![Event::Boundary {
        scn: Scn(2),
        progress: None,
        milestones: vec![Milestone::JobStarted(job)],
    }]);
    node.step(Input::TopicLoaded(Ok(TopicState {
        last_records: [(0, last_record(3, b"id", b"row"))].into(),
        ..state(&[])
    })));
    node.wait(2_000);
    start(&mut node);
    report(&mut node, &[(0, 7..7), (1, 0..0)]);
    assert_eq!(answer(&mut node, true), 3);
}

#[test]
fn unchecked_topic_does_not_restart_a_comparison() {
    let mut node = Node::new(json!({ "kafka": "k", "repair": "compare" }));
    node.is_load_slow = true;
    start(&mut node);
    write(&mut node, 1, 0, false);
    start(&mut node);
    let job = Job {
        tables: "d.t".to_owned(),
        ..Job::default()
    };
    let mark = Event::Stale {
        scn: Scn(2),
        tables: TableSet::Table(("d".to_owned(), "t".to_owned())),
        reason: StaleReason::Cascade,
    };
    let started = Event::Boundary {
        scn: Scn(2),
        progress: None,
        milestones: vec![Milestone::JobStarted(job)],
    };
    node.feed(vec![mark, started]);
    let epoch = node.log.stored().sink.epoch;
    report(&mut node, &[(0, 9..9), (1, 0..0)]);
    let mut check = node.record_checks.pop().expect("a check");
    check.records.clear();
    check.is_denied = true;
    node.step(Input::RecordsChecked(check));
    node.wait(5_000);
    assert_eq!(stale(&node), ["d.t unchecked"]);
    assert_eq!(node.log.stored().sink.epoch, epoch);
}
