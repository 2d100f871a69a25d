//! Implements `kingbus replicas`, which lists the connected clients and the disconnected replicas.

use anyhow::Result;
use clap::Subcommand;
use kingbus_admin_api::binlog::{Replica, all_replicas};
use kingbus_admin_api::endpoints;
use kingbus_api::status::{DisconnectedReplica, Status};
use kingbus_base::types::Coordinate;
use kingbus_platform::config::units::span;

use crate::client::node_args::NodeArgs;
use crate::status::text::table;
use crate::terminal::output::{is_json, json_only, message, response};

#[derive(Debug, Subcommand)]
pub(crate) enum ReplicasCommand {
    /// List the clients that read binlog from any node, and the replicas that have disconnected
    List(NodeArgs),
    /// Forget a disconnected replica that will not return, which clears its alert
    Forget {
        #[command(flatten)]
        node: NodeArgs,
        /// The replica's server ID
        server_id: u32,
    },
}

impl ReplicasCommand {
    /// Runs the command. The error is a message for the user.
    pub(crate) fn run(self) -> Result<()> {
        match self {
            ReplicasCommand::List(node) => {
                let client = node.client()?;
                if is_json() {
                    return json_only(&client.call(&endpoints::REPLICAS)?.value);
                }
                // The text form uses `/status`, which version 0.1 nodes also support.
                response(client.call(&endpoints::STATUS)?, |node| text(&node.status))
            }
            ReplicasCommand::Forget { node, server_id } => {
                node.client()?
                    .call(&endpoints::FORGET_REPLICA.of(server_id))?;
                message(&format!("Forgot the replica with server ID {server_id}."))
            }
        }
    }
}

fn text(status: &Status) -> String {
    let connected = all_replicas(status).into_iter().map(connected_row);
    let disconnected = status.disconnected_replicas.iter().map(disconnected_row);
    let rows: Vec<_> = connected.chain(disconnected).collect();
    let heads = [
        "NODE",
        "CLIENT",
        "SERVER ID",
        "STATE",
        "SEND LAG",
        "UNSENT",
        "SENT",
        "ACKNOWLEDGED",
    ];
    table(heads, &rows)
}

fn connected_row(Replica { node, report }: Replica) -> [String; 8] {
    let position = |at: Option<Coordinate>| {
        at.map_or_else(String::new, |at| format!("{}:{}", at.file, at.position))
    };
    let unsent = report.lacks.map(|gtids| gtids.count().to_string());
    [
        node.to_string(),
        report.client,
        report.server_id.to_string(),
        report.state.to_string(),
        format!("{:.1} s", report.behind_ms as f64 / 1e3),
        unsent.unwrap_or_else(|| "?".to_owned()),
        position(report.sent),
        position(report.acknowledged),
    ]
}

fn disconnected_row(replica: &DisconnectedReplica) -> [String; 8] {
    let mut row: [String; 8] = Default::default();
    row[0] = replica.node.to_string();
    row[1] = replica.client.clone();
    row[2] = replica.server_id.to_string();
    row[3] = format!("disconnected for {}", span(replica.disconnected_s));
    row
}
