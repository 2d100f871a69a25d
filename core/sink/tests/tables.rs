//! Tests what a worker stores about tables, and how it gets past records that it cannot deliver.

use kingbus_api::refusal::Refusal;
use kingbus_api::sink_tables::{StaleReason, TableSet, TopicDifferences};
use kingbus_api::stream_position::{Job, Progress, StreamPosition};
use kingbus_binlog::scn::Scn;
use kingbus_cdc::event::{Change, ChangeKind, Defect, Event};
use kingbus_cdc::snapshot::Milestone;
use kingbus_log::state::cdc::{CdcChange, SinkChange, SinkUpdate};
use kingbus_schema::{History, Statement};
use kingbus_sink::worker::{Input, TICK_MS};
use kingbus_sink::{TopicRole, requests};
use serde_json::json;

use crate::support::{Log, Node, boundary, checkpoint, row};

fn webhook() -> Node {
    Node::new(json!({ "url": "http://destination" }))
}

pub(crate) fn stale(node: &Node) -> Vec<String> {
    let stale = node.log.stored().delivery.stale;
    stale
        .marks()
        .map(|(tables, mark)| format!("{tables} {}", mark.reason))
        .collect()
}

pub(crate) fn update(node: &mut Node, update: Result<SinkUpdate, Refusal>) {
    node.log
        .apply(CdcChange::UpdateSink(
            "s".to_owned(),
            update.expect("it is possible"),
        ))
        .expect("applied");
}

pub(crate) fn acknowledge(node: &Node, tables: &str) -> Result<SinkUpdate, Refusal> {
    let tables = tables.parse().expect("patterns");
    requests::acknowledge(&node.log.stored(), &node.log.config, tables)
}

/// Returns a history with these tables of `d`.
pub(crate) fn history_of(tables: &[&str]) -> History {
    let mut history = History::default();
    for table in tables {
        let statement = Statement {
            text: format!("CREATE TABLE d.{table}").into(),
            ..Statement::default()
        };
        history.follow(1, &statement);
    }
    history
}

fn statement(scn: u64) -> Vec<Event> {
    vec![
        Event::Stale {
            scn: Scn(scn),
            tables: TableSet::All,
            reason: StaleReason::Statement,
        },
        boundary(scn),
    ]
}

#[test]
fn every_kind_of_obstacle_can_be_skipped_and_leaves_a_mark() {
    let nameless = Change {
        defect: Some(Defect::UnknownNames),
        ..row(ChangeKind::Upsert, 1, "")
    };
    for (obstacle, mark) in [
        (
            Event::Change(row(ChangeKind::Read, 0, "bad")),
            "d.t rejected",
        ),
        (
            Event::Change(row(ChangeKind::Delete, 1, "bad")),
            "d.t skipped",
        ),
        (Event::Change(nameless), "d.t unknown-columns"),
        (
            Event::Lost {
                scn: Scn(1),
                tables: TableSet::All,
                text: String::new(),
                is_read: false,
            },
            "*.* skipped",
        ),
    ] {
        let mut node = Node::new(json!({ "kafka": "broker" }));
        node.rejected_key = Some("bad");
        let events = vec![
            obstacle,
            Event::Change(row(ChangeKind::Upsert, 2, "good")),
            boundary(2),
        ];
        node.feed(events.clone());
        assert!(
            node.delivered.is_empty() && stale(&node).is_empty(),
            "{mark}"
        );
        let skip = requests::skip(&node.log.stored());
        update(&mut node, skip);
        node.feed(events);
        assert_eq!(stale(&node), [mark]);
        assert_eq!(node.delivered.len(), 1, "{mark}");
        assert!(requests::skip(&node.log.stored()).is_err());
    }
}

