//! Tests the blockers and warnings of candidates, and the alerts about the servers' roles.

use std::fs;

use kingbus_harness::check::{follow, wait_same_executed};
use kingbus_harness::matrix::Versions;
use kingbus_harness::mysqld::Version::{V5_7, V8_0, V8_4, V9_6};
use kingbus_harness::replica_set::{Layout, ReplicaSet};
use serde_json::Value;

use super::{INSERT, assert_contains, wait_writer, write};

#[test]
fn candidate_on_5_7_is_checked_and_can_be_forced() {
    check_and_force(Versions::all(V5_7));
}

#[test]
fn candidate_on_9_7_is_checked_and_can_be_forced() {
    check_and_force(Versions::all(V8_4).with_candidate(V9_6));
}

#[test]
fn slow_grant_for_a_newer_candidate_works_on_a_5_7_source() {
    let set = start(Versions::all(V5_7).with_candidate(V8_0));
    grant_as_told(&set);
    set.succeeds(&["switchover"]);
    write(&set.servers[1]);
}

#[test]
fn slow_candidate_that_cannot_be_connected_to_kingbus_is_blocked() {
    let mut set = start(Versions::all(V5_7));
    grant_as_told(&set);
    let config = fs::read_to_string(set.cluster.nodes[0].config()).expect("it was written");
    let set_password = |set: &mut ReplicaSet, password: &str| {
        let config = config.replace("password = \"repl\"", &format!("password = \"{password}\""));
        fs::write(set.cluster.nodes[0].config(), config).expect("it can be written");
        set.reconfigure("", "");
    };
    set_password(&mut set, &"x".repeat(33));
    set.servers[1].run_translated(&["STOP REPLICA", "RESET REPLICA ALL"]);
    wait_checks(&set, &[], &["catch_up", "not_replicating"]);
    write(&set.servers[0]);
    wait_checks(&set, &["catch_up"], &["not_replicating"]);
    set_password(&mut set, "repl");
    wait_checks(&set, &[], &["not_replicating"]);

    let candidate = &set.servers[1];
    if candidate.version() == V5_7 {
        let other = Versions::all(V5_7).start_replica(&set.scratch, "other", &[]);
        candidate.run(&[
            "SET GLOBAL master_info_repository = 'FILE'",
            "SET GLOBAL relay_log_info_repository = 'FILE'",
        ]);
        follow(candidate, &[other.port()]);
        let status = wait_checks(&set, &["catch_up"], &["not_replicating", "other_channel"]);
        assert_contains(&status.to_string(), &["master_info_repository"]);
    }
}

fn start(versions: Versions) -> ReplicaSet {
    let layout = Layout {
        versions,
        managed: false,
        ..Layout::PAIR
    };
    let set = ReplicaSet::start("checks", layout);
    set.add_candidate(1);
    set
}

