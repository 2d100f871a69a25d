//! Prompts for settings that no flag provides. Without a terminal, the default applies or an error
//! names the flag.

use anyhow::{Context as _, Result, anyhow};
use kingbus_platform::secret::Secret;

use crate::terminal::tty::Terminal;

/// The source of answers: a terminal, if there is one.
#[derive(Debug)]
pub(crate) struct Questions(pub Option<Terminal>);

impl Questions {
    /// Returns the value of `flag`, the answer to `question`, or the default.
    pub(crate) fn text<T>(
        &self,
        given: Option<String>,
        flag: &str,
        question: &str,
        default: Option<&str>,
        parse: impl Fn(&str) -> Result<T>,
    ) -> Result<T> {
        match (given, &self.0, default) {
            (Some(given), ..) => parse(given.trim()).with_context(|| flag.to_owned()),
            (None, Some(terminal), _) => terminal.ask(question, default, parse),
            (None, None, Some(default)) => parse(default),
            (None, None, None) => Err(missing(flag)),
        }
    }

    /// Returns the given password or prompts for one.
    pub(crate) fn password(
        &self,
        given: Option<Secret>,
        flag: &str,
        question: &str,
    ) -> Result<Secret> {
        match (given, &self.0) {
            (Some(given), _) => Ok(given),
            (None, Some(terminal)) => terminal.ask_hidden(question),
            (None, None) => Err(missing(flag)),
        }
    }
}

fn missing(flag: &str) -> anyhow::Error {
    anyhow!("{flag} is required when there is no terminal to prompt on")
}
