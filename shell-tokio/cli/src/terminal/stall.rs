//! Warns before a command blocks commits on the source. It never asks, because scripts run these commands.

use anyhow::Result;
use clap::Args;
use serde_json::json;

use super::output::done;
use super::warning::{Warning, warn};

#[derive(Debug, Default, Args)]
pub(crate) struct StallArgs {
    /// Show whether this would block commits on the source, without changing anything
    #[arg(long)]
    dry_run: bool,
}

impl StallArgs {
    pub(crate) fn is_dry_run(&self) -> bool {
        self.dry_run
    }

    /// Shows how commits would be blocked, and returns whether to go ahead. Only a dry run fails if that
    /// is unknown.
    pub(crate) fn proceed(&self, stall: Result<Option<String>>) -> Result<bool> {
        if !self.dry_run {
            if let Ok(Some(text)) = stall {
                warn(Warning::Advice(text));
            }
            return Ok(true);
        }
        let stall = stall?;
        let effect = stall
            .as_deref()
            .unwrap_or("This does not block commits on the source.");
        done(
            &format!("{effect}\nDry run: nothing was changed."),
            json!({ "dry_run": true, "blocks_commits": stall.is_some() }),
        )?;
        Ok(false)
    }
}
