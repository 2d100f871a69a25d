//! Tests an undo whose session breaks, or that is given to the wrong server.

use kingbus_harness::cdc::Stage;
use kingbus_harness::matrix::Versions;
use kingbus_harness::mysqld::{Server, Version};
use kingbus_harness::proxy::Proxy;
use kingbus_harness::wait;
use mysql::prelude::Queryable;

use super::{COMMIT, apply, rows_of, run_script, script};

const CREATE: [&str; 2] = [
    "CREATE DATABASE d",
    "CREATE TABLE d.t (id INT PRIMARY KEY, n INT, paid TIMESTAMP NULL DEFAULT '2026-01-01 12:00:00')",
];

#[test]
fn are_safe_on_mysql() {
    are_safe(Version::V8_4);
}

#[test]
fn are_safe_on_mariadb() {
    are_safe(Version::Maria11_8);
}

fn are_safe(version: Version) {
    let stage = Stage::start(
        "undo-sessions",
        1,
        Versions::all(version),
        &["--default-time-zone=+08:00"],
    );
    stage.run(&CREATE);
    script_is_atomic_whichever_statement_fails(&stage);
    resumed_run_remembers_skipped_rows(&stage);
    tree_is_resumed_with_another_action(&stage);
    run_that_waited_for_another_does_not_start_afresh(&stage);
    target_must_have_the_transactions_and_take_writes(&stage);
    tables_without_a_key_are_not_scanned_for_each_row(&stage);
    resumed_run_notices_an_undo_of_its_remaining_rows(&stage);
    stale_binlog_is_named(&stage);
}

#[derive(Clone, Copy, Debug, PartialEq)]
enum Fault {
    Error,
    Deadlock,
    /// The client sends the statement on a new connection.
    Reconnect,
    /// The user interrupts the script, and starts it again in the same session.
    Restart,
}

fn script_is_atomic_whichever_statement_fails(stage: &Stage) {
    let source = &stage.source;
    stage.run(&["INSERT INTO d.t (id, n) VALUES (1, 1), (2, 2)"]);
    let restored = rows_of(source, "t");
    let mistake = [
        "DELETE FROM d.t WHERE id = 1",
        "UPDATE d.t SET n = 0",
        "INSERT INTO d.t (id) VALUES (3)",
    ];
    let gtids = stage.run(&mistake);
    let damaged = rows_of(source, "t");
    for on_conflict in ["--on-conflict=stop", "--on-conflict=overwrite"] {
        let script = script(stage, &[&gtids, on_conflict]);
        let statements: Vec<_> = script.split(";\n").collect();
        let commit = statements
            .iter()
            .rposition(|sql| sql.starts_with("EXECUTE"))
            .unwrap();
        for fault in [
            Fault::Error,
            Fault::Deadlock,
            Fault::Reconnect,
            Fault::Restart,
        ] {
            for at in 0..if fault == Fault::Restart {
                commit
            } else {
                statements.len() - 1
            } {
                // A statement without a table cannot be the victim.
                if fault == Fault::Deadlock && !statements[at].contains("`d`.`t`") {
                    continue;
                }
                let message = run_with_fault(source, &statements, at, fault);
                let rows = rows_of(source, "t");
                let is_true = match &message {
                    None => rows == restored,
                    Some(text) if text.contains("was rolled back") => rows == damaged,
                    Some(text) => {
                        text.contains("not confirmed")
                            && at + 2 >= commit
                            && [&restored, &damaged].contains(&&rows)
                    }
                };
                assert!(
                    is_true,
                    "{fault:?} at {}: {message:?}, {rows}",
                    statements[at]
                );
                assert!(fault != Fault::Restart || message.is_none(), "{message:?}");
                if rows == restored {
                    source.run(&mistake);
                }
            }
        }
    }
}

/// Continues after errors, as `mysql --force` does. Returns the error of the last statement.
fn run_with_fault(server: &Server, statements: &[&str], at: usize, fault: Fault) -> Option<String> {
    let mut session = server.connect();
    for statement in &statements[..at] {
        session.query_drop(statement).unwrap();
    }
    let next = match fault {
        Fault::Error | Fault::Deadlock => {
            if fault == Fault::Deadlock {
                session.query_drop("ROLLBACK").unwrap();
            }
            session.query_drop("DO missing").unwrap_err();
            at + 1
        }
        Fault::Reconnect => {
            session = server.connect();
            at
        }
        Fault::Restart => 0,
    };
    let mut last = Ok(());
    for statement in &statements[next..] {
        last = session.query_drop(statement);
    }
    if at + 2 < statements.len() {
        let settings = session
            .query_first("SELECT @@time_zone, @@autocommit")
            .unwrap();
        assert_eq!(
            settings,
            Some(("+08:00".to_owned(), 1)),
            "{fault:?} at {}",
            statements[at]
        );
    }
    last.err().map(|error| error.to_string())
}

