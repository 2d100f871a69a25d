//! Tests how the gate treats failures: `ci/lib/sections`, `ci/lib/nextest` and the harness's reports.

use std::path::Path;
use std::process::Command;
use std::sync::atomic::Ordering;
use std::{env, fs, thread};

use kingbus_harness::kingbus::Cluster;
use kingbus_harness::scratch::Scratch;
use kingbus_harness::{report, tools, tree, wait};

/// Stands in for cargo-nextest. It runs `$SELF_TEST` once for each name in `$NAMES`, or for the name
/// in a filter `test(=NAME)`, and writes nextest's JUnit report.
const NEXTEST: &str = r#"
nextest_tool() { :; }
rocksdb_for_tests() { :; }
system_tools() { :; }
build_binary() { :; }
junit_file() { echo "$work/junit.xml"; }
cargo() {
  local name names=$NAMES status=0
  [[ ! $* =~ test\(=([a-z_]+)\) ]] || names=${BASH_REMATCH[1]}
  for name in $names; do
    echo "<testcase name=\"$name\" classname=\"kingbus-e2e::e2e\">" >>"$(junit_file)"
    if NEXTEST_TEST_NAME=$name "$SELF" --exact "$SELF_TEST"; then
      [ ! -e "$(reported directory "$KINGBUS_REPORTS/$name" | sed -n 1p)" ] || echo "$name left its directory"
      continue
    fi
    echo '<failure type="test failure with exit code 101"/>' >>"$(junit_file)"
    status=100
  done
  return $status
}
"#;

/// Runs a script that calls `section`. Returns its log and whether it succeeded.
fn run(scratch: &Scratch, script: &str, variables: &[(&str, &str)]) -> (String, bool) {
    let logs = scratch.directory("logs");
    let script = format!(
        "set -euo pipefail; . ci/lib/sections; . ci/lib/nextest; . ci/lib/once; {NEXTEST}\n\
         sections() {{ {script}; }}; run_logged \"$1\" 'All passed' sections"
    );
    let output = Command::new("bash")
        .args(["-c", &script, "test"])
        .arg(&logs)
        .current_dir(tree::root())
        .env("KINGBUS_COMMIT", "0123456789ab+")
        .env("SELF", env::current_exe().expect("this executable"))
        .env_remove("KEEP")
        .envs(variables.iter().copied())
        .output()
        .expect("bash runs");
    let text = String::from_utf8_lossy(&output.stdout).into_owned();
    let path = text.lines().find_map(|line| line.strip_prefix("Log: "));
    let path = path.expect(&text);
    assert!(path.starts_with(&format!("{}/0123456789ab+-", logs.display())));
    assert_eq!(fs::read_to_string(path).expect("the log"), text);
    (text, output.status.success())
}

#[test]
fn failed_section_hides_only_those_that_need_it() {
    let (log, succeeded) = run(
        &Scratch::new("gate-sections"),
        "section_a() { false; echo continued; }; section_b() { :; }; section_c() { :; }
         section a; section b; section_after a c",
        &[],
    );
    assert!(!succeeded && log.ends_with("\nFAILED\n"), "{log}");
    assert!(log.contains("\n  section a\n      ci/test a\n"), "{log}");
    assert!(log.contains("=== b") && !log.contains("continued"), "{log}");
    assert!(log.contains("not run, because a failed"), "{log}");
}

#[test]
fn gate_has_one_summary_and_fails_if_a_script_skips_a_test() {
    let scratch = Scratch::new("gate-nested");
    let inner = "set -euo pipefail; . ci/lib/sections; section_a() { skipped t 'no server'; }
                 run_logged /nonexistent 'Only a passed' section a";
    let script = r#"run_script bash -c "$INNER""#;
    let (log, succeeded) = run(&scratch, script, &[("INNER", inner)]);
    assert!(succeeded && !log.contains("Only a passed"), "{log}");
    assert!(log.contains("Skipped:\n  no server\n      t\n"), "{log}");

    for script in [&format!("without_skips {script}"), "run_script false"] {
        let (log, succeeded) = run(&scratch, script, &[("INNER", inner)]);
        assert!(!succeeded && log.ends_with("\nFAILED\n"), "{log}");
    }

    let dropped = "without_skips skipped t 'Debian no longer has mysql-9.7, but 10.1'";
    let (log, succeeded) = run(&scratch, dropped, &[]);
    assert!(succeeded && log.contains("Skipped:"), "{log}");
}

#[test]
fn test_is_traced_to_its_package() {
    let script = r#"section_a() {
        for file in $(files_with_tests gate::test_is_traced_to core tests); do package_of "$file"; done
    }; section a"#;
    let (log, _) = run(&Scratch::new("gate-packages"), script, &[]);
    assert!(log.contains("=== a\nkingbus-tidy\n\n"), "{log}");
}

#[test]
fn result_is_reused_only_if_it_passed_with_the_same_inputs() {
    let scratch = Scratch::new("gate-once");
    let script = r#"cache=$CACHE; input=$cache/input
        check() { echo "ran $1"; passed=1; grep -q good "$input"; }
        section_a() { once "$input" -- check "$1"; }
        echo bad >"$input"; section a 1; section a 1
        echo good >"$input"; section a 2; section a 2; section a 3
        echo also good >"$input"; section a 3; KINGBUS_REUSE=0 section a 3"#;
    let cache = scratch.directory("cache");
    let variables = [
        ("CACHE", cache.to_str().expect("UTF-8")),
        ("KINGBUS_REUSE", "1"),
    ];
    let (log, _) = run(&scratch, script, &variables);
    let runs: Vec<_> = log
        .lines()
        .filter_map(|it| it.strip_prefix("ran "))
        .collect();
    assert_eq!(runs, ["1", "1", "2", "3", "3", "3"], "{log}");
}