#[test]
fn acknowledgement_does_not_cover_a_later_change_or_part_of_a_group() {
    let mut node = webhook();
    node.feed(statement(1));
    assert!(acknowledge(&node, "d.t").is_err());
    let early = acknowledge(&node, "");
    node.feed(statement(2));
    update(&mut node, early);
    assert_eq!(stale(&node), ["*.* statement"]);
    let timely = acknowledge(&node, "");
    update(&mut node, timely);
    assert!(stale(&node).is_empty());
}

#[test]
fn acknowledgement_does_not_cancel_a_requested_repair() {
    let started = Milestone::JobStarted(Job::default());
    for milestone in [started, Milestone::Cancelled(Vec::new())] {
        let mut node = webhook();
        node.feed(statement(1));
        let repair = requests::repair(
            &node.log.stored(),
            &node.log.config,
            Default::default(),
            None,
        );
        update(&mut node, repair);
        let refusal = acknowledge(&node, "").expect_err("it is pending");
        assert!(refusal.text.contains("snapshot s --cancel"), "{refusal}");

        node.feed(vec![Event::Boundary {
            scn: Scn(1),
            progress: None,
            milestones: vec![milestone],
        }]);
        let acknowledgement = acknowledge(&node, "");
        update(&mut node, acknowledgement);
        assert!(stale(&node).is_empty());
    }
}

#[test]
fn pause_during_an_automatic_repair_does_not_postpone_the_next_one() {
    let mut node = Node::new(json!({
        "url": "http://destination",
        "on_stale": "resnapshot",
        "resnapshot_interval": "5s",
    }));
    node.wait(1_000);
    node.step(Input::Events(statement(1)));
    while node.rereads.is_empty() {
        assert!(node.now_ms < 10_000, "no repair starts");
        node.wait(TICK_MS);
    }
    for (change, ms) in [(SinkChange::Pause, 600_000), (SinkChange::Resume, 20_000)] {
        let change = CdcChange::Sink("s".to_owned(), change);
        node.log.apply(change).expect("applied");
        node.wait(ms);
    }
    assert!(node.rereads.len() > 1);
}

#[test]
fn repair_reads_every_live_table_that_is_named_without_wildcards() {
    let history = history_of(&["a (i INT)", "b (i INT)", "c (i INT)", "out (i INT)"]);
    let mut node = Node::new(json!({ "url": "http://destination", "tables": "d.*,!d.out" }));
    let truncated = Event::Stale {
        scn: Scn(1),
        tables: TableSet::Table(("d".to_owned(), "a".to_owned())),
        reason: StaleReason::Truncated,
    };
    node.feed(vec![truncated, boundary(1)]);
    let repair = |node: &Node, tables: &str| {
        let tables = tables.parse().expect("patterns");
        requests::repair(&node.log.stored(), &node.log.config, tables, Some(&history))
    };
    for tables in ["d.b*", "d.typo", "d.out", "d.b,!d.b"] {
        assert!(repair(&node, tables).is_err(), "{tables}");
    }

    let all = repair(&node, "d.a,d.b,d.c");
    update(&mut node, all);
    // Once each, although the stored position does not show their jobs yet.
    node.wait(3_000);
    assert_eq!(node.rereads, ["`d`.`a`", "`d`.`b`", "`d`.`c`"]);
}

#[test]
fn table_without_a_key_is_stale_once_it_is_read_twice_without_markers() {
    let mut node = Node::with_snapshot(json!({ "url": "http://destination" }));
    let milestones = vec![Milestone::TableStarted {
        table: ("d".to_owned(), "t".to_owned()),
        has_key: false,
    }];
    let read = vec![
        Event::Boundary {
            scn: Scn(0),
            progress: None,
            milestones,
        },
        Event::Change(row(ChangeKind::Read, 0, "")),
    ];
    node.feed(read.clone());
    assert!(stale(&node).is_empty());
    node.feed(read);
    assert_eq!(stale(&node), ["d.t repeated"]);
    assert_ne!(node.delivered[0].id, node.delivered[1].id);
}

