//! Reads the files and secrets that command-line options name.

use std::path::{Path, PathBuf};

use anyhow::{Context as _, Result, anyhow};
use kingbus_platform::config::user_input;
use kingbus_platform::secret::Secret;

use super::terminal::tty::{Terminal, handle_interrupt};
use super::terminal::warning::{Warning, warn};

/// Reads a secret from a file or an environment variable.
pub(crate) fn secret(file: Option<&PathBuf>, option: &str, name: &str) -> Result<Option<Secret>> {
    let variable = |name| std::env::var(name).ok();
    let text = match file {
        None => variable(name),
        Some(file) => Some(text_of(file, option)?),
    };
    let secret = text.map(|text| Secret::new(user_input::secret(&text)));
    if secret
        .as_ref()
        .is_some_and(|secret| secret.reveal().trim() != secret.reveal())
    {
        let origin = if file.is_some() { option } else { name };
        warn(Warning::Advice(format!(
            "{origin} has leading or trailing whitespace, which is treated as part of the value."
        )));
    }
    Ok(secret)
}

/// Finds an account's password: in the file of an option, in the first of these variables that is set, in
/// the local configuration, or at a prompt. Returns `None` if that leaves none.
pub(crate) fn find_password(
    account: &str,
    (file, option): (Option<&PathBuf>, &str),
    variables: &[&str],
    configured: Option<Secret>,
) -> Result<Option<Secret>> {
    for variable in variables {
        if let Some(password) = secret(file, option, variable)? {
            return Ok(Some(password));
        }
    }
    match configured {
        Some(password) => Ok(Some(password)),
        None => prompt(&format!("Password of {account}")),
    }
}

/// Reads the file named by a command-line option.
pub(crate) fn text_of(file: &Path, option: &str) -> Result<String> {
    let file = user_input::path(file, std::env::var("HOME").ok());
    let file = file.map_err(|text| anyhow!("{option} {text}"))?;
    user_input::read(&file).with_context(|| format!("{option} {}", file.display()))
}

pub(crate) fn optional_text(file: &Option<PathBuf>, option: &str) -> Result<Option<String>> {
    file.as_ref().map(|file| text_of(file, option)).transpose()
}

/// Asks for a password. Returns `None` without a terminal.
pub(crate) fn prompt(question: &str) -> Result<Option<Secret>> {
    let Some(terminal) = Terminal::open() else {
        return Ok(None);
    };
    handle_interrupt(Some(&terminal));
    terminal.ask_hidden(question).map(Some)
}
