//! Tests how a leader retries a repeatedly failing source, and what it keeps out of the Raft log.

use bytes::Bytes;
use kingbus_api::facts::SourceFacts;
use kingbus_api::refusal::Refusal;
use kingbus_api::status::Status;
use kingbus_base::buffers::Buffer;
use kingbus_base::types::{Epoch, Index, NodeId, TICK_MS};
use kingbus_binlog::gtid::{Gtid, GtidSet, Tsid, Uuid};
use kingbus_fixtures::binlog::{Binlog, UUID};
use kingbus_log::Recovered;
use kingbus_log::chunk::{ChunkBuilder, Part, Transaction};
use kingbus_log::members::{Member, Members};
use kingbus_log::state::catalog::Start;
use kingbus_log::state::failover_state::{Candidate, FailoverChange};
use kingbus_log::state::index::IndexOp;
use kingbus_node::config::{
    RETRY_DUPLICATE_UUID_MS, RETRY_MID_TRANSACTION_MS_MAX, RETRY_MS_MAX, RETRY_MS_MIN,
    RETRY_REFUSED_MS_MAX, RETRY_REFUSED_MS_MIN, STEADY_MS,
};
use kingbus_node::io::{
    AdminEffect, AdminInput, DiskEffect, DiskInput, Effect, Input, SourceEffect, SourceInput,
};
use kingbus_node::{Config, Node};
use kingbus_source::{Failure, HistoryMismatch, Retry};

use crate::support::upstream;
use crate::support::upstream::definition;

/// Leadership is confirmed in one tick, and the node connects in the next.
const LEAD_CONFIRMED_MS: u64 = 2 * TICK_MS;

/// A single node that replicates from a source, with its disk and its last source effects.
pub(crate) struct Alone {
    node: Node,
    connects: Vec<u64>,
    ticks: u64,
    pub(crate) epoch: Epoch,
    dumps: bool,
    position: u64,
    refused: Option<String>,
    /// The entries of its checkpoints.
    checkpoints: Vec<Index>,
}

impl Alone {
    fn new() -> Alone {
        let config = Config {
            id: NodeId(1),
            members: Members::new(vec![Member::voter(NodeId(1), "n1")]),
            cluster: Uuid([7; 16]),
            server_id: 33_070,
            seed: 5,
            opening: 1,
            segment_bytes: 64 << 20,
            long_body_bytes: 1 << 10,
            checkpoint_bytes: 16 << 20,
            recent_rows_max: 4096,
            limits: Default::default(),
            options: Default::default(),
            supported_version: kingbus_base::version::Version::LAST,
            is_named_stream: false,
            upgraded_unix_s: None,
        };
        let mut alone = Alone {
            node: Node::new(config, Recovered::default()),
            connects: Vec::new(),
            ticks: 0,
            epoch: Epoch(0),
            dumps: false,
            position: 0,
            refused: None,
            checkpoints: Vec::new(),
        };
        alone.wait(10_000);
        alone
    }

    /// Creates a replicating node that has stored the header of the first file.
    pub(crate) fn following() -> Alone {
        let mut alone = Alone::new();
        alone.set_source(Start::Earliest);
        assert_eq!(alone.connects.len(), 1);
        alone.established(GtidSet::new());
        let file = Binlog::new(true);
        let mut head = ChunkBuilder::new(alone.epoch, &file.file, 1, 4, true);
        head.begins_file(0);
        head.push(&file.bytes);
        alone.position = file.position;
        alone.chunk_of(head.finish(Part::Whole, file.position));
        alone.fail();
        while alone.connects.len() == 1 {
            alone.wait(TICK_MS);
        }
        alone
    }

    fn set_source(&mut self, start: Start) {
        let definition = Some(definition("db1", start));
        self.tell(Input::Admin(AdminInput::SetSource {
            token: 1,
            definition,
        }));
        // The node confirms its leadership first.
        self.wait(TICK_MS);
    }

