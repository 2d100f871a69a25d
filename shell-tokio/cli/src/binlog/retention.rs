//! Implements `kingbus retention`.

use anyhow::{Context as _, Result, anyhow, ensure};
use clap::{Args, Subcommand};
use kingbus_admin_api::binlog::NewRetention;
use kingbus_admin_api::cluster::NodeStatus;
use kingbus_admin_api::endpoints;
use kingbus_api::purge_preview;
use kingbus_api::retention::{Limits, LimitsChange};
use kingbus_api::status::Status;
use kingbus_api::streams::with_stream_option;
use kingbus_platform::os;
use serde_json::json;

use super::purge;
use crate::client::fleet::{Fleet, OfStream, ScopeArgs};
use crate::client::{Client, note};
use crate::status::{fetch_status, text};
use crate::terminal::confirm::ConfirmArgs;
use crate::terminal::output::{done, in_own_stream, is_json, message, pretty, say};
use crate::terminal::warning::Warning;

/// Subcommands of `kingbus retention`.
#[derive(Debug, Subcommand)]
pub(crate) enum RetentionCommand {
    /// Show the retention limits
    Show(ScopeArgs),
    /// Change retention limits on all nodes. Limits that are not given keep their values
    Set {
        #[command(flatten)]
        scope: ScopeArgs,
        #[command(flatten)]
        limits: LimitArgs,
        #[command(flatten)]
        confirm: ConfirmArgs,
    },
    /// Revert to the limits in the leader's configuration file
    Unset {
        #[command(flatten)]
        scope: ScopeArgs,
        #[command(flatten)]
        confirm: ConfirmArgs,
    },
}

/// The limits to change. Whole binlog files that exceed any limit are purged.
#[derive(Debug, Args)]
#[group(required = true, multiple = true)]
pub(crate) struct LimitArgs {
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
    #[arg(long, value_name = "SIZE")]
    grace_size: Option<String>,
    /// Retain a file this much longer for a lagging replica or node; initially 1d
    #[arg(long, value_name = "DURATION")]
    grace_age: Option<String>,
}

impl RetentionCommand {
    /// Runs the command. The error is a message for the user.
    pub(crate) fn run(self) -> Result<()> {
        match self {
            RetentionCommand::Show(scope) if scope.all_streams => show_all(&scope),
            RetentionCommand::Show(ScopeArgs { node, .. }) => {
                let client = node.client()?;
                if is_json() {
                    return say(&pretty(&client.call(&endpoints::RETENTION)?.value));
                }
                let now = fetch_status(&client)?;
                if now.overview.is_some() {
                    note("This is only the stream 'default'. Add --all-streams for the others.");
                }
                say(&(text::retention(&now.status) + "\n"))
            }
            RetentionCommand::Set {
                scope,
                limits,
                confirm,
            } => {
                if scope.all_streams {
                    return change_all(&scope, Some(&limits), &confirm);
                }
                set(&scope.node.client()?, &limits, &confirm)
            }
            RetentionCommand::Unset { scope, confirm } => {
                if scope.all_streams {
                    return change_all(&scope, None, &confirm);
                }
                unset(&scope.node.client()?, &confirm)
            }
        }
    }
}

impl LimitArgs {
    fn apply(&self, status: &Status) -> Result<Limits> {
        let change = LimitsChange {
            size: self.size.clone(),
            age: self.age.clone(),
            free: self.free.clone(),
            grace_size: self.grace_size.clone(),
            grace_age: self.grace_age.clone(),
        };
        let limits = change.apply(status.retention, status.capacity_bytes());
        limits.map_err(|(field, error)| anyhow!("--{}: {error}", field.replace('_', "-")))
    }
}

fn set(client: &Client, args: &LimitArgs, confirm: &ConfirmArgs) -> Result<()> {
    let now = fetch_status(client)?;
    let limits = args.apply(&now.status)?;
    if confirm.proceed("Change the retention?", || effect(client, &now, &limits))? {
        store(client, &limits)?;
        done(&format!("Retention on all nodes: {limits}"), json!(limits))?;
    }
    Ok(())
}