fn check_and_force(versions: Versions) {
    let set = start(versions);
    let (source, candidate) = (&set.servers[0], &set.servers[1]);
    grant_as_told(&set);
    set.succeeds(&["switchover", "--dry-run"]);
    assert_eq!(set.writable(), [0], "a dry run changes nothing");

    candidate.run_translated(&[
        "STOP REPLICA",
        "CHANGE REPLICATION SOURCE TO SOURCE_DELAY = 60",
        "CHANGE REPLICATION FILTER REPLICATE_IGNORE_DB = (other)",
        "SET GLOBAL offline_mode = ON",
        "SET GLOBAL read_only = OFF",
        INSERT,
    ]);
    let errant = format!("{}:1", candidate.uuid());
    let blockers = ["errant_gtids", "offline_mode", "filter", "delayed"];
    wait_checks(&set, &blockers, &["writable", "not_replicating"]);
    set.wait_alert("candidate-diverged", &errant);
    let both = format!("{} and the source {}", set.address(1), set.address(0));
    set.wait_alert("multiple-writable-servers", &both);
    wait_writer(&set, Some(0));
    let text = set.fails(&["switchover", &set.address(1)]);
    assert_contains(
        &text,
        &[
            &errant,
            &candidate.version().translate("SOURCE_DELAY = 60"),
            "--force",
            "Nothing was changed",
        ],
    );
    assert_eq!(
        set.writable(),
        [0, 1],
        "without --promote, kingbus only reports"
    );

    candidate.run_translated(&[
        "SET GLOBAL super_read_only = ON",
        "SET GLOBAL offline_mode = OFF",
        "CHANGE REPLICATION FILTER REPLICATE_IGNORE_DB = ()",
        "CHANGE REPLICATION SOURCE TO SOURCE_DELAY = 0",
    ]);
    source.run(&["INSERT INTO shop.stock VALUES (1, 1, 'not replicated yet')"]);
    set.fails(&["switchover"]);
    set.succeeds(&["switchover", &set.address(1), "--force"]);
    assert_eq!(set.writable(), [1]);
    assert_eq!(candidate.row("SELECT COUNT(*) FROM shop.stock"), Some(1));
    write(candidate);
    set.cluster.wait_executed(&candidate.executed());

    set.wait_source(1);
    candidate.run_translated(&["SET GLOBAL rpl_semi_sync_source_enabled = OFF"]);
    set.wait_alert("semi-sync-lost", &set.address(1));
    candidate.run_translated(&[
        "SET GLOBAL read_only = ON",
        "SET GLOBAL rpl_semi_sync_source_enabled = ON",
    ]);
    set.wait_alert("no-writable-server", &set.address(1));
    wait_writer(&set, None);
    candidate.run(&["SET GLOBAL read_only = OFF"]);
    set.wait_cleared(&[
        "semi-sync-lost",
        "no-writable-server",
        "multiple-writable-servers",
    ]);
    wait_writer(&set, Some(1));
}

/// Checks that missing privileges block the candidate, and that the printed statements unblock it.
fn grant_as_told(set: &ReplicaSet) {
    let (source, candidate) = (&set.servers[0], &set.servers[1]);
    let status = wait_checks(set, &["privileges"], &["privileges"]);
    assert_eq!(status["ready"], false);
    let grants = ["blockers", "warnings"].map(|kind| {
        let mut checks = status[kind].as_array().into_iter().flatten();
        let check = checks
            .find(|check| check["code"] == "privileges")
            .expect("it was awaited");
        let text = check["text"].as_str().expect("a text");
        text[text.find("GRANT ").expect("a GRANT")..]
            .trim_end_matches(';')
            .to_owned()
    });
    let required = match source.version() {
        V5_7 => "RELOAD, SUPER",
        _ => "RELOAD, REPLICATION_SLAVE_ADMIN, SYSTEM_VARIABLES_ADMIN",
    };
    assert_eq!(grants[0], format!("GRANT {required} ON *.* TO 'repl'@'%'"));
    assert_contains(&set.succeeds(&["candidates"]), &[&grants[0], &grants[1]]);
    assert_contains(&set.fails(&["switchover", "--dry-run"]), &[&grants[0]]);
    assert_contains(&set.fails(&["switchover"]), &[&grants[0]]);
    set.wait_alert("no-usable-candidate", &grants[0]);
    assert_eq!(set.writable(), [0]);

    source.run(&[&grants[0], &grants[1]]);
    wait_same_executed(source, candidate);
    wait_checks(set, &[], &[]);
    set.wait_ready(1);
    set.wait_cleared(&["no-usable-candidate"]);
    set.wait_status("the source has no blockers", |status| {
        status["source"]["succession"]["source_blockers"]
            .as_array()?
            .is_empty()
            .then_some(())
    });
}

/// Waits until the candidate has exactly these blockers and warnings, and returns its status.
fn wait_checks(set: &ReplicaSet, blockers: &[&str], warnings: &[&str]) -> Value {
    let mut warnings = warnings.to_vec();
    warnings.extend((set.servers[0].version() != set.servers[1].version()).then_some("version"));
    let are = |checks: &Value, wanted: &[&str]| {
        let codes = checks
            .as_array()
            .into_iter()
            .flatten()
            .filter_map(|check| check["code"].as_str());
        let codes: Vec<&str> = codes.collect();
        codes.len() == wanted.len() && wanted.iter().all(|code| codes.contains(code))
    };
    set.wait_status(
        &format!("the checks are {blockers:?} and {warnings:?}"),
        |status| {
            let one = set.candidate_in(status, 1)?;
            (are(&one["blockers"], blockers) && are(&one["warnings"], &warnings))
                .then(|| one.clone())
        },
    )
}
