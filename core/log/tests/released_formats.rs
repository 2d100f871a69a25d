//! Tests that data stored by released binaries is decoded correctly, and is encoded byte for byte
//! the same while the cluster runs at that version.
//!
//! `released/COMMIT.txt` has one line per stored format: its name, and the bytes that the binary
//! built from that commit wrote for the values below.

use std::collections::BTreeMap;

use kingbus_api::failover::Fence;
use kingbus_base::sealed::Sealed;
use kingbus_base::types::{DiskId, Epoch, Index, NodeId, SegmentId, Span, Term};
use kingbus_base::version::{Unreadable, Version};
use kingbus_binlog::event::FileFingerprint;
use kingbus_binlog::gtid::{Gtid, GtidSet, Uuid};
use kingbus_log::LogStart;
use kingbus_log::chunk::Part;
use kingbus_log::members::{Member, Members, Reconfiguration, Role};
use kingbus_log::state::applied::{Applied, Open};
use kingbus_log::state::base::Base;
use kingbus_log::state::catalog::{Catalog, Command, Identity, Refusal, SourceDefinition, Start};
use kingbus_log::state::failover_state::{FailoverChange, Policy, Server};
use kingbus_log::state::index::{BinlogFile, Checkpoint, ChunkRow, Content, Row};
use kingbus_log::state::intents::{
    AfterHook, Cause, ChannelGoal, Demoted, Intents, Operation, Persisted, Phase, Promotion,
    SemiSyncSettings, SourceRecord, Stage,
};
use kingbus_log::state::meta::LastTransaction;
use kingbus_protocol::accounts::{
    Account, AccountChange, AccountOperation, PasswordHash, Privileges, Requires,
};
use kingbus_protocol::auth::{Password, Plugin};
use kingbus_protocol::compression::CompressionSettings;
use kingbus_protocol::encryption::Encryption;

const FIRST: &str = include_str!("released/db0419e.txt");
const THIRD: &str = include_str!("released/03723650.txt");

/// Returns the bytes of each stored format, by name.
pub(crate) fn released(text: &str) -> BTreeMap<&str, Vec<u8>> {
    let bytes = |hex: &str| {
        let pairs = (0..hex.len()).step_by(2).map(|at| &hex[at..at + 2]);
        pairs
            .map(|pair| u8::from_str_radix(pair, 16).expect("hex"))
            .collect()
    };
    let lines = text.lines().map(|line| line.split_once(' ').expect(line));
    lines.map(|(name, hex)| (name, bytes(hex))).collect()
}

fn set(text: &str) -> GtidSet {
    let text = text.replace('A', "8bc176b8-e510-11f1-b9c4-02fc00000001");
    text.parse().expect("a set")
}

fn span(segment: u64) -> Span {
    Span {
        segment: SegmentId(segment),
        offset: 4096 + segment,
        len: 700,
    }
}

fn file() -> BinlogFile {
    BinlogFile {
        ordinal: 3,
        name: "binlog.000007".into(),
        raise: 4,
        first: Index(41),
        span: span(2),
        events_from: 56,
        format_len: 123,
        header_len: 170,
        mark: FileFingerprint::of_format(b"head"),
        checksum: true,
        log_bytes: 9_000_000_000,
    }
}

fn encrypted() -> Encryption {
    let text = |text: &str| Some(text.to_owned());
    let key = Some(Sealed(vec![9]));
    Encryption::of_settings(Some("verify_ca"), text("CA"), text("client"), key).expect("settings")
}

pub(crate) fn definition() -> SourceDefinition {
    SourceDefinition {
        host: "db1".into(),
        port: 3306,
        user: "repl".into(),
        password: Sealed(vec![1, 2, 250]),
        start: Start::After(set("A:1-4")),
        semi_sync: true,
        compression: Default::default(),
        encryption: Encryption::v1_default(),
    }
}

fn identity() -> Identity {
    Identity {
        version: "9.7.4".into(),
        binlog_checksum: "CRC32".into(),
        server_uuid: Uuid([7; 16]),
        variables: Default::default(),
    }
}

fn members() -> Members {
    let members = vec![
        Member {
            disk: Some(DiskId::of_random(77)),
            ..Member::voter(NodeId(1), "a:1")
        },
        Member {
            outgoing: true,
            role: Role::Leaving,
            ..Member::voter(NodeId(2), "b:1")
        },
        Member {
            role: Role::Learner,
            ..Member::voter(NodeId(3), "c:1")
        },
    ];
    Members::new(members).with_disks(|_| None)
}