    fn add_candidate(&mut self) {
        let candidate = Candidate {
            named_by: None,
            definition: definition("db2", Start::Earliest),
            priority: 1,
        };
        let change = FailoverChange::Add(Box::new(candidate));
        self.tell(Input::Admin(AdminInput::ChangeFailover {
            token: 2,
            change,
        }));
    }

    fn status(&mut self) -> String {
        format!("{:?}", self.full_status().source)
    }

    pub(crate) fn full_status(&mut self) -> Box<Status> {
        self.node
            .step(Input::Admin(AdminInput::Status { token: 9 }));
        while let Some(effect) = self.node.poll() {
            if let Effect::Admin(AdminEffect::Status { status, .. }) = effect {
                return status;
            }
        }
        unreachable!("a status is always answered")
    }

    pub(crate) fn wait(&mut self, ms: u64) {
        for _ in 0..ms / TICK_MS {
            self.ticks += 1;
            self.tell(Input::Tick);
        }
    }

    pub(crate) fn tell(&mut self, input: Input) {
        self.node.step(input);
        while let Some(effect) = self.node.poll() {
            match effect {
                Effect::Disk(DiskEffect::Write {
                    seq, sync: true, ..
                }) => {
                    self.node.step(Input::Disk(DiskInput::Written { seq }));
                }
                Effect::Disk(DiskEffect::Index(ops)) => {
                    for op in ops {
                        if let IndexOp::Checkpoint(checkpoint) = op {
                            self.checkpoints.push(checkpoint.applied.index);
                        }
                    }
                }
                Effect::Source(SourceEffect::Connect { epoch, .. }) => {
                    self.connects.push(self.ticks * TICK_MS);
                    (self.epoch, self.dumps) = (epoch, false);
                }
                Effect::Source(SourceEffect::Dump { .. }) => self.dumps = true,
                Effect::Admin(AdminEffect::Refused {
                    refusal: Refusal { text, .. },
                    ..
                }) => self.refused = Some(text),
                _ => {}
            }
        }
    }

    fn established(&mut self, purged: GtidSet) {
        let facts = facts(purged, false);
        let epoch = self.epoch;
        self.tell(Input::Source(SourceInput::Established { epoch, facts }));
    }

    fn fail(&mut self) {
        self.fail_with("it is gone".into());
    }

    fn fail_with(&mut self, failure: Failure) {
        let epoch = self.epoch;
        self.tell(Input::Source(SourceInput::Failed { epoch, failure }));
    }

    fn chunk(&mut self, part: Part, gno: u64) {
        let start = self.position;
        let mut chunk = ChunkBuilder::new(self.epoch, "binlog.000001", 1, start, true);
        chunk.push(&[7; 100]);
        chunk.transaction(Transaction {
            gtid: Gtid {
                tsid: Tsid::untagged(UUID),
                gno,
            },
            offset: 0,
            len: 100,
            commit_timestamp: 1,
        });
        self.chunk_of(chunk.finish(part, start + 100));
    }

    fn chunk_of(&mut self, body: Buffer) {
        let (epoch, body) = (self.epoch, Bytes::from(body));
        self.tell(Input::Source(SourceInput::Chunk {
            epoch,
            seq: 1,
            body,
        }));
    }

    /// Runs `times` connections, each ended after `ends`, and returns the intervals between them.
    fn pauses(&mut self, times: usize, ends: impl Fn(&mut Alone)) -> Vec<u64> {
        for _ in 0..times {
            self.established(GtidSet::new());
            self.wait(TICK_MS);
            assert!(self.dumps, "{:?}", self.status());
            ends(self);
            self.fail();
            let before = self.connects.len();
            while self.connects.len() == before {
                self.wait(TICK_MS);
            }
        }
        let last = &self.connects[self.connects.len() - times - 1..];
        last.windows(2).map(|pair| pair[1] - pair[0]).collect()
    }
}

