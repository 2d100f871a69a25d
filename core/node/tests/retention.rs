//! Tests automatic purging by the leader, and what it reports when purging is blocked.

use kingbus_api::retention::Limits;
use kingbus_api::states::DiskState;
use kingbus_api::status::Status;
use kingbus_base::sealed::Sealed;
use kingbus_base::types::{Index, NodeId, SegmentId, Span, Term};
use kingbus_base::version::Version;
use kingbus_binlog::event::{Header, kind};
use kingbus_binlog::gtid::{GtidSet, Tsid, Uuid};
use kingbus_log::Recovered;
use kingbus_log::members::{Member, Members};
use kingbus_log::state::applied::Applied;
use kingbus_log::state::catalog::{SemiSync, SourceDefinition, Start};
use kingbus_log::state::consumers::{Consumer, ConsumerChange};
use kingbus_log::state::index::{BinlogFile, Checkpoint};
use kingbus_log::state::schemas::{NO_HISTORY, NewSchemas};
use kingbus_log::state::streams::Placement;
use kingbus_mysql::FIXED_CLOCK_S;
use kingbus_node::config::NodeOptions;
use kingbus_node::io::{AdminEffect, AdminInput, DiskEffect, DiskInput, Effect, Input};
use kingbus_node::{Config, Node};

/// More GTID intervals than fit in an entry, since each takes several bytes.
const PIECES_MANY: u64 = 300_000;

/// A single-node cluster with the given retention limits.
struct Alone {
    node: Node,
    members: Members,
    /// Number of intervals in the GTID set before the only binlog file that can be purged.
    pieces: u64,
    /// Whether a file with the date 2033 follows the old file.
    has_misdated: bool,
    /// How many times the index was queried for files.
    searches: u64,
}

impl Alone {
    fn new(limits: Limits) -> Alone {
        Alone::at(Version::LAST, limits)
    }

    fn at(supported_version: Version, limits: Limits) -> Alone {
        let members = Members::new(vec![Member::voter(NodeId(2), "n2")]);
        let config = Config {
            id: NodeId(2),
            members: members.clone(),
            cluster: Uuid([7; 16]),
            server_id: 33_070,
            seed: 5,
            opening: 2,
            segment_bytes: 1 << 20,
            long_body_bytes: 1 << 10,
            checkpoint_bytes: 16 << 10,
            recent_rows_max: 16,
            limits,
            options: Default::default(),
            supported_version,
            is_named_stream: false,
            upgraded_unix_s: None,
        };
        let mut alone = Alone {
            node: Node::new(config, Recovered::default()),
            members,
            pieces: PIECES_MANY,
            has_misdated: false,
            searches: 0,
        };
        // It takes commands once it has written its cluster version.
        alone.told(Input::Tick);
        alone
    }

    /// Creates a node with one file that can be purged.
    fn with_an_old_file(limits: Limits) -> Alone {
        let mut alone = Alone::new(limits);
        alone.pieces = 1;
        for _ in 0..2 {
            alone.told(long_entry());
        }
        alone
    }

    /// Sets the wall clock and returns the status after the next retention check, which runs once a
    /// minute.
    fn status_after(&mut self, unix_s: u64) -> Status {
        self.told(Input::Clock(unix_s));
        (0..70)
            .map(|_| self.status_after_a_second())
            .last()
            .expect("one of them")
    }

    /// Feeds an input and serves the node's disk requests. Returns the admin reply, if any.
    fn told(&mut self, input: Input) -> Option<AdminEffect> {
        let (mut inputs, mut answer) = (vec![input], None);
        while let Some(input) = inputs.pop() {
            self.node.step(input);
            while let Some(effect) = self.node.poll() {
                self.searches +=
                    u64::from(matches!(effect, Effect::Disk(DiskEffect::ReadFiles { .. })));
                match effect {
                    Effect::Disk(effect) => inputs.extend(self.disk(&effect).map(Input::Disk)),
                    Effect::Admin(effect) => answer = Some(effect),
                    _ => {}
                }
            }
        }
        answer
    }

    fn disk(&self, effect: &DiskEffect) -> Option<DiskInput> {
        match effect {
            DiskEffect::Write {
                seq, sync: true, ..
            } => Some(DiskInput::Written { seq: *seq }),
            DiskEffect::ReadFiles { token, .. } => Some(DiskInput::Files {
                token: *token,
                files: [file()]
                    .into_iter()
                    .chain(self.has_misdated.then(misdated_file))
                    .collect(),
            }),
            DiskEffect::ReadBody { token, span } => Some(DiskInput::Body {
                token: *token,
                body: head_of_file(if *span == file().span {
                    BEGUN as u32
                } else {
                    FIXED_CLOCK_S
                })
                .into(),
            }),
            DiskEffect::ReadCheckpoint { token, .. } => Some(DiskInput::Checkpoint {
                token: *token,
                checkpoint: Some(Box::new(self.before_file())),
            }),
            _ => None,
        }
    }

