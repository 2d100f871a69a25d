//! Tests `ci/lib/checkout`, with which checkouts share a build directory.

use std::fs;
use std::path::Path;
use std::process::Command;

use kingbus_harness::scratch::Scratch;
use kingbus_harness::tree;

const MANIFEST: &str = "[package]\nname = 'probe'\nedition = '2024'\n[workspace]\n";
const PRINTS_1: &str = r#"fn main() { print!("1") }"#;
const PRINTS_2: &str = r#"fn main() { print!("2") }"#;
const PRINTS_PATH: &str = r#"fn main() { print!("{}", env!("CARGO_MANIFEST_DIR")) }"#;

#[test]
fn checkout_reuses_a_build_only_if_it_would_be_the_same() {
    let scratch = Scratch::new("checkout");
    let target = scratch.directory("target");
    // All files are older than the first build, so cargo alone would never compile again.
    let [first, same, changed, with_path, other_path] = [
        ("first", PRINTS_1),
        ("same", PRINTS_1),
        ("changed", PRINTS_2),
        ("with-path", PRINTS_PATH),
        ("other-path", PRINTS_PATH),
    ]
    .map(|(name, source)| {
        let checkout = scratch.directory(name);
        fs::create_dir(checkout.join("src")).expect("a directory");
        fs::write(checkout.join("Cargo.toml"), MANIFEST).expect("written");
        fs::write(checkout.join("src/main.rs"), source).expect("written");
        checkout
    });

    assert_eq!(run(&first, &target), ("1".to_owned(), true));
    assert_eq!(run(&same, &target), ("1".to_owned(), false));
    assert_eq!(run(&changed, &target), ("2".to_owned(), true));
    run(&with_path, &target);
    assert!(run(&other_path, &target).0.ends_with("other-path"));
}

/// Returns what the checkout's program prints, and whether it was compiled.
fn run(checkout: &Path, target: &Path) -> (String, bool) {
    let output = Command::new("bash")
        .args(["-c", r#""$0" "$CARGO_TARGET_DIR" && "$1" run --offline"#])
        .arg(tree::root().join("ci/lib/checkout"))
        .arg(env!("CARGO"))
        .current_dir(checkout)
        .env("CARGO_TARGET_DIR", target)
        .env("CARGO_TERM_QUIET", "false")
        .output()
        .expect("bash runs");
    assert!(output.status.success(), "{output:?}");
    let is_compiled = String::from_utf8_lossy(&output.stderr).contains("Compiling");
    (
        String::from_utf8_lossy(&output.stdout).into_owned(),
        is_compiled,
    )
}