#[test]
fn connections_that_end_inside_of_a_transaction_come_less_and_less_often() {
    let mut alone = Alone::following();
    let pauses = alone.pauses(16, |alone| alone.chunk(Part::First, 1));
    assert!(pauses.is_sorted() && pauses[0] < 1_000, "{pauses:?}");
    assert_eq!(pauses[15], RETRY_MID_TRANSACTION_MS_MAX + LEAD_CONFIRMED_MS);
    // An unreachable source adds nothing to the log and may be back at any time, so it is retried
    // sooner.
    alone.fail();
    let before = alone.connects.len();
    alone.wait(2 * RETRY_MS_MAX);
    assert_eq!(alone.connects.len(), before + 1);
    alone.fail();
    alone.wait(2 * RETRY_MS_MAX);
    assert_eq!(alone.connects.len(), before + 2);
    // A completed transaction resets the backoff.
    let pauses = alone.pauses(2, |alone| alone.chunk(Part::Whole, 1));
    assert!(pauses[1] < 1_000, "{pauses:?}");
}

#[test]
fn connections_that_bring_nothing_come_less_often_and_one_that_stays_is_all_right() {
    let mut alone = Alone::following();
    let pauses = alone.pauses(12, |_| {});
    assert!(pauses.is_sorted(), "{pauses:?}");
    assert_eq!(pauses[11], RETRY_MS_MAX + LEAD_CONFIRMED_MS);
    let pauses = alone.pauses(2, |alone| alone.wait(2 * STEADY_MS));
    assert!(
        pauses[1] < 1_000 + 2 * STEADY_MS,
        "with the time that it streamed: {pauses:?}"
    );
}

#[test]
fn refused_account_and_doubled_identity_are_tried_seldom() {
    let mut alone = Alone::following();
    let pause = |alone: &mut Alone, retry| {
        let (before, failed) = (alone.connects.len(), alone.ticks * TICK_MS);
        let failure = Failure {
            retry,
            ..Failure::from("refused")
        };
        alone.fail_with(failure);
        while alone.connects.len() == before {
            alone.wait(TICK_MS);
        }
        alone.connects[before] - failed
    };
    let pauses = [(); 9].map(|()| pause(&mut alone, Retry::Seldom));
    assert!(
        pauses.is_sorted() && pauses[0] >= RETRY_REFUSED_MS_MIN,
        "{pauses:?}"
    );
    assert!(pauses[8] >= RETRY_REFUSED_MS_MAX, "{pauses:?}");
    assert!(pause(&mut alone, Retry::Late) >= RETRY_DUPLICATE_UUID_MS);
    // An operator's change takes effect immediately.
    alone.fail_with(Failure {
        retry: Retry::Late,
        ..Failure::from("refused")
    });
    let before = alone.connects.len();
    alone.set_source(Start::Earliest);
    alone.wait(TICK_MS);
    assert_eq!(alone.connects.len(), before + 1);
}

#[test]
fn status_says_what_is_waited_for() {
    let mut alone = Alone::following();
    alone.established(GtidSet::new());
    alone.wait(STEADY_MS + TICK_MS);
    let status = alone.status();
    assert!(
        status.contains("state: Connecting") && status.contains("find the start position"),
        "{status}"
    );
    let epoch = alone.epoch;
    alone.tell(Input::Source(SourceInput::Begun { epoch }));
    let status = alone.status();
    assert!(
        status.contains("state: Streaming") && status.contains("error: None"),
        "{status}"
    );
}

fn facts(purged: GtidSet, read_only: bool) -> SourceFacts {
    SourceFacts {
        executed: pieces(100),
        purged,
        read_only,
        ..upstream::empty(UUID)
    }
}

/// Builds a set with this many intervals.
fn pieces(count: u64) -> GtidSet {
    let mut set = GtidSet::new();
    (0..count).for_each(|n| set.add_range(Tsid::untagged(UUID), 1 + 2 * n, 1 + 2 * n));
    set
}