fn applied() -> Applied {
    Applied {
        commit_times: None,
        index: Index(40),
        executed: set("A:1-90,A:urgent:5"),
        purged: set("A:1-20"),
        epoch: Epoch(5),
        refused: Epoch(4),
        open: Some(Open {
            epoch: Epoch(5),
            first: Index(39),
            gtids: set("A:91"),
            start: 900,
            position: 1900,
        }),
        file: Some(file()),
        file_source: Some(Uuid([7; 16])),
        position: 1900,
        last: None,
        catalog: Catalog {
            stood_down: None,
            cdc: Default::default(),
            registry: Default::default(),
            placement: Default::default(),
            safeguards: Default::default(),
            source: Some(definition()),
            identity: Some(identity()),
            begun: true,
            refusal: None,
            paused: false,
            limits: None,
            failover_state: Default::default(),
            consumers: Default::default(),
            accounts: Default::default(),
        },
        members: members(),
        since_checkpoint: 12,
        log_bytes: 77_000,
        base: None,
        first_file: Some("binlog.000002".into()),
        cluster_version: Version::FIRST,
        skipped: GtidSet::new(),
        ancestors: Vec::new(),
        schemas: None,
        schema_tracking: Default::default(),
        generations: Vec::new(),
    }
}

fn base() -> Base {
    let applied = Applied {
        open: None,
        ..applied()
    };
    let term = Term(6);
    Base { applied, term }
}

pub(crate) fn checkpoint(applied: Applied) -> Checkpoint {
    Checkpoint {
        applied,
        segment: SegmentId(2),
        offset: 64,
        terms: vec![(Index(1), Term(1)), (Index(30), Term(6))],
    }
}

fn row() -> Row {
    Row {
        index: Index(41),
        term: Term(6),
        span: span(2),
        content: Content::Chunk(ChunkRow {
            part: Part::First,
            void: false,
            begins_file: true,
            epoch: Epoch(5),
            file_ordinal: 3,
            start_position: 4,
            end_position: 5_000_000_000,
            events_from: 56,
            events_to: 700,
            gtids: set("A:91"),
            commits: (1_700_000_000_000_001, 1_700_000_000_000_002),
            rotates: true,
        }),
    }
}

fn account() -> AccountChange {
    AccountChange {
        name: "dc2".to_owned(),
        what: AccountOperation::Create {
            account: Account {
                password: PasswordHash::of(Plugin::CachingSha2, &Password::new("p"), [5; 20]),
                password_before: None,
                rights: Privileges::OF_REPLICA,
                requires: Requires::Tls,
            },
            unless_there: false,
        },
    }
}

/// Returns a state that only version 2 can store.
fn of_second() -> Applied {
    let second = |applied: Applied| Applied {
        cluster_version: Version::SECOND,
        skipped: set("A:99"),
        ..applied
    };
    let term = Term(6);
    let base = Base {
        applied: second(base().applied),
        term,
    };
    let mut applied = second(applied());
    applied.base = Some(Box::new(base));
    applied.last = Some(LastTransaction {
        tail: None,
        is_large: false,
        gtid: set("A:90")
            .ranges()
            .map(|(tsid, gno, _)| Gtid { tsid, gno })
            .next()
            .expect("one"),
        committed_us: 1_700_000_000_000_001,
    });
    if let Some(source) = &mut applied.catalog.source {
        source.compression =
            CompressionSettings::of_settings(Some("zlib"), None).expect("settings");
        source.encryption = encrypted();
    }
    applied.catalog.refusal = Some(Refusal {
        source: Uuid([7; 16]),
        lost: set("A:80-90"),
    });
    applied.catalog.accounts.change(1, 2, &account());
    applied
}

/// Returns intents in which every field is set.
fn intents(id: u64) -> Intents {
    let server = |host: &str| Server {
        host: host.to_owned(),
        port: 3306,
    };
    Intents {
        last_id: id,
        operation: Some(Operation {
            id,
            cause: Cause::Unreachable,
            phase: Phase::Detached,
            origin: server("db1"),
            to: server("db2"),
            promotes: true,
            force: true,
            attaches: true,
            fence: Fence::Hook,
            fence_hook_done: true,
            unfence: Some(Persisted::both(false)),
            channel: Some(ChannelGoal::RUNNING),
        }),
        promotion: Some(Promotion {
            id,
            stage: Stage::Promoting,
            origin: Some(server("db3")),
            force: true,
            persist: Some(Persisted::both(true)),
        }),
        demoted: vec![Demoted {
            definition: definition(),
            fence: Fence::SemiSync,
            attaches: true,
            offline: true,
        }],
        channels: vec![(server("db3"), ChannelGoal::Absent)],
        hooks: vec![AfterHook {
            operation: id,
            from: server("db3"),
            to: server("db1"),
        }],
        source: SourceRecord {
            uuid: Some(Uuid([7; 16])),
            boot: Some(-5),
            writable: true,
            semi_sync: Some(SemiSyncSettings {
                timeout_ms: 3_600_000,
                after_commit: true,
                waits_without_replica: true,
            }),
            waits_forever: true,
            binlog_filters: "binlog-do-db=shop".to_owned(),
            group: Some("group".to_owned()),
        },
        failure: Some("db3 did not catch up.".to_owned()),
    }
}

