//! Checks which packages and features cargo's selections include.

use std::collections::BTreeSet;
use std::process::Command;

use kingbus_harness::{report, tree};

/// Returns a line with the name, version and features of each crate that these arguments select.
fn crates(arguments: &[&str]) -> BTreeSet<String> {
    let output = Command::new(env!("CARGO"))
        .args(["tree", "--frozen", "--prefix=none", "--format={p} {f}"])
        .args(arguments)
        .current_dir(tree::root())
        .output()
        .expect("cargo runs");
    assert!(output.status.success(), "{output:?}");
    String::from_utf8_lossy(&output.stdout)
        .lines()
        .filter(|line| !line.is_empty())
        .map(|line| line.trim_end_matches(" (*)").to_owned())
        .collect()
}

fn names(arguments: &[&str]) -> BTreeSet<String> {
    let name = |line: &String| line.split(' ').next().map(str::to_owned);
    crates(arguments).iter().filter_map(name).collect()
}

/// Plain `cargo test` does not download the crates of the packages that it leaves out. `ci/test` does.
fn is_workspace_fetched() -> bool {
    let output = Command::new(env!("CARGO"))
        .args(["tree", "--frozen", "--workspace"])
        .current_dir(tree::root())
        .output()
        .expect("cargo runs");
    let is_missing = String::from_utf8_lossy(&output.stderr).contains("failed to download");
    if is_missing {
        report::skipped("run `cargo fetch` first");
    }
    !is_missing
}

/// A feature that `tests/features` lacks makes a single test compile its dependencies again.
#[test]
fn one_package_has_the_features_of_the_workspace() {
    if !is_workspace_fetched() {
        return;
    }
    let missing = &crates(&["--workspace"]) - &crates(&["--package=kingbus-features"]);
    let third_party = missing
        .into_iter()
        .filter(|line| !line.starts_with("kingbus"));
    tree::none(
        "missing from tests/features/Cargo.toml",
        third_party.collect(),
    );
}

#[test]
fn cargo_test_leaves_out_only_the_packages_that_it_cannot_test() {
    if !is_workspace_fetched() {
        return;
    }
    let left_out = &names(&["--workspace", "--depth=0"]) - &names(&["--depth=0"]);
    let expected = ["bench", "demo", "e2e", "features", "fidelity", "sim-shell"];
    assert_eq!(
        left_out,
        expected.map(|name| format!("kingbus-{name}")).into()
    );
}

#[test]
fn cargo_build_enables_no_feature_for_tests() {
    let is_for_tests = |line: &String| {
        let features = line.rsplit(' ').next().unwrap_or_default();
        let mut features = features.split(',');
        line.starts_with("kingbus")
            && features.any(|name| ["injected-bugs", "schema", "simulated"].contains(&name))
    };
    let enabled = crates(&["--edges=normal"]).into_iter().filter(is_for_tests);
    tree::none("enabled in the binary", enabled.collect());
}

#[test]
fn only_the_demo_leaves_out_the_c_libraries() {
    let libraries = ["librocksdb-sys", "rdkafka-sys", "tikv-jemalloc-sys"];
    let included = |arguments: &[&str]| {
        let names = names(&[&["--edges=normal"], arguments].concat());
        libraries.map(|library| names.contains(library))
    };
    assert_eq!(included(&["--package=kingbus"]), [true; 3]);
    assert_eq!(
        included(&["--package=kingbus", "--no-default-features"]),
        [false, true, true]
    );
    assert_eq!(included(&["--package=kingbus-demo"]), [false; 3]);
}
