//! Tests the prediction of what a purge or new retention limits would delete.

use kingbus_api::purge_preview::{StoredFile, expired, readers_of};
use kingbus_api::report::{NodeReport, Report};
use kingbus_api::retention::Limits;
use kingbus_api::status::{ConsumerStatus, Status};
use kingbus_base::types::NodeId;
use kingbus_binlog::scn::Scn;

/// Four files of 100 bytes and one transaction each, committed at seconds 10, 20, 30 and 40.
fn files() -> Vec<StoredFile> {
    let file = |n: u64| StoredFile {
        name: format!("binlog.{n:06}"),
        bytes: 100,
        gtids: format!("3e11fa47-71ca-11e1-9e33-c80aa9429562:{n}")
            .parse()
            .expect("a set"),
        last_commit_us: Some(n * 10_000_000),
    };
    (1..=4).map(file).collect()
}

/// A node on which those files take 800 bytes of log, with 1,000 bytes free.
fn status() -> Status {
    let report = Report {
        kept_bytes: 800,
        free_bytes: Some(1_000),
        ..Report::for_corrupt_node(NodeId(1), "")
    };
    let own = NodeReport {
        node: 1,
        address: String::new(),
        silent_ms: 0,
        round_trip_ms: None,
        report: Some(report),
    };
    Status {
        nodes: vec![own],
        first_scn: Scn(1),
        ..kingbus_fixtures::status::status()
    }
}

#[test]
fn each_limit_expires_the_oldest_files_but_never_the_newest() {
    let count = |bytes, seconds, free_bytes| {
        let limits = Limits {
            bytes,
            seconds,
            free_bytes,
            ..Limits::default()
        };
        expired(&files(), &limits, &status(), 50)
    };
    assert_eq!(count(None, None, None), 0);
    assert_eq!(
        [401, 400, 1].map(|bytes| count(Some(bytes), None, None)),
        [1, 2, 3]
    );
    assert_eq!(
        [41, 30, 1].map(|age| count(None, Some(age), None)),
        [0, 2, 3]
    );
    assert_eq!(
        [1_000, 1_001, 1_201].map(|free| count(None, None, Some(free))),
        [0, 1, 2]
    );
    assert_eq!(count(Some(401), Some(30), None), 2);
}

#[test]
fn consumer_needs_the_files_after_its_position() {
    let mut status = status();
    status.consumers.push(ConsumerStatus {
        snapshot: None,
        name: "cache".to_owned(),
        scn: Scn(2),
        behind: 2,
        silent_s: None,
    });
    assert_eq!(readers_of(&files()[..2], &status), [""; 0]);
    assert_eq!(readers_of(&files()[..3], &status), ["consumer cache"]);
}