#[test]
fn table_without_a_key_is_stale_once_other_tables_shift_its_ids() {
    let history = history_of(&["keyed (id INT KEY)", "keyless (id INT)", "other (id INT)"]);
    let settings = |tables| json!({ "url": "http://destination", "tables": tables });
    for (tables, expected) in [("d.*", &[][..]), ("d.key*", &["d.keyless settings"])] {
        let mut node = Node::new(settings("d.*"));
        let stored = node.log.stored();
        let new = Log::new(settings(tables), None).config;
        let definition = stored.sink.definition.clone();
        let change = requests::configure(
            &stored,
            &node.log.config,
            &new,
            definition,
            true,
            Some(&history),
        );
        update(&mut node, Ok(change));
        assert_eq!(stale(&node), expected, "{tables}");
    }

    let mut node = Node::new(settings("d.key*"));
    let job = Job {
        tables: "d.other".to_owned(),
        ..Job::default()
    };
    let request = requests::snapshot(&node.log.stored(), &node.log.config, job, Some(&history));
    node.log.apply(request).expect("applied");
    assert_eq!(stale(&node), ["d.keyless settings"]);
}

#[test]
fn marker_creates_a_topic_that_accepts_its_tables_rows() {
    for (has_key, role) in [(true, TopicRole::Table), (false, TopicRole::KeylessTable)] {
        let mut node = Node::with_snapshot(json!({ "kafka": "broker", "markers": true }));
        let table = ("d".to_owned(), "t".to_owned());
        node.feed(vec![Event::Boundary {
            scn: Scn(0),
            progress: None,
            milestones: vec![Milestone::TableStarted { table, has_key }],
        }]);
        assert_eq!(node.delivered[0].topic_role(), role);
    }
}

#[test]
fn sequence_keeps_growing_after_a_restart() {
    let mut node = webhook();
    node.feed(statement(1));
    assert_eq!(stale(&node), ["*.* statement"]);
    let before = node.log.stored().sequence();
    node.feed(vec![Event::Failed(Refusal::unavailable("a restart"))]);
    assert!(node.log.stored().sequence() > before);
}

#[test]
fn idle_sink_writes_nothing_and_a_failing_one_backs_off() {
    let mut node = webhook();
    node.feed(vec![boundary(1)]);
    let entries = node.log.entries;
    node.wait(60_000);
    assert_eq!(node.log.entries, entries);
    for _ in 0..600 {
        if node.worker.wants_events() {
            node.step(Input::Events(vec![Event::Failed(Refusal::unavailable(
                "again",
            ))]));
        }
        node.wait(100);
    }
    assert!((10..30).contains(&(node.log.entries - entries)));
}

#[test]
fn wait_for_a_schema_read_is_reported_until_it_ends() {
    let mut node = webhook();
    for (event, is_stalled) in [(Event::AwaitingSchema(None), true), (boundary(1), false)] {
        node.feed(vec![event]);
        assert_eq!(
            node.worker.report().expect("it runs").0.error.is_some(),
            is_stalled
        );
    }
}

#[test]
fn forward_reset_marks_only_the_sinks_tables_and_its_snapshot_replaces_earlier_requests() {
    let mut node = Node::new(json!({ "url": "http://destination", "tables": "d.t,e.*" }));
    node.log
        .apply(CdcChange::RequestSnapshot(
            "s".to_owned(),
            Some(Job::default()),
        ))
        .expect("requested");
    let position = StreamPosition {
        progress: Some(Progress::initial()),
        ..StreamPosition::after(Scn(5))
    };
    let reset = requests::reset(&node.log.stored(), checkpoint(position));
    update(&mut node, Ok(reset));
    node.wait(2_000);
    assert_eq!(stale(&node), ["e.* skipped", "d.t skipped"]);
    assert_eq!(node.log.stored().jobs().count(), 1);
}

