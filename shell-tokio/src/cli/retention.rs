//! Implements `kingbus retention`.

use clap::{Args, Subcommand};
use kingbus_core::api::retention::Limits;
use serde_json::json;

use super::client::Method;
use super::node_args::NodeArgs;
use super::output::{pretty, say};
use super::{status, status_text};
use crate::config::{units, user_input};
use crate::http::retention::NewRetention;

const PATH: &str = "/v1/retention";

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
                let text = units::limits(&Limits::from(new));
                say(&format!("done: a majority of the nodes has it\n{text}\n"))
            }
            RetentionCommand::Unset { node } => {
                node.client()?.ask(Method::Delete, PATH)?;
                say("done: each leader keeps what its configuration says\n")
            }
        }
    }
}
