//! Simulates snapshots: a source whose keys move, a query server that lags or is replaced, and a consumer
//! that crashes.

mod consumer;
mod source;

use std::sync::Arc;

use kingbus_api::refusal::Refusal;
use kingbus_api::stream_position::{Job, Progress, StreamPosition};
use kingbus_binlog::event::make_scn_event;
use kingbus_binlog::scn::Scn;
use kingbus_cdc::event::Encoding;
use kingbus_cdc::snapshot::reader::{Answer, Call, Step};
use kingbus_cdc::snapshot::{Milestone, READERS_MAX, Reader, SnapshotOptions};
use kingbus_cdc::{Changes, StreamOptions};
use kingbus_schema::{Access, History, Scope};
use proptest::prelude::*;
use proptest::sample::select;

use self::consumer::Consumer;
use self::source::{Connection, KEYLESS, KEYS, Operation, Source, TABLES, Write, gtids};

struct World {
    source: Source,
    consumer: Consumer,
    is_sink: bool,
    changes: Changes,
    /// What the stream has yet to consume of the first `received` transactions.
    binlog: Vec<u8>,
    received: usize,
    /// How many the query server has applied.
    applied: usize,
    is_committing: bool,
    is_refusing: bool,
    denied_table: &'static str,
    readers: [Link; READERS_MAX],
    parallel_reads: usize,
}

#[derive(Default)]
struct Link {
    reader: Reader,
    step: Option<Step>,
    connection: Connection,
}

impl World {
    fn new(operations: &[Operation], is_sink: bool) -> World {
        let mut world = World {
            source: Source::new(operations),
            consumer: Consumer::default(),
            is_sink,
            changes: Changes::new(StreamOptions::default()),
            binlog: Vec::new(),
            received: 0,
            applied: 1,
            is_committing: false,
            is_refusing: false,
            denied_table: "",
            readers: Default::default(),
            parallel_reads: 0,
        };
        world.consumer.position = StreamPosition {
            progress: Some(Progress::initial()),
            ..StreamPosition::after(Scn(3))
        };
        world.reconnect();
        world
    }

    fn reconnect(&mut self) {
        self.consumer.crash();
        let position = &self.consumer.position;
        self.received = position.scn.0 as usize;
        self.binlog = make_scn_event(position.scn.0);
        self.readers = Default::default();
        self.changes = Changes::new(StreamOptions {
            snapshot: Some(SnapshotOptions {
                executed: gtids(self.received),
                progress: position.progress.clone(),
                chunk_rows_max: Some(4),
                retries_failures: self.is_sink,
                ..SnapshotOptions::default()
            }),
            events: self.is_sink.then_some(Encoding::Line),
            misses_cascades: self.is_sink,
            ..super::tables("!d.excluded*")
        });
    }

    fn receive(&mut self, transactions: usize) {
        for transaction in self.source.store.transactions[self.received..]
            .iter()
            .take(transactions)
        {
            self.binlog.extend(transaction);
            self.received += 1;
        }
    }

    fn decode(&mut self, bytes: usize) {
        let mut out = Vec::new();
        let consumed = self
            .changes
            .take(&self.binlog[..bytes.min(self.binlog.len())], &mut out);
        self.binlog.drain(..consumed.expect("readable"));
        if self.is_sink {
            for event in self.changes.events(out) {
                self.consumer.take_event(event, &self.source);
            }
        } else {
            self.consumer.take_lines(&out, &self.source);
        }
        while let Some(request) = self.changes.next_read().expect("no failure") {
            self.parallel_reads += usize::from(request.reader > 0);
            let link = &mut self.readers[request.reader];
            link.step = Some(link.reader.start(request, 0));
        }
    }

    /// Answers a reader's next calls. No time passes, so it never stalls.
    fn serve(&mut self, index: usize, calls: usize) {
        let link = &mut self.readers[index];
        let visible = self
            .source
            .operations
            .len()
            .min(self.applied + usize::from(self.is_committing));
        for _ in 0..calls {
            let call = match link.step.take() {
                Some(Step::Call(call)) => call,
                Some(Step::Done(reply)) => return self.changes.complete_read(index, reply),
                None => return,
            };
            if let Call::Report(delay) = &call {
                self.changes.delay_read(index, delay);
            }
            let answer = match &call {
                Call::Locate(gtids) => {
                    Ok(Answer::Scn(Scn(gtids.count().max(self.received as u64))))
                }
                Call::Select(select) if self.is_refusing || select.table.1 == self.denied_table => {
                    Err(Refusal::rejected("refused"))
                }
                _ => link
                    .connection
                    .answer(&call, &self.source, self.applied, visible),
            };
            link.step = Some(link.reader.answer(answer, 0));
        }
    }