#[test]
fn kafka_group_repair_leaves_a_dropped_table_stale_and_each_read_has_new_ids() {
    let mut node = Node::new(json!({ "kafka": "broker", "markers": true }));
    let dropped = TableSet::Table(("d".to_owned(), "gone".to_owned()));
    node.feed(statement(1));
    node.feed(vec![Event::Stale {
        scn: Scn(1),
        tables: dropped,
        reason: StaleReason::Dropped,
    }]);
    let reach = |milestone| Event::Boundary {
        scn: Scn(1),
        progress: None,
        milestones: vec![milestone],
    };
    for _ in 0..2 {
        node.feed(vec![
            reach(Milestone::JobStarted(Job::default())),
            Event::Change(row(ChangeKind::Read, 1, "key")),
            reach(Milestone::JobEnded(Job::default())),
        ]);
    }
    assert_eq!(stale(&node), ["d.gone dropped"]);
    assert_ne!(node.delivered[0].key, node.delivered[3].key);
    assert_ne!(node.delivered[1].id, node.delivered[4].id);
}

#[test]
fn undeletable_rows_are_blamed_on_their_cause_even_before_its_mark_is_stored() {
    let mut node = Node::new(json!({ "kafka": "broker", "repair": "compare" }));
    node.differences = Some(TopicDifferences {
        leftover: 1,
        undeletable: 1,
        undeletable_reason: Some("they cannot be decoded".to_owned()),
        ..TopicDifferences::default()
    });
    let table = ("d".to_owned(), "t".to_owned());
    let mark = |scn, reason| Event::Stale {
        scn: Scn(scn),
        tables: TableSet::Table(table.clone()),
        reason,
    };
    let read = |scn| Event::Boundary {
        scn: Scn(scn),
        progress: None,
        milestones: vec![
            Milestone::TableStarted {
                table: table.clone(),
                has_key: true,
            },
            Milestone::TableEnded(table.clone()),
        ],
    };
    let blamed = |node: &Node| {
        let stale = node.log.stored().delivery.stale;
        Vec::from_iter(stale.marks().map(|(_, mark)| (mark.reason, mark.scn.0)))
    };
    node.feed(vec![mark(1, StaleReason::Renamed), boundary(1), read(2)]);
    assert_eq!(blamed(&node), [(StaleReason::LeftoverRows, 1)]);

    // An acknowledged mark explains nothing, although the worker's projection still has it.
    let acknowledgement = acknowledge(&node, "");
    update(&mut node, acknowledgement);
    node.feed(vec![read(3)]);
    assert_eq!(blamed(&node), [(StaleReason::LeftoverRows, 3)]);
}

#[test]
fn reset_that_drops_an_unfinished_snapshot_marks_its_tables() {
    let mut node = Node::with_snapshot(json!({ "url": "http://destination" }));
    let position = StreamPosition {
        progress: Some(Progress::default()),
        ..StreamPosition::default()
    };
    let reset = requests::reset(&node.log.stored(), checkpoint(position));
    update(&mut node, Ok(reset));
    assert_eq!(stale(&node), ["*.* not-read"]);
}

#[test]
fn table_is_not_read_again_for_a_value_that_would_be_the_same() {
    for (kind, defect, mark, rereads) in [
        (
            ChangeKind::Upsert,
            Defect::RawValue,
            "d.t unknown-columns",
            1,
        ),
        (ChangeKind::Read, Defect::RawValue, "d.t inexact-value", 0),
        (
            ChangeKind::Upsert,
            Defect::AmbiguousKey,
            "d.t inexact-value",
            0,
        ),
    ] {
        let mut node = Node::new(json!({ "url": "http://destination", "on_stale": "resnapshot" }));
        let change = Change {
            defect: Some(defect),
            ..row(kind, 1, "key")
        };
        node.feed(vec![Event::Change(change), boundary(1)]);
        assert_eq!(stale(&node), [mark]);
        assert_eq!(node.rereads.len(), rereads, "{mark}");
    }
}

