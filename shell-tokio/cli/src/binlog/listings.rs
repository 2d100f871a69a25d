//! Implements `kingbus binlogs`, and waits for long-running operations.

use clap::Subcommand;
use kingbus_admin_api::binlog::Binlog;
use kingbus_api::refusal::{ErrorCode, Refusal};
use kingbus_api::states::OperationState;

use crate::client::node_args::NodeArgs;
use crate::client::{Client, Method, encoded};
use crate::status::text::table;
use crate::terminal::output::response;

#[derive(Debug, Subcommand)]
pub(crate) enum BinlogsCommand {
    /// List the stored binlog files, with their size, last commit time and GTIDs
    List(NodeArgs),
}

impl BinlogsCommand {
    pub(crate) fn run(self) -> Result<(), String> {
        let BinlogsCommand::List(node) = self;
        response(
            node.client()?.ask(Method::Get, "/v1/binlogs")?,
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
pub fn run_operation(
    client: &Client,
    path: &str,
    body: serde_json::Value,
) -> Result<String, String> {
    watch_operation(client, path, body, &|| {})
}

/// Like [`run_operation`], and calls `progress` for as long as it waits.
pub fn watch_operation(
    client: &Client,
    path: &str,
    body: serde_json::Value,
    progress: &dyn Fn(),
) -> Result<String, String> {
    crate::terminal::interrupt::say_on_interrupt(
        "The operation continues on the node. `kingbus events` will show its result.",
    );
    let start = Method::Post(body);
    Ok(client
        .with_leader(|| wait_for_operation(client, &client.call_once(&start, path)?, progress))?)
}

fn wait_for_operation(
    client: &Client,
    begun: &serde_json::Value,
    progress: &dyn Fn(),
) -> Result<String, Refusal> {
    let id = begun["id"]
        .as_str()
        .ok_or_else(|| Refusal::rejected("the node returned no operation ID"))?;
    let path = format!("/v1/operations/{}", encoded(id));
    loop {
        std::thread::sleep(std::time::Duration::from_millis(200));
        let now = client.call_once(&Method::Get, &path)?;
        let text = now["text"].as_str().unwrap_or_default().to_owned();
        match now["state"].as_str().map(OperationState::from_name) {
            Some(OperationState::Running) => progress(),
            Some(OperationState::Done) => return Ok(text),
            Some(OperationState::Failed | OperationState::Unknown) | None => {
                let code = now["code"].as_str().map(ErrorCode::from_name);
                return Err(Refusal::received(code, text));
            }
        }
    }
}
