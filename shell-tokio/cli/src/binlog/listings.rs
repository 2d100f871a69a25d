//! Implements `kingbus binlogs`.

use anyhow::Result;
use clap::Subcommand;
use kingbus_admin_api::binlog::Binlog;
use kingbus_admin_api::endpoints;

use crate::client::node_args::NodeArgs;
use crate::client::response;
use crate::status::text::table;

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
