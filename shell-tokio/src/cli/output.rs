//! Writes command output to stdout.

use std::io::{ErrorKind, Write};

use serde_json::Value;

pub(super) fn pretty(value: &Value) -> String {
    format!("{value:#}\n")
}

pub(super) fn say(text: &str) -> Result<(), String> {
    let said = std::io::stdout().write_all(text.as_bytes());
    said.map_err(|error| format!("the output cannot be written: {error}"))
}

/// Prints a report of which the reader may want only a part, as `head` and `grep -q` do.
pub(super) fn show(text: &str) -> Result<(), String> {
    match std::io::stdout().write_all(text.as_bytes()) {
        Err(error) if error.kind() != ErrorKind::BrokenPipe => {
            Err(format!("the output cannot be written: {error}"))
        }
        Ok(()) | Err(_) => Ok(()),
    }
}
