//! Implements `kingbus upgrade`: the check before a new binary replaces the old one, and the step that
//! ends the upgrade.

use std::path::PathBuf;
use std::time::Duration;

use anyhow::{Result, bail};
use clap::{Args, Subcommand};
use kingbus_admin_api::endpoints;
use kingbus_admin_api::source::leaders_source;
use kingbus_api::refusal::{ErrorCode, Refusal};
use kingbus_api::status::Status;
use kingbus_api::streams::{DEFAULT, with_stream_option};
use kingbus_api::upgrade_changes;
use kingbus_base::version::Version;
use kingbus_platform::config::Config;
use serde_json::json;

use super::stop_check;
use crate::client::fleet::Fleet;
use crate::client::node_args::{ClusterArgs, NodeArgs};
use crate::client::polling::Poll;
use crate::terminal::confirm::ConfirmArgs;
use crate::terminal::output::{detail, done};
use crate::terminal::warning::{Warning, warn};

/// How long the streams may take to adopt the new cluster version.
const STREAMS_WAIT_MAX: Duration = Duration::from_secs(30);

#[derive(Debug, Subcommand)]
pub(crate) enum UpgradeCommand {
    /// Check whether this binary can replace the running one, and show the upgrade order
    Check(CheckArgs),
    /// Raise the cluster version once all nodes are upgraded. This ends the option to roll back
    Finalize(FinalizeArgs),
}

#[derive(Debug, Args)]
pub(crate) struct CheckArgs {
    #[command(flatten)]
    node: NodeArgs,
    /// Also validate this configuration file with the new binary
    #[arg(value_name = "FILE")]
    file: Option<PathBuf>,
}

#[derive(Debug, Args)]
pub(crate) struct FinalizeArgs {
    #[command(flatten)]
    cluster: ClusterArgs,
    #[command(flatten)]
    confirm: ConfirmArgs,
}

impl UpgradeCommand {
    pub(crate) fn run(self) -> Result<()> {
        match self {
            UpgradeCommand::Check(args) => args.run(),
            UpgradeCommand::Finalize(args) => args.run(),
        }
    }
}

impl FinalizeArgs {
    fn run(self) -> Result<()> {
        let fleet = Fleet::open(&self.cluster)?;
        let status = &fleet.status().status;
        let (from, to) = (status.cluster_version, status.supported_version);
        if to < Version::LAST.0 {
            let text = format!(
                "Node {} runs an older version. Upgrade it first.",
                status.node
            );
            return Err(Refusal::new(ErrorCode::UpgradeRequired, text).into());
        }
        if from < to {
            let client = self.cluster.client()?;
            client.call(&endpoints::CHECK_FINALIZE)?;
            let effect = format!(
                "This raises the cluster version from {from} to {to}. No node can be rolled back then.\n"
            );
            if !self.confirm.insist("Finalize the upgrade?", &effect)? {
                return Ok(());
            }
            client.call(&endpoints::FINALIZE_UPGRADE)?;
        }
        await_streams(&fleet, to)?;
        let text = if from < to {
            format!("Finalized the upgrade. The cluster version is {to}.")
        } else {
            format!("No upgrade is pending. The cluster version is {to}.")
        };
        done(&text, json!({ "cluster_version": to }))
    }
}

fn await_streams(fleet: &Fleet<'_>, version: u8) -> Result<()> {
    let mut poll = Poll::start();
    loop {
        let statuses = fleet.ask(|client| client.get(&endpoints::STATUS)).received;
        let mut pending = fleet.names();
        pending.retain(|name| {
            let status = statuses.get(*name);
            status.is_none_or(|one| one.status.cluster_version < version)
        });
        if pending.is_empty() {
            return Ok(());
        }
        if poll.is_over(STREAMS_WAIT_MAX) {
            let text = format!(
                "The upgrade is finalized, but these streams have not confirmed version {version}: {}. A \
                 stream adopts it once it has a leader. See `kingbus streams`.",
                pending.join(", ")
            );
            return Err(Refusal::new(ErrorCode::Timeout, text).into());
        }
        poll.pause();
    }
}

