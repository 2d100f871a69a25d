//! Shows and sets the cluster's binlog retention, over HTTP and on the command line.

use axum::Json;
use axum::body::Bytes;
use axum::extract::State;
use axum::http::StatusCode;
use axum::response::{IntoResponse, Response};
use clap::{Args, Subcommand};
use kingbus_core::api::retention::{GRACE_BYTES_DEFAULT, GRACE_SECONDS_DEFAULT, Limits};
use serde::{Deserialize, Serialize};
use serde_json::json;
use tracing::info;

use super::{Port, error};
use crate::cli::client::Method;
use crate::cli::node_args::NodeArgs;
use crate::cli::{pretty, say, status, status_text};
use crate::config::user_input;

const PATH: &str = "/v1/retention";

/// Body of `PUT /v1/retention`.
#[derive(Debug, Default, Deserialize, Serialize)]
#[serde(default, deny_unknown_fields)]
pub struct NewRetention {
    /// Minimum bytes of log to retain; older files are purged. None: no size limit.
    pub bytes: Option<u64>,
    /// Seconds to retain a file after it is closed. None: forever.
    pub seconds: Option<u64>,
    /// Bytes to keep free on each node's disk, by purging the oldest files.
    pub free_bytes: Option<u64>,
    /// Extra bytes retained for a lagging replica or node. None: 16 GiB.
    pub held_bytes: Option<u64>,
    /// Extra seconds that a file is retained for a lagging replica or node. None: one day.
    pub held_seconds: Option<u64>,
}

impl From<NewRetention> for Limits {
    fn from(new: NewRetention) -> Limits {
        Limits {
            bytes: new.bytes,
            seconds: new.seconds,
            free_bytes: new.free_bytes,
            held_bytes: new.held_bytes.unwrap_or(GRACE_BYTES_DEFAULT),
            held_seconds: new.held_seconds.unwrap_or(GRACE_SECONDS_DEFAULT),
        }
    }
}

pub(super) async fn get(State(port): State<Port>) -> Response {
    match port.status().await {
        Ok(status) => Json(status.retention).into_response(),
        Err(response) => response,
    }
}

pub(super) async fn put(State(port): State<Port>, body: Bytes) -> Response {
    let new: NewRetention = match serde_json::from_slice(&body) {
        Ok(new) => new,
        Err(wrong) => return error(StatusCode::BAD_REQUEST, &wrong.to_string()),
    };
    let limits = Limits::from(new);
    info!(
        "an operator sets what is kept: {}",
        status_text::limits(&limits)
    );
    port.done(|requests| async move { requests.set_limits(Some(limits)).await })
        .await
}

pub(super) async fn delete(State(port): State<Port>) -> Response {
    info!("an operator has each leader keep what its configuration says");
    port.done(|requests| async move { requests.set_limits(None).await })
        .await
}

/// What is done with it.
#[derive(Debug, Subcommand)]
pub enum RetentionCommand {
    /// Show how much binlog is kept
    Show {
        #[command(flatten)]
        node: NodeArgs,
        /// As JSON
        #[arg(long)]
        json: bool,
    },
    /// Keep so much on all nodes from now on, whatever their configurations say
    Set {
        #[command(flatten)]
        node: NodeArgs,
        #[command(flatten)]
        limits: LimitArgs,
    },
    /// Keep as much as the configuration of the leader says
    Unset {
        #[command(flatten)]
        node: NodeArgs,
    },
}

/// What goes by itself: whole binlog files that are beyond one of these. Without any, all binlog stays.
#[derive(Debug, Args)]
pub struct LimitArgs {
    /// Keep at least so much, such as 100GB; what is older goes
    #[arg(long, value_name = "SIZE", value_parser = size)]
    size: Option<u64>,
    /// Keep files for so long after their end, such as 7d
    #[arg(long, value_name = "TIME", value_parser = seconds)]
    age: Option<u64>,
    /// Have so much stay free on the disk of each node, at the cost of the oldest files
    #[arg(long, value_name = "SIZE", value_parser = size)]
    free: Option<u64>,
    /// Keep so much more for a replica or a node that is behind [default: 16GiB]
    #[arg(long, value_name = "SIZE", value_parser = size)]
    held_size: Option<u64>,
    /// Keep files for so much longer for a replica or a node that is behind [default: 1d]
    #[arg(long, value_name = "TIME", value_parser = seconds)]
    held_age: Option<u64>,
}

fn size(text: &str) -> Result<u64, String> {
    user_input::size(text).ok_or_else(|| "no size such as 100GB or 500MiB".to_owned())
}

fn seconds(text: &str) -> Result<u64, String> {
    let span = user_input::span(text).ok_or_else(|| "no time such as 7d, 12h or 30min".to_owned());
    span.map(|span| span.as_secs())
}

impl RetentionCommand {
    /// Runs the command. The error is a message for the user.
    pub fn run(self) -> Result<(), String> {
        match self {
            RetentionCommand::Show { node, json } => {
                let client = node.client()?;
                if json {
                    return say(&pretty(&client.ask(Method::Get, PATH)?));
                }
                let status = status::fetch_status(&client)?.status;
                say(&(status_text::retention(&status) + "\n"))
            }
            RetentionCommand::Set { node, limits } => {
                let new = NewRetention {
                    bytes: limits.size,
                    seconds: limits.age,
                    free_bytes: limits.free,
                    held_bytes: limits.held_size,
                    held_seconds: limits.held_age,
                };
                node.client()?.ask(Method::Put(json!(new)), PATH)?;
                let text = status_text::limits(&Limits::from(new));
                say(&format!("done: a majority of the nodes has it\n{text}\n"))
            }
            RetentionCommand::Unset { node } => {
                node.client()?.ask(Method::Delete, PATH)?;
                say("done: each leader keeps what its configuration says\n")
            }
        }
    }
}
