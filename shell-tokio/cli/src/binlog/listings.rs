//! Implements `kingbus binlogs`, and waits for long-running operations.

use anyhow::Result;
use clap::Subcommand;
use kingbus_admin_api::binlog::Binlog;
use kingbus_admin_api::cluster::Operation;
use kingbus_admin_api::endpoints;
use kingbus_admin_api::request::Request;
use kingbus_api::refusal::Refusal;
use kingbus_api::states::OperationState;

use crate::client::node_args::NodeArgs;
use crate::client::{Client, ClientError};
use crate::status::text::table;
use crate::terminal::output::response;

#[derive(Debug, Subcommand)]
pub(crate) enum BinlogsCommand {
    /// List the stored binlog files, with their size, last commit time and GTIDs
    List(NodeArgs),
}

impl BinlogsCommand {
    pub(crate) fn run(self) -> Result<()> {
        let BinlogsCommand::List(node) = self;
        response(
            node.client()?.call(&endpoints::BINLOGS)?,
            |all: Vec<Binlog>| {
                let rows = all.into_iter().map(|one| {
                    let committed = one.last_commit.unwrap_or_default();
                    let seconds = committed.split('.').next().unwrap_or_default().to_owned();
                    let gtids = one.gtids.to_string().replace('\n', "");
                    [one.name, one.bytes.to_string(), seconds, gtids]
                });
                table(
                    ["FILE", "BYTES", "LAST COMMIT (UTC)", "GTIDS"],
                    &rows.collect::<Vec<_>>(),
                )
            },
        )
    }
}

/// Starts an operation and waits for it to finish. Returns its result text, or its error.
pub(crate) fn run_operation(client: &Client, start: &Request<Operation>) -> Result<String> {
    watch_operation(client, start, &|| {})
}

/// Like [`run_operation`], and calls `progress` for as long as it waits.
pub(crate) fn watch_operation(
    client: &Client,
    start: &Request<Operation>,
    progress: &dyn Fn(),
) -> Result<String> {
    crate::terminal::interrupt::say_on_interrupt(
        "The operation continues on the node. `kingbus events` will show its result.",
    );
    Ok(client.with_leader(|| wait_for_operation(client, start, progress))?)
}

fn wait_for_operation(
    client: &Client,
    start: &Request<Operation>,
    progress: &dyn Fn(),
) -> Result<String, ClientError> {
    let poll = endpoints::OPERATION.of(client.call_once(start)?.parse()?.id);
    loop {
        std::thread::sleep(std::time::Duration::from_millis(200));
        let now = client.call_once(&poll)?.parse()?;
        let text = now.text.unwrap_or_default();
        match now.state {
            OperationState::Running => progress(),
            OperationState::Done => return Ok(text),
            OperationState::Failed | OperationState::Unknown => {
                return Err(ClientError::Refused(Refusal::received(now.code, text)));
            }
        }
    }
}