#[test]
fn command_that_no_entry_can_hold_is_refused() {
    let mut alone = Alone::new();
    alone.set_source(Start::After(pieces(1_000_000)));
    let text = alone.refused.take().expect("refused");
    assert!(text.contains("too long"), "{text}");
    alone.set_source(Start::Earliest);
    assert_eq!((alone.refused.take(), alone.connects.len()), (None, 1));
    alone.established(pieces(1_000_000));
    assert!(!alone.dumps, "it is not followed");
    alone.wait(10_000);
    assert_eq!(alone.connects.len(), 2, "and tried again");
    alone.established(pieces(1_000));
    assert!(alone.dumps);
}

#[test]
fn binlog_waits_while_the_disk_is_nearly_full_and_commands_do_not() {
    let mut alone = Alone::following();
    alone.established(GtidSet::new());
    alone.wait(TICK_MS);
    alone.tell(Input::Disk(DiskInput::Free(0)));
    let before = alone.node.commit();
    alone.chunk(Part::Whole, 1);
    alone.wait(1_000);
    assert_eq!(alone.node.commit(), before);
    alone.tell(Input::Disk(DiskInput::Free(u64::MAX)));
    assert_eq!(alone.node.commit(), before.next());
    alone.tell(Input::Disk(DiskInput::Free(0)));
    alone.set_source(Start::Earliest);
    assert_eq!(alone.node.commit(), before.next().next());
}

#[test]
fn source_that_is_named_during_a_pause_is_followed() {
    let mut alone = Alone::following();
    alone.established(GtidSet::new());
    let (token, follow) = (2, false);
    alone.tell(Input::Admin(AdminInput::Follow { token, follow }));
    alone.wait(10_000);
    assert!(alone.status().contains("state: Paused"));
    let connects = alone.connects.len();
    alone.set_source(Start::Earliest);
    assert_eq!(alone.connects.len(), connects + 1);
    assert!(!alone.status().contains("state: Paused"));
}

#[test]
fn what_an_operator_changes_makes_the_pauses_short_again() {
    let changes: [fn(&mut Alone); 3] = [
        |alone| alone.set_source(Start::Earliest),
        |alone| {
            alone.tell(Input::Admin(AdminInput::Follow {
                token: 2,
                follow: true,
            }))
        },
        Alone::add_candidate,
    ];
    for change in changes {
        let mut alone = Alone::following();
        alone.pauses(6, |_| {});
        change(&mut alone);
        alone.wait(LEAD_CONFIRMED_MS);
        let before = alone.connects.len();
        alone.fail();
        alone.wait(RETRY_MS_MIN + LEAD_CONFIRMED_MS);
        assert_eq!(alone.connects.len(), before + 1);
    }
}

#[test]
fn source_that_is_named_before_its_refusal_is_logged_is_followed() {
    let mut alone = Alone::following();
    // The operator's entry is not durable yet when the connection detects the loss.
    let definition = Some(definition("db2", Start::Earliest));
    alone.node.step(Input::Admin(AdminInput::SetSource {
        token: 1,
        definition,
    }));
    let before = alone.connects.len();
    alone.fail_with(Failure {
        mismatch: Some(HistoryMismatch::Lost(pieces(1))),
        ..Failure::from("lost")
    });
    alone.wait(RETRY_MS_MIN);
    assert_eq!(alone.connects.len(), before + 1, "{}", alone.status());
}

#[test]
fn store_does_without_what_the_source_purged_only_as_far_as_an_operator_says() {
    for (start, entries) in [(Start::Earliest, 0), (Start::After(pieces(3)), 1)] {
        let mut alone = Alone::following();
        alone.set_source(start);
        let before = alone.node.commit();
        alone.established(pieces(3));
        assert_eq!(alone.node.commit().0, before.0 + entries);
    }
}

/// Startup skips corruption before the last checkpoint.
#[test]
fn the_last_entry_gets_one_checkpoint_within_seconds() {
    let mut alone = Alone::following();
    alone.established(GtidSet::new());
    alone.chunk(Part::Whole, 1);
    alone.checkpoints.clear();
    for _ in 0..2 {
        alone.wait(10_000);
        assert_eq!(alone.checkpoints, [alone.node.commit()]);
    }
}
