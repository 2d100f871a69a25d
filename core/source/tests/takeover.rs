//! Tests spare connections, and the end of the previous dump on MariaDB.

use kingbus_base::types::Epoch;
use kingbus_binlog::gtid::GtidSet;
use kingbus_protocol::auth::Plugin;
use kingbus_source::spare::{Gtids, Lockout};
use kingbus_source::{Input, Session};

use super::server::{FACTS, OK, Wire, dump, greeting, settings};

const COM_REGISTER_SLAVE: u8 = 0x15;
const COM_BINLOG_DUMP: u8 = 0x12;
const COM_BINLOG_DUMP_GTID: u8 = 0x1e;

/// Runs the setup of a spare whose account has this `max_user_connections`.
fn spare(connection_limit: &str) -> Wire {
    let mut wire = Wire::new(settings());
    wire.session = Session::spare(settings());
    wire.log_in();
    while wire.established.take().is_none() && wire.failed.is_none() {
        match &wire.next().1[..] {
            [COM_REGISTER_SLAVE, ..] => panic!("it takes the leader's row in SHOW REPLICAS"),
            text if text.starts_with(b"\x03SELECT VERSION()") => wire.row(&FACTS),
            text if text.ends_with(b"max_user_connections") => wire.row(&[connection_limit]),
            text if text.ends_with(b"source_enabled") => wire.row(&["1"]),
            _ => wire.says(1, OK),
        }
    }
    wire
}

fn take_over(gtids: Gtids) -> Wire {
    let mut wire = spare("0");
    wire.step(Input::TakeOver {
        epoch: Epoch(7),
        gtids,
    });
    wire
}

fn statement(wire: &mut Wire) -> String {
    String::from_utf8_lossy(&wire.next().1[1..]).into_owned()
}

#[test]
fn spare_sends_one_query_before_its_dump() {
    let mut wire = take_over(Gtids::Current);
    assert!(statement(&mut wire).starts_with("SELECT VERSION()"));
    let mut facts = FACTS;
    facts[6] = "8b8b8b8b-8b8b-8b8b-8b8b-8b8b8b8b8b8b:1-99";
    wire.row(&facts);
    let facts = wire.established.take().unwrap();
    assert_eq!((facts.executed.count(), facts.semi_sync), (99, true));
    wire.step(dump(GtidSet::new()));
    assert_eq!(wire.next().1[0], COM_BINLOG_DUMP_GTID);
}

#[test]
fn spare_can_dump_without_any_query() {
    let mut wire = take_over(Gtids::AtLogin);
    assert!(wire.established.is_some());
    wire.step(dump(GtidSet::new()));
    assert_eq!(wire.next().1[0], COM_BINLOG_DUMP_GTID);
}

#[test]
fn spare_that_a_proxy_has_moved_is_refused() {
    let mut wire = take_over(Gtids::Current);
    let mut facts = FACTS;
    facts[2] = "91ef8be2-e510-11f1-94d9-02fc00000001";
    wire.row(&facts);
    assert!(wire.failed.is_some() && wire.established.is_none());
}

#[test]
fn silence_after_a_takeover_is_no_sign_of_life() {
    let mut wire = take_over(Gtids::Current);
    wire.step(Input::Tick(6_000));
    assert!(!wire.why.unwrap().answered);
}

#[test]
fn failed_check_is_not_taken_for_a_free_lease() {
    let mut wire = spare("0");
    wire.step(Input::Check);
    wire.row(&["17"]);
    wire.step(Input::Check);
    wire.says(1, b"\xff\x25\x05#70100Query execution was interrupted");
    wire.step(Input::Check);
    wire.says(1, b"\xff\xd3\x04#42000Locks are not supported");
    assert_eq!(wire.checks, [false, false, true]);
}

#[test]
fn account_with_few_connections_gets_no_spare() {
    assert!(spare("19").failure().contains("MAX_USER_CONNECTIONS 20"));
    assert_eq!(spare("20").failed, None);
}

#[test]
fn lockouts_are_recognized() {
    let mut full = Wire::new(settings());
    full.says(0, b"\xff\x10\x04Too many connections");
    assert_eq!(full.why.unwrap().lockout, Some(Lockout::TooManyConnections));

    let mut locked = Wire::new(settings());
    locked.step(Input::Tick(31_000));
    assert_eq!(locked.why.unwrap().lockout, Some(Lockout::LoginHangs));
}

#[test]
fn previous_mariadb_dump_is_killed_first() {
    const VERSION: &str = "11.8.9-MariaDB";
    let mut wire = Wire::new(settings());
    wire.says(0, &greeting(VERSION, Plugin::Native));
    wire.next();
    wire.says(2, OK);
    wire.set_up(&[VERSION, "1", "CRC32", "", "", "0-1-5"]);
    wire.step(dump(GtidSet::new()));
    assert!(statement(&mut wire).starts_with("SELECT IS_USED_LOCK("));
    wire.row(&["42"]);
    assert_eq!(statement(&mut wire), "KILL CONNECTION 42");
    wire.says(1, b"\xff\x46\x04#HY000Unknown thread id: 42");
    assert!(statement(&mut wire).starts_with("SELECT GET_LOCK("));
    wire.row(&["1"]);
    assert!(statement(&mut wire).contains("@slave_connect_state"));
    wire.says(1, OK);
    assert_eq!(wire.next().1[0], COM_BINLOG_DUMP);
}
