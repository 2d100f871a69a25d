//! Implements `kingbus candidates`.

use std::time::Duration;

use anyhow::Result;
use clap::{Args, Subcommand};
use kingbus_admin_api::endpoints;
use kingbus_admin_api::source::NewCandidate;
use kingbus_api::failover::{CheckCode, FailoverStatus};

use super::failover::last_summary;
use super::precheck::store_settings;
use super::{ConnectionArgs, failover_text};
use crate::client::node_args::NodeArgs;
use crate::client::polling::Poll;
use crate::client::response;
use crate::client::{Client, Json};
use crate::terminal::output::message;

/// How long a listing waits for the first check of a new candidate.
const FIRST_CHECK_TIMEOUT: Duration = Duration::from_secs(7);

#[derive(Debug, Subcommand)]
pub(crate) enum CandidatesCommand {
    /// List the failover candidates, with their blockers and warnings
    List(NodeArgs),
    /// Add a failover candidate, or change its settings
    Add(AddArgs),
    /// Remove a failover candidate
    Remove(RemoveArgs),
    /// Keep kingbus from changing or promoting a candidate while you work on it
    Maintenance(MaintenanceArgs),
}

#[derive(Debug, Args)]
pub(crate) struct AddArgs {
    #[command(flatten)]
    node: NodeArgs,
    /// The MySQL server, or the name of SRV records that list several
    #[arg(value_name = "HOST[:PORT]")]
    server: String,
    #[command(flatten)]
    connection: Box<ConnectionArgs>,
    /// Store the settings even if the server rejects them or looks unrelated
    #[arg(long)]
    force: bool,
    /// Lower values are preferred [default: unchanged, or 100]
    #[arg(long)]
    priority: Option<u32>,
}

#[derive(Debug, Args)]
pub(crate) struct RemoveArgs {
    #[command(flatten)]
    node: NodeArgs,
    /// The candidate
    #[arg(value_name = "HOST[:PORT]")]
    server: String,
}

#[derive(Debug, Args)]
pub(crate) struct MaintenanceArgs {
    #[command(flatten)]
    node: NodeArgs,
    /// The candidate
    #[arg(value_name = "HOST[:PORT]")]
    server: String,
    /// End the maintenance
    #[arg(long)]
    end: bool,
}

impl CandidatesCommand {
    pub(crate) fn run(self) -> Result<()> {
        match self {
            CandidatesCommand::List(node) => {
                let client = node.client()?;
                response(checked_status(&client)?, |status| {
                    let summary = failover_text::summary(&status, last_summary(&client).as_ref());
                    failover_text::candidates(&status) + "\n" + &summary
                })
            }
            CandidatesCommand::Add(AddArgs {
                node,
                server,
                connection,
                priority,
                force,
            }) => {
                let body = NewCandidate {
                    server: connection.body(Some(server))?,
                    priority,
                };
                store_settings(&node.client()?, force, |precheck| {
                    endpoints::ADD_CANDIDATE.query(precheck).body(&body)
                })?;
                message("Saved the candidate. Check it with `kingbus candidates`.")
            }
            CandidatesCommand::Remove(RemoveArgs { node, server }) => {
                node.client()?
                    .call(&endpoints::REMOVE_CANDIDATE.of(server))?;
                message("Removed the candidate.")
            }
            CandidatesCommand::Maintenance(MaintenanceArgs { node, server, end }) => {
                let client = node.client()?;
                if end {
                    client.call(&endpoints::END_MAINTENANCE.of(&server))?;
                    return message(&format!("{server} is out of maintenance."));
                }
                client.call(&endpoints::START_MAINTENANCE.of(&server))?;
                message(&format!(
                    "{server} is in maintenance. kingbus will not change or promote it."
                ))
            }
        }
    }
}

/// Returns the failover status once every server has been checked.
pub(crate) fn checked_status(client: &Client) -> Result<Json<FailoverStatus>> {
    let mut poll = Poll::start();
    loop {
        let value = client.call(&endpoints::CANDIDATES)?;
        let is_pending = value.parse().is_ok_and(|status| {
            let candidates = status.candidates.iter().flat_map(|one| &one.blockers);
            candidates
                .chain(&status.source_blockers)
                .any(|check| check.code == CheckCode::NotChecked)
        });
        if !is_pending || poll.is_over(FIRST_CHECK_TIMEOUT) {
            return Ok(value);
        }
        poll.pause();
    }
}
