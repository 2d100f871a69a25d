//! Implements `kingbus leader`.

use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, anyhow};
use clap::Subcommand;
use kingbus_admin_api::cluster::LeaderTransfer;
use kingbus_admin_api::endpoints;
use serde_json::json;

use crate::client::Client;
use crate::client::node_args::NodeArgs;
use crate::status::fetch_status;
use crate::terminal::output::done;

/// How long the command waits for the node to see the new leader.
const NEW_LEADER_TIMEOUT: Duration = Duration::from_secs(5);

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
            LeaderCommand::Transfer { node, id } => {
                let client = node.client()?;
                if id.is_some() && id == fetch_status(&client)?.status.leader {
                    let text = format!("Node {} is already the leader.", id.unwrap_or_default());
                    return done(&text, json!({ "leader": id }));
                }
                let leader = match id {
                    Some(id) => client
                        .call(
                            &endpoints::TRANSFER_LEADERSHIP.body(&LeaderTransfer { to: Some(id) }),
                        )
                        .map(|_| id)?,
                    None => transfer_to_any(&client)?,
                };
                done(
                    &format!("Node {leader} is now the leader."),
                    json!({ "leader": leader }),
                )
            }
        }
    }
}

/// Returns the new leader. Uses the endpoint that older nodes have too, as a rolling upgrade needs.
fn transfer_to_any(client: &Client) -> Result<u64> {
    let old = fetch_status(client)?.status.leader;
    client.call(&endpoints::HANDOVER)?;
    let deadline = Instant::now() + NEW_LEADER_TIMEOUT;
    while Instant::now() < deadline {
        match fetch_status(client)?.status.leader {
            Some(leader) if Some(leader) != old => return Ok(leader),
            Some(_) | None => std::thread::sleep(Duration::from_millis(50)),
        }
    }
    Err(anyhow!(
        "leadership was transferred, but this node has not seen the new leader yet"
    ))
}
