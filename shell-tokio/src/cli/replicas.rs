//! Implements `kingbus replicas`, which lists the connected clients and the disconnected replicas.

use clap::{Args, Subcommand};
use kingbus_core::api::status::{DisconnectedReplica, Status};
use kingbus_core::base::types::Coordinate;

use super::client::Method;
use super::listings::ListingArgs;
use super::node_args::NodeArgs;
use super::output::say;
use super::status_text::table;
use crate::config::units::span;
use crate::http::replicas::{Replica, all_replicas};

/// The arguments of `kingbus replicas`.
#[derive(Debug, Args)]
#[command(args_conflicts_with_subcommands = true)]
pub(super) struct ReplicasArgs {
    #[command(flatten)]
    listing: ListingArgs,
    #[command(subcommand)]
    command: Option<ReplicasCommand>,
}

#[derive(Debug, Subcommand)]
enum ReplicasCommand {
    /// Forget a disconnected replica that will not return, which clears its alert
    Forget {
        #[command(flatten)]
        node: NodeArgs,
        /// The replica's server ID
        server_id: u32,
    },
}

impl ReplicasArgs {
    /// Runs the command. The error is a message for the user.
    pub(super) fn run(self) -> Result<(), String> {
        match self.command {
            Some(ReplicasCommand::Forget { node, server_id }) => {
                let path = format!("/v1/replicas/{server_id}");
                node.client()?.ask(Method::Delete, &path)?;
                say(&format!("Forgot the replica with server ID {server_id}.\n"))
            }
            // The text form uses `/status`, which version 0.1 nodes also support.
            None if !self.listing.json => self.listing.show("/status", |status| text(&status)),
            None => self
                .listing
                .show("/v1/replicas", |_: serde_json::Value| String::new()),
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