    /// Commits one transaction, while the query server lags by this many.
    fn tick(&mut self, lag: usize) {
        self.receive(1);
        self.applied = self.applied.max(self.received.saturating_sub(lag));
        self.decode(usize::MAX);
        for index in (0..READERS_MAX).rev() {
            self.serve(index, 30);
        }
    }

    fn finish(&mut self) {
        self.is_committing = false;
        self.is_refusing = false;
        (0..200).for_each(|_| self.tick(0));
        assert!(self.consumer.is_complete() && self.binlog.is_empty());
    }
}

fn operation() -> impl Strategy<Value = Operation> {
    let write = prop_oneof![
        1 => select(&[Write::Alter, Write::RolledBack, Write::Statement][..]),
        6 => select(&[Write::Insert, Write::Delete, Write::Update][..]),
    ];
    (write, select(&TABLES[..]), 0..KEYS, 0..KEYS)
}

proptest! {
    #[test]
    fn copy_is_never_stale_and_ends_complete(
        operations in prop::collection::vec(operation(), 120),
        steps in prop::collection::vec((0..100_u8, 0..4_usize), 600),
        is_sink: bool,
    ) {
        simulate(World::new(&operations, is_sink), &steps);
    }
}

fn simulate(mut world: World, steps: &[(u8, usize)]) {
    for &(step, size) in steps {
        match (step, size) {
            (0, 0) => world.reconnect(),
            (0, 1) => {
                // Another server, which lags more.
                world.applied = world.applied.saturating_sub(3).max(1);
                for link in &mut world.readers {
                    link.connection = Connection::default();
                }
            }
            (0, _) if world.consumer.is_complete() => world.changes.reread(Job::default()),
            (..4, _) => {
                world.is_committing = size == 0;
                world.is_refusing = world.is_sink && step == 1 && size == 1;
            }
            (4..20, _) => {
                world.applied = (world.applied + size)
                    .min(world.received + 2)
                    .max(world.applied)
                    .min(world.source.operations.len())
            }
            (20..32, _) => world.receive(size),
            _ => world.serve(size % READERS_MAX, usize::from(step % 16)),
        }
        world.decode(size * 130);
    }
    world.finish();
}

/// Returns how many transactions pass until a snapshot is complete, if they repeat this write.
fn duration(write: Write, table: &'static str, lag: usize) -> usize {
    let operations = [(write, table, 1, 0), (write, table, 0, 1)].repeat(500);
    let mut world = World::new(&operations, true);
    while !world.consumer.is_complete() {
        assert!(
            world.received < operations.len(),
            "{write:?} on {table} starves it"
        );
        world.tick(lag);
    }
    world.received
}

#[test]
fn snapshot_ends_under_steady_writes() {
    for write in [
        Write::Insert,
        Write::Update,
        Write::RolledBack,
        Write::Statement,
    ] {
        for table in ["integer", KEYLESS, "prefix"] {
            duration(write, table, 10);
        }
    }
}

#[test]
fn lag_is_paid_at_the_start_and_for_the_table_that_changed() {
    let [prompt, lagging] = [0, 100].map(|lag| duration(Write::Update, "integer", lag));
    assert!(lagging <= prompt + 200, "{prompt} and {lagging}");
}

#[test]
fn read_waits_for_the_cascades_that_passed_before_foreign_keys_were_known() {
    let mut world = World::new(&[(Write::Update, "created", 1, 1); 8], true);
    world.applied = world.received;
    let has_ended = |world: &World, table: &str| {
        let end = Milestone::TableEnded(("d".to_owned(), table.to_owned()));
        world.consumer.milestones.contains(&end)
    };
    let serve = |world: &mut World| {
        world.decode(usize::MAX);
        (0..READERS_MAX).for_each(|index| world.serve(index, 30));
    };
    while !has_ended(&world, "created") {
        serve(&mut world);
    }
    world.receive(5);
    world.decode(usize::MAX);
    world
        .changes
        .share_history(Some(history_with_child("prefix")));
    (0..200).for_each(|_| serve(&mut world));
    assert!(has_ended(&world, KEYLESS) && !has_ended(&world, "prefix"));
    world.finish();
}

