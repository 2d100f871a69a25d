//! Tests targets that are ambiguous or past the end of the binlog.

use std::time::{SystemTime, UNIX_EPOCH};

use kingbus_binlog::gtid::GtidSet;
use kingbus_harness::matrix::Versions;
use kingbus_harness::mysqld::Version;
use kingbus_harness::wait;

use super::{Stage, assert_fails, insert, restore, run, state};

fn unix_s() -> u64 {
    SystemTime::now()
        .duration_since(UNIX_EPOCH)
        .expect("after 1970")
        .as_secs()
}

/// Waits for the next second, which is later than all commits so far, and returns it as a position.
fn next_second() -> String {
    let next = unix_s() + 1;
    wait::until("the next second", || {
        (unix_s() >= next).then(|| format!("@{next}"))
    })
}

#[test]
fn time_is_found_among_late_stamps_and_a_target_past_the_end_needs_a_current_store() {
    // Only before MySQL 8.0 does SET TIMESTAMP change the commit time.
    let stage = Stage::start("restore-bounds", Versions::all(Version::V5_7));
    let (source, node, server) = (&stage.source, stage.node(), stage.restored());
    // Counted from here, because the mysqldump of 8.0.33 logs a transaction of its own.
    let before = source
        .executed()
        .parse::<GtidSet>()
        .expect("a GTID set")
        .count();
    let gtid = |nth: u64| format!("{}:{}", source.uuid(), before + nth);
    let moment = next_second();
    source.run(&["TRUNCATE shop.t"]);
    for _ in 0..3 {
        let late = ["INSERT INTO shop.t () VALUES ()"; 10];
        source.run(
            &[
                &["SET TIMESTAMP = UNIX_TIMESTAMP() - 600000"],
                &late[..],
                &["FLUSH BINARY LOGS"],
            ]
            .concat(),
        );
    }
    source.run(&["UPDATE shop.t SET n = 1"]);
    stage.catch_up();
    let found = run(node, &["find", &moment]).expect("found");
    assert!(found.starts_with(&format!("{}\n", gtid(1))), "{found}");
    if source.version() == Version::V5_7 {
        assert!(
            found.contains("ambiguous") && found.contains(&gtid(31)),
            "{found}"
        );
        let readings = [
            format!("--before {}", gtid(1)),
            format!("--through {}", gtid(31)),
        ];
        assert_fails(
            restore(node, &server, &["--before", &moment]),
            &[&readings[0], &readings[1]],
        );
    }

    let quiet = next_second();
    restore(node, &server, &["--before", &quiet]).expect("the store is current");
    assert_eq!(state(&server), state(source));
    let tomorrow = format!("@{}", unix_s() + 86_400);
    assert_fails(
        restore(node, &server, &["--before", &tomorrow]),
        &["future"],
    );

    run(node, &["source", "pause"]).expect("paused");
    insert(source, 2);
    let (now, files) = (next_second(), stage.scratch.directory("files"));
    let dump = |until: &str| {
        run(
            node,
            &[
                "dump",
                "--output-dir",
                &files.to_string_lossy(),
                "--until",
                until,
            ],
        )
    };
    assert_fails(dump(&now), &["paused"]);
    assert_fails(
        dump(&source.executed()),
        &["paused", &format!(":{}-{}", before + 33, before + 34)],
    );
    assert_fails(run(node, &["restore-point", "--time", &now]), &["paused"]);
    assert_fails(
        run(node, &["changes", "--after", "earliest", "--until", &now]),
        &["paused"],
    );
    assert_fails(
        restore(node, &server, &["--through", &gtid(34)]),
        &[&gtid(34)],
    );
    dump(&quiet).expect("the source confirmed this time before the pause");
}
