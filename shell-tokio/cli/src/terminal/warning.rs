//! Prints warnings, and keeps a command whose result is incomplete from exiting with 0.

use std::sync::atomic::{AtomicBool, Ordering};

use anyhow::{Result, bail};
pub(crate) use kingbus_api::warning::Warning;

use super::output::{Incomplete, in_own_stream, note};

static IS_INCOMPLETE: AtomicBool = AtomicBool::new(false);

/// Prints a warning to standard error.
pub(crate) fn warn(warning: Warning) {
    if !warning.is_result_right() {
        IS_INCOMPLETE.store(true, Ordering::Relaxed);
    }
    note(&in_own_stream(&warning.to_string()));
}

/// Fails if a warning has said that the result is incomplete.
pub(crate) fn check_complete() -> Result<()> {
    if IS_INCOMPLETE.load(Ordering::Relaxed) {
        let text = "The result is incomplete or uncertain. See the warnings above.";
        bail!(Incomplete(text.to_owned()));
    }
    Ok(())
}
