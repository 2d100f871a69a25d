//! Implements `kingbus failover` and `kingbus switchover`.

use std::cell::Cell;

use anyhow::Result;
use clap::{Args, Subcommand};
use kingbus_admin_api::cluster::EventsQuery;
use kingbus_admin_api::endpoints;
use kingbus_admin_api::source::NewSwitch;
use kingbus_api::failover::CheckCode;
use kingbus_api::timeline::{EventKind, TimelineEvent};
use serde_json::json;

use super::candidates::checked_status;
use super::failover_text;
use super::policy::{PolicyChangeArgs, PromotionArgs, set_policy};
use crate::booleans::BooleanArg as _;
use crate::client::node_args::NodeArgs;
use crate::client::operation;
use crate::client::response;
use crate::client::{Client, note};
use crate::status::await_empty_check;
use crate::terminal::confirm::ask;
use crate::terminal::interrupt::say_on_interrupt;
use crate::terminal::output::{detail, done, message};
use crate::terminal::warning::{Warning, warn};

#[derive(Debug, Subcommand)]
pub(crate) enum FailoverCommand {
    /// Show the failover policy, the fence, and the current and last operation
    Show(NodeArgs),
    /// Enable automatic failover. Options that are omitted keep their values
    Enable {
        #[command(flatten)]
        node: NodeArgs,
        /// Fail over when the source has been unreachable for this long, such as 5s
        #[arg(long, value_name = "DURATION")]
        after: String,
        #[command(flatten)]
        promotion: PromotionArgs,
    },
    /// Change some settings of automatic failover, and keep the others
    Set(PolicyChangeArgs),
    /// Disable automatic failover
    Disable(NodeArgs),
    /// Treat the failover hook that is being retried as successful
    SkipHook(NodeArgs),
}

#[derive(Debug, Args)]
pub(crate) struct SwitchoverArgs {
    #[command(flatten)]
    node: NodeArgs,
    /// The new source [default: the best candidate]
    #[arg(value_name = "HOST:PORT")]
    to: Option<String>,
    /// Show the checks and the steps without changing anything
    #[arg(long)]
    dry_run: bool,
    /// Accept the blockers that --dry-run lists, which can lose data
    #[arg(long)]
    force: bool,
    /// Attach the old source as a replica afterwards [default: as the failover policy does]
    #[arg(long, boolean())]
    attach_old_source: Option<bool>,
    /// Cancel the switchover in progress. Ctrl-C only stops waiting for it
    #[arg(long, conflicts_with_all = ["to", "dry_run", "force", "attach_old_source"])]
    cancel: bool,
    /// Do not ask for confirmation. The command asks only on a terminal, and if no server is named
    #[arg(long, short)]
    yes: bool,
}

impl FailoverCommand {
    pub(crate) fn run(self) -> Result<()> {
        match self {
            FailoverCommand::Show(node) => {
                let client = node.client()?;
                response(checked_status(&client)?, |status| {
                    failover_text::summary(&status, last_summary(&client).as_ref())
                })
            }
            FailoverCommand::Set(change) => change.run(),
            FailoverCommand::Enable {
                node,
                after,
                promotion,
            } => set_policy(&node, Some(&after), &promotion),
            FailoverCommand::Disable(node) => set_policy(&node, None, &PromotionArgs::default()),
            FailoverCommand::SkipHook(node) => {
                node.client()?.call(&endpoints::SKIP_HOOK)?;
                message("Skipped the hook.")
            }
        }
    }
}

/// Returns the summary of the last operation.
pub(super) fn last_summary(client: &Client) -> Option<TimelineEvent> {
    let query = EventsQuery {
        kind: Some(EventKind::Summary.to_string()),
        limit: Some(1),
        since: None,
    };
    client.get(&endpoints::EVENTS.query(&query)).ok()?.pop()
}

impl SwitchoverArgs {
    pub(crate) fn run(&self) -> Result<()> {
        let client = self.node.client()?;
        let request = endpoints::SWITCHOVER.body(&NewSwitch {
            to: self.to.clone(),
            force: self.force,
            attach_old_source: self.attach_old_source,
            dry_run: self.dry_run,
            cancel: self.cancel,
        });
        let mut steps = String::new();
        if self.dry_run {
            let status = checked_status(&client)?.parse()?;
            detail(&(failover_text::candidates(&status) + "\n"))?;
            let attaches = self.attach_old_source.unwrap_or(status.attaches_old_source);
            steps = failover_text::plan(&status, self.to.clone(), attaches);
        }
        if !self.cancel {
            self.announce(&client);
        }
        if !self.dry_run && !self.cancel {
            // Other commands that are a bare noun only show something.
            if self.to.is_none() && !self.yes {
                ask("Make the best candidate the source now?")?;
            }
            say_on_interrupt(
                "The switchover continues. To stop it, run `kingbus switchover --cancel`.",
            );
        }
        let shown = Cell::new(String::new());
        let show_step = || {
            let status = client.get(&endpoints::CANDIDATES).ok();
            if let Some(operation) = status.and_then(|status| status.operation) {
                let line = format!("Switching to {}: {}", operation.to, operation.step);
                if shown.replace(line.clone()) != line && !self.cancel {
                    note(&line);
                }
            }
        };
        let text = operation::watch_operation(&client, &request, &show_step)? + &steps;
        if self.force && !self.dry_run && !self.cancel {
            await_empty_check(&client)?;
        }
        done(&text, json!({ "dry_run": self.dry_run }))
    }

    fn announce(&self, client: &Client) {
        note(
            "A switchover stops writes from when the source is made read-only until the new one is writable.",
        );
        let Ok(status) = client.get(&endpoints::CANDIDATES) else {
            return;
        };
        let checks = status.source_warnings.iter();
        for loss in checks.filter(|check| check.code == CheckCode::DataLoss) {
            warn(Warning::Advice(loss.text.clone()));
        }
    }
}
