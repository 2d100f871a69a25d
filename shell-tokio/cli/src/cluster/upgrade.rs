//! Implements `kingbus upgrade check`, which is run with the new binary before it replaces the old
//! one.

use std::path::PathBuf;

use anyhow::{Result, bail};
use clap::{Args, Subcommand};
use kingbus_api::status::Status;
use kingbus_base::version::Version;
use kingbus_platform::config::Config;
use serde_json::json;

use super::stop_check;
use crate::client::fleet::Fleet;
use crate::client::node_args::NodeArgs;
use crate::client::note;
use crate::terminal::output::{detail, done};

#[derive(Debug, Subcommand)]
pub(crate) enum UpgradeCommand {
    /// Check whether this binary can replace the running one, and show the upgrade order
    Check(CheckArgs),
}

#[derive(Debug, Args)]
pub(crate) struct CheckArgs {
    #[command(flatten)]
    node: NodeArgs,
    /// Also validate this configuration file with the new binary
    #[arg(value_name = "FILE")]
    file: Option<PathBuf>,
}

impl UpgradeCommand {
    /// Runs the check. The error explains why the binary must not be installed yet.
    pub(crate) fn run(self) -> Result<()> {
        let UpgradeCommand::Check(CheckArgs { node, file }) = self;
        if let Some(file) = &file {
            let config = Config::load(file)?;
            detail(&format!(
                "{} is valid for node {}.\n",
                file.display(),
                config.node()
            ))?;
        }
        let fleet = Fleet::open(&node.cluster)?;
        let status = &fleet.status().status;
        let text = verdict(status, Version::LAST)?;
        if let Some(problem) = obstacle(&fleet)? {
            bail!("do not upgrade yet: {problem}\n{text}");
        }
        let fields = json!({
            "cluster_version": status.cluster_version.max(1),
            "supported_version": Version::LAST.0,
            "order": upgrade_order(status),
        });
        done(&text, fields)
    }
}

/// Returns why the cluster cannot spare the node now.
fn obstacle(fleet: &Fleet<'_>) -> Result<Option<String>> {
    let status = &fleet.status().status;
    // Version 1 has no health reports.
    if status.cluster_version < Version::SECOND.0 {
        return Ok((!status.serving).then(|| "this node is not serving replicas".to_owned()));
    }
    if status.leader.is_none() {
        return Ok(Some("this node has no leader".to_owned()));
    }
    let blockers = stop_check::check(fleet)?;
    let text = stop_check::describe(status.node, &blockers);
    if blockers.values().any(|blocker| !blocker.is_unavoidable) {
        return Ok(Some(text));
    }
    if !blockers.is_empty() && status.members.len() > 1 {
        note(&format!("warning: {text}"));
    }
    Ok(None)
}

/// Returns the node IDs with the leader last.
fn upgrade_order(status: &Status) -> Vec<u64> {
    let mut order: Vec<u64> = status.members.iter().map(|member| member.node).collect();
    order.sort_by_key(|node| Some(*node) == status.leader);
    order
}

/// Describes the effect of installing a binary that supports up to `supported_version`. Fails if it
/// cannot join.
fn verdict(status: &Status, supported_version: Version) -> Result<String> {
    let release = env!("CARGO_PKG_VERSION");
    // Version 1 binaries do not report the cluster version.
    let cluster_version = status.cluster_version.max(1);
    if supported_version.0 < cluster_version {
        bail!(
            "this binary ({release}) supports cluster versions up to {supported_version}, but the cluster \
             is at version {cluster_version}. Use a newer binary"
        );
    }
    let mut text = format!(
        "This binary ({release}) can join the cluster, which is at version {cluster_version}.\n"
    );
    text += &match supported_version.0 > cluster_version {
        true => format!(
            "The cluster moves to version {supported_version} once all nodes are upgraded. You can roll back \
             until then, but not afterwards.\n"
        ),
        false => {
            format!(
                "The cluster version does not change. You can roll back only to a release that \
                 supports version {cluster_version}.\n"
            )
        }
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
