//! Implements `kingbus failover` and `kingbus switchover`.

use std::cell::Cell;
use std::thread::sleep;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, anyhow};
use clap::{Args, Subcommand};
use kingbus_admin_api::endpoints;
use kingbus_admin_api::source::{NewFailover, NewSwitch};
use kingbus_api::failover::Fence;
use kingbus_api::input::duration;
use serde_json::json;

use super::candidates::checked_status;
use super::failover_text;
use crate::binlog::listings;
use crate::client::node_args::NodeArgs;
use crate::client::{Client, note};
use crate::terminal::interrupt::say_on_interrupt;
use crate::terminal::output::{detail, done, message, response};

#[derive(Debug, Subcommand)]
pub(crate) enum FailoverCommand {
    /// Show the failover policy, the fence, and any operation in progress
    Show(NodeArgs),
    /// Enable automatic failover, or change its settings
    Enable {
        #[command(flatten)]
        node: NodeArgs,
        /// Fail over when the source has been unreachable for this long, such as 5s
        #[arg(long, value_name = "DURATION")]
        after: String,
        #[command(flatten)]
        promotion: PromotionArgs,
    },
    /// Disable automatic failover
    Disable(NodeArgs),
    /// Treat the failover hook that is being retried as successful
    SkipHook(NodeArgs),
}

/// What automatic failover does to the MySQL servers.
#[derive(Debug, Default, Args)]
pub struct PromotionArgs {
    /// Promote the best candidate, and keep all other servers read-only. Without this, kingbus only
    /// switches to a candidate that another tool has promoted
    #[arg(long)]
    promote: bool,
    /// Attach the old source as a replica when it returns without errant GTIDs
    #[arg(long, requires = "promote")]
    attach_old_source: bool,
}

#[derive(Debug, Args)]
pub struct SwitchoverArgs {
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
    /// Attach the old source as a replica afterwards
    #[arg(long)]
    attach_old_source: bool,
    /// Cancel the switchover in progress. Ctrl-C only stops waiting for it
    #[arg(long, conflicts_with_all = ["to", "dry_run", "force", "attach_old_source"])]
    cancel: bool,
}

impl FailoverCommand {
    pub(crate) fn run(self) -> Result<()> {
        match self {
            FailoverCommand::Show(node) => response(checked_status(&node.client()?)?, |status| {
                failover_text::summary(&status)
            }),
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

/// Enables automatic failover, or disables it if `after` is `None`.
pub(crate) fn set_policy(
    node: &NodeArgs,
    after: Option<&str>,
    promotion: &PromotionArgs,
) -> Result<()> {
    let after_ms = after.map(|text| match duration::parse_ms(text).context("--after")? {
        ms @ 1_000.. => Ok(ms),
        _ => Err(anyhow!("--after: `{text}` must be at least 1s")),
    });
    let body = NewFailover {
        after_ms: after_ms.transpose()?,
        promotes: promotion.promote,
        attach_old_source: promotion.attach_old_source,
    };
    let client = node.client()?;
    client.call(&endpoints::SET_FAILOVER.body(&body))?;
    if after.is_some()
        && promotion.promote
        && let Some(warning) = fence_warning(&client)
    {
        return message(&format!("Enabled automatic failover.\nwarning: {warning}"));
    }
    message(match (after, promotion.promote) {
        (None, _) => "Disabled automatic failover.",
        (Some(_), true) => "Enabled automatic failover.",
        (Some(_), false) => {
            "kingbus now switches to a candidate that another tool promotes. To let kingbus promote one \
             itself, add --promote."
        }
    })
}

/// Says what a failover without a fence would lose. The leader may need another check to see a fence that
/// was just set up. The policy is in effect, so an error here is left to the alerts.
fn fence_warning(client: &Client) -> Option<String> {
    const NEXT_CHECK: Duration = Duration::from_millis(3_500);
    let start = Instant::now();
    loop {
        let status = client.get(&endpoints::CANDIDATES).ok()?;
        if status.candidates.is_empty() {
            let text = "there is no candidate yet. Add one, and check the fence with `kingbus candidates`. \
                        Without a fence, a failover would lose the writes of a source that is cut off.";
            return Some(text.to_owned());
        }
        if status.failover_fence != Fence::None {
            return None;
        }
        if start.elapsed() > NEXT_CHECK {
            return status
                .fence_risk
                .map(|risk| format!("there is no fence. {risk}"));
        }
        sleep(Duration::from_millis(100));
    }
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
            steps = failover_text::plan(&status, self.to.clone(), self.attach_old_source);
        }
        if !self.cancel {
            self.announce(&client);
        }
        if !self.dry_run && !self.cancel {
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
        let text = listings::watch_operation(&client, &request, &show_step)? + &steps;
        done(&text, json!({ "dry_run": self.dry_run }))
    }

    fn announce(&self, client: &Client) {
        note(
            "A switchover stops writes from when the source is made read-only until the new one is writable.",
        );
        let policy_attaches = || {
            client
                .get(&endpoints::CANDIDATES)
                .is_ok_and(|status| status.attaches_old_source)
        };
        if !self.attach_old_source && policy_attaches() {
            note(
                "warning: the old source will not replicate. Unlike automatic failover, a switchover \
                 attaches it only with --attach-old-source",
            );
        }
    }
}