fn resumed_run_remembers_skipped_rows(stage: &Stage) {
    stage.run(&[
        "DELETE FROM d.t",
        "INSERT INTO d.t VALUES (1, 1, NULL), (2, 2, NULL)",
    ]);
    let mistake = stage.run(&["UPDATE d.t SET n = 0", "DELETE FROM d.t"]);
    stage.run(&["INSERT INTO d.t VALUES (1, 0, NULL)"]);
    let proxy = Proxy::start(stage.source.port());
    let arguments = [
        &mistake,
        "--on-conflict=skip",
        "--batch-size=2",
        "--ssl-mode=disabled",
    ];
    proxy.lose_reply_to(COMMIT);
    assert!(!apply(stage, proxy.port(), &arguments).1);
    let (output, _) = apply(stage, stage.source.port(), &arguments);
    assert!(
        output.contains("Resuming after 2") && output.contains("Skipped 2 because"),
        "{output}"
    );
    assert_eq!(rows_of(&stage.source, "t"), "1,0,NULL 2,2,NULL");
}

fn tree_is_resumed_with_another_action(stage: &Stage) {
    stage.run(&[
        "CREATE TABLE d.tree (id INT PRIMARY KEY, up INT, n INT, FOREIGN KEY (up) REFERENCES d.tree (id))",
        "INSERT INTO d.tree VALUES (1, NULL, 1)",
    ]);
    let mistake = stage.run(&[
        "BEGIN",
        "UPDATE d.tree SET n = 2",
        "INSERT INTO d.tree VALUES (2, 1, 0)",
        "COMMIT",
    ]);
    stage.run(&["UPDATE d.tree SET n = 3 WHERE id = 1"]);
    let run = |option| apply(stage, stage.source.port(), &[&mistake, option]).0;
    assert!(run("--batch-size=1").contains("1 of 2 row changes are committed"));
    assert!(run("--on-conflict=overwrite").contains("Resuming after 1"));
    assert_eq!(rows_of(&stage.source, "tree"), "1,NULL,1");
}

fn run_that_waited_for_another_does_not_start_afresh(stage: &Stage) {
    let mistake = stage.run(&["INSERT INTO d.t (id) VALUES (9)"]);
    let mut holder = stage.source.connect();
    holder
        .query_drop("DO GET_LOCK('kingbus_undo', 60)")
        .unwrap();
    let other_run = std::thread::spawn(move || {
        let query =
            "SELECT ID FROM information_schema.PROCESSLIST WHERE INFO LIKE 'SELECT GET_LOCK%10)'";
        wait::until("the undo waits", || {
            holder.query_first::<u64, _>(query).unwrap()
        });
    });
    let (output, _) = apply(stage, stage.source.port(), &[&mistake]);
    assert!(output.contains("has just ended"), "{output}");
    other_run.join().unwrap();
    assert!(apply(stage, stage.source.port(), &[&mistake]).1);
}

fn target_must_have_the_transactions_and_take_writes(stage: &Stage) {
    let source = &stage.source;
    let other = Server::start_version(&stage.scratch, "other", source.version(), &[]);
    other.run(&CREATE);
    let mistake = stage.run(&["DELETE FROM d.t"]);
    let script = script(stage, &[&mistake]);
    let refuses = |server: &Server, part| {
        for output in [
            run_script(server, "root", &script),
            apply(stage, server.port(), &[&mistake]).0,
        ] {
            assert!(
                output.contains(part) && rows_of(server, "t").is_empty(),
                "{output}"
            );
        }
    };
    refuses(&other, "has not executed the transactions");
    assert!(apply(stage, other.port(), &[&mistake, "--ignore=other-server"]).1);
    other.run(&["DELETE FROM d.t"]);
    if source.version().is_mariadb() {
        let id = |server: &Server| server.row::<u32>("SELECT @@global.server_id").unwrap();
        let own = format!("SET GLOBAL server_id = {}", id(&other));
        other.run(&[
            "RESET MASTER",
            &format!("SET GLOBAL gtid_slave_pos = '{mistake}'"),
        ]);
        other.run(&[&format!("SET GLOBAL server_id = {}", id(source))]);
        refuses(&other, "is not the source");
        other.run(&[&own]);
    } else {
        other.run_translated(&[
            "RESET BINARY LOGS AND GTIDS",
            &format!("SET GLOBAL gtid_purged = '{mistake}'"),
        ]);
    }

    refuses(&other, "is not the source");
    other.run(&["INSERT INTO d.t (id) VALUES (1)"]);
    let arguments = [&mistake, "--batch-size=1", "--ignore=other-server"];
    let (rehearsal, _) = apply(stage, other.port(), &arguments);
    assert!(rehearsal.contains("1 of 2 row changes are"), "{rehearsal}");
    source.run(&["SET GLOBAL read_only = 1"]);
    refuses(source, "The server is read-only");
    assert!(apply(stage, source.port(), &[&mistake, "--ignore=read-only"]).1);
    source.run(&["SET GLOBAL read_only = 0"]);
    assert_eq!(rows_of(source, "t"), "1,0,NULL 2,2,NULL");
}

