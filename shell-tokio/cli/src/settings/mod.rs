//! Implements `kingbus settings`.

mod apply;
mod diff;
mod file;

use anyhow::{Context as _, Result, ensure};
use clap::Subcommand;
use kingbus_admin_api::endpoints;

use self::apply::ApplyArgs;
use crate::archive::settings::print;
use crate::client::fleet::Fleet;
use crate::client::node_args::NodeArgs;
use crate::client::{Client, ClientError};

#[derive(Debug, Subcommand)]
pub(crate) enum SettingsCommand {
    /// Print the settings of all streams as TOML, without secrets
    ///
    /// They are the servers, the failover policy, the retention limits, the accounts, the row index, the
    /// query server and the sinks.
    Export(NodeArgs),
    /// Make the cluster match a settings file
    ///
    /// It checks the whole file and shows the differences first. It never changes which server is the
    /// source, or where an existing sink is.
    Apply(ApplyArgs),
}

impl SettingsCommand {
    pub(crate) fn run(self) -> Result<()> {
        match self {
            SettingsCommand::Export(node) => export(&node),
            SettingsCommand::Apply(apply) => apply.run(),
        }
    }
}

fn export(node: &NodeArgs) -> Result<()> {
    let fleet = Fleet::open(&node.cluster)?;
    if let Some(name) = &node.stream.stream {
        let exists = fleet.names().contains(&name.as_str());
        ensure!(
            exists,
            "There is no stream '{name}'. See `kingbus streams list`."
        );
        return print([fleet.ask_one(name, fetch)?]);
    }
    let mut responses = fleet.ask(fetch);
    responses.require_all().context("nothing was exported")?;
    let names = fleet.names().into_iter();
    print(names.filter_map(|name| responses.received.remove(name)))
}

fn fetch(client: &Client) -> Result<String, ClientError> {
    Ok(client.call(&endpoints::EXPORT_SETTINGS)?.parse()?.toml)
}