/// Returns a state of version 3. It and its base have the intents of these operations, if any.
pub(crate) fn of_third(own: Option<u64>, in_base: Option<u64>) -> Applied {
    let raise = |applied: &mut Applied, id: Option<u64>| {
        applied.cluster_version = Version::THIRD;
        applied.catalog.failover_state.policy.attaches = id.is_some();
        applied.catalog.failover_state.intents = id.map(intents).unwrap_or_default();
    };
    let mut applied = of_second();
    raise(&mut applied, own);
    raise(
        &mut applied.base.as_mut().expect("it has one").applied,
        in_base,
    );
    applied
}

#[test]
fn the_first_version_is_read_and_written_to_the_byte() {
    let of = released(FIRST);
    let commands = [
        (
            "set-source",
            Command::SetSource {
                by: 2,
                number: 300,
                definition: Some(definition()),
            },
        ),
        (
            "set-no-source",
            Command::SetSource {
                by: 2,
                number: 301,
                definition: None,
            },
        ),
        (
            "begin",
            Command::Begin {
                purged: set("A:1-4"),
            },
        ),
        ("identify", Command::Identify(identity())),
        (
            "purge",
            Command::Purge {
                by: 1,
                number: 9,
                base: Box::new(base()),
            },
        ),
    ];
    for (name, command) in commands {
        assert_eq!(
            Command::decode(&of[name], Version::FIRST),
            Ok(command.clone())
        );
        assert_eq!(command.encode(), of[name], "{name}");
    }
    let found = members().found();
    assert_eq!(
        Reconfiguration::decode(&of["members"], Version::FIRST),
        Ok(found.clone())
    );
    assert_eq!(found.encode(), of["members"]);
    for (name, first, base) in [
        ("beginning", SegmentId(2), Some(base())),
        ("beginning-of-all", SegmentId(1), None),
    ] {
        let beginning = LogStart { first, base };
        assert_eq!(
            LogStart::decode(&of[name], Version::FIRST),
            Ok(beginning.clone())
        );
        assert_eq!(beginning.encode(), of[name], "{name}");
    }
    assert_eq!(Base::decode(&of["base"], Version::FIRST), Ok(base()));
    assert_eq!(base().encode(), of["base"]);
    let checkpoint = checkpoint(Applied {
        base: Some(Box::new(base())),
        ..applied()
    });
    assert_eq!(
        Checkpoint::decode(&of["checkpoint"]),
        Ok(checkpoint.clone())
    );
    assert_eq!(checkpoint.encode(), of["checkpoint"]);
    assert_eq!(BinlogFile::decode(&of["file"]), Ok(file()));
    assert_eq!(file().encode(), of["file"]);
    assert_eq!(Row::decode(&of["row"]), Ok(row()));
    assert_eq!(row().encode(), of["row"]);
}

#[test]
fn version_2_round_trips_and_an_older_binary_reports_the_version() {
    let base = of_second().base.expect("it has one");
    let compression =
        CompressionSettings::of_settings(Some("zstd,zlib"), Some(7)).expect("settings");
    let compressed = SourceDefinition {
        compression,
        encryption: encrypted(),
        ..definition()
    };
    let commands = [
        Command::SetSource {
            by: 2,
            number: 300,
            definition: Some(compressed),
        },
        Command::SetClusterVersion(Version::SECOND),
        Command::Skip(set("A:7")),
        Command::Refuse(of_second().catalog.refusal.expect("it has one")),
        Command::Purge {
            by: 1,
            number: 9,
            base: base.clone(),
        },
    ];
    for command in commands {
        let body = command.encode();
        assert_eq!(Command::decode(&body, Version::LAST), Ok(command));
        let older = Command::decode(&body, Version::FIRST);
        let text = older.expect_err("it is later").to_string();
        assert_eq!(
            text,
            "a command has format version 2, but this binary supports only up to 1. Upgrade kingbus"
        );
    }
    assert_eq!(
        Base::decode(&base.encode(), Version::LAST),
        Ok(*base.clone())
    );
    assert!(Base::decode(&base.encode(), Version::FIRST).is_err_and(|e| e.is_later()));
    let checkpoint = checkpoint(of_second());
    assert_eq!(Checkpoint::decode(&checkpoint.encode()), Ok(checkpoint));
    let beginning = LogStart {
        first: SegmentId(9),
        base: Some(*base),
    };
    assert_eq!(
        LogStart::decode(&beginning.encode(), Version::LAST),
        Ok(beginning)
    );
}