    /// Returns the state before that file.
    fn before_file(&self) -> Checkpoint {
        let mut executed = GtidSet::new();
        for piece in 1..=self.pieces {
            executed.add_range(Tsid::untagged(Uuid([1; 16])), 2 * piece, 2 * piece);
        }
        Checkpoint {
            applied: Applied {
                index: Index(file().first.0 - 1),
                members: self.members.clone(),
                executed,
                ..Applied::default()
            },
            segment: SegmentId(1),
            offset: 64,
            terms: vec![(Index(1), Term(1))],
        }
    }

    /// Advances time by one second and returns the status.
    fn status_after_a_second(&mut self) -> Status {
        for _ in 0..100 {
            self.told(Input::Tick);
        }
        match self.told(Input::Admin(AdminInput::Status { token: 1 })) {
            Some(AdminEffect::Status { status, .. }) => *status,
            other => panic!("{other:?} is no status"),
        }
    }

    /// Advances time by one second and returns the disk's state and error.
    fn disk_after_a_second(&mut self) -> (DiskState, Option<String>) {
        let disk = self.status_after_a_second().disk;
        (disk.state, disk.error)
    }

    /// Whether the purge alert is raised (or cleared, if `wanted` is false) within ten seconds.
    fn is_found(&mut self, wanted: bool) -> bool {
        (0..10).any(|_| {
            let alerts = self.status_after_a_second().alerts;
            let found = alerts.iter().any(|one| one.name == "purge-hindered");
            found == wanted
        })
    }
}

/// Returns a file that starts at the third entry, after more than a segment of log.
fn file() -> BinlogFile {
    BinlogFile {
        ordinal: 2,
        name: "binlog.000002".to_owned(),
        first: Index(3),
        span: Span {
            segment: SegmentId(2),
            offset: 64,
            len: 100,
        },
        events_from: 0,
        format_len: 100,
        header_len: 100,
        mark: Default::default(),
        checksum: true,
        raise: 0,
        log_bytes: 1 << 20,
    }
}

/// Creation time of that file, in Unix seconds.
const BEGUN: u64 = 1_700_000_000;

/// Returns a file that an earlier version has rotated in a switchover.
fn misdated_file() -> BinlogFile {
    let mut misdated = BinlogFile {
        ordinal: 3,
        first: Index(4),
        ..file()
    };
    misdated.span.offset += 100;
    misdated
}

fn head_of_file(timestamp: u32) -> Vec<u8> {
    let head = Header {
        timestamp,
        kind: kind::FORMAT_DESCRIPTION,
        server_id: 1,
        len: 100,
        next_position: 104,
        flags: 0,
    };
    let mut body = head.encode().to_vec();
    body.resize(100, 0);
    body
}

/// Configures a source whose host name is so long that two such entries fill a segment.
fn long_entry() -> Input {
    Input::Admin(AdminInput::SetSource {
        token: 2,
        definition: Some(SourceDefinition {
            host: "h".repeat(700 << 10),
            port: 3306,
            user: "repl".to_owned(),
            password: Sealed(Vec::new()),
            start: Start::Now,
            semi_sync: SemiSync::On,
            compression: Default::default(),
            encryption: Default::default(),
        }),
    })
}

#[test]
fn a_leader_that_cannot_purge_says_why_until_it_can() {
    let mut alone = Alone::new(Limits {
        bytes: Some(0),
        held_bytes: 0,
        ..Limits::default()
    });
    let ok = DiskState::Ok;
    assert_eq!(alone.disk_after_a_second(), (ok, None));
    for _ in 0..3 {
        let done = alone.told(long_entry());
        assert!(matches!(done, Some(AdminEffect::Done { .. })), "{done:?}");
    }
    let (state, text) = alone.disk_after_a_second();
    assert_eq!(state, ok);
    let text = text.expect("it says why it keeps more");
    assert!(text.contains("exceeds the size limit"), "{text}");
    assert!(text.contains("too many intervals"), "{text}");
    assert!(alone.is_found(true));
    alone.pieces = 1;
    assert_eq!(alone.disk_after_a_second(), (ok, None));
    assert!(alone.is_found(false));
}

