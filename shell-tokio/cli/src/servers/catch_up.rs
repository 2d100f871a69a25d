//! Implements `kingbus replicas catch-up`.

use std::collections::BTreeSet;
use std::thread;
use std::time::Duration;

use anyhow::{Context as _, Result, anyhow, bail, ensure};
use clap::Args;
use kingbus_api::input::duration;
use kingbus_api::status::Status;
use kingbus_binlog::gtid::GtidSet;
use kingbus_log::state::failover_state::Server;
use kingbus_provision::{CatchUp, refuse_empty};
use serde_json::json;

use super::connections::Connections;
use super::login_args::LoginArgs;
use super::provision_world::ProvisionWorld;
use super::replicas::{ReplicationArgs, node_address};
use super::{salvage, server};
use crate::client::Client;
use crate::client::node_args::NodeArgs;
use crate::client::polling::Poll;
use crate::status::fetch_status;
use crate::terminal::interrupt::{is_stopped, stop_after, stop_on_signal};
use crate::terminal::output::{Incomplete, done};

const UNFINISHED: &str = "A node or a server has not answered in time. If a server still has the channel \
    kingbus_catch_up, run this command again, and check that its own channel runs.";

#[derive(Debug, Args)]
pub(crate) struct CatchUpArgs {
    /// The MySQL servers, separated by commas
    #[arg(value_name = "HOST[:PORT],...", required = true, value_delimiter = ',')]
    servers: Vec<String>,
    /// When to give up. Putting the channels back can take another 10 s
    #[arg(long, value_name = "DURATION", default_value = "30s")]
    timeout: String,
    /// Accept a server with writes from after a promotion, or a MariaDB replica of an unknown address
    #[arg(long)]
    force: bool,
    /// A node's MySQL port or a proxy, as the servers reach it. Can be repeated [default: all nodes]
    #[arg(long = "node", value_name = "HOST[:PORT]", value_parser = node_address)]
    nodes: Vec<Server>,
    #[command(flatten)]
    replication: ReplicationArgs,
    #[command(flatten)]
    login: LoginArgs,
    #[command(flatten)]
    node: NodeArgs,
}

impl CatchUpArgs {
    pub(crate) fn run(self) -> Result<()> {
        let named = self.servers.iter().map(|text| text.trim());
        let servers = named.filter(|text| !text.is_empty()).map(server);
        let servers = servers.collect::<Result<BTreeSet<Server>>>()?;
        ensure!(!servers.is_empty(), "The list of servers is empty.");
        let timeout_ms = duration::parse_ms(&self.timeout).context("--timeout")?;
        let client = self.node.client()?;
        let settings = self.login.connections(&client)?.settings;
        let channel = self.replication.node_channel(&self.node, &client)?;
        // Any prompt for a password has ended.
        stop_on_signal(UNFINISHED);
        stop_after(Duration::from_millis(timeout_ms), UNFINISHED);
        let status = current_status(&client)?;
        let mut promoted_without = GtidSet::new();
        for gtids in status.promoted_without.values() {
            promoted_without.union(gtids);
        }
        promoted_without.subtract(&status.abandoned().gtids);
        let catch_up = CatchUp {
            wanted: status.executed,
            channel,
            nodes: self.nodes,
            is_forced: self.force,
        };
        let run = |server: &Server| -> Result<u64> {
            let connections = Connections::new(settings.clone())?;
            let mut world = ProvisionWorld::new(connections, Some(client.clone()));
            world.neighbor = Some(server.clone());
            refuse_empty(&mut world, server, &promoted_without, salvage::read_empty)?;
            Ok(catch_up.run(&mut world, server, &is_stopped)?)
        };
        let results = thread::scope(|scope| {
            let threads = servers.iter().map(|server| scope.spawn(|| run(server)));
            let ended = Vec::from_iter(threads).into_iter().map(|thread| {
                let result = thread.join();
                result.unwrap_or_else(|_| Err(anyhow!("internal error")))
            });
            Vec::from_iter(servers.iter().zip(ended))
        });
        report(&results, &catch_up.wanted)?;
        let differs = |server: &&Server| status.differing_servers.contains_key(&server.to_string());
        if let Some(server) = servers.iter().find(differs) {
            bail!(Incomplete(format!(
                "{server} has the transactions, but its rows may differ from the source's, so it should not \
                 be promoted. See `kingbus candidates`."
            )));
        }
        Ok(())
    }
}

/// The node that is asked may be a follower that lags.
fn current_status(client: &Client) -> Result<Status> {
    let mut status = fetch_status(client)?.status;
    let reports = status.nodes.iter().filter_map(|node| node.report.as_ref());
    let newest = reports.map(|report| report.applied).max().unwrap_or(0);
    let newest = newest.max(status.commit);
    let mut poll = Poll::start();
    while !status.serving || status.applied < newest {
        ensure!(
            !is_stopped(),
            "Node {} is not up to date. See `kingbus status`.",
            status.node
        );
        poll.pause();
        status = fetch_status(client)?.status;
    }
    Ok(status)
}

fn report(results: &[(&Server, Result<u64>)], wanted: &GtidSet) -> Result<()> {
    let line = |(server, result): &(&Server, Result<u64>)| match result {
        Ok(0) => format!("{server} was up to date."),
        Ok(missing) => format!("{server} has caught up by {missing} transaction(s)."),
        Err(error) => format!("{error:#}"),
    };
    let text = Vec::from_iter(results.iter().map(line)).join("\n");
    let failed = results.iter().filter(|(_, result)| result.is_err()).count();
    if failed > 0 {
        bail!(
            "{failed} of {} server(s) did not catch up.\n{text}",
            results.len()
        );
    }
    done(&text, json!({ "executed": wanted.to_string() }))
}
