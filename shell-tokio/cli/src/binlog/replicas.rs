//! Implements `kingbus replicas`, and its list of the connected clients and the disconnected replicas.

use anyhow::Result;
use clap::Subcommand;
use kingbus_admin_api::binlog::{Replica, all_replicas};
use kingbus_admin_api::endpoints;
use kingbus_api::status::{DisconnectedReplica, Status};
use kingbus_base::types::Coordinate;
use kingbus_platform::config::units::span;
use serde_json::json;

use crate::client::fleet::{Fleet, OfStream, ScopeArgs};
use crate::client::node_args::NodeArgs;
use crate::client::note;
use crate::client::response;
use crate::servers::catch_up::CatchUpArgs;
use crate::servers::compare::CompareArgs;
use crate::servers::replicas::{AttachArgs, RebuildArgs, ReplicaArgs};
use crate::status::text::table;
use crate::terminal::output::{is_json, json_only, message, show};

const HEADS: [&str; 8] = [
    "NODE",
    "CLIENT",
    "SERVER ID",
    "STATE",
    "SEND LAG",
    "UNSENT",
    "SENT",
    "ACKNOWLEDGED",
];

#[derive(Debug, Subcommand)]
pub(crate) enum ReplicasCommand {
    /// List the clients that read binlog from any node, and the replicas that have disconnected
    List(ScopeArgs),
    /// Make a server that has the source's data replicate from kingbus
    Attach(Box<AttachArgs>),
    /// Make a replica replicate directly from the source
    Detach(Box<ReplicaArgs>),
    /// Give replicas the stored transactions that they are missing, even if the source is dead
    ///
    /// Their own channels end as they were. Run it before another tool chooses the new source.
    CatchUp(Box<CatchUpArgs>),
    /// Replace the data of an empty or diverged server with a copy, and attach it
    ///
    /// Errant transactions are first saved to a file in the current directory. It ends with a comparison, and
    /// has the exit code of that.
    Rebuild(Box<RebuildArgs>),
    /// Check that a server has the source's tables and rows, while writes continue
    ///
    /// Exits with 0 if everything is equal, 1 if something differs, and otherwise 3: not all was checked.
    Compare(Box<CompareArgs>),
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
            ReplicasCommand::List(scope) if scope.all_streams => list_all(&scope),
            ReplicasCommand::List(ScopeArgs { node, .. }) => {
                let client = node.client()?;
                if is_json() {
                    return json_only(&client.call(&endpoints::REPLICAS)?.value);
                }
                response(client.call(&endpoints::STATUS)?, |node| {
                    if node.overview.is_some() {
                        note(
                            "This is only the stream 'default'. Add --all-streams for the others.",
                        );
                    }
                    table(HEADS, &rows(&node.status))
                })
            }
            ReplicasCommand::Attach(attach) => attach.run(),
            ReplicasCommand::Detach(replica) => replica.detach(),
            ReplicasCommand::CatchUp(catch_up) => catch_up.run(),
            ReplicasCommand::Rebuild(rebuild) => rebuild.run(),
            ReplicasCommand::Compare(compare) => compare.run(),
            ReplicasCommand::Forget { node, server_id } => {
                node.client()?
                    .call(&endpoints::FORGET_REPLICA.of(server_id))?;
                message(&format!("Forgot the replica with server ID {server_id}."))
            }
        }
    }
}

fn list_all(scope: &ScopeArgs) -> Result<()> {
    let responses =
        Fleet::open(&scope.node.cluster)?.ask(|client| client.call(&endpoints::STATUS)?.parse());
    let mut objects = Vec::new();
    let mut lines = Vec::new();
    for (stream, node) in &responses.received {
        let connected = all_replicas(&node.status).into_iter();
        objects.extend(connected.map(|item| OfStream {
            stream: stream.clone(),
            item,
        }));
        lines.extend(
            rows(&node.status)
                .iter()
                .map(|row| prepend(stream.clone(), row)),
        );
    }
    if is_json() {
        json_only(&json!(objects))?;
    } else {
        show(&table(prepend("STREAM", &HEADS), &lines))?;
    }
    responses.require_all()
}

fn prepend<T: Clone>(first: T, row: &[T; 8]) -> [T; 9] {
    std::array::from_fn(|column| row[..column].last().unwrap_or(&first).clone())
}

fn rows(status: &Status) -> Vec<[String; 8]> {
    let connected = all_replicas(status).into_iter().map(connected_row);
    let disconnected = status.disconnected_replicas.iter().map(disconnected_row);
    connected.chain(disconnected).collect()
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
