//! Tests the statements that `kingbus restore-point` prints.

use kingbus_harness::check::replica_status;
use kingbus_harness::matrix::Versions;
use kingbus_harness::mysqld::{REPL, Server, Version};
use kingbus_harness::wait;
use mysql::prelude::Queryable;
use serde_json::Value;

use super::{Stage, assert_fails, insert, run, state};

/// Runs statements until one fails.
pub(crate) fn execute(server: &Server, script: &str) -> Result<String, String> {
    let lines = script.lines().filter(|line| !line.starts_with("--"));
    let code = lines.collect::<Vec<_>>().join("\n");
    let mut session = server.connect();
    for statement in code.split(';').filter(|text| !text.trim().is_empty()) {
        session
            .query_drop(statement)
            .map_err(|error| error.to_string())?;
    }
    Ok(String::new())
}

#[test]
fn printed_steps_check_the_server_and_the_result() {
    let stage = Stage::start("restore-by-hand", Versions::all(Version::V9_6));
    let (source, node, server) = (&stage.source, stage.node(), stage.restored());
    source.run(&["CREATE TABLE shop.t0 (a INT)", "DROP TABLE shop.t0"]);
    insert(source, 25);
    let expected = state(source);
    source.run(&["USE shop", "drop  table t", "CREATE TABLE later (a INT)"]);
    stage.catch_up();

    assert_fails(
        run(node, &["find", "--text", "TRUNCATE"]),
        &["No statement"],
    );
    let all = run(node, &["find", "--text", "DROP TABLE", "--limit", "9"]).expect("found");
    assert_eq!(all.matches("statement").count(), 2);
    let found = run(node, &["find", "--text", "DROP TABLE t", "--json"]).expect("found");
    let found: Value = serde_json::from_str(&found).expect("JSON");
    let field = |name: &str| found[0][name].as_str().expect(name);
    assert_eq!(field("follows"), expected.1.replace(":1-", ":"));
    let steps = run(node, &["restore-point", field("gtid")]).expect("steps");
    // MySQL 5.7 records whole seconds.
    if source.version() != Version::V5_7 {
        assert_eq!(
            run(node, &["restore-point", "--time", field("committed")]).as_ref(),
            Ok(&steps)
        );
    }

    let steps = steps
        .replace("'NODE'", "'127.0.0.1'")
        .replace("'PASSWORD'", &format!("'{REPL}'"));
    let (start, end) = steps.split_at(steps.find("-- 4.").expect("a last step"));
    assert_fails(execute(source, start), &["UUID of a source"]);
    server.run(&[&format!("SET GLOBAL server_id = {}", source.port())]);
    assert_fails(execute(&server, start), &["server_id of a source"]);
    server.run(&["SET GLOBAL server_id = 7"]);
    assert_fails(execute(&server, end), &["not at the target"]);
    execute(&server, start).expect("started");
    wait::until("the applier stops", || {
        (replica_status(&server, "Replica_SQL_Running") == "No").then_some(())
    });
    execute(&server, end).expect("verified");
    assert_eq!(state(&server), expected);
}
