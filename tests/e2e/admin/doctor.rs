//! Tests `kingbus doctor` against real servers.

use kingbus_harness::matrix::Versions;
use kingbus_harness::mysqld::Version;
use kingbus_harness::replica_set::{Layout, ReplicaSet};
use kingbus_harness::wait;
use serde_json::Value;

/// Returns the checks that the server `at` does not pass.
fn problems(set: &ReplicaSet, at: usize) -> Vec<Value> {
    let (text, succeeded) = set.follower().command(&["doctor", "--json"], None);
    assert!(!succeeded, "a single voter fails: {text}");
    let mut all: Vec<Value> = serde_json::from_str(&text).expect(&text);
    all.retain(|one| {
        one["subject"]
            .as_str()
            .is_some_and(|it| it.ends_with(&set.address(at)))
    });
    all.retain(|one| one["verdict"] != "ok");
    all
}

#[test]
fn printed_statements_fix_the_servers() {
    let layout = Layout {
        versions: Versions::all(Version::V8_4),
        semi_sync: false,
        ..Layout::PAIR
    };
    let mut set = ReplicaSet::start("doctor", layout);
    set.wait_ready(1);
    for server in &set.servers {
        server.run(&[
            "SET GLOBAL sync_binlog = 0",
            match server.version() {
                Version::V5_7 => "SET GLOBAL expire_logs_days = 1",
                _ => "SET GLOBAL binlog_expire_logs_seconds = 3600",
            },
        ]);
    }
    let (text, _) = set.follower().command(&["doctor"], None);
    for part in [
        "FAIL     durability",
        "WARN     binlog-expiry",
        "FAIL     semi-sync",
        "sync_binlog = 1`",
    ] {
        assert!(text.contains(part), "no {part} in\n{text}");
    }

    for (at, remaining) in [(0, &["tls"][..]), (1, &[])] {
        wait::until("the fixes leave no problem", || {
            let problems = problems(&set, at);
            let fixes = problems.iter().filter_map(|one| one["fix"].as_str());
            let quoted = fixes.flat_map(|fix| fix.split('`'));
            let statements: Vec<_> = quoted.filter(|part| part.starts_with("SET ")).collect();
            set.servers[at].run(&statements);
            problems
                .iter()
                .map(|one| &one["check"])
                .eq(remaining)
                .then_some(())
        });
    }

    set.servers[0].kill();
    let found = problems(&set, 0);
    assert_eq!(
        [&found[0]["check"], &found[0]["verdict"]],
        ["connection", "failed"]
    );
    assert_eq!(found.last().expect("a result")["verdict"], "skipped");
}
