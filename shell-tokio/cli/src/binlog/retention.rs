//! Implements `kingbus retention`.

use anyhow::{Result, anyhow};
use clap::{Args, Subcommand};
use kingbus_admin_api::binlog::NewRetention;
use kingbus_admin_api::endpoints;
use kingbus_api::purge_preview;
use kingbus_api::retention::{Limits, LimitsChange};
use kingbus_api::status::Status;
use kingbus_platform::os;
use serde_json::json;

use super::purge;
use crate::client::Client;
use crate::client::node_args::NodeArgs;
use crate::status::{fetch_status, text};
use crate::terminal::confirm::ConfirmArgs;
use crate::terminal::output::{done, is_json, message, pretty, say};

/// Subcommands of `kingbus retention`.
#[derive(Debug, Subcommand)]
pub enum RetentionCommand {
    /// Show the retention limits
    Show(NodeArgs),
    /// Change retention limits for the whole cluster. Limits that are not given keep their values
    Set {
        #[command(flatten)]
        node: NodeArgs,
        #[command(flatten)]
        limits: LimitArgs,
        #[command(flatten)]
        confirm: ConfirmArgs,
    },
    /// Revert to the limits in the leader's configuration file
    Unset {
        #[command(flatten)]
        node: NodeArgs,
        #[command(flatten)]
        confirm: ConfirmArgs,
    },
}

/// The limits to change. Whole binlog files that exceed any limit are purged.
#[derive(Debug, Args)]
#[group(required = true, multiple = true)]
pub struct LimitArgs {
    /// Retain this much binlog, such as 100GB or 80%; none removes the limit
    #[arg(long, value_name = "SIZE")]
    size: Option<String>,
    /// Retain a file for this long after it is closed, such as 7d; none removes the limit
    #[arg(long, value_name = "DURATION")]
    age: Option<String>,
    /// Keep this much of each node's disk free, such as 50GB or 10%; none removes the limit
    #[arg(long, value_name = "SIZE")]
    free: Option<String>,
    /// Retain this much more for a lagging replica or node; initially 16GiB
    #[arg(long, alias = "held-size", value_name = "SIZE")]
    grace_size: Option<String>,
    /// Retain a file this much longer for a lagging replica or node; initially 1d
    #[arg(long, alias = "held-age", value_name = "DURATION")]
    grace_age: Option<String>,
}

impl RetentionCommand {
    /// Runs the command. The error is a message for the user.
    pub fn run(self) -> Result<()> {
        match self {
            RetentionCommand::Show(node) => {
                let client = node.client()?;
                if is_json() {
                    return say(&pretty(&client.call(&endpoints::RETENTION)?.value));
                }
                say(&(text::retention(&fetch_status(&client)?.status) + "\n"))
            }
            RetentionCommand::Set {
                node,
                limits,
                confirm,
            } => set(&node.client()?, limits, &confirm),
            RetentionCommand::Unset { node, confirm } => unset(&node.client()?, &confirm),
        }
    }
}

fn set(client: &Client, args: LimitArgs, confirm: &ConfirmArgs) -> Result<()> {
    let change = LimitsChange {
        size: args.size,
        age: args.age,
        free: args.free,
        grace_size: args.grace_size,
        grace_age: args.grace_age,
    };
    let status = fetch_status(client)?.status;
    let limits = change.apply(status.retention, status.capacity_bytes());
    let limits =
        limits.map_err(|(field, error)| anyhow!("--{}: {error}", field.replace('_', "-")))?;
    if confirm.proceed("Change the retention?", || effect(client, &status, &limits))? {
        let body = NewRetention {
            bytes: limits.bytes,
            seconds: limits.seconds,
            free_bytes: limits.free_bytes,
            held_bytes: Some(limits.held_bytes),
            held_seconds: Some(limits.held_seconds),
        };
        // PUT stores exactly the limits that were shown, and older nodes have no PATCH.
        client.call(&endpoints::SET_RETENTION.body(&body))?;
        done(&format!("Retention on all nodes: {limits}"), json!(limits))?;
    }
    Ok(())
}

fn unset(client: &Client, confirm: &ConfirmArgs) -> Result<()> {
    let effect = || {
        let configured = client.get(&endpoints::CONFIGURED_RETENTION);
        let configured = configured.map_err(|error| {
            anyhow!(
                "cannot read the node's configured limits: {error}. Use --yes to skip the preview"
            )
        })?;
        let status = fetch_status(client)?.status;
        let mut text = effect(client, &status, &configured)?;
        if status.leader != Some(status.node) {
            text += &format!(
                "These are the limits of node {}. The leader's will apply.\n",
                status.node
            );
        }
        Ok(text)
    };
    if confirm.proceed("Revert to the configured retention?", effect)? {
        client.call(&endpoints::UNSET_RETENTION)?;
        message("Retention now follows the leader's configuration file.")?;
    }
    Ok(())
}

/// Describes the change of limits and the binlog that exceeds the new ones.
fn effect(client: &Client, status: &Status, limits: &Limits) -> Result<String> {
    let files = purge::stored_files(client)?;
    let count = purge_preview::expired(&files, limits, status, os::unix_time());
    let readers = "Deletion is delayed, within the grace limits, for";
    let deleted = purge::describe(&files, count, status, readers);
    Ok(format!(
        "Current {}\nNew     {limits}\n{deleted}",
        status.retention
    ))
}
