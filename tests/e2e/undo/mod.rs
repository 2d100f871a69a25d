//! Tests `kingbus undo` against real servers.

mod differential;
mod history;
mod jobs;
mod keys;
mod random;
mod scenarios;
mod sessions;
mod sets;

use std::fs::{self, File};
use std::process::Command;

use kingbus_harness::binaries;
use kingbus_harness::cdc::Stage;
use kingbus_harness::check::checksums;
use kingbus_harness::matrix::Versions;
use kingbus_harness::mysqld::{Server, Version};
use kingbus_harness::proxy::Proxy;

/// The packet that commits a batch.
const COMMIT: &str = "\x07\0\0\0\x03COMMIT";

/// Runs the printed SQL on the source, and returns the client's output.
pub(crate) fn undo(stage: &Stage, arguments: &[&str]) -> String {
    undo_as(stage, "root", arguments)
}

fn undo_as(stage: &Stage, user: &str, arguments: &[&str]) -> String {
    run_script(&stage.source, user, &script(stage, arguments))
}

fn script(stage: &Stage, arguments: &[&str]) -> String {
    let printed = stage
        .node()
        .succeeds(&[&["undo", "--ignore=reruns"], arguments].concat());
    printed
        .rsplit_once("\nUndo of")
        .expect("a summary")
        .0
        .to_owned()
}

/// Feeds the SQL to a `mysql` client with awkward settings that continues after errors. Returns its output.
fn run_script(server: &Server, user: &str, script: &str) -> String {
    let file = server.directory().join("undo.sql");
    fs::write(&file, script).expect("written");
    let output = Command::new(binaries::mysql_tool_of(server.version(), "mysql"))
        .args(["--no-defaults", "--force", "--safe-updates", "--default-character-set=latin1"])
        .arg(format!("--user={user}"))
        .arg("--init-command=SET time_zone = '-09:30', sql_mode = 'ANSI,TRADITIONAL,PAD_CHAR_TO_FULL_LENGTH'")
        .arg(format!("--socket={}", server.socket().display()))
        .stdin(File::open(file).expect("the script"))
        .output().expect("mysql runs");
    // MariaDB's client repeats a failed statement, with all the messages in it.
    let output = String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned();
    output.split("--------------\n").step_by(2).collect()
}

/// Runs `--apply` in the test's directory. Returns its output, and whether it has run to the end.
pub(crate) fn apply(stage: &Stage, port: u16, arguments: &[&str]) -> (String, bool) {
    let output = Command::new(binaries::kingbus())
        .args([
            "undo",
            "--apply",
            "--yes",
            "--user=root",
            &format!("--host=127.0.0.1:{port}"),
        ])
        .args(arguments)
        .env(
            "KINGBUS_ADMIN",
            format!("127.0.0.1:{}", stage.node().admin()),
        )
        .current_dir(stage.scratch.path())
        .output()
        .expect("kingbus runs");
    let text = String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned();
    let is_listed = [" Skipped ", " differ from their", " dangling reference(s)."]
        .iter()
        .any(|part| {
            text.lines()
                .any(|line| line.starts_with("Undid") && line.contains(part))
        });
    assert_eq!(output.status.code() == Some(3), is_listed, "{text}");
    (text, output.status.success() || is_listed)
}

#[test]
fn slow_script_is_not_run_twice_on_a_table_without_a_key() {
    let stage = Stage::start("undo-twice", 1, Versions::all(Version::V8_4), &[]);
    stage.run(&["CREATE DATABASE d", "CREATE TABLE d.t (n INT, b LONGBLOB)"]);
    for (rows, change) in [
        (
            "(1, ''), (2, ''), (3, '')",
            "UPDATE d.t SET n = 9 WHERE n = 3",
        ),
        ("(1, REPEAT('a', 300000))", "DO 0"),
    ] {
        stage.run(&["TRUNCATE d.t", &format!("INSERT INTO d.t VALUES {rows}")]);
        let mistake = stage.run(&["DELETE FROM d.t"]);
        stage
            .node()
            .refuses(&["undo", &mistake], "add --ignore reruns");
        let script = script(&stage, &[&mistake]);
        assert!(!run_script(&stage.source, "root", &script).contains("ERROR"));
        stage.source.run(&[change]);
        let restored = rows_of(&stage.source, "t");
        assert!(run_script(&stage.source, "root", &script).contains("--ignore repeats"));
        assert!(rows_of(&stage.source, "t") == restored);
    }
}