#[test]
fn file_is_purged_once_it_is_old_enough() {
    let mut alone = Alone::with_an_old_file(Limits {
        seconds: Some(3_600),
        ..Limits::default()
    });
    assert_eq!(alone.status_after(BEGUN + 3_000).first, 1);
    assert_eq!(alone.status_after(BEGUN + 3_600).first, file().first.0);
}

#[test]
fn file_dated_2033_does_not_keep_older_files() {
    let mut alone = Alone::with_an_old_file(Limits {
        seconds: Some(3_600),
        ..Limits::default()
    });
    alone.has_misdated = true;
    assert_eq!(alone.status_after(BEGUN + 3_600).first, file().first.0);
}

#[test]
fn consumer_holds_an_old_file_for_so_long_and_is_named_meanwhile() {
    let mut alone = Alone::with_an_old_file(Limits {
        seconds: Some(3_600),
        held_seconds: 1_000,
        ..Limits::default()
    });
    let change = ConsumerChange::Is(Consumer {
        name: "search".to_owned(),
        scn: Default::default(),
        entry: Index(1),
        reported_unix_s: 0,
    });
    alone.told(Input::Admin(AdminInput::Consume { token: 3, change }));
    for (age_s, first, is_named) in [
        (3_000, 1, false),
        (3_600, 1, true),
        (4_600, file().first.0, false),
    ] {
        let status = alone.status_after(BEGUN + age_s);
        let named = status
            .disk
            .error
            .is_some_and(|text| text.contains("search"));
        assert_eq!((status.first, named), (first, is_named), "after {age_s} s");
    }
}

#[test]
fn unarchived_binlog_is_kept_while_there_is_space_and_its_gap_until_it_is_acknowledged() {
    let by_age = Limits {
        seconds: Some(3_600),
        held_seconds: 1,
        ..Limits::default()
    };
    let by_size = Limits {
        bytes: Some(0),
        held_bytes: 0,
        ..Limits::default()
    };
    let has_gap = |status: &Status| status.alerts.iter().any(|one| one.name == "archive-gap");
    for limits in [by_age, by_size] {
        let mut alone = Alone::new(limits);
        alone.pieces = 1;
        let options = NodeOptions {
            has_archive: true,
            ..NodeOptions::default()
        };
        alone.told(Input::Admin(AdminInput::Configured { limits, options }));
        for _ in 0..3 {
            alone.told(long_entry());
        }
        let status = alone.status_after(BEGUN + 9_000);
        assert_eq!((status.first, has_gap(&status)), (1, false));

        alone.told(Input::Disk(DiskInput::Free(7 << 20)));
        let status = alone.status_after(BEGUN + 9_100);
        assert_eq!((status.first, has_gap(&status)), (file().first.0, true));
        alone.told(Input::Disk(DiskInput::Free(1 << 40)));
        assert!(has_gap(&alone.status_after(BEGUN + 9_200)));
        alone.told(Input::Admin(AdminInput::AcknowledgeArchiveGap { token: 4 }));
        assert!(!has_gap(&alone.status_after(BEGUN + 9_300)));
    }
}

#[test]
fn archive_gap_is_an_alert_before_the_upgrade_is_finalized_and_after_a_restart() {
    let limits = Limits {
        bytes: Some(0),
        ..Limits::default()
    };
    let has_gap = |status: Status| status.alerts.iter().any(|one| one.name == "archive-gap");
    let mut alone = Alone::at(Version::MINIMUM, limits);
    alone.pieces = 1;
    let options = NodeOptions {
        has_archive: true,
        ..NodeOptions::default()
    };
    alone.told(Input::Admin(AdminInput::Configured { limits, options }));
    for _ in 0..3 {
        alone.told(long_entry());
    }
    assert!(!has_gap(alone.status_after(BEGUN)));
    alone.told(Input::Disk(DiskInput::Free(7 << 20)));
    assert!(has_gap(alone.status_after(BEGUN + 100)));

    let mut finalized = Alone::new(limits);
    finalized.told(Input::Admin(AdminInput::Restore(alone.node.local_state())));
    assert!(has_gap(finalized.status_after(BEGUN)));
    finalized.told(Input::Admin(AdminInput::AcknowledgeArchiveGap { token: 4 }));
    assert!(!has_gap(finalized.status_after(BEGUN + 100)));
}