fn tables_without_a_key_are_not_scanned_for_each_row(stage: &Stage) {
    let values: Vec<_> = (1000..4200)
        .map(|code| format!("('{code}', 0.25)"))
        .collect();
    stage.run(&[
        "CREATE TABLE d.keyless (code VARCHAR(9), n DECIMAL(3,2), KEY (code))",
        &format!("INSERT INTO d.keyless VALUES {}", values.join(",")),
    ]);
    let before = rows_of(&stage.source, "keyless");
    let undo = |mistake: &str| {
        let script =
            script(stage, &[mistake]) + "\nSHOW SESSION STATUS LIKE 'Handler_read_rnd_next';";
        let output = run_script(&stage.source, "root", &script);
        let scanned: u64 = output
            .split_whitespace()
            .last()
            .and_then(|count| count.parse().ok())
            .expect(&output);
        assert!(
            scanned < 3_200 && rows_of(&stage.source, "keyless") == before,
            "{output}"
        );
    };
    undo(&stage.run(&["UPDATE d.keyless SET n = 1 WHERE code > '4180'"]));
    stage.run(&["ALTER TABLE d.keyless DROP KEY code"]);
    let mistake = stage.run(&["DELETE FROM d.keyless"]);
    let printed = script(stage, &[&mistake]);
    undo(&mistake);
    let output = run_script(&stage.source, "root", &printed);
    assert!(output.contains("d.keyless already has rows"), "{output}");
    assert_eq!(rows_of(&stage.source, "keyless"), before);
    stage.run(&[
        "SET sql_log_bin = 0",
        "ALTER TABLE d.keyless MODIFY n DECIMAL(3,1)",
    ]);
    let (output, _) = apply(stage, stage.source.port(), &[&mistake]);
    assert!(output.contains("already reversed"), "{output}");
    let (output, _) = apply(stage, stage.source.port(), &[&mistake, "--ignore=repeats"]);
    assert!(output.contains("Difference: d.keyless"), "{output}");
}

fn resumed_run_notices_an_undo_of_its_remaining_rows(stage: &Stage) {
    stage.run(&[
        "CREATE TABLE d.debits (cents INT)",
        "CREATE TABLE d.credits (cents INT)",
        "CREATE TABLE d.totals (id INT PRIMARY KEY, cents INT)",
        "INSERT INTO d.debits VALUES (1), (1)",
        "INSERT INTO d.credits VALUES (2), (2)",
        "INSERT INTO d.totals VALUES (3, 0)",
    ]);
    let mistake = stage.run(&[
        "BEGIN",
        "DELETE FROM d.debits",
        "DELETE FROM d.totals",
        "DELETE FROM d.credits",
        "COMMIT",
    ]);
    stage.run(&["INSERT INTO d.totals VALUES (3, 9)"]);
    let port = stage.source.port();
    let whole = [&mistake, "--batch-size=1"];
    let (output, _) = apply(stage, port, &whole);
    assert!(output.contains("2 of 5 row changes are"), "{output}");
    stage.run(&["DELETE FROM d.totals"]);

    assert!(apply(stage, port, &[&mistake, "--tables=d.debits"]).1);
    let (output, is_done) = apply(stage, port, &whole);
    assert!(!is_done && output.contains("reversed twice"), "{output}");
    assert_eq!(rows_of(&stage.source, "debits"), "1 1");
    assert_eq!(rows_of(&stage.source, "credits"), "2 2");
}

fn stale_binlog_is_named(stage: &Stage) {
    let node = stage.node();
    stage.run(&[
        "CREATE TABLE d.ledger (cents INT)",
        "INSERT INTO d.ledger VALUES (100)",
    ]);
    let keyless = stage.run(&["DELETE FROM d.ledger"]);
    let first = stage.run(&["DELETE FROM d.t WHERE id = 1"]);
    let commands = [
        ["undo", "--since", &first, "--dry-run"],
        ["history", "d.t", "2", "--as-of=latest"],
    ];
    for command in commands {
        assert!(!node.succeeds(&command).contains("stored binlog"));
    }
    node.succeeds(&["source", "pause"]);
    node.wait_output(&["status"], "paused");
    stage.source.run(&["DELETE FROM d.t"]);
    let lag = "1 transaction(s) behind the source";
    let (refusal, is_done) = node.command(&commands[0], None);
    assert!(!is_done && refusal.contains(lag), "{refusal}");
    let (_, until) = refusal.trim_end().split_once("--until ").expect(&refusal);
    let bounded = [&commands[0][..], &["--until", until.trim_end_matches('.')]].concat();
    assert!(node.succeeds(&bounded).contains("Undo of 1 row"));
    node.refuses(&commands[1], lag);

    // The stored binlog does not show that this has been undone.
    stage.source.run(&["INSERT INTO d.ledger VALUES (100)"]);
    let (output, is_done) = apply(stage, stage.source.port(), &[&keyless]);
    assert!(
        !is_done && output.contains("cannot be ruled out"),
        "{output}"
    );
    assert_eq!(rows_of(&stage.source, "ledger"), "100");
}
