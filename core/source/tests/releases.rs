//! Tests sources running other MySQL releases: what each replies, is asked for, and sends.

use kingbus_binlog::event::{kind, make_heartbeat_v2};
use kingbus_binlog::gtid::{Gtid, GtidSet, Tsid, Uuid};
use kingbus_fixtures::binlog::{Binlog, SERVER_ID};
use kingbus_protocol::auth::Plugin;
use kingbus_source::{HistoryMismatch, Input, Retry};

use super::server::{FACTS, OK, UNKNOWN_VARIABLE, Wire, dump, greeting, settings, stream};

/// A MySQL release and its quirks.
struct Source {
    version: &'static str,
    plugin: Plugin,
    /// The variable that shows that semi-sync is available.
    semi_sync: &'static str,
    heartbeat_ms: u64,
    reads_any_acknowledgement: bool,
}

const fn source(version: &'static str, plugin: Plugin, semi_sync: &'static str) -> Source {
    Source {
        version,
        plugin,
        semi_sync,
        heartbeat_ms: 250,
        reads_any_acknowledgement: true,
    }
}

const MASTER: &str = "rpl_semi_sync_master_enabled";
const SOURCE: &str = "rpl_semi_sync_source_enabled";

const SOURCES: [Source; 9] = [
    Source {
        heartbeat_ms: 1_000,
        reads_any_acknowledgement: false,
        ..source("5.6.24-log", Plugin::Native, MASTER)
    },
    Source {
        heartbeat_ms: 1_000,
        ..source("5.7.44-log", Plugin::Native, MASTER)
    },
    Source {
        heartbeat_ms: 1_000,
        ..source("8.0.21", Plugin::CachingSha2, MASTER)
    },
    Source {
        heartbeat_ms: 1_000,
        ..source("8.0.mysql_aurora.3.05.2", Plugin::Native, MASTER)
    },
    source("8.0.36-google", Plugin::CachingSha2, SOURCE),
    source("8.4.3-azure", Plugin::CachingSha2, SOURCE),
    source("9.1.0", Plugin::CachingSha2, SOURCE),
    source("9.7.4-2", Plugin::CachingSha2, SOURCE),
    source("26.4.1.1", Plugin::CachingSha2, SOURCE),
];

/// Logs in to this source and completes setup. Also returns the statement that set the heartbeat
/// period.
fn set_up(source: &Source) -> (Wire, String) {
    let mut settings = settings();
    settings.heartbeat_ms = 250;
    let mut wire = Wire::new(settings);
    wire.says(0, &greeting(source.version, source.plugin));
    wire.next();
    wire.says(2, OK);
    let mut heartbeat = String::new();
    while wire.established.is_none() {
        let command = String::from_utf8_lossy(&wire.next().1[1..]).into_owned();
        let mut facts = FACTS;
        facts[0] = source.version;
        match command.as_str() {
            text if text.starts_with("SELECT VERSION()") => wire.row(&facts),
            text if text.contains(source.semi_sync) => wire.row(&["1"]),
            text if text.starts_with("SELECT @@") => wire.says(1, UNKNOWN_VARIABLE),
            text => {
                if text.contains("heartbeat_period") {
                    heartbeat = command;
                }
                wire.says(1, OK);
            }
        }
    }
    (wire, heartbeat)
}

