//! Tests when a Kafka sink fences, where its transactions end, and how it resolves one that is in doubt.

use kingbus_api::sink_tables::{StaleReason, TableSet};
use kingbus_api::stream_position::{Cursor, Job, Progress};
use kingbus_base::types::NodeId;
use kingbus_binlog::scn::Scn;
use kingbus_cdc::event::{Change, ChangeKind, Event};
use kingbus_cdc::snapshot::Milestone;
use kingbus_log::state::cdc::CdcChange;
use kingbus_log::state::delivery::Fencing;
use kingbus_sink::worker::{FenceError, Input, Output};
use kingbus_sink::{Failure, Worker, requests};
use serde_json::{Value, json};

use crate::support::{Log, Node, boundary, row};

fn exactly_once(mut settings: Value) -> Value {
    settings["kafka"] = "broker".into();
    settings["delivery"] = "exactly-once".into();
    settings
}

/// Returns the events of a transaction. The key `gone` is deleted.
fn transaction(scn: u64, keys: &[&'static str]) -> Vec<Event> {
    let change = |(line, &key)| {
        let kind = if key == "gone" {
            ChangeKind::Delete
        } else {
            ChangeKind::Upsert
        };
        Event::Change(Change {
            line,
            ..row(kind, scn, key)
        })
    };
    (1..).zip(keys).map(change).chain([boundary(scn)]).collect()
}

/// Lets the first batch of these events commit, and replaces the worker before it hears of that.
fn crash_in_commit(node: &mut Node, events: Vec<Event>) {
    node.wait(500);
    node.worker.step(Input::Events(events), node.now_ms);
    let Some(Output::Send(batch)) = node.worker.poll() else {
        panic!("it holds the lease");
    };
    node.position_record = batch.position_record;
    node.worker = Worker::new("s", NodeId(2));
}

fn configure(node: &mut Node, settings: Value) {
    let new = Log::new(exactly_once(settings), None).config;
    let stored = node.log.stored();
    let update = requests::configure(
        &stored,
        &node.log.config,
        &new,
        stored.sink.definition.clone(),
        false,
        None,
    );
    node.log
        .apply(CdcChange::UpdateSink("s".to_owned(), update))
        .expect("applied");
    node.log.config = new;
}

#[test]
fn kafka_transaction_waits_for_the_end_of_the_sources() {
    let mut node = Node::new(exactly_once(json!({ "batch_size": 3 })));
    let mut second = transaction(2, &["a", "b"]);
    let rest = second.split_off(1);
    node.feed([transaction(1, &["a"]), second].concat());
    assert_eq!(node.transactions, ["1/1"]);
    node.feed([rest, transaction(3, &["a", "b", "gone", "c"])].concat());
    assert_eq!(
        node.transactions[1..],
        ["2/1 2/2", "3/1 3/2 3/3 3/3/tombstone", "3/4"]
    );
}

#[test]
fn rejected_record_splits_only_its_own_transaction() {
    let mut node = Node::new(exactly_once(json!({ "on_reject": "skip" })));
    node.rejected_key = Some("gone");
    node.feed(
        [
            transaction(1, &["a", "b"]),
            transaction(2, &["a", "gone"]),
            transaction(3, &["a", "b", "c"]),
        ]
        .concat(),
    );
    assert_eq!(node.transactions, ["1/1 1/2", "2/1", "3/1 3/2 3/3"]);
}

#[test]
fn new_holder_adopts_the_position_and_marks_that_only_kafka_has() {
    let mut node = Node::new(exactly_once(json!({})));
    let mut events = transaction(1, &["a", "b"]);
    events.insert(
        1,
        Event::Stale {
            scn: Scn(1),
            tables: TableSet::All,
            reason: StaleReason::Statement,
        },
    );
    crash_in_commit(&mut node, events);
    node.wait(6_000);
    let stored = node.log.stored();
    assert_eq!(stored.position.to_string(), "1");
    assert_eq!(stored.delivery.stale.marks().count(), 1);
}

#[test]
fn position_inside_a_transaction_survives_new_settings_unless_they_renumber_it() {
    for (settings, position) in [
        (json!({ "compression": "zstd" }), "1/2"),
        (json!({ "tables": "d.t" }), "0"),
    ] {
        let mut node = Node::new(exactly_once(json!({ "batch_size": 2 })));
        crash_in_commit(&mut node, transaction(1, &["a", "b", "c"]));
        configure(&mut node, settings);
        node.wait(6_000);
        assert_eq!(node.log.stored().position.to_string(), position);
    }
}

#[test]
fn adopted_read_does_not_repair_what_later_settings_made_stale() {
    let mut node = Node::new(exactly_once(json!({ "markers": true })));
    let job = Job {
        tables: "d.t".to_owned(),
        ..Job::default()
    };
    let milestones = vec![Milestone::JobStarted(job.clone()), Milestone::JobEnded(job)];
    crash_in_commit(
        &mut node,
        vec![Event::Boundary {
            scn: Scn(1),
            progress: None,
            milestones,
        }],
    );
    configure(
        &mut node,
        json!({ "markers": true, "exclude_columns": "d.t.v" }),
    );
    node.wait(6_000);
    let stored = node.log.stored();
    assert_eq!(stored.position.scn, Scn(1));
    assert_eq!(stored.delivery.stale.marks().count(), 1);
}

#[test]
fn new_producer_waits_for_a_renewal_although_the_clock_says_that_the_lease_holds() {
    let mut node = Node::new(json!({ "kafka": "broker" }));
    node.wait(500);
    let mut step = |input, now_ms| {
        node.worker.step(input, now_ms);
        std::iter::from_fn(|| node.worker.poll()).last()
    };
    assert!(matches!(
        step(Input::Events(transaction(1, &["a"])), 500),
        Some(Output::Send(_))
    ));
    assert!(matches!(
        step(Input::Disconnected((0, Failure::transient("fenced"))), 500),
        Some(Output::Fence)
    ));
    assert!(matches!(
        step(Input::Fenced(Ok(None)), 900),
        Some(Output::Propose(_))
    ));
    assert!(matches!(
        step(Input::Proposed(Ok(())), 900),
        Some(Output::Send(_))
    ));
}

#[test]
fn sink_runs_unfenced_while_it_is_denied_but_not_during_an_outage() {
    let mut node = Node::new(json!({ "kafka": "broker" }));
    node.fence_error = Some(FenceError::Denied("no right".to_owned()));
    node.feed(transaction(1, &["a"]));
    assert_eq!(
        node.log.stored().delivery.fencing,
        Fencing::Unavailable("no right".to_owned())
    );
    node.fence_error = None;
    node.wait(30_000);
    node.feed(transaction(2, &["a"]));
    assert_eq!(node.transactions, ["2/1"]);

    node.fence_error = Some(FenceError::NoCoordinator(String::new()));
    node.worker = Worker::new("s", NodeId(2));
    node.wait(5_000);
    node.feed(transaction(3, &["a"]));
    assert_eq!(node.delivered.len(), 2);
    assert_eq!(node.log.stored().delivery.fencing, Fencing::Active);
}

#[test]
fn sinks_of_a_node_share_the_memory_for_their_transactions() {
    for (sinks, expected) in [(4, &["1/1 1/2 1/3"][..]), (32, &["1/1 1/2", "1/3"])] {
        let mut node = Node::new(exactly_once(json!({})));
        node.wait(500);
        node.step(Input::KafkaSinks(sinks));
        let large = |line| {
            Event::Change(Change {
                line,
                value: vec![0; 1 << 20].into(),
                ..row(ChangeKind::Upsert, 1, "a")
            })
        };
        node.feed((1..=3).map(large).chain([boundary(1)]).collect());
        assert_eq!(node.transactions, expected);
    }
}

#[test]
fn failed_transaction_is_retried_up_to_the_failed_record() {
    let mut node = Node::new(json!({ "kafka": "broker" }));
    node.wait(500);
    node.worker
        .step(Input::Events(transaction(1, &["a", "b", "c"])), node.now_ms);
    assert!(matches!(node.worker.poll(), Some(Output::Send(_))));
    node.step(Input::Disconnected((
        2,
        Failure::transient("too few replicas"),
    )));
    node.wait(1_000);
    assert_eq!(node.transactions, ["1/1 1/2", "1/3"]);
}

#[test]
fn position_record_of_a_sink_with_masks_shows_no_key_and_is_still_adopted() {
    let settings = json!({ "mask_columns": "d.t.id", "mask_key": "sesame" });
    let mut node = Node::new(exactly_once(settings));
    let progress = Progress {
        jobs: [Job::default()].into(),
        cursor: Some(Cursor {
            after: vec![b"ann@example.com".to_vec()],
            ..Cursor::default()
        }),
        ..Progress::default()
    };
    let chunk_end = Event::Boundary {
        scn: Scn(1),
        progress: Some(Box::new(progress.clone())),
        milestones: Vec::new(),
    };
    let read = Event::Change(row(ChangeKind::Read, 1, "hash"));
    crash_in_commit(&mut node, vec![read, chunk_end]);
    let record = node.position_record.as_deref().expect("it was sent");
    assert!(!String::from_utf8_lossy(record).contains(&progress.to_string()));
    node.wait(10_000);
    assert_eq!(node.log.stored().position.progress, Some(progress));
}