/// Returns a history that has been read, in which a cascade can change this table.
fn history_with_child(table: &str) -> Arc<History> {
    let row = |texts: &[&str]| Ok(vec![texts.iter().map(|&text| text.to_owned()).collect()]);
    let access = Access::parse([
        row(&["1", "0", "", "a@%"]),
        row(&["GRANT ALL PRIVILEGES ON *.* TO a"]),
    ]);
    let mut read = kingbus_schema::Snapshot::new(access.expect("valid"), Scope::All);
    let listed = TABLES.map(|name| vec!["d".to_owned(), name.to_owned()]);
    for reply in [row(&[]), row(&["d", "utf8mb4"]), Ok(listed.into())] {
        read.take(reply).expect("accepted");
    }
    for name in TABLES.into_iter().rev() {
        let rest = match name {
            KEYLESS => "",
            _ if name == table => {
                ", PRIMARY KEY (id), FOREIGN KEY (id) REFERENCES p (id) ON DELETE CASCADE"
            }
            _ => ", PRIMARY KEY (id)",
        };
        let ddl = format!("CREATE TABLE `{name}` (id INT, v TEXT{rest})");
        read.take(row(&[name, &ddl])).expect("accepted");
    }
    let mut history = History::default();
    history.until = 100;
    history.merge(&read, 0);
    Arc::new(history)
}

#[test]
fn scan_does_not_starve_live_changes() {
    let mut world = World::new(&[(Write::Update, "integer", 1, 1); 99], true);
    let start = Milestone::TableStarted {
        table: ("d".to_owned(), KEYLESS.to_owned()),
        has_key: false,
    };
    while !world.consumer.milestones.contains(&start) {
        world.tick(0);
    }
    world.receive(1);
    for _ in 0..20 {
        world.decode(0);
        world.serve(0, 30);
    }
    assert_eq!(world.consumer.milestones.last(), Some(&start));
}

#[test]
fn failure_suspends_only_the_snapshot() {
    let mut world = World::new(&[(Write::Update, "integer", 1, 1); 40], true);
    world.is_refusing = true;
    (0..40).for_each(|_| world.tick(0));
    assert_eq!(world.consumer.position.scn, Scn(40));
    world.finish();
    assert!(world.parallel_reads > 0);
    let mut states = world.consumer.milestones;
    states.retain(|milestone| matches!(milestone, Milestone::Suspended(_) | Milestone::Resumed));
    assert_eq!(
        states,
        [
            Milestone::Suspended("refused".to_owned()),
            Milestone::Resumed
        ]
    );
}

#[test]
fn only_jobs_for_whole_included_tables_start_and_end() {
    let mut world = World::new(&[(Write::Update, "integer", 1, 1); 3], true);
    world.changes.request_snapshot(1, None);
    let job = |tables: &str| Job {
        tables: tables.to_owned(),
        ..Job::default()
    };
    let range = Job {
        from: Some("0".to_owned()),
        ..job("d.integer")
    };
    for job in [job("d.excluded"), range, job("d.missing"), Job::default()] {
        world.changes.reread(job);
    }
    world.finish();
    assert_eq!(
        world.consumer.milestones[..4],
        [
            Milestone::Cancelled(vec![Job::default()]),
            Milestone::Resumed,
            Milestone::JobStarted(job("d.missing")),
            Milestone::JobEnded(job("d.missing"))
        ]
    );
}

#[test]
fn unread_row_that_moves_before_the_cursor_is_read() {
    for moment in 3..20 {
        let mut operations = vec![(Write::Update, "prefix", 1, 1); moment];
        operations.push((Write::Statement, "integer", KEYS - 1, 0));
        World::new(&operations, true).finish();
    }
}

#[test]
fn cancelled_snapshot_is_not_complete() {
    let mut world = World::new(&[(Write::Update, "integer", 1, 1); 3], true);
    world.changes.request_snapshot(1, None);
    world.tick(0);
    let progress = world.consumer.position.progress.as_ref();
    assert_eq!(progress.expect("it had one").to_string(), "cancelled");
    world.reconnect();
    world.changes.reread(Job::default());
    world.finish();
}

#[test]
fn job_for_an_unreadable_table_lets_the_next_one_pass() {
    let mut world = World::new(&[(Write::Update, "integer", 1, 1); 3], true);
    world.finish();
    world.denied_table = "integer";
    let jobs = ["d.integer", "d.prefix"].map(|tables| Job {
        tables: tables.to_owned(),
        ..Job::default()
    });
    jobs.iter()
        .for_each(|job| world.changes.reread(job.clone()));
    (0..100).for_each(|_| world.tick(0));
    let have_ended = jobs.map(|job| {
        world
            .consumer
            .milestones
            .contains(&Milestone::JobEnded(job))
    });
    assert_eq!(have_ended, [false, true]);
    world.denied_table = "";
    world.finish();
}

#[test]
fn consumer_is_warned_of_a_cancellation() {
    let mut world = World::new(&[(Write::Update, "integer", 1, 1); 3], false);
    world.changes.request_snapshot(1, None);
    let mut out = Vec::new();
    world
        .changes
        .take(&world.binlog, &mut out)
        .expect("readable");
    assert!(String::from_utf8_lossy(&out).contains("snapshot_cancelled"));
}