fn store(client: &Client, limits: &Limits) -> Result<()> {
    let body = NewRetention {
        bytes: limits.bytes,
        seconds: limits.seconds,
        free_bytes: limits.free_bytes,
        held_bytes: Some(limits.held_bytes),
        held_seconds: Some(limits.held_seconds),
    };
    // PUT stores exactly the limits that were shown.
    client.call(&endpoints::SET_RETENTION.body(&body))?;
    Ok(())
}

fn unset(client: &Client, confirm: &ConfirmArgs) -> Result<()> {
    if confirm.proceed("Revert to the configured retention?", || {
        unset_effect(client)
    })? {
        client.call(&endpoints::UNSET_RETENTION)?;
        message("Retention now follows the leader's configuration file.")?;
    }
    Ok(())
}

fn show_all(scope: &ScopeArgs) -> Result<()> {
    let responses =
        Fleet::open(&scope.node.cluster)?.ask(|client| client.call(&endpoints::STATUS)?.parse());
    let all = responses.received.iter();
    if is_json() {
        let all: Vec<_> = all
            .map(|(stream, now)| OfStream {
                stream: stream.clone(),
                item: now.status.retention,
            })
            .collect();
        say(&pretty(&json!(all)))?;
    } else {
        let rows: Vec<_> = all
            .map(|(stream, now)| [stream.clone(), text::retention(&now.status)])
            .collect();
        say(&text::table(["STREAM", "RETENTION"], &rows))?;
    }
    responses.require_all()
}

/// Sets the limits of all streams, or without `args` reverts them to the configured ones.
fn change_all(scope: &ScopeArgs, args: Option<&LimitArgs>, confirm: &ConfirmArgs) -> Result<()> {
    let fleet = Fleet::open(&scope.node.cluster)?;
    let responses =
        fleet.ask(|client| Ok((client.clone(), client.call(&endpoints::STATUS)?.parse()?)));
    responses.require_all().context("nothing was changed")?;
    let mut plan = Vec::new();
    for (name, (client, now)) in &responses.received {
        ensure!(
            now.status.leader.is_some(),
            "nothing was changed: stream '{name}' has no leader"
        );
        let limits = args.map(|args| args.apply(&now.status)).transpose()?;
        plan.push((name, client, now, limits));
    }
    let effects = || {
        let mut all = String::new();
        for (name, client, now, limits) in &plan {
            let text = match limits {
                Some(limits) => effect(client, now, limits)?,
                None => unset_effect(client)?,
            };
            all += &format!("Stream  {name}\n{}\n", with_stream_option(&text, name));
        }
        Ok(all)
    };
    if !confirm.proceed("Change the retention of all streams?", effects)? {
        return Ok(());
    }
    for (name, client, _, limits) in &plan {
        let failure =
            || format!("only the streams before '{name}' were changed, so repeat the command");
        match limits {
            Some(limits) => store(client, limits).with_context(failure)?,
            None => drop(
                client
                    .call(&endpoints::UNSET_RETENTION)
                    .with_context(failure)?,
            ),
        }
    }
    done(
        "Changed the retention of all streams. New streams start with the configured limits.",
        json!({ "streams": fleet.names() }),
    )
}

fn unset_effect(client: &Client) -> Result<String> {
    let configured = client.get(&endpoints::CONFIGURED_RETENTION);
    let configured = configured.map_err(|error| {
        anyhow!("cannot read the node's configured limits: {error}. Use --yes to skip the preview")
    })?;
    let now = fetch_status(client)?;
    let mut text = effect(client, &now, &configured)?;
    if now.status.leader != Some(now.status.node) {
        text += &format!(
            "These are the limits of node {}. The leader's will apply.\n",
            now.status.node
        );
    }
    Ok(text)
}

/// Describes the change of limits and the binlog that exceeds the new ones.
fn effect(client: &Client, now: &NodeStatus, limits: &Limits) -> Result<String> {
    let status = &now.status;
    let conflict = now
        .quota_bytes
        .and_then(|quota| limits.quota_conflict(quota));
    let warning = conflict.map_or(String::new(), |text| {
        format!("{}\n", Warning::Advice(in_own_stream(&text)))
    });
    let files = purge::stored_files(client)?;
    let count = purge_preview::expired(&files, limits, status, os::unix_time());
    let readers = "Deletion is delayed, within the grace limits, for";
    let deleted = purge::describe(&files, count, status, readers);
    Ok(format!(
        "Current {}\nNew     {limits}\n{deleted}{warning}",
        status.retention
    ))
}
