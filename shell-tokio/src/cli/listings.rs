//! Implements `kingbus binlogs`, and the options that all listings share.

use clap::Args;
use kingbus_core::api::states::OperationState;
use serde::de::DeserializeOwned;

use super::client::{Client, Method, encoded};
use super::node_args::NodeArgs;
use super::output::{pretty, say};
use super::status_text::table;
use crate::http::binlogs::Binlog;

/// Which node, and how it is shown.
#[derive(Debug, Args)]
pub(super) struct ListingArgs {
    #[command(flatten)]
    node: NodeArgs,
    /// As JSON
    #[arg(long)]
    pub(super) json: bool,
}

impl ListingArgs {
    /// Fetches `path` and prints it as JSON or formatted by `text`.
    pub(super) fn show<T: DeserializeOwned>(
        &self,
        path: &str,
        text: impl FnOnce(T) -> String,
    ) -> Result<(), String> {
        let value = self.node.client()?.ask(Method::Get, path)?;
        if self.json {
            return say(&pretty(&value));
        }
        let read = serde_json::from_value(value);
        let read =
            read.map_err(|error| format!("an answer of another version ({error}): use --json"));
        say(&text(read?))
    }

    pub(super) fn binlogs(&self) -> Result<(), String> {
        self.show("/v1/binlogs", |all: Vec<Binlog>| {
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
        })
    }
}

/// Waits for an operation to finish. Returns its result text, or its error.
pub fn wait_for_operation(client: &Client, begun: &serde_json::Value) -> Result<String, String> {
    let id = begun["id"].as_str().ok_or("the node did not begin it")?;
    let path = format!("/v1/operations/{}", encoded(id));
    loop {
        std::thread::sleep(std::time::Duration::from_millis(200));
        let now = client.ask(Method::Get, &path)?;
        let text = now["text"].as_str().unwrap_or_default().to_owned();
        match now["state"].as_str().map(OperationState::from_name) {
            Some(OperationState::Running) => {}
            Some(OperationState::Done) => return Ok(text),
            Some(OperationState::Failed | OperationState::Unknown) | None => return Err(text),
        }
    }
}
