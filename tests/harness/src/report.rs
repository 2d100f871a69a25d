//! Tells the scripts in `ci/` what a test's exit code cannot: whether it may be retried, whether it was
//! skipped, and where its logs are.
//!
//! Each test appends lines to its own file in `$KINGBUS_REPORTS`, and `ci/lib/nextest` reads them:
//!
//! | line | meaning |
//! |---|---|
//! | `directory PATH` | a temporary directory, which is left in place if the test fails |
//! | `transient REASON` | a timeout, or a lost race for a port |
//! | `failure REASON` | any other panic, or a failed safety check. The test is never retried |
//! | `skipped REASON` | the test cannot run on this machine |

use std::cell::Cell;
use std::fs::{self, OpenOptions};
use std::io::Write;
use std::path::{Path, PathBuf};
use std::sync::Once;
use std::{env, panic, process};

thread_local! {
    /// Whether this thread's next panic comes from [`transient`].
    static IS_TRANSIENT: Cell<bool> = const { Cell::new(false) };
}

/// Fails the test for a reason that a busy machine can cause.
#[track_caller]
pub fn transient(reason: &str) -> ! {
    append(&format!("transient {reason}"));
    IS_TRANSIENT.set(true);
    panic!("{reason}");
}

/// Fails the test for a command's unexpected result. A busy machine can starve the leader until it is
/// replaced, and the request then times out.
#[track_caller]
pub(crate) fn command_failed(text: &str) -> ! {
    if text.contains("timed out waiting for a quorum") {
        transient(text);
    }
    panic!("{text}");
}

/// Rules out a retry. Use it for a violation that is found while the test is already panicking.
pub fn failure(reason: &str) {
    eprintln!("--- {reason}");
    append(&format!("failure {reason}"));
}

/// Records that the test cannot run on this machine. The caller then returns.
pub fn skipped(reason: &str) {
    eprintln!("skipped: {reason}");
    append(&format!("skipped {reason}"));
}

/// Ends the test as skipped. The test fails instead if no script would list it.
pub(crate) fn skip_rest(reason: &str) -> ! {
    assert!(is_collected(), "{reason}");
    skipped(reason);
    // Its servers die with it, and the script removes whatever they write until then.
    remove_directories();
    process::exit(0);
}

/// Nodes preallocate their segments, so the directories of many skipped tests would fill the disk.
fn remove_directories() {
    let report = file().and_then(|path| fs::read_to_string(path).ok());
    for line in report.unwrap_or_default().lines() {
        if let Some(directory) = line.strip_prefix("directory ") {
            let _ = fs::remove_dir_all(directory);
        }
    }
}

/// Records a temporary directory, and from then on every panic of any thread.
pub(crate) fn directory(path: &Path) {
    static HOOK: Once = Once::new();
    HOOK.call_once(|| {
        let previous = panic::take_hook();
        panic::set_hook(Box::new(move |info| {
            if !IS_TRANSIENT.take() {
                append(&format!("failure {info}"));
            }
            previous(info);
        }));
    });
    append(&format!("directory {}", path.display()));
}

/// Whether a script collects the logs of failed tests, and removes their directories afterwards.
pub(crate) fn is_collected() -> bool {
    file().is_some()
}

fn file() -> Option<PathBuf> {
    let directory = env::var_os("KINGBUS_REPORTS")?;
    Some(Path::new(&directory).join(env::var_os("NEXTEST_TEST_NAME")?))
}

fn append(line: &str) {
    let Some(path) = file() else { return };
    let line = line.replace('\n', " ") + "\n";
    let file = OpenOptions::new().create(true).append(true).open(&path);
    // This also runs in the panic hook, where another panic would abort the process.
    if let Err(error) = file.and_then(|mut file| file.write_all(line.as_bytes())) {
        eprintln!("cannot write {}: {error}", path.display());
    }
}
