//! Writes command output to stdout.

use std::io::Write;

use serde_json::Value;

pub(super) fn pretty(value: &Value) -> String {
    format!("{value:#}\n")
}

pub(super) fn say(text: &str) -> Result<(), String> {
    let said = std::io::stdout().write_all(text.as_bytes());
    said.map_err(|error| format!("the output cannot be written: {error}"))
}