#[test]
fn version_3_state_round_trips_with_the_intents_of_its_base() {
    for (own, in_base) in [
        (Some(8), Some(7)),
        (Some(8), None),
        (None, Some(7)),
        (None, None),
    ] {
        let applied = of_third(own, in_base);
        let base = applied.base.clone().expect("it has one");
        let checkpoint = checkpoint(applied);
        assert_eq!(Checkpoint::decode(&checkpoint.encode()), Ok(checkpoint));

        let bytes = base.encode();
        assert_eq!(Base::decode(&bytes, Version::THIRD), Ok(*base.clone()));
        assert!(Base::decode(&bytes, Version::SECOND).is_err_and(|e| e.is_later()));

        let start = LogStart {
            first: SegmentId(9),
            base: Some(*base.clone()),
        };
        let bytes = start.encode();
        assert_eq!(LogStart::decode(&bytes, Version::THIRD), Ok(start));
        assert!(LogStart::decode(&bytes, Version::SECOND).is_err_and(|e| e.is_later()));

        let purge = Command::Purge {
            by: 1,
            number: 9,
            base,
        };
        assert_eq!(Command::decode(&purge.encode(), Version::THIRD), Ok(purge));
    }
}

#[test]
fn version_3_is_written_to_the_byte() {
    let applied = of_third(Some(8), Some(7));
    let base = applied.base.clone().expect("it has one");
    let intents = Command::SetIntents(Box::new(intents(8)));
    let written: [(&str, Vec<u8>); 3] = [
        ("base", base.encode().to_vec()),
        ("checkpoint", checkpoint(applied).encode().to_vec()),
        ("set-intents", intents.encode().to_vec()),
    ];
    assert_eq!(BTreeMap::from(written), released(THIRD));
}

#[test]
fn version_2_binary_rejects_only_the_commands_that_need_version_3() {
    let policy = |attaches| Command::ChangeFailover {
        by: 2,
        number: 300,
        change: FailoverChange::Policy(Policy {
            after_ms: Some(5_000),
            promotes: true,
            attaches,
        }),
    };
    let base = of_third(None, Some(7)).base.expect("it has one");
    for command in [
        Command::SetIntents(Box::new(intents(8))),
        Command::SetIntents(Box::default()),
        Command::SetClusterVersion(Version::THIRD),
        Command::Purge {
            by: 1,
            number: 9,
            base,
        },
        policy(true),
    ] {
        let bytes = command.encode();
        let older = Command::decode(&bytes, Version::SECOND);
        assert!(older.is_err_and(|e| e.is_later()), "{command:?}");
        assert_eq!(Command::decode(&bytes, Version::THIRD), Ok(command));
    }
    let bytes = policy(false).encode();
    assert_eq!(Command::decode(&bytes, Version::SECOND), Ok(policy(false)));
}

#[test]
fn a_byte_too_much_or_an_unknown_version_is_refused() {
    let of = released(FIRST);
    let longer = |name: &str| [&of[name][..], &[0]].concat();
    let malformed = |error: Unreadable| !error.is_later();
    assert!(Command::decode(&longer("purge"), Version::LAST).is_err_and(malformed));
    assert!(LogStart::decode(&longer("beginning"), Version::LAST).is_err_and(malformed));
    assert!(Base::decode(&longer("base"), Version::LAST).is_err_and(malformed));
    assert!(Checkpoint::decode(&longer("checkpoint")).is_err_and(malformed));
    assert!(Row::decode(&longer("row")).is_err_and(malformed));
    let later = |name: &str, at: usize| {
        let mut bytes = of[name].clone();
        bytes[at] = 9;
        bytes
    };
    assert!(Command::decode(&later("begin", 1), Version::LAST).is_err_and(|e| e.is_later()));
    assert!(LogStart::decode(&later("beginning", 0), Version::LAST).is_err_and(|e| e.is_later()));
    assert!(Base::decode(&later("base", 0), Version::LAST).is_err_and(|e| e.is_later()));
    assert!(Checkpoint::decode(&later("checkpoint", 0)).is_err_and(|e| e.is_later()));
    assert!(BinlogFile::decode(&later("file", 0)).is_err_and(|e| e.is_later()));
}
