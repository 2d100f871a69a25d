//! Implements `kingbus upgrade check`, which is run with the new binary before it replaces the old
//! one.

use std::path::PathBuf;

use clap::{Args, Subcommand};
use kingbus_core::api::status::Status;
use kingbus_core::base::version::Version;

use super::node_args::NodeArgs;
use super::output::say;
use super::status;
use crate::config::Config;

/// What is done about upgrades.
#[derive(Debug, Subcommand)]
pub enum UpgradeCommand {
    /// Say whether this program can take the place of the one that runs, and what it changes
    Check(CheckArgs),
}

/// Of what to check.
#[derive(Debug, Args)]
pub struct CheckArgs {
    #[command(flatten)]
    node: NodeArgs,
    /// The node's configuration, to see whether this program takes it
    #[arg(value_name = "FILE")]
    file: Option<PathBuf>,
}

impl UpgradeCommand {
    /// Runs the check. The error explains why the binary must not be installed yet.
    pub fn run(self) -> Result<(), String> {
        let UpgradeCommand::Check(CheckArgs { node, file }) = self;
        if let Some(file) = &file {
            let config = Config::load(file).map_err(|error| error.to_string())?;
            say(&format!(
                "{} can be used by this program, as node {}\n",
                file.display(),
                config.node()
            ))?;
        }
        let status = status::fetch_status(&node.client()?)?.status;
        say(&verdict(&status, Version::LAST)?)
    }
}

/// Describes the effect of installing a binary whose highest supported version is `knows`. Fails if
/// it cannot join.
fn verdict(status: &Status, supported_version: Version) -> Result<String, String> {
    let program = env!("CARGO_PKG_VERSION");
    // Version 1 binaries do not report the cluster version.
    let cluster_version = status.cluster_version.max(1);
    if supported_version.0 < cluster_version {
        return Err(format!(
            "this program ({program}) knows versions up to {supported_version}, \
             and the cluster speaks version {cluster_version}: \
             it could not read the log. Take a later one"
        ));
    }
    let mut text =
        format!("This program ({program}) can join: the cluster speaks version {cluster_version}");
    text += &match supported_version.0 > cluster_version {
        true => format!(
            ", and {supported_version} when all members run it. \
             Until then each node can go back to the program that it \
             runs now; after that, none can\n"
        ),
        false => ". Each node can go back to the program that it runs now\n".to_owned(),
    };
    let mut order: Vec<u64> = status.members.iter().map(|member| member.node).collect();
    order.sort_by_key(|node| Some(*node) == status.leader);
    let silent = status.nodes.iter().filter(|node| node.report.is_none());
    let silent: Vec<String> = silent.map(|node| node.node.to_string()).collect();
    if !status.serving || (status.cluster_version >= 2 && !silent.is_empty()) {
        return Err(format!(
            "{text}But wait: {} The others must do without the node that is stopped",
            match silent.is_empty() {
                true => "replicas are not served by this node.".to_owned(),
                false => format!("node {} is not heard of.", silent.join(", ")),
            }
        ));
    }
    let order: Vec<String> = order.iter().map(u64::to_string).collect();
    if order.len() > 1 {
        text += &format!(
            "Upgrade one node after the other, the leader last: {}\n",
            order.join(", ")
        );
    }
    Ok(text)
}
