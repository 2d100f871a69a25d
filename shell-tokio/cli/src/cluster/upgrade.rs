//! Implements `kingbus upgrade check`, which is run with the new binary before it replaces the old
//! one.

use std::path::PathBuf;

use anyhow::{Result, bail};
use clap::{Args, Subcommand};
use kingbus_api::status::Status;
use kingbus_base::version::Version;
use kingbus_platform::config::Config;
use serde_json::json;

use crate::client::node_args::NodeArgs;
use crate::status;
use crate::terminal::output::{detail, done};

#[derive(Debug, Subcommand)]
pub enum UpgradeCommand {
    /// Check whether this binary can replace the running one, and show the upgrade order
    Check(CheckArgs),
}

#[derive(Debug, Args)]
pub struct CheckArgs {
    #[command(flatten)]
    node: NodeArgs,
    /// Also validate this configuration file with the new binary
    #[arg(value_name = "FILE")]
    file: Option<PathBuf>,
}

impl UpgradeCommand {
    /// Runs the check. The error explains why the binary must not be installed yet.
    pub fn run(self) -> Result<()> {
        let UpgradeCommand::Check(CheckArgs { node, file }) = self;
        if let Some(file) = &file {
            let config = Config::load(file)?;
            detail(&format!(
                "{} is valid for node {}.\n",
                file.display(),
                config.node()
            ))?;
        }
        let status = status::fetch_status(&node.client()?)?.status;
        let fields = json!({
            "cluster_version": status.cluster_version.max(1),
            "supported_version": Version::LAST.0,
            "order": upgrade_order(&status),
        });
        done(&verdict(&status, Version::LAST)?, fields)
    }
}

/// Returns the node IDs with the leader last.
fn upgrade_order(status: &Status) -> Vec<u64> {
    let mut order: Vec<u64> = status.members.iter().map(|member| member.node).collect();
    order.sort_by_key(|node| Some(*node) == status.leader);
    order
}

/// Describes the effect of installing a binary that supports up to `supported_version`. Fails if it
/// cannot join, or if the cluster cannot spare a node now.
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
            "The cluster version does not change, so you can roll back at any time.\n".to_owned()
        }
    };
    let unreachable = status.nodes.iter().filter(|node| node.report.is_none());
    let unreachable: Vec<String> = unreachable.map(|node| node.node.to_string()).collect();
    if !status.serving || (status.cluster_version >= 2 && !unreachable.is_empty()) {
        let problem = match unreachable.is_empty() {
            true => "this node is not serving replicas".to_owned(),
            false => format!("node {} is unreachable", unreachable.join(", ")),
        };
        bail!("do not upgrade yet: {problem}, so stopping a node could lose quorum\n{text}");
    }
    let order: Vec<String> = upgrade_order(status).iter().map(u64::to_string).collect();
    if order.len() > 1 {
        text += &format!(
            "Upgrade one node at a time, the leader last: {}\n",
            order.join(", ")
        );
    }
    Ok(text)
}
