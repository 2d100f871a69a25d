//! Prints to standard output. A closed pipe, as with `head`, stops the output but not the run.

use std::fmt::Display;
use std::io::{Write, stdout};

/// Prints a line.
pub fn say(line: impl Display) {
    put(format_args!("{line}\n"));
}

/// Prints text without appending a newline.
pub fn put(text: impl Display) {
    // Ignore a closed pipe, so that the run still produces its exit code.
    let _ = write!(stdout().lock(), "{text}");
}