#[test]
fn only_recent_logs_are_kept() {
    let scratch = Scratch::new("gate-logs");
    let logs = scratch.directory("logs");
    for number in 0..40 {
        fs::write(logs.join(format!("old-{number}.log")), "").expect("written");
    }
    let (log, succeeded) = run(&scratch, "section_a() { :; }; section a", &[]);
    assert!(succeeded && log.ends_with("\nAll passed\n"), "{log}");
    assert_eq!(logs.read_dir().expect("a directory").count(), 30);
}

#[test]
fn only_timeouts_are_retried_and_only_once() {
    if let Some(attempts) = env::var_os("GATE_ATTEMPTS") {
        let name = env::var("NEXTEST_TEST_NAME").expect("the script sets it");
        return play(&name, Path::new(&attempts));
    }
    let scratch = Scratch::new("gate-retries");
    let attempts = scratch.directory("attempts");
    // A new machine without micromamba.
    let functions = "command() { [ \"$2\" != micromamba ] && builtin command \"$@\"; }";
    fs::write(scratch.path().join("functions"), functions).expect("written");
    let path = |name| scratch.path().join(name).display().to_string();
    let variables = [
        ("BASH_ENV", &*path("functions")),
        ("XDG_CACHE_HOME", &*path("cache")),
        (
            "NAMES",
            "passes skips lacks_a_server flaky hangs corrupts corrupts_and_hangs corrupts_and_passes \
             crashes_and_hangs aborts_and_hangs",
        ),
        ("SELF_TEST", "gate::only_timeouts_are_retried_and_only_once"),
        ("GATE_ATTEMPTS", attempts.to_str().expect("UTF-8")),
    ];
    let script = "section_e2e() { run_end_to_end 'all()' ROUNDS=3; }; section e2e";
    let (log, succeeded) = run(&scratch, script, &variables);
    assert!(!succeeded && !log.contains("left its directory"), "{log}");
    for (name, count) in [
        ("flaky", 2),
        ("hangs", 2),
        ("corrupts", 1),
        ("corrupts_and_hangs", 1),
        ("corrupts_and_passes", 1),
        ("crashes_and_hangs", 1),
        ("aborts_and_hangs", 1),
    ] {
        let marks = fs::read(attempts.join(name)).expect("it has run");
        assert_eq!(marks.len(), count, "{name}: {log}");
        let repeat = format!("\n  {name}\n      ROUNDS=3 ci/test e2e {name}\n");
        assert_eq!(log.contains(&repeat), name != "flaky", "{log}");
    }
    for part in [
        "Skipped:\n  MySQL comes from conda-forge, which needs micromamba.",
        "\n      lacks_a_server\n  not here\n      skips\n",
        "Flaky:\n  flaky (ROUNDS=3): waited 0ns for this: nothing\n",
        "tests: 2 passed, 6 failed, 2 skipped\n",
    ] {
        assert!(log.contains(part), "no `{part}` in {log}");
    }
    let kept = log
        .lines()
        .find_map(|line| line.strip_prefix("Logs of the nodes and servers: "));
    let kept = Path::new(kept.expect(&log)).join("corrupts").read_dir();
    let kept = kept
        .expect("its logs are kept")
        .flatten()
        .next()
        .expect("one directory");
    assert!(kept.path().join("node1/log").exists());
    assert!(!env::temp_dir().join(kept.file_name()).exists());
}

/// Behaves like the end-to-end test of this name, and counts the attempt.
fn play(name: &str, attempts: &Path) {
    let earlier = fs::read_to_string(attempts.join(name)).unwrap_or_default();
    fs::write(attempts.join(name), format!("{earlier}.")).expect("written");
    wait::TIMEOUT_S.store(0, Ordering::Relaxed);
    let scratch = Scratch::new(name);
    let mut cluster = Cluster::prepare(&scratch, 1, false);
    let log = |text| fs::write(scratch.path().join("node1/log"), text).expect("written");
    log("started\n");
    let panic_in_a_thread = || drop(thread::spawn(|| panic!("different data")).join());
    match name {
        "passes" => return,
        "skips" => return report::skipped("not here"),
        "lacks_a_server" => drop(tools::require("mysql-8.4")),
        "flaky" if !earlier.is_empty() => return,
        "corrupts" => panic!("different data"),
        "corrupts_and_hangs" => panic_in_a_thread(),
        "corrupts_and_passes" => return panic_in_a_thread(),
        "aborts_and_hangs" => {
            let node = &mut cluster.nodes[0];
            node.wrap(&["sh", "-c", "ulimit -c 0; kill -ABRT $$"]);
            node.start();
            while node.is_running() {
                thread::yield_now();
            }
        }
        "crashes_and_hangs" => log("thread 'node' panicked at lib.rs\n"),
        _ => {}
    }
    wait::until("nothing", || None)
}