#[test]
fn suspended_snapshot_does_not_hold_up_the_repair_of_other_tables() {
    let mut node = Node::new(json!({ "url": "http://destination", "on_stale": "resnapshot" }));
    let job = Job {
        tables: "d.stuck".to_owned(),
        ..Job::default()
    };
    let progress = Progress {
        jobs: [job].into(),
        ..Progress::default()
    };
    let reach = |milestones| Event::Boundary {
        scn: Scn(1),
        progress: Some(Box::new(progress.clone())),
        milestones,
    };
    let truncate = |table: &str| Event::Stale {
        scn: Scn(1),
        tables: TableSet::Table(("d".to_owned(), table.to_owned())),
        reason: StaleReason::Truncated,
    };
    node.feed(vec![
        truncate("stuck"),
        truncate("other"),
        reach(Vec::new()),
    ]);
    assert!(node.rereads.is_empty());
    node.feed(vec![reach(vec![Milestone::Suspended("denied".to_owned())])]);
    assert!(matches!(&node.rereads[..], [only] if only.contains("other")));
}

#[test]
fn suspended_repair_also_covers_the_ddl_that_makes_its_table_readable() {
    let mut node = Node::new(json!({ "url": "http://destination", "markers": true }));
    let table = ("d".to_owned(), "t".to_owned());
    let job = Job {
        tables: "d.t".to_owned(),
        ..Job::default()
    };
    let reach = |milestone| Event::Boundary {
        scn: Scn(1),
        progress: None,
        milestones: vec![milestone],
    };
    node.feed(vec![
        reach(Milestone::JobStarted(job)),
        reach(Milestone::Suspended("no key".to_owned())),
        Event::Stale {
            scn: Scn(1),
            tables: TableSet::Table(table.clone()),
            reason: StaleReason::KeyChanged,
        },
        reach(Milestone::TableStarted {
            table: table.clone(),
            has_key: true,
        }),
        reach(Milestone::TableEnded(table)),
    ]);
    assert_eq!(stale(&node), [""; 0]);
}

#[test]
fn on_stale_differs_by_table_and_reason() {
    let rules = "d.own:cascade=ignore,d.small=resnapshot";
    let mut node = Node::new(json!({ "url": "http://destination", "on_stale": rules }));
    let mark = |table: &str, reason| Event::Stale {
        scn: Scn(1),
        tables: TableSet::Table(("d".to_owned(), table.to_owned())),
        reason,
    };
    let cascades = ["big", "own", "small"].map(|table| mark(table, StaleReason::Cascade));
    node.feed([&cascades[..], &[boundary(1)]].concat());
    assert_eq!(stale(&node), ["d.big cascade", "d.small cascade"]);
    assert_eq!(node.rereads, ["`d`.`small`"]);
    node.feed(vec![mark("own", StaleReason::Truncated), boundary(2)]);
    assert!(stale(&node).contains(&"d.own truncated".to_owned()));
}

#[test]
fn record_that_keeps_failing_is_isolated_and_skipped_only_by_an_operator() {
    let mut node = Node::new(json!({ "url": "http://destination", "on_reject": "skip" }));
    node.rejected_key = Some("bad");
    node.rejection = 500;
    let keys = ["a", "b", "c", "bad", "d"];
    let events = (1..).zip(keys).flat_map(|(scn, key)| {
        [
            Event::Change(row(ChangeKind::Upsert, scn, key)),
            boundary(scn),
        ]
    });
    let delivered =
        |node: &Node| Vec::from_iter(node.delivered.iter().map(|record| record.key.clone()));
    node.feed(events.collect());
    node.wait(60_000);
    assert_eq!(delivered(&node), ["a", "b", "c"]);

    let update = requests::skip(&node.log.stored()).expect("it is stuck");
    node.log
        .apply(CdcChange::UpdateSink("s".to_owned(), update))
        .expect("applied");
    node.wait(60_000);
    assert_eq!(delivered(&node), ["a", "b", "c", "d"]);
    assert_eq!(stale(&node), ["d.t rejected"]);
    assert!(requests::skip(&node.log.stored()).is_err());
}
