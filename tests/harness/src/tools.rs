//! Installs a server or a tool when a test first needs it.

use std::collections::BTreeSet;
use std::path::PathBuf;
use std::process::Command;
use std::sync::{Mutex, PoisonError};

use crate::{report, scratch, tree};

/// The exit code with which `ci/install` says that this machine cannot get something.
const UNAVAILABLE: i32 = 3;

/// Runs `ci/install NAME`, and returns the cache that it installs into. Skips the test if this machine
/// cannot get the tool.
pub fn require(name: &str) -> PathBuf {
    static INSTALLED: Mutex<BTreeSet<String>> = Mutex::new(BTreeSet::new());
    let mut installed = INSTALLED.lock().unwrap_or_else(PoisonError::into_inner);
    if !installed.contains(name) {
        install(name);
        installed.insert(name.to_owned());
    }
    scratch::cache()
}

fn install(name: &str) {
    let output = Command::new(tree::root().join("ci/install"))
        .arg(name)
        .output()
        .expect("ci/install runs");
    let errors = String::from_utf8_lossy(&output.stderr);
    if output.status.code() == Some(UNAVAILABLE) {
        report::skip_rest(errors.lines().last().unwrap_or(name));
    }
    assert!(output.status.success(), "cannot install {name}: {errors}");
}
