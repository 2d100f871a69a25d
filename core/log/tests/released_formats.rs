//! Tests that data stored by released binaries is decoded correctly. A command is encoded byte for byte
//! the same, and a state in the layout of version 6.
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
use kingbus_log::state::catalog::{
    Catalog, Command, Identity, Refusal, SemiSync, SourceDefinition, Start,
};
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
const SECOND: &str = include_str!("released/296c620.txt");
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

/// Checks a command against the bytes that a version before 6 wrote.
pub(crate) fn assert_command(bytes: &[u8], command: &Command, version: Version) {
    assert_eq!(Command::decode(bytes, version).as_ref(), Ok(command));
    if matches!(
        command,
        Command::Purge { .. } | Command::SetClusterVersion(_)
    ) {
        let decoded = Command::decode(&command.encode(), Version(6));
        assert_eq!(decoded.as_ref(), Ok(command));
    } else {
        assert_eq!(command.encode(), bytes, "{command:?}");
    }
}

/// Checks a checkpoint against the bytes that a version before 6 wrote.
pub(crate) fn assert_checkpoint(bytes: &[u8], checkpoint: &Checkpoint) {
    for bytes in [bytes, &checkpoint.encode()] {
        assert_eq!(Checkpoint::decode(bytes).as_ref(), Ok(checkpoint));
    }
}

fn assert_base(bytes: &[u8], base: &Base) {
    for bytes in [bytes, &base.encode()] {
        assert_eq!(Base::decode(bytes, Version(6)).as_ref(), Ok(base));
    }
}

fn assert_log_start(bytes: &[u8], start: &LogStart) {
    for bytes in [bytes, &start.encode()] {
        assert_eq!(LogStart::decode(bytes, Version(6)).as_ref(), Ok(start));
    }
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
        semi_sync: SemiSync::On,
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
        cluster_version: Version(1),
        skipped: GtidSet::new(),
        ancestors: Vec::new(),
        schemas: None,
        last_nonempty: None,
        schema_parts: Default::default(),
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
        cluster_version: Version(2),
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
        applied.cluster_version = Version(3);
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
fn version_1_is_read() {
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
        assert_command(&of[name], &command, Version(1));
    }
    let found = members().found();
    assert_eq!(
        Reconfiguration::decode(&of["members"], Version(1)),
        Ok(found.clone())
    );
    assert_eq!(found.encode(), of["members"]);
    for (name, first, base) in [
        ("beginning", SegmentId(2), Some(base())),
        ("beginning-of-all", SegmentId(1), None),
    ] {
        assert_log_start(&of[name], &LogStart { first, base });
    }
    let start = LogStart {
        first: SegmentId(1),
        base: None,
    };
    assert_eq!(start.encode(), of["beginning-of-all"]);
    assert_base(&of["base"], &base());
    let checkpoint = checkpoint(Applied {
        base: Some(Box::new(base())),
        ..applied()
    });
    assert_checkpoint(&of["checkpoint"], &checkpoint);
    assert_eq!(BinlogFile::decode(&of["file"]), Ok(file()));
    assert_eq!(file().encode(), of["file"]);
    assert_eq!(Row::decode(&of["row"]), Ok(row()));
    assert_eq!(row().encode(), of["row"]);
}

#[test]
fn version_2_is_read() {
    let of = released(SECOND);
    let base = of_second().base.expect("it has one");
    let compression =
        CompressionSettings::of_settings(Some("zstd,zlib"), Some(7)).expect("settings");
    let definition = Some(SourceDefinition {
        compression,
        encryption: encrypted(),
        ..definition()
    });
    let (by, number) = (2, 300);
    let refusal = of_second().catalog.refusal.expect("it has one");
    for (name, command) in [
        (
            "set-source",
            Command::SetSource {
                by,
                number,
                definition,
            },
        ),
        (
            "set-cluster-version",
            Command::SetClusterVersion(Version(2)),
        ),
        ("skip", Command::Skip(set("A:7"))),
        ("refuse", Command::Refuse(refusal)),
        (
            "purge",
            Command::Purge {
                by,
                number,
                base: base.clone(),
            },
        ),
    ] {
        assert_command(&of[name], &command, Version(2));
    }
    assert_base(&of["base"], &base);
    assert_checkpoint(&of["checkpoint"], &checkpoint(of_second()));
    let start = LogStart {
        first: SegmentId(9),
        base: Some(*base),
    };
    assert_log_start(&of["beginning"], &start);
}

#[test]
fn version_3_is_read() {
    let (of, applied) = (released(THIRD), of_third(Some(8), Some(7)));
    assert_base(&of["base"], applied.base.as_ref().expect("it has one"));
    assert_checkpoint(&of["checkpoint"], &checkpoint(applied));
    let command = Command::SetIntents(Box::new(intents(8)));
    assert_command(&of["set-intents"], &command, Version(3));
}

#[test]
fn later_versions_omitted_their_empty_extensions() {
    let shorter = [
        (SECOND, of_second(), 3),
        (THIRD, of_third(Some(8), Some(7)), 4),
    ];
    for (text, applied, first_version) in shorter {
        for version in first_version..=5 {
            let mut bytes = released(text)["checkpoint"].clone();
            bytes[0] = version + 1;
            assert_eq!(Checkpoint::decode(&bytes), Ok(checkpoint(applied.clone())));
        }
    }
}

#[test]
fn old_state_keeps_its_intents_apart_from_those_of_its_base() {
    for (own, in_base) in [(Some(8), None), (None, Some(7)), (None, None)] {
        let checkpoint = checkpoint(of_third(own, in_base));
        assert_eq!(Checkpoint::decode(&checkpoint.encode()), Ok(checkpoint));
    }
}

#[test]
fn policy_is_stored_in_the_oldest_format_that_holds_it() {
    for (attaches, version) in [(false, 2), (true, 3)] {
        let command = Command::ChangeFailover {
            by: 2,
            number: 300,
            change: FailoverChange::Policy(Policy {
                after_ms: Some(5_000),
                promotes: true,
                attaches,
                allows_data_loss: false,
            }),
        };
        assert_eq!(command.version(), Version(version));
        assert_eq!(
            Command::decode(&command.encode(), Version::LAST),
            Ok(command)
        );
    }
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
        bytes[at] = 99;
        bytes
    };
    assert!(Command::decode(&later("begin", 1), Version::LAST).is_err_and(|e| e.is_later()));
    assert!(LogStart::decode(&later("beginning", 0), Version::LAST).is_err_and(|e| e.is_later()));
    assert!(Base::decode(&later("base", 0), Version::LAST).is_err_and(|e| e.is_later()));
    assert!(Checkpoint::decode(&later("checkpoint", 0)).is_err_and(|e| e.is_later()));
    assert!(BinlogFile::decode(&later("file", 0)).is_err_and(|e| e.is_later()));
}
