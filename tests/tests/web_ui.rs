//! Tests the web UI in a real browser.

use std::fs;
use std::process::Stdio;

use kingbus_tests::browser;
use kingbus_tests::matrix::Versions;
use kingbus_tests::side_by_side::{SideBySide, command};
use kingbus_tests::wait::{self, seconds};

/// An account name that would render in bold if it were not escaped.
const NAME: &str = "<b>x</b>";
const PASSWORD: &str = "of this test";

#[test]
fn web_ui_shows_cluster_health_and_escapes_names() {
    let mut both = SideBySide::start("page", Versions::LATEST, &[], &["CREATE DATABASE d"]);
    let file = both.scratch.directory("account").join("password");
    fs::write(&file, PASSWORD).expect("written");
    let file = file.display().to_string();
    let add = ["user", "add", NAME, "--password-file", &file];
    let (text, done) = both.cluster.nodes[0].command(&add, None);
    assert!(done, "{text}");
    let account = [format!("--user={NAME}"), format!("--password={PASSWORD}")];
    let to = format!(
        "--result-file={}/",
        both.scratch.directory("read").display()
    );
    let mut arguments: Vec<&str> = account.iter().map(String::as_str).collect();
    arguments.extend([
        "--read-from-remote-server",
        "--stop-never",
        "--raw",
        &to,
        "binlog.000001",
    ]);
    let mut reader = command(both.node(), "mysqlbinlog", &arguments)
        .stderr(Stdio::null())
        .spawn()
        .expect("mysqlbinlog");
    wait::until("it reads", seconds(20), || {
        let status = both.cluster.nodes[0].status()?;
        (status["replicas"].as_array()?.len() == 1).then_some(())
    });

    let page = |behind| {
        let profile = both.scratch.directory("browser");
        browser::page(&profile, both.cluster.nodes[0].admin(), behind)
    };
    let well = page("#2026-01-01%2010:00");
    both.source.kill();
    wait::until("it is told of", seconds(20), || {
        let status = both.cluster.nodes[0].status()?;
        (!status["findings"].as_array()?.is_empty()).then_some(())
    });
    let ill = page("");
    reader.kill().expect("it runs");
    reader.wait().expect("it ended");
    for part in [
        "Look now",
        "Cannot replicate from the source",
        "<code>kingbus source set</code>",
    ] {
        assert!(ill.contains(part), "no {part} in\n{ill}");
    }
    for part in [
        "All is well",
        "node 1",
        "1 reader",
        "is at binlog.000001:",
        "Nothing that was committed earlier",
        "&lt;b&gt;x&lt;/b&gt;@127.0.0.1",
    ] {
        assert!(well.contains(part), "no {part} in\n{well}");
    }
    assert!(
        !well.contains(NAME),
        "markup of another's making in\n{well}"
    );
}
