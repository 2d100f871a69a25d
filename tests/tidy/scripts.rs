//! Tests how the scripts in `ci/` treat a newcomer's input.

use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::process::Command;

use kingbus_harness::scratch::Scratch;
use kingbus_harness::tree;

#[test]
fn help_prints_the_first_comment_and_starts_nothing() {
    let scratch = Scratch::new("scripts-help");
    let directory = tree::root().join("ci");
    for entry in fs::read_dir(&directory).expect("a directory") {
        let name = entry.expect("an entry").file_name();
        if name == "lib" || name == "README.md" {
            continue;
        }
        let output = Command::new("timeout")
            .args(["60", "bash"])
            .args([name.as_os_str(), "--help".as_ref()])
            .current_dir(&directory)
            .env("XDG_CACHE_HOME", scratch.path())
            .output()
            .expect("bash runs");
        let text = String::from_utf8([output.stdout, output.stderr].concat()).expect("text");
        let script = fs::read_to_string(directory.join(&name)).expect("a script");
        let comment = script.lines().nth(1).expect("a second line");
        assert!(text.starts_with(&comment[2..]), "{name:?}: {text}");
    }
}

#[test]
fn own_mysqld_is_checked_before_the_build() {
    let scratch = Scratch::new("scripts-mysqld");
    let install = |name: &str, version: &str| {
        let path = scratch.path().join(name);
        fs::write(&path, format!("#!/bin/sh\necho '{name}  Ver {version}'")).expect("written");
        fs::set_permissions(path, fs::Permissions::from_mode(0o755)).expect("executable");
    };
    let errors = || {
        let output = Command::new("bash")
            .args(["-euc", ". ci/lib/tools; PATH=/nonexistent mysql_server"])
            .current_dir(tree::root())
            .env("XDG_CACHE_HOME", scratch.path())
            .env("KINGBUS_MYSQLD", scratch.path().join("mysqld"))
            .output()
            .expect("bash runs");
        assert_eq!(output.status.success(), output.stderr.is_empty());
        String::from_utf8(output.stderr).expect("text")
    };
    assert!(errors().contains("not an executable file"));
    for version in ["8.0.33", "11.8.2-MariaDB"] {
        install("mysqld", version);
        assert!(errors().contains("not MySQL 8.4 or later"), "{version}");
    }
    install("mysqld", "8.4.2");
    assert!(errors().contains("mysqlbinlog"));
    install("mysqlbinlog", "8.4.2");
    assert_eq!(errors(), "");
}
