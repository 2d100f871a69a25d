//! Sends a request for each stream to a node that stores it, for `--all-streams`.

use std::collections::BTreeMap;
use std::panic::resume_unwind;
use std::sync::OnceLock;

use anyhow::{Context as _, Result, ensure};
use clap::Args;
use kingbus_admin_api::cluster::NodeStatus;
use kingbus_admin_api::endpoints;
use kingbus_admin_api::headers::is_loopback;
use kingbus_api::refusal::{ErrorCode, Refusal};
use kingbus_api::streams::{DEFAULT, NodeOverview};
use kingbus_base::types::NodeId;
use kingbus_log::members::configured;
use serde::Serialize;

use super::failure;
use super::node_args::{ClusterArgs, NodeArgs};
use super::{Client, ClientError};

/// Well below the number of requests that an admin port serves at a time.
const CONCURRENT_REQUESTS_MAX: usize = 8;

/// The options that select one stream or all of them.
#[derive(Debug, Args)]
pub(crate) struct ScopeArgs {
    #[command(flatten)]
    pub(crate) node: NodeArgs,
    /// Cover all streams. Those that this node does not store need another node's admin port
    #[arg(long, conflicts_with = "stream")]
    pub(crate) all_streams: bool,
}

/// An item in a list of all streams.
#[derive(Serialize)]
pub(crate) struct OfStream<T> {
    pub(crate) stream: String,
    #[serde(flatten)]
    pub(crate) item: T,
}

/// The outcome of a request for each stream, by name.
pub(crate) struct Responses<T> {
    pub(crate) received: BTreeMap<String, T>,
    pub(crate) errors: BTreeMap<String, anyhow::Error>,
}

impl<T> Responses<T> {
    /// Fails if a stream has not responded.
    pub(crate) fn require_all(&self) -> Result<()> {
        let lines: Vec<_> = self
            .errors
            .iter()
            .map(|(name, error)| format!("stream '{name}': {error:#}"))
            .collect();
        match self.errors.values().next() {
            Some(first) => Err(Refusal::new(failure::code(first), lines.join("\n")).into()),
            None => Ok(()),
        }
    }
}

/// The streams of a cluster, as one node knows them.
pub(crate) struct Fleet<'a> {
    args: &'a ClusterArgs,
    first: Client,
    status: NodeStatus,
    /// Each other node is contacted when it is first needed.
    others: BTreeMap<u64, OnceLock<Result<Client>>>,
}

impl<'a> Fleet<'a> {
    pub(crate) fn open(args: &'a ClusterArgs) -> Result<Fleet<'a>> {
        let first = args.client()?;
        let status = first.call(&endpoints::STATUS)?.parse()?;
        let own = configured(NodeId(status.status.node)).0;
        let nodes = status.overview.iter().flat_map(|all| &all.nodes);
        let others = nodes
            .filter(|node| node.node != own && node.reachable)
            .map(|node| (node.node, OnceLock::new()))
            .collect();
        Ok(Fleet {
            args,
            first,
            status,
            others,
        })
    }

    /// Returns the status of the node that the operator has named.
    pub(crate) fn status(&self) -> &NodeStatus {
        &self.status
    }

    /// Returns the names of all streams, starting with the default one even if it is unused.
    pub(crate) fn names(&self) -> Vec<&str> {
        let streams = self.status.overview.iter().flat_map(|all| &all.streams);
        let named = streams
            .map(|stream| &*stream.name)
            .filter(|name| *name != DEFAULT);
        [DEFAULT].into_iter().chain(named).collect()
    }

    /// Returns a client for the named node's copy of a stream, which it may not have.
    pub(crate) fn local(&self, name: &str) -> Client {
        // Nodes before cluster version 4 have no routes for streams.
        let stream = self.status.overview.as_ref().map(|_| name.to_owned());
        self.first.clone().in_stream(stream)
    }

    /// Calls `request` for each stream. It may be repeated on another node, so it must change nothing.
    pub(crate) fn ask<T: Send>(
        &self,
        request: impl Fn(&Client) -> Result<T, ClientError> + Sync,
    ) -> Responses<T> {
        let mut responses = Responses {
            received: BTreeMap::new(),
            errors: BTreeMap::new(),
        };
        for names in self.names().chunks(CONCURRENT_REQUESTS_MAX) {
            std::thread::scope(|scope| {
                let threads: Vec<_> = names
                    .iter()
                    .map(|name| scope.spawn(|| self.ask_one(name, &request)))
                    .collect();
                for (&name, thread) in names.iter().zip(threads) {
                    match thread.join().unwrap_or_else(|panic| resume_unwind(panic)) {
                        Ok(response) => drop(responses.received.insert(name.to_owned(), response)),
                        Err(error) => drop(responses.errors.insert(name.to_owned(), error)),
                    }
                }
            });
        }
        responses
    }

    /// Like [`ask`](Self::ask), for one stream.
    pub(crate) fn ask_one<T>(
        &self,
        name: &str,
        request: impl Fn(&Client) -> Result<T, ClientError>,
    ) -> Result<T> {
        match request(&self.local(name)) {
            Err(error) if error.code() == ErrorCode::WrongNode => {}
            result => return Ok(result?),
        }
        let all = self.status.overview.as_ref().context("it is not running")?;
        let stream = all.stream(name).context("it is not running")?;
        // A moving stream is listed with its new nodes, but the old ones may still lead and serve it.
        let rank = |id: u64| {
            stream
                .leader
                .iter()
                .chain(&stream.serving)
                .chain(&stream.nodes)
                .position(|node| *node == id)
        };
        let mut nodes: Vec<_> = all
            .nodes
            .iter()
            .filter(|node| rank(node.node).is_some())
            .collect();
        nodes.sort_by_key(|node| rank(node.node));
        let mut failure = "none of its copies is running. See `kingbus status`".to_owned();
        for node in nodes {
            let Some(client) = self.others.get(&node.node) else {
                continue;
            };
            failure = match client.get_or_init(|| self.connect(node)) {
                Ok(client) => match request(&client.clone().in_stream(Some(name.to_owned()))) {
                    Ok(response) => return Ok(response),
                    Err(error) => format!("node {}: {error}", node.node),
                },
                Err(error) => format!("node {}: {error:#}", node.node),
            };
        }
        Err(Refusal::unavailable(failure).into())
    }

    fn connect(&self, node: &NodeOverview) -> Result<Client> {
        let address = node
            .admin
            .as_ref()
            .context("it has not reported its admin address yet")?;
        let mut members = self.status.status.members.iter();
        let is_local =
            is_loopback(self.first.address()) && members.all(|member| is_loopback(&member.address));
        ensure!(
            is_local || !is_loopback(address),
            "its admin port listens only on loopback. Change its admin.listen, or run this command there"
        );
        let client = self.args.client_of_member(&self.first, address)?;
        let probe = client.clone().in_stream(Some(DEFAULT.to_owned()));
        let found = probe.call_once(&endpoints::STATUS)?.parse()?;
        // Through a tunnel or NAT, the address can mean another machine here.
        ensure!(
            configured(NodeId(found.status.node)).0 == node.node
                && found.cluster_uuid == self.status.cluster_uuid,
            "a different node responds at its admin address {address}. Run this command on one of the nodes"
        );
        Ok(client)
    }
}
