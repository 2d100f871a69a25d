//! Prompts the user on a terminal and handles Ctrl-C.

use std::io::{self, IsTerminal as _, Write as _};
use std::sync::Mutex;
use std::time::Duration;

use anyhow::{Context as _, Result, anyhow};
use kingbus_platform::secret::Secret;
use rustix::termios::{
    LocalModes, OptionalActions, QueueSelector, Termios, tcflush, tcgetattr, tcsetattr,
};
use tokio::signal::unix::{SignalKind, signal};

/// Held while writing files, so that Ctrl-C waits for the write to finish.
pub(crate) static WRITING: Mutex<()> = Mutex::new(());

/// A pasted line, including all its line endings, arrives within this time.
const PASTED: Duration = Duration::from_millis(20);

/// The shell's exit code for a process ended by Ctrl-C.
const INTERRUPTED: i32 = 130;

/// An interactive terminal.
#[derive(Debug)]
pub(crate) struct Terminal {
    usual: Termios,
}

/// Prints a message for the user to standard error. Standard output is reserved for
/// machine-readable text.
pub(crate) fn note(text: &str) {
    let _ = io::stderr().write_all(text.as_bytes());
}

impl Terminal {
    /// Opens this process's terminal. Returns `None` if standard input or standard error is
    /// redirected.
    pub(crate) fn open() -> Option<Terminal> {
        let is_there = io::stdin().is_terminal() && io::stderr().is_terminal();
        let usual = is_there.then(|| tcgetattr(io::stdin()).ok())??;
        Some(Terminal { usual })
    }

    /// Prompts until `parse` accepts the answer. An empty answer selects `default`, if there is
    /// one.
    pub(crate) fn ask<T>(
        &self,
        question: &str,
        default: Option<&str>,
        parse: impl Fn(&str) -> Result<T>,
    ) -> Result<T> {
        let prompt = match default {
            None | Some("") => format!("{question}: "),
            Some(default) => format!("{question} [{default}]: "),
        };
        loop {
            let line = self.line(&prompt)?;
            let parsed = match (line.trim(), default) {
                ("", Some(default)) => parse(default),
                ("", None) => Err(anyhow!("an answer is required")),
                (answer, _) => parse(answer),
            };
            match parsed {
                Ok(answer) => return Ok(answer),
                Err(error) => note(&format!("  {error:#}\n")),
            }
        }
    }

    /// Prompts for a password without echo.
    pub(crate) fn ask_hidden(&self, question: &str) -> Result<Secret> {
        let mut hidden = self.usual.clone();
        hidden.local_modes.remove(LocalModes::ECHO);
        hidden.local_modes.insert(LocalModes::ECHONL);
        let set = |modes| {
            tcsetattr(io::stdin(), OptionalActions::Now, modes)
                .context("cannot turn off terminal echo for the password")
        };
        set(&hidden)?;
        let line = self.line(&format!("{question} (hidden): "));
        set(&self.usual)?;
        line.map(Secret::new)
    }

    fn line(&self, prompt: &str) -> Result<String> {
        // Discard input, so that an extra pasted newline does not answer the next prompt.
        std::thread::sleep(PASTED);
        let _ = tcflush(io::stdin(), QueueSelector::IFlush);
        note(prompt);
        let mut line = String::new();
        match io::stdin().read_line(&mut line) {
            Ok(0) => Err(anyhow!("no answer; nothing was written")),
            Ok(_) => Ok(line.trim_end_matches(['\r', '\n']).to_owned()),
            Err(error) => Err(anyhow!("cannot read the answer: {error}")),
        }
    }
}

/// Installs a Ctrl-C handler that restores the terminal and leaves no file half-written.
pub(crate) fn handle_interrupt(terminal: Option<&Terminal>) {
    let usual = terminal.map(|terminal| terminal.usual.clone());
    std::thread::spawn(move || {
        let runtime = crate::runtime::new();
        let Ok(runtime) = runtime else { return };
        let interrupted = async { signal(SignalKind::interrupt()).ok()?.recv().await };
        if runtime.block_on(interrupted).is_none() {
            return;
        }
        let _writes = WRITING.lock();
        if let Some(usual) = usual {
            let _ = tcsetattr(io::stdin(), OptionalActions::Now, &usual);
        }
        note("\n");
        std::process::exit(INTERRUPTED);
    });
}