impl CheckArgs {
    /// The error explains why the binary must not be installed yet.
    fn run(self) -> Result<()> {
        let CheckArgs { node, file } = self;
        if let Some(file) = &file {
            let config = Config::load(file)?;
            detail(&format!(
                "{} is valid for node {}.\n",
                file.display(),
                config.node()
            ))?;
            for text in config.options.protection.omissions() {
                detail(&format!(
                    "It will raise the alert insecure-config: {text}.\n"
                ))?;
            }
        }
        let fleet = Fleet::open(&node.cluster)?;
        let status = &fleet.status().status;
        let mut text = verdict(status)?;
        check_streams(&fleet)?;
        let changes = changes(&fleet);
        if !changes.is_empty() {
            text += &format!("What changes:\n  {}\n", changes.join("\n  "));
        }
        if let Some(problem) = obstacle(&fleet)? {
            bail!("do not upgrade yet: {problem}\n{text}");
        }
        let fields = json!({
            "cluster_version": status.cluster_version,
            "supported_version": Version::LAST.0,
            "order": upgrade_order(status),
            "changes": changes,
        });
        done(&text, fields)
    }
}

/// Lists the behavior that changes with a pending upgrade, starting with what needs an operator.
fn changes(fleet: &Fleet<'_>) -> Vec<String> {
    let mut changes = Vec::new();
    if fleet.status().status.cluster_version >= Version::LAST.0 {
        return changes;
    }
    for (name, one) in fleet.ask(|client| client.get(&endpoints::STATUS)).received {
        let failover = leaders_source(&one.status).failover_state.iter();
        for text in failover.flat_map(upgrade_changes::of_failover) {
            changes.push(if name == DEFAULT {
                text
            } else {
                format!("Stream '{name}': {}", with_stream_option(&text, &name))
            });
        }
    }
    changes.extend(upgrade_changes::GENERAL.iter().map(ToString::to_string));
    changes
}

/// Returns why the cluster cannot spare the node now.
fn obstacle(fleet: &Fleet<'_>) -> Result<Option<String>> {
    let status = &fleet.status().status;
    if status.leader.is_none() {
        return Ok(Some("this node has no leader".to_owned()));
    }
    let blockers = stop_check::check(fleet)?;
    let text = stop_check::describe(status.node, &blockers);
    if blockers.values().any(|blocker| !blocker.is_unavoidable) {
        return Ok(Some(text));
    }
    if !blockers.is_empty() && status.members.len() > 1 {
        warn(Warning::Advice(text));
    }
    Ok(None)
}

/// Returns the node IDs with the leader last.
fn upgrade_order(status: &Status) -> Vec<u64> {
    let mut order: Vec<u64> = status.members.iter().map(|member| member.node).collect();
    order.sort_by_key(|node| Some(*node) == status.leader);
    order
}

/// Fails if a named stream has not reached the version from which a rolling upgrade starts.
fn check_streams(fleet: &Fleet<'_>) -> Result<()> {
    let statuses = fleet.ask(|client| client.get(&endpoints::STATUS)).received;
    for (name, one) in statuses {
        if one.status.cluster_version < Version::MINIMUM.0 {
            bail!(
                "do not upgrade yet: stream '{name}' has not reached cluster version {}. See `kingbus \
                 status --stream {name}`",
                Version::MINIMUM
            );
        }
    }
    Ok(())
}

/// Describes the effect of installing this binary. Fails if it cannot join.
fn verdict(status: &Status) -> Result<String> {
    let (release, minimum, last) = (env!("CARGO_PKG_VERSION"), Version::MINIMUM, Version::LAST);
    // Version 1 does not report itself.
    let version = Version(status.cluster_version.max(1));
    if version > last {
        bail!(
            "this binary ({release}) supports cluster versions up to {last}, but the cluster is at \
             version {version}. Use a newer binary"
        );
    }
    if version < minimum {
        let text = format!(
            "a rolling upgrade to this binary starts from cluster version {minimum}, but the cluster is at \
             version {version}. Upgrade all nodes to 1.2 first, or stop them all and start them with this \
             binary"
        );
        return Err(Refusal::new(ErrorCode::UpgradeRequired, text).into());
    }
    let mut text =
        format!("This binary ({release}) can join the cluster, which is at version {version}.\n");
    text += &if version < last {
        format!(
            "You can roll back until you run `kingbus upgrade finalize`, which moves it to version {last}.\n"
        )
    } else {
        format!("You can roll back only to a release that supports version {version}.\n")
    };
    let order: Vec<String> = upgrade_order(status).iter().map(u64::to_string).collect();
    if order.len() > 1 {
        text += &format!(
            "Upgrade one node at a time, the leader last: {}\n",
            order.join(", ")
        );
    }
    Ok(text)
}
