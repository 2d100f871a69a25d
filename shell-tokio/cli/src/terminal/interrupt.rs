//! Tells the user what continues when a command is interrupted.

use std::sync::Once;

use tokio::signal::unix::{SignalKind, signal};

use super::output::note;

/// The exit code of a process that SIGINT has ended.
const INTERRUPTED: i32 = 130;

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
