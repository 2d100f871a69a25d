//! Tests the admin port's token and TLS, and how the CLI discovers both.

use std::fs;
use std::process::Command;

use kingbus_harness::kingbus::{Cluster, Node};
use kingbus_harness::scratch::Scratch;
use kingbus_harness::{binaries, http, wait};

/// Adds a line to the node's `[admin]` section.
fn set(node: &Node, line: &str) {
    let text = fs::read_to_string(node.config()).expect("a configuration");
    let text = text.replace("[admin]\n", &format!("[admin]\n{line}\n"));
    fs::write(node.config(), text).expect("a configuration");
}

/// Runs `kingbus status`, and returns its output and whether it succeeded.
fn status(node: &Node, arguments: &[&str]) -> (String, bool) {
    run(node, &[&["status"], arguments].concat())
}

fn run(node: &Node, arguments: &[&str]) -> (String, bool) {
    let mut command = Command::new(binaries::kingbus());
    command.args(arguments);
    for variable in ["KINGBUS_ADMIN", "KINGBUS_ADMIN_TOKEN", "KINGBUS_CONFIG"] {
        command.env_remove(variable);
    }
    let output = command.current_dir(node.data()).output();
    let output = output.expect("kingbus runs");
    let text = [output.stdout, output.stderr].concat();
    (
        String::from_utf8_lossy(&text).into_owned(),
        output.status.success(),
    )
}

/// Waits until the node has opened its log and reports its status.
fn wait_open(node: &Node) {
    let config = node.config().display().to_string();
    wait::until("a status", || {
        // The command runs in the data directory, which the node creates.
        (node.data().exists() && status(node, &["--config", &config]).1).then_some(())
    });
}

#[test]
fn node_makes_a_token_that_the_command_line_finds_on_the_same_machine() {
    let scratch = Scratch::new("operators-token");
    let mut cluster = Cluster::prepare(&scratch, 1, false);
    let token = cluster.nodes[0].data().join("admin.token");
    set(
        &cluster.nodes[0],
        &format!("token_file = \"{}\"", token.display()),
    );
    cluster.start_all();
    let node = &cluster.nodes[0];
    wait_open(node);
    assert!(token.exists());
    // The web UI's files need no token.
    for path in ["/ui/main.js", "/ui/style.css"] {
        let response = http::request(node.admin(), "GET", path, "").expect("a response");
        assert_eq!(response.code, 200, "{path}");
    }

    let (at, config) = (
        format!("127.0.0.1:{}", node.admin()),
        node.config().display().to_string(),
    );
    let (text, done) = status(node, &["--admin", &at]);
    assert!(!done && text.contains("requires a token"), "{text}");
    for arguments in [
        &["--config", &config][..],
        &["--config", &config, "--admin", &at],
        &["--token-file", &token.display().to_string(), "--admin", &at],
    ] {
        let (text, done) = status(node, arguments);
        assert!(done && !text.contains("no admin token"), "{text}");
    }
    let (text, done) = run(node, &["health", "--config", &config]);
    assert!(
        !done && text.contains("not serving replicas: no binlog is stored"),
        "{text}"
    );
    // The CLI finds the configuration in its working directory.
    fs::copy(node.config(), node.data().join("kingbus.toml")).expect("copied");
    let (text, done) = status(node, &[]);
    assert!(done, "{text}");
    // The configuration's credentials are not sent to a different port.
    let other = Scratch::new("operators-other");
    let other = Cluster::start(&other, 1);
    let at = format!("127.0.0.1:{}", other.nodes[0].admin());
    let (text, done) = status(node, &["--admin", &at]);
    assert!(done && text.contains("no admin token is set"), "{text}");
}

#[test]
fn admin_port_offers_tls_and_can_require_it() {
    let scratch = Scratch::new("operators-tls");
    let mut cluster = Cluster::start(&scratch, 1);
    let node = &cluster.nodes[0];
    let ca = node.data().join("ca.pem").display().to_string();
    let https = format!("https://127.0.0.1:{}", node.admin());
    let (text, done) = status(node, &["--admin", &https, "--ca", &ca]);
    assert!(done, "{text}");
    let curl = Command::new("curl")
        .args(["--silent", "--show-error", "--cacert", &ca])
        .arg(format!("{https}/status"))
        .output()
        .expect("curl");
    let told = String::from_utf8_lossy(&curl.stdout).into_owned();
    let errors = String::from_utf8_lossy(&curl.stderr);
    assert!(
        told.contains("\"admin_open\":\"no admin token"),
        "{told} {errors}"
    );

    cluster.nodes[0].stop();
    set(&cluster.nodes[0], "require_tls = true");
    cluster.nodes[0].start();
    let node = &cluster.nodes[0];
    wait_open(node);
    let refused = http::request(node.admin(), "GET", "/status", "").expect("an answer");
    assert_eq!(refused.code, 426, "{refused:?}");
    assert!(refused.body.contains("https://"), "{refused:?}");
    let page = http::request(node.admin(), "GET", "/", "").expect("an answer");
    assert_eq!(page.code, 307, "{page:?}");
    let config = node.config().display().to_string();
    for arguments in [&["--admin", &https][..], &["--config", &config]] {
        let (text, done) = status(node, arguments);
        assert!(done, "{text}");
    }
}