#[test]
fn disk_that_no_limit_protects_raises_an_alert_before_ingest_stalls() {
    let keeping_free = Limits {
        free_bytes: Some(1),
        ..Limits::default()
    };
    for (limits, free_mib, expected) in [
        (Limits::default(), 6, false),
        (Limits::default(), 4, true),
        (keeping_free, 4, false),
    ] {
        let mut alone = Alone::new(limits);
        for _ in 0..26 {
            alone.told(long_entry());
        }
        alone.told(Input::Disk(DiskInput::Free(free_mib << 20)));
        let alerts = alone.status_after(BEGUN).alerts;
        assert_eq!(
            alerts.iter().any(|one| one.name == "disk-filling"),
            expected,
            "{alerts:?}"
        );
    }
}

#[test]
fn grace_ends_before_the_quota_or_the_disk_stalls_ingest() {
    let quota = |kib: u64| {
        let placement = Placement {
            version: 1,
            voters: [(NodeId(2), "n2".to_owned())].into(),
            quota_bytes: Some(kib << 10),
        };
        Input::Admin(AdminInput::Place(placement, None))
    };
    let free = |segments: u64| Input::Disk(DiskInput::Free(segments << 20));
    for (bytes, seconds) in [(Some(0), None), (None, Some(3_600)), (None, Some(9_000))] {
        // The log has 1,400 KiB.
        for (input, is_tight) in [
            (quota(1_650), false),
            (quota(1_500), true),
            (free(8), false),
            (free(7), true),
        ] {
            let mut alone = Alone::with_an_old_file(Limits {
                bytes,
                seconds,
                ..Limits::default()
            });
            let change = ConsumerChange::Is(Consumer {
                name: "search".to_owned(),
                scn: Default::default(),
                entry: Index(1),
                reported_unix_s: 0,
            });
            alone.told(Input::Admin(AdminInput::Consume { token: 3, change }));
            assert_eq!(alone.status_after(BEGUN + 3_600).first, 1);
            alone.told(input);
            alone.status_after_a_second();
            let is_purged = alone.status_after_a_second().first > 1;
            assert_eq!(
                is_purged,
                is_tight && seconds != Some(9_000),
                "{bytes:?}, {seconds:?}"
            );
        }
    }
}

/// Otherwise the leader would purge repeatedly for the same shortage.
#[test]
fn after_a_purge_the_disks_get_time_to_report_free_space() {
    let mut alone = Alone::with_an_old_file(Limits {
        free_bytes: Some(1 << 30),
        ..Limits::default()
    });
    assert_eq!(alone.status_after(BEGUN).first, 1);
    alone.told(Input::Disk(DiskInput::Free(1 << 29)));
    assert_eq!(alone.status_after_a_second().first, file().first.0);
    let searches = alone.searches;
    for _ in 0..8 {
        alone.status_after_a_second();
    }
    assert_eq!(alone.searches, searches);
}

/// Stores a schema history that needs the log from entry `needs` on.
fn history(needs: Index, replaces: Option<Index>) -> Input {
    let new = Some(NewSchemas {
        part: None,
        needs,
        replaces,
        history: Vec::new(),
    });
    Input::Admin(AdminInput::SetSchemas { token: 3, new })
}

#[test]
fn automatic_schema_history_only_delays_a_purge_and_a_manual_one_blocks_it() {
    for (replaces, is_rewritten, firsts) in [
        (Some(NO_HISTORY), true, [3, 3, 3]),
        (Some(NO_HISTORY), false, [1, 3, 3]),
        (None, false, [1, 1, 1]),
    ] {
        let mut alone = Alone::with_an_old_file(Limits::default());
        alone.status_after_a_second();
        alone.told(history(Index(1), replaces));
        let entry = Index(alone.status_after_a_second().applied);
        alone.told(Input::Admin(AdminInput::Purge {
            token: 4,
            to: file().name,
        }));
        if is_rewritten {
            alone.told(history(entry, Some(entry)));
        }
        assert_eq!(
            [(); 3].map(|()| alone.status_after_a_second().first),
            firsts
        );
    }
}

#[test]
fn only_an_operator_restarts_a_removed_schema_history() {
    let mut alone = Alone::new(Limits::default());
    alone.status_after_a_second();
    alone.told(Input::Admin(AdminInput::SetSchemas {
        token: 3,
        new: None,
    }));
    for (replaces, is_kept) in [(Some(NO_HISTORY), false), (None, true)] {
        alone.told(history(Index(1), replaces));
        let answer = alone.told(Input::Admin(AdminInput::Schemas { token: 4 }));
        assert!(
            matches!(answer, Some(AdminEffect::Schemas { schemas, .. }) if schemas.kept.is_some() == is_kept)
        );
    }
}
