//! Tests the parts of MariaDB's protocol and SQL that its clients rely on.

use kingbus_binlog::event::{Header, kind};
use kingbus_harness::cdc::Stage;
use kingbus_harness::dump::Dump;
use kingbus_harness::matrix::Versions;
use kingbus_harness::mysqld::Version;

pub fn libraries_get_the_events_of_the_source(version: Version) {
    let stage = Stage::start("mariadb-libraries", 1, Versions::all(version), &[]);
    stage.run(&[
        "FLUSH BINARY LOGS",
        "CREATE DATABASE d",
        "CREATE TABLE d.t (n INT)",
    ]);
    let state = stage.source.executed();
    stage.run(&["INSERT INTO d.t VALUES (1)"]);
    let assert_same = |variables: &str, position, ignored: &[u8]| {
        let dump = |port| {
            let mut events = Dump::events(port, variables, "", position);
            events.retain(|event| !ignored.contains(&Header::parse(event).expect("an event").kind));
            events
        };
        // The source may write a checkpoint at any time.
        let found = dump(stage.node().port());
        let wanted = dump(stage.source.port());
        assert!(found.iter().any(|event| event[4] == kind::XID));
        for (found, wanted) in found.iter().zip(&wanted) {
            assert_eq!(found, wanted, "{variables}");
        }
    };
    // Flink CDC.
    assert_same("@mariadb_slave_capability = 1", 4, &[kind::ROTATE]);
    // canal and go-mysql.
    let by_gtid = format!("@mariadb_slave_capability = 4, @slave_connect_state = '{state}'");
    let header = [
        kind::ROTATE,
        kind::FORMAT_DESCRIPTION,
        kind::GTID_LIST,
        kind::BINLOG_CHECKPOINT,
    ];
    assert_same(&by_gtid, 0, &header);
}
