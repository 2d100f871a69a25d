//! Renders pages in a real headless browser.

use std::path::Path;
use std::process::{Command, Stdio};

use serde_json::{Value, json};

use crate::{binaries, tools, tree, wait};

/// The exit code of `tests/web/browser.cjs` after a timeout.
const TIMED_OUT: i32 = 75;

/// Plays a scenario of `tests/web/scenarios.cjs` on the web UI at `port`, and panics if it fails.
pub fn play(scenario: &str, port: u16, facts: &Value) {
    let mut facts = facts.clone();
    (facts["port"], facts["browser"]) = (json!(port), json!(binaries::browser()));
    facts["timeoutMs"] = json!(wait::timeout().as_millis());
    let status = Command::new("node")
        .arg(tree::root().join("tests/web/browser.cjs"))
        .args([scenario, &facts.to_string()])
        .env("NODE_PATH", tools::require("node").join("web/node_modules"))
        .status()
        .expect("Node.js runs");
    if status.code() == Some(TIMED_OUT) {
        wait::timed_out(&format!("a step of the scenario {scenario}"));
    }
    assert!(status.success(), "the scenario {scenario} failed");
}

/// Returns the DOM of a local page after a few seconds. `profile` must be an empty directory.
pub fn page(profile: &Path, port: u16, behind: &str) -> String {
    let mut browser = Command::new(binaries::browser());
    browser.args([
        "--headless",
        "--disable-gpu",
        "--disable-quic",
        "--no-first-run",
        "--disable-background-networking",
        "--disable-component-update",
        "--disable-sync",
        "--virtual-time-budget=10000",
        "--dump-dom",
    ]);
    if rustix::process::geteuid().is_root() {
        browser.arg("--no-sandbox");
    }
    let output = browser
        .arg(format!("--user-data-dir={}", profile.display()))
        .arg(format!("http://127.0.0.1:{port}/{behind}"))
        .stderr(Stdio::null())
        .output()
        .expect("the browser runs");
    String::from_utf8_lossy(&output.stdout).into_owned()
}
