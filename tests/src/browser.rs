//! Renders pages in a real headless browser.

use std::path::Path;
use std::process::{Command, Stdio};

use crate::binaries;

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
