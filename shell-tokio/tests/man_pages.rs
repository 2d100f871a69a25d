//! Tests the hidden command with which `ci/package` writes the man pages.

use std::fs;
use std::process::Command;

#[test]
fn each_visible_command_gets_a_man_page() {
    let directory = tempfile::tempdir().expect("a directory");
    let output = Command::new(env!("CARGO_BIN_EXE_kingbus"))
        .arg("man-pages")
        .arg(directory.path())
        .output()
        .expect("kingbus runs");
    assert!(output.status.success(), "{output:?}");
    let page = fs::read_to_string(directory.path().join("kingbus-source-set.1"));
    assert!(page.expect("a page").contains("host"));
    assert!(!directory.path().join("kingbus-man-pages.1").exists());
}