/// Returns the sorted rows of a table in the database `d`.
fn rows_of(server: &Server, table: &str) -> String {
    let text = |value| match value {
        mysql::Value::Bytes(bytes) => String::from_utf8(bytes)
            .unwrap_or_else(|bytes| bytes.as_bytes().escape_ascii().to_string()),
        other => other.as_sql(false),
    };
    let rows = server
        .rows::<mysql::Row>(&format!("SELECT * FROM d.{table}"))
        .into_iter();
    let mut rows: Vec<_> = rows
        .map(|row| Vec::from_iter(row.unwrap().into_iter().map(text)).join(","))
        .collect();
    rows.sort();
    rows.join(" ")
}

#[test]
fn later_changes_survive_and_obstacles_are_named() {
    let stage = Stage::start("undo", 1, Versions::all(Version::V8_4), &[]);
    let node = stage.node();
    stage.run(&[
        "CREATE DATABASE d",
        "CREATE TABLE d.t (id INT PRIMARY KEY, a CHAR(9), b INT, \
         at DATETIME(6) DEFAULT NOW(6) ON UPDATE NOW(6))",
        "INSERT INTO d.t (id, a, b) VALUES (1, 'one', 0), (2, 'two', 0), (3, 'three', 0)",
    ]);
    let rows = || {
        stage
            .source
            .rows::<String>("SELECT CONCAT(a, b) FROM d.t ORDER BY id")
            .join(" ")
    };
    let mistake = stage.run(&["UPDATE d.t SET a = 'x'"]);
    stage.run(&[
        "UPDATE d.t SET b = 7 WHERE id = 1",
        "UPDATE d.t SET a = 'X' WHERE id = 2",
    ]);
    assert!(undo(&stage, &[&mistake]).contains("Conflict: d.t id=2"));
    assert_eq!(rows(), "x7 X0 x0");
    let unlisted =
        script(&stage, &[&mistake, "--on-conflict=skip"]).replace(" AS skipped ", " AS ( ");
    assert!(run_script(&stage.source, "root", &unlisted).contains("rolled back"));
    assert_eq!(
        undo(&stage, &[&mistake, "--on-conflict=skip"]),
        "skipped\nd.t id=2: changed in a\n"
    );
    assert_eq!(rows(), "one7 X0 three0");
    assert_eq!(undo(&stage, &[&mistake, "--on-conflict=overwrite"]), "");
    assert_eq!(rows(), "one7 two0 three0");
    let mistake = stage.run(&[
        "DELETE FROM d.t",
        "INSERT INTO d.t (id, a, b) VALUES (2, 'new', 0)",
    ]);
    assert!(undo(&stage, &[&mistake, "--operations=delete"]).contains("Duplicate entry '2'"));
    assert_eq!(
        undo(
            &stage,
            &[
                &mistake,
                "--operations=delete",
                "--tables=d.t",
                "--key=1",
                "--key=2",
                "--on-conflict=overwrite"
            ]
        ),
        ""
    );
    assert_eq!(rows(), "one7 two0");

    let refuses = |gtids: &str, part| node.refuses(&["undo", gtids], part);
    refuses(
        &stage.run(&["SET binlog_format = STATEMENT", "UPDATE d.t SET b = 1"]),
        "Statement-format",
    );
    refuses(
        &stage.run(&["SET binlog_row_image = MINIMAL", "UPDATE d.t SET b = 2"]),
        "MINIMAL",
    );
    refuses(
        &format!("{}:1-9999", stage.source.uuid()),
        "not in the binlog",
    );
    node.refuses(&["undo", &mistake, "--tables=d.typo"], "Nothing to undo");
    node.refuses(&["undo", &mistake, "--tables=d.t", "--key="], "invalid key");
    node.refuses(
        &["undo", &mistake, "--tables=d.t", "--key=01", "--key=99"],
        "the key \"99\"",
    );
    node.refuses(&["history", "d.t", "one"], "takes a number");
    node.refuses(
        &["history", "d.t", "1", "--as-of=latest"],
        "partial row image",
    );
    let update = stage.run(&["UPDATE d.t SET b = 3"]);
    stage.run(&["CREATE TRIGGER d.audit AFTER UPDATE ON d.t FOR EACH ROW SET @fired = 1"]);
    refuses(&update, "the trigger audit");
    stage.run(&["REVOKE TRIGGER ON *.* FROM reader"]);
    assert!(undo(&stage, &[&update]).contains("Triggers of d.t would fire"));
    stage.run(&[
        "CREATE USER editor",
        "GRANT SELECT, UPDATE ON d.* TO editor",
    ]);
    assert!(undo_as(&stage, "editor", &[&update]).contains("needs the TRIGGER privilege"));
    stage.run(&["GRANT TRIGGER ON d.* TO editor"]);
    let output = undo_as(&stage, "editor", &[&update]);
    assert!(
        output.contains("would fire") && !output.contains("TRIGGER privilege"),
        "{output}"
    );
    stage.run(&["ALTER TABLE d.t ADD c INT FIRST"]);
    refuses(&update, "ADD c INT");
    assert_eq!(
        undo(&stage, &[&update, "--ignore=triggers,changed-tables"]),
        ""
    );
    assert_eq!(rows(), "one2 two2");
    stage.run(&[
        "CREATE TABLE d.child (id INT PRIMARY KEY, \
         FOREIGN KEY (id) REFERENCES d.t (id) ON DELETE CASCADE)",
        "INSERT INTO d.child VALUES (1)",
    ]);
    let (before, delete) = (checksums(&stage.source), stage.run(&["DELETE FROM d.t"]));
    match stage.source.version() {
        Version::V9_6 | Version::V9_7 => assert_eq!(
            (undo(&stage, &[&delete]), checksums(&stage.source)),
            (String::new(), before)
        ),
        _ => refuses(&delete, "child has ON DELETE CASCADE"),
    }
    refuses(&stage.run(&["TRUNCATE d.child"]), "kingbus restore");
    newer_child_row_is_a_conflict(&stage);
    apply_resumes_after_a_lost_commit_and_a_conflict(&stage);
}

