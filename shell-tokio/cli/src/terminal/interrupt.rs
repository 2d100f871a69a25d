//! Tells the user what continues when a command is interrupted.

use std::sync::Once;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use anyhow::{Result, bail};
use tokio::signal::unix::{SignalKind, signal};
use tokio::sync::Notify;

use super::output::note;

/// The exit code of a process that SIGINT has ended.
const INTERRUPTED: i32 = 130;

const CLEANUP_TIMEOUT: Duration = Duration::from_secs(10);

static STOP: Notify = Notify::const_new();
static IS_STOPPED: AtomicBool = AtomicBool::new(false);

/// Makes Ctrl-C print `text` before it ends the process. Only the first call counts.
pub(crate) fn say_on_interrupt(text: impl Into<String>) {
    static INSTALLED: Once = Once::new();
    let text = text.into();
    INSTALLED.call_once(|| {
        std::thread::spawn(move || {
            let runtime = crate::runtime::new();
            let interrupted = async { signal(SignalKind::interrupt()).ok()?.recv().await };
            if runtime.is_ok_and(|runtime| runtime.block_on(interrupted).is_some()) {
                note(&format!("\n{text}"));
                std::process::exit(INTERRUPTED);
            }
        });
    });
}

/// Makes SIGINT and SIGTERM end [`unless_stopped`], so that the command can clean up. They end the process
/// after a short time in any case, and then print `text`.
pub(crate) fn stop_on_signal(text: &'static str) {
    std::thread::spawn(move || {
        let signalled = async {
            let mut interrupt = signal(SignalKind::interrupt()).ok()?;
            let mut terminate = signal(SignalKind::terminate()).ok()?;
            tokio::select! {
                received = interrupt.recv() => received,
                received = terminate.recv() => received,
            }
        };
        if crate::runtime::new().is_ok_and(|runtime| runtime.block_on(signalled).is_some()) {
            stop(text, INTERRUPTED);
        }
    });
}

/// Stops the command after this time, as a signal would.
pub(crate) fn stop_after(limit: Duration, text: &'static str) {
    std::thread::spawn(move || {
        std::thread::sleep(limit);
        stop(text, 1);
    });
}

fn stop(text: &str, exit_code: i32) {
    IS_STOPPED.store(true, Ordering::Relaxed);
    STOP.notify_one();
    std::thread::sleep(CLEANUP_TIMEOUT);
    note(&format!("\n{text}"));
    std::process::exit(exit_code);
}

/// Whether the command should clean up and end. See [`stop_on_signal`].
pub(crate) fn is_stopped() -> bool {
    IS_STOPPED.load(Ordering::Relaxed)
}

/// Runs `work` unless a signal stops it. See [`stop_on_signal`].
pub(crate) async fn unless_stopped<T>(work: impl Future<Output = Result<T>>) -> Result<T> {
    tokio::select! {
        biased;
        () = STOP.notified() => bail!("Interrupted."),
        result = work => result,
    }
}