#[test]
fn each_release_is_asked_for_what_it_can_do() {
    for source in &SOURCES {
        let (mut wire, heartbeat) = set_up(source);
        let period = format!("@master_heartbeat_period = {}000000,", source.heartbeat_ms);
        assert!(
            heartbeat.contains(&period),
            "{}: {heartbeat}",
            source.version
        );
        assert!(
            wire.established.as_ref().unwrap().semi_sync,
            "{}",
            source.version
        );

        wire.step(dump(GtidSet::new()));
        wire.next();
        let binlog = Binlog::new(true);
        wire.receives(&stream(&binlog.stream, true));
        wire.step(Input::Committed { seq: 0 });
        let beat = make_heartbeat_v2(SERVER_ID, &binlog.file, binlog.position, true);
        wire.receives(&stream(&[beat], true));
        assert_eq!(
            !wire.silent(),
            source.reads_any_acknowledgement,
            "{}",
            source.version
        );

        // A longer heartbeat period means a longer timeout.
        let silence_ms = if source.heartbeat_ms == 250 {
            5_000
        } else {
            10_000
        };
        wire.step(Input::Tick(silence_ms));
        assert_eq!(wire.failed, None, "{}", source.version);
        wire.step(Input::Tick(silence_ms + 1));
        assert!(wire.failure().contains("heartbeats"), "{}", source.version);
    }
}

#[test]
fn source_is_given_a_minute_to_find_the_position() {
    let mut wire = Wire::dumping(settings());
    wire.step(Input::Tick(60_000));
    assert_eq!((wire.failed.as_deref(), wire.begun), (None, false));
    wire.receives(&stream(&Binlog::new(true).stream[..1], true));
    assert!(wire.begun);
    wire.step(Input::Tick(65_001));
    assert!(wire.failure().contains("heartbeats"));

    let mut wire = Wire::dumping(settings());
    wire.step(Input::Tick(60_001));
    assert!(wire.failure().contains("large number of binlog files"));
}

/// In Group Replication, transactions carry the group's UUID, and a view change is also a
/// transaction.
#[test]
fn members_of_a_group_are_followed() {
    let group = Uuid([0x91; 16]);
    let mut binlog = Binlog::new(true);
    let mut executed = GtidSet::new();
    for gno in 1..=3u64 {
        let gtid = [&[0][..], &group.0, &gno.to_le_bytes()].concat();
        binlog.event(kind::GTID, &gtid);
        binlog.query("BEGIN");
        match gno {
            // The size of a busy group's certification information.
            2 => binlog.event(kind::VIEW_CHANGE, &vec![7; 300_000]),
            _ => binlog.row(60),
        }
        match gno {
            2 => binlog.query("COMMIT"),
            _ => binlog.event(kind::XID, &[0; 8]),
        }
        let tsid = Tsid::untagged(group);
        executed.add(Gtid { tsid, gno });
    }
    binlog.executed = executed.clone();
    binlog.rotate();
    let (sink, failed) = super::streaming::all_of(&binlog);
    assert_eq!((failed, sink.whole), (None, executed));
    assert!(sink.bytes == binlog.bytes);
}

#[test]
fn refusals_say_what_to_do_and_when_to_try_again() {
    for (text, words, retry) in [
        (
            "A replica with the same server_uuid/server_id as this replica has connected to the source",
            "reinitialize one of the two",
            Retry::Late,
        ),
        (
            "A slave with the same server_uuid/server_id as this slave has connected to the master",
            "reinitialize one of the two",
            Retry::Late,
        ),
        (
            "Cannot replicate anonymous transaction when AUTO_POSITION = 1, at file /d/binlog.000001.",
            "PURGE BINARY LOGS",
            Retry::Soon,
        ),
    ] {
        let mut wire = Wire::dumping(settings());
        wire.says(1, &[b"\xff\xd4\x04#HY000", text.as_bytes()].concat());
        let why = wire.why.as_ref().expect("it ended");
        assert!(why.text.contains(words) && why.retry == retry, "{why:?}");
    }
}

#[test]
fn last_transaction_that_is_purged_meanwhile_is_no_loss() {
    let purged =
        b"\xff\xd4\x04#HY000Cannot replicate because the source purged required binary logs.";
    for asks in [true, false] {
        let mut wire = Wire::new(settings());
        wire.log_in();
        wire.set_up(&FACTS);
        wire.step(super::server::dump_after(asks));
        wire.says(1, purged);
        let mismatch = wire.why.expect("it ended").mismatch;
        assert_eq!(mismatch, asks.then_some(HistoryMismatch::LastIsGone));
    }
}
