//! Shows the effect of a destructive command, and asks for confirmation on a terminal.

use anyhow::{Result, anyhow, bail};
use clap::Args;
use serde_json::json;

use super::output::{detail, done};
use super::tty::{Terminal, note};

/// Flags of destructive commands.
#[derive(Debug, Args)]
pub(crate) struct ConfirmArgs {
    /// Show the effect without changing anything
    #[arg(long)]
    dry_run: bool,
    /// Do not ask for confirmation. Without a terminal, this is implied except for `streams remove`,
    /// `replicas rebuild`, `source accept-loss`, `undo --apply`, `upgrade finalize`, removing the last usable
    /// backup, and some changes of `settings apply`
    #[arg(long, short)]
    yes: bool,
}

impl ConfirmArgs {
    pub(crate) fn is_dry_run(&self) -> bool {
        self.dry_run
    }

    /// Like [`proceed`](Self::proceed), but without a terminal it needs `--yes`.
    pub(crate) fn insist(&self, question: &str, effect: &str) -> Result<bool> {
        if !self.yes && !self.dry_run && Terminal::open().is_none() {
            bail!("{effect}Nothing was changed. There is no terminal to ask on, so add --yes.");
        }
        self.proceed(question, || Ok(effect.to_owned()))
    }

    /// Shows the effect and returns whether to go ahead. Fails if the user declines.
    ///
    /// If nobody is asked, an error from `effect` is ignored and the node decides.
    pub(crate) fn proceed(
        &self,
        question: &str,
        effect: impl FnOnce() -> Result<String>,
    ) -> Result<bool> {
        if self.dry_run {
            done(
                &format!("{}Dry run: nothing was changed.", effect()?),
                json!({ "dry_run": true }),
            )?;
            return Ok(false);
        }
        let Some(terminal) = Terminal::open().filter(|_| !self.yes) else {
            detail(&effect().unwrap_or_default())?;
            return Ok(true);
        };
        note(&effect()?);
        match terminal.ask(&format!("{question} [y/N]"), Some(""), is_yes) {
            Ok(true) => Ok(true),
            Ok(false) | Err(_) => Err(anyhow!("cancelled; nothing was changed")),
        }
    }
}

/// Fails if there is a terminal, and the user declines.
pub(crate) fn ask(question: &str) -> Result<()> {
    let confirm = ConfirmArgs {
        dry_run: false,
        yes: false,
    };
    confirm.proceed(question, || Ok(String::new())).map(drop)
}

fn is_yes(answer: &str) -> Result<bool> {
    match answer.to_ascii_lowercase().as_str() {
        "y" | "yes" => Ok(true),
        "" | "n" | "no" => Ok(false),
        _ => Err(anyhow!("answer y or n")),
    }
}