fn newer_child_row_is_a_conflict(stage: &Stage) {
    stage.run(&[
        "CREATE TABLE d.tree (id DECIMAL(4,2) PRIMARY KEY, up DECIMAL(4,2), \
         FOREIGN KEY (up) REFERENCES d.tree (id) ON DELETE CASCADE)",
    ]);
    let parent = stage.run(&["INSERT INTO d.tree VALUES (10, NULL)"]);
    stage.run(&["INSERT INTO d.tree VALUES (0.5, 10)"]);
    assert!(undo(stage, &[&parent]).contains("Conflict: d.tree id=10"));
    let child = || {
        stage
            .node()
            .command(&["history", "d.tree", "0.5", "--as-of=latest"], None)
    };
    let (text, is_certain) = child();
    assert_eq!(
        is_certain,
        stage.source.version() >= Version::V9_6,
        "{text}"
    );
    assert_eq!(text.contains("unlogged cascade"), !is_certain, "{text}");
    assert_eq!(undo(stage, &["--since", &parent]), "");
    stage.run(&["INSERT INTO d.tree VALUES (0.5, NULL)", "DROP TABLE d.tree"]);
    assert!(child().0.contains("did not exist"));
}

fn apply_resumes_after_a_lost_commit_and_a_conflict(stage: &Stage) {
    stage.run(&[
        "CREATE TABLE d.keyless (n INT)",
        "INSERT INTO d.keyless VALUES (1), (2), (3), (3), (3), (3)",
    ]);
    let before = checksums(&stage.source);
    let first = stage.run(&["UPDATE d.keyless SET n = 9 WHERE n = 1"]);
    stage.run(&["DELETE FROM d.keyless WHERE n < 9"]);
    let (proxy, state) = (
        Proxy::start(stage.source.port()),
        stage.scratch.path().join("state"),
    );
    let line = format!(
        "undo --since {first} --apply --host 127.0.0.1:{} --user root --ssl-mode disabled --batch-size 2 \
         --state-file {} --yes",
        proxy.port(),
        state.display()
    );
    let (node, arguments): (_, Vec<_>) = (stage.node(), line.split(' ').collect());
    node.refuses(&arguments[..arguments.len() - 1], "add --yes");
    proxy.lose_reply_to(COMMIT);
    node.refuses(&arguments, "may also have been committed");
    stage.run(&["UPDATE d.keyless SET n = 8 WHERE n = 9"]);
    node.refuses(&arguments, "Conflict: d.keyless n=9");
    stage.run(&["UPDATE d.keyless SET n = 9 WHERE n = 8"]);
    assert!(node.succeeds(&arguments).contains("Resuming after 4"));
    assert!(checksums(&stage.source) == before && !state.exists());
}
