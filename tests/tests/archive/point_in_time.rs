//! Tests the procedure in docs/guides/point-in-time.md step by step.

use kingbus_tests::check::replica_status;
use kingbus_tests::mysqld::{REPL, Server};
use kingbus_tests::scratch::Scratch;
use kingbus_tests::wait::{self, seconds};
use serde_json::Value;

use super::{done, fill, in_directory, refused, stage};

#[test]
fn dump_and_clone_get_back_to_the_transaction_before_a_mistake() {
    let scratch = Scratch::new("point");
    let (cluster, source) = stage(
        &scratch,
        1,
        &(in_directory(&scratch.directory("archive")) + "required = true\n"),
    );
    source.run(&["CREATE TABLE shop.t0 (a INT)", "DROP TABLE shop.t0"]);
    fill(&source, 3, 100);
    let (backup, clone) = (
        scratch.path().join("backup.sql"),
        scratch.directory("clone"),
    );
    source.back_up(&backup);
    source.run(&[&format!(
        "CLONE LOCAL DATA DIRECTORY = '{}/data'",
        clone.display()
    )]);
    (0..2).for_each(|_| fill(&source, 25, 100));
    let rows =
        |server: &Server| server.row::<(u64, u64)>("SELECT COUNT(*), SUM(CRC32(b)) FROM shop.t");
    let expected = (rows(&source), source.executed());
    source.run(&[
        "USE shop",
        "drop  table t",
        "CREATE TABLE later (a INT)",
        "FLUSH BINARY LOGS",
    ]);
    cluster.purge(&source.newest_binlog());

    let node = &cluster.nodes[0];
    refused(node, &["find", "--text", "TRUNCATE"], "no statement has");
    assert_eq!(
        done(node, &["find", "--text", "DROP TABLE", "--count", "9"])
            .matches("statement")
            .count(),
        2
    );
    let found: Value =
        serde_json::from_str(&done(node, &["find", "--text", "DROP TABLE t", "--json"]))
            .expect("JSON");
    let field = |name: &str| found[0][name].as_str().expect(name);
    assert_eq!(field("follows"), expected.1.replace(":1-", ":"));
    let advice = done(node, &["restore-point", field("gtid")]);
    assert_eq!(
        done(node, &["restore-point", "--time", field("committed")]),
        advice
    );

    let advice = advice
        .replace("'NODE'", "'127.0.0.1'")
        .replace("'PASSWORD'", &format!("'{REPL}'"));
    let advice = advice.replace("PORT=3307", &format!("PORT={}", node.port()));
    let code: String = advice
        .lines()
        .filter(|line| !line.starts_with("--"))
        .collect();
    let statements: Vec<&str> = code.split_terminator(';').collect();
    let page = include_str!("../../../docs/guides/point-in-time.md");
    let faster = page
        .lines()
        .find(|line| line.starts_with("SET GLOBAL"))
        .expect("it is there");
    let dumped = Server::start(&scratch, "dumped", &[]);
    dumped.run_file(&backup);
    for restored in [dumped, Server::start_on(&clone, "clone", &[])] {
        restored.run(&[faster]);
        restored.run(&statements[..3]);
        wait::until("the applier stops", seconds(60), || {
            (replica_status(&restored, "Replica_SQL_Running") == "No").then_some(())
        });
        restored.run(&statements[3..]);
        assert_eq!((rows(&restored), restored.executed()), expected);
    }
}
