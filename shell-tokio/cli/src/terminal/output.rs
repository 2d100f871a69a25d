//! Writes command output, as text or, with `--json`, as one JSON document.

use std::io::{ErrorKind, Write};
use std::sync::OnceLock;
use std::sync::atomic::{AtomicBool, Ordering};

use anyhow::{Context as _, Result, anyhow, bail};
use kingbus_api::streams::with_stream_option;
use serde_json::{Value, json};

/// Whether `--json` was given.
static JSON: AtomicBool = AtomicBool::new(false);

/// Whether standard output has been written to, or is reserved for data.
static CLAIMED: AtomicBool = AtomicBool::new(false);

/// The stream that the command acts on, if it names one.
pub(crate) static STREAM: OnceLock<String> = OnceLock::new();

/// Adds that stream to the commands that a text suggests.
pub(crate) fn in_own_stream(text: &str) -> String {
    STREAM
        .get()
        .map_or_else(|| text.to_owned(), |name| with_stream_option(text, name))
}

pub(crate) fn set_json(json: bool) {
    JSON.store(json, Ordering::Relaxed);
}

pub(crate) fn is_json() -> bool {
    JSON.load(Ordering::Relaxed)
}

/// Keeps an error's document out of standard output.
pub(crate) fn claim() {
    CLAIMED.store(true, Ordering::Relaxed);
}

pub(crate) fn is_claimed() -> bool {
    CLAIMED.load(Ordering::Relaxed)
}

pub(crate) fn pretty(value: &Value) -> String {
    format!("{value:#}\n")
}

/// Prints the result of a command: `text`, or with `--json` the object `fields` with `text` as its
/// `message`.
pub(crate) fn done(text: &str, mut fields: Value) -> Result<()> {
    let text = in_own_stream(text.trim_end());
    if !is_json() {
        return show(&format!("{text}\n"));
    }
    fields["message"] = text.into();
    show(&pretty(&fields))
}

/// The error of a command that has made its change, but has not done its whole job.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
pub(crate) struct Incomplete(pub(crate) String);

impl Incomplete {
    pub(crate) const EXIT_CODE: u8 = 3;
}

/// Like [`done`], for a result without fields.
pub(crate) fn message(text: &str) -> Result<()> {
    done(text, json!({}))
}

/// Prints the result of a command that has no final line of text.
pub(crate) fn json_only(value: &Value) -> Result<()> {
    match is_json() {
        true => show(&pretty(value)),
        false => Ok(()),
    }
}

/// Prints the result of a verification, and fails if it found problems.
pub(crate) fn verified(success: &str, problems: &[String]) -> Result<()> {
    let fields = json!({ "problems": problems });
    if problems.is_empty() {
        return done(success, fields);
    }
    if is_json() {
        done("Verification failed.", fields)?;
    }
    bail!(problems.join("\n"))
}

/// Prints a note to standard error.
pub(crate) fn note(text: &str) {
    // Ignore a closed standard error.
    let _ = writeln!(std::io::stderr(), "{text}");
}

/// Prints text that precedes the result. With `--json` it goes to standard error.
pub(crate) fn detail(text: &str) -> Result<()> {
    if !is_json() {
        return say(text);
    }
    // Ignore a closed standard error.
    let _ = std::io::stderr().write_all(text.as_bytes());
    Ok(())
}

pub(crate) fn say(text: &str) -> Result<()> {
    claim();
    let said = std::io::stdout().write_all(text.as_bytes());
    said.context("cannot write to standard output")
}

/// Prints a report of which the reader may want only a part, as `head` and `grep -q` do.
pub(crate) fn show(text: &str) -> Result<()> {
    claim();
    match std::io::stdout().write_all(text.as_bytes()) {
        Err(error) if error.kind() != ErrorKind::BrokenPipe => {
            Err(anyhow!("cannot write to standard output: {error}"))
        }
        Ok(()) | Err(_) => Ok(()),
    }
}
