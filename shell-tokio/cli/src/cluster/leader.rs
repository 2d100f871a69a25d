//! Implements `kingbus leader`.

use anyhow::{Context as _, Result, bail};
use clap::Subcommand;
use kingbus_admin_api::cluster::LeaderTransfer;
use kingbus_admin_api::endpoints;
use kingbus_admin_api::source::leaders_source;
use kingbus_api::states::{Commits, MemberRole};
use serde_json::json;

use crate::client::Client;
use crate::client::node_args::NodeArgs;
use crate::status::fetch_status;
use crate::terminal::output::done;
use crate::terminal::stall::StallArgs;

pub(super) const TRANSFER_STALL: &str =
    "Semi-sync commits wait briefly while a new leader connects to the source.";

#[derive(Debug, Subcommand)]
pub(crate) enum LeaderCommand {
    /// Show which node is the leader
    Show(NodeArgs),
    /// Transfer leadership to another voter
    Transfer {
        #[command(flatten)]
        node: NodeArgs,
        /// Node ID of the new leader [default: the most up-to-date voter]
        id: Option<u64>,
        #[command(flatten)]
        stall: StallArgs,
    },
}

impl LeaderCommand {
    pub(crate) fn run(self) -> Result<()> {
        match self {
            LeaderCommand::Show(node) => {
                let status = fetch_status(&node.client()?)?.status;
                let (leader, term) = (status.leader, status.term);
                let leader = leader.context("this node has no leader; see `kingbus status`")?;
                done(
                    &format!("Node {leader} is the leader in term {term}."),
                    json!({ "leader": leader, "term": term }),
                )
            }
            LeaderCommand::Transfer { node, id, stall } => {
                let client = node.client()?;
                if id.is_some() && id == fetch_status(&client)?.status.leader {
                    let text = format!("Node {} is already the leader.", id.unwrap_or_default());
                    return done(&text, json!({ "leader": id }));
                }
                if stall.is_dry_run() {
                    check_target(&client, id)?;
                }
                if !stall.proceed(transfer_stall(&client, |_| true))? {
                    return Ok(());
                }
                let request = endpoints::TRANSFER_LEADERSHIP.body(&LeaderTransfer { to: id });
                let leader = client.call(&request)?.parse()?.leader;
                done(
                    &format!("Node {leader} is now the leader."),
                    json!({ "leader": leader }),
                )
            }
        }
    }
}

/// Fails unless another voter, or the one that is named, is there to take over.
fn check_target(client: &Client, id: Option<u64>) -> Result<()> {
    let status = fetch_status(client)?.status;
    let is_available = status.members.iter().any(|member| {
        id.is_none_or(|id| id == member.node)
            && member.role == MemberRole::Voter
            && status.leader != Some(member.node)
            && !status.is_unreachable(member.node)
    });
    match id {
        _ if is_available => Ok(()),
        Some(id) => bail!("node {id} is not a reachable voter; see `kingbus members`"),
        None => bail!("no other voter is reachable; see `kingbus members`"),
    }
}

/// Describes the stall of a command that `replaces` the leader.
pub(super) fn transfer_stall(
    client: &Client,
    replaces: impl FnOnce(u64) -> bool,
) -> Result<Option<String>> {
    let status = fetch_status(client)?.status;
    let waits = leaders_source(&status).commits == Commits::Quorum;
    Ok((waits && status.leader.is_some_and(replaces)).then(|| TRANSFER_STALL.to_owned()))
}
