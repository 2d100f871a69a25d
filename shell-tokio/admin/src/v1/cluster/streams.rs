//! Serves the endpoints that list, create, move and delete streams, and drain nodes.

use std::time::Duration;

use axum::Json;
use axum::extract::Path;
use kingbus_admin_api::streams::{NewStream, StreamMove, StreamRebuild, StreamSettings};
use kingbus_admin_api::{Done, endpoints};
use kingbus_api::refusal::{ErrorCode, Refusal};
use kingbus_api::streams::{Overview, StreamOverview};
use kingbus_api::timeline::TimelineEvent;
use kingbus_archive_storage::Bucket;
use kingbus_base::invalid::InvalidValue;
use kingbus_base::types::NodeId;
use kingbus_host::{ArchiveId, NodeChoice, View};
use kingbus_log::members::configured;
use kingbus_log::state::catalog::Catalog;
use kingbus_log::state::former_streams::{self, StreamAddress};
use kingbus_log::state::streams::{RegistryChange, Stream, StreamChange};
use kingbus_node::io::is_stream_deletion;
use kingbus_store::node::{audit, source_settings};
use tokio::time::{sleep, timeout};
use tracing::warn;

use crate::Port;
use crate::routes::{Route, declared, route};
use crate::server::errors::Failure;
use crate::server::signature::JsonBody;

/// How long a request waits for this node to save the registry, and how often it checks.
const SAVE_TIMEOUT: Duration = Duration::from_secs(3);
const SAVE_POLL: Duration = Duration::from_millis(10);

/// How long the creation of a stream waits for a listing of the archive.
const ARCHIVE_TIMEOUT: Duration = Duration::from_secs(3);

const QUOTA_BYTES_MIN: u64 = 1_000_000;

pub(crate) fn routes() -> Vec<Route> {
    vec![
        declared(
            endpoints::STREAMS,
            list,
            "Lists the [streams](../guides/streams.md), the nodes and all alerts. The other routes \
             exist for each stream under `/v1/streams/NAME/`",
        ),
        declared(endpoints::CREATE_STREAM, create, "Creates a stream"),
        route(
            "GET /v1/streams/{name}",
            get,
            "Returns one stream of that list",
        ),
        declared(
            endpoints::CHANGE_STREAM,
            patch,
            "Changes the port or the quota of a stream",
        ),
        declared(
            endpoints::DELETE_STREAM,
            delete,
            "Deletes a stream from all nodes, and keeps its archive",
        ),
        declared(
            endpoints::MOVE_STREAM,
            relocate,
            "Starts moving a stream to other nodes",
        ),
        declared(
            endpoints::REBUILD_STREAM,
            rebuild,
            "Starts replacing one node's copy of a stream",
        ),
        declared(
            endpoints::DRAIN,
            drain,
            "Starts moving all streams off a node",
        ),
        declared(
            endpoints::UNDRAIN,
            undrain,
            "Lets a drained node take streams again",
        ),
    ]
}

async fn list(port: Port) -> Json<Overview> {
    Json(port.host.lock().view().overview())
}

async fn get(port: Port, Path(name): Path<String>) -> Result<Json<StreamOverview>, Failure> {
    let found = port.host.lock().view().overview().stream(&name).cloned();
    let text = "There is no such stream. See `kingbus streams list`.";
    Ok(Json(
        found.ok_or_else(|| Refusal::new(ErrorCode::NotFound, text))?,
    ))
}

async fn create(port: Port, body: JsonBody<NewStream>) -> Result<Json<Done>, Failure> {
    let new = body.parse_redacted()?;
    let mut stream = Stream {
        name: new.name,
        ..Stream::default()
    };
    stream
        .apply(&port.settings(new.port, new.quota_bytes)?)
        .map_err(Refusal::from)?;
    if !new.allow_old_replicas {
        port.check_address_is_unused(&RegistryChange::Create(stream.clone()))
            .await?;
    }
    if let Some(source) = new.source {
        let change =
            source_settings::plan(source.with_defaults()?, &Catalog::default(), &port.keys)?;
        let node = port.node().await?;
        node.admit_new_source(&change.definition).await?;
        stream.source = Some(Box::new(change.definition));
    }
    port.reserve_archived_ids().await?;
    port.change_registry(|view| view.plan_create(stream, &choice(new.nodes, new.copies)))
        .await
}

async fn patch(
    port: Port,
    Path(name): Path<String>,
    body: JsonBody<StreamSettings>,
) -> Result<Json<Done>, Failure> {
    let new = body.parse()?;
    let change = port.settings(new.port, new.quota_bytes)?;
    if !new.allow_old_replicas {
        port.wait_for_registry().await?;
        let planned = port.host.lock().view().plan_change(&name, change.clone())?;
        port.check_address_is_unused(&planned).await?;
    }
    port.change_registry(|view| view.plan_change(&name, change))
        .await
}

async fn delete(port: Port, Path(name): Path<String>) -> Result<Json<Done>, Failure> {
    // Such a stream has had no replicas. With the remark, its name may be reused.
    let is_unused = port.host.lock().view().has_never_replicated(&name);
    let deletion = port.change_registry(|view| view.plan_change(&name, StreamChange::Delete));
    audit::with_remark(is_unused.then_some("It had never stored binlog."), deletion).await
}

async fn relocate(
    port: Port,
    Path(name): Path<String>,
    body: JsonBody<StreamMove>,
) -> Result<Json<Done>, Failure> {
    let StreamMove { nodes, copies } = body.parse()?;
    port.change_registry(|view| view.plan_move(&name, &choice(nodes, copies)))
        .await
}

async fn rebuild(
    port: Port,
    Path(name): Path<String>,
    body: JsonBody<StreamRebuild>,
) -> Result<Json<Done>, Failure> {
    let node = configured(NodeId(body.parse()?.node));
    port.change_registry(|view| view.plan_rebuild(&name, node))
        .await
}

async fn drain(port: Port, Path(id): Path<String>) -> Result<Json<Done>, Failure> {
    let node = node_id(&id)?;
    port.change_registry(|view| view.plan_drain(node, true))
        .await
}

async fn undrain(port: Port, Path(id): Path<String>) -> Result<Json<Done>, Failure> {
    let node = node_id(&id)?;
    port.change_registry(|view| view.plan_drain(node, false))
        .await
}

fn node_id(text: &str) -> Result<NodeId, &'static str> {
    Ok(configured(NodeId(
        text.parse().map_err(|_| "A node ID is a number.")?,
    )))
}

fn choice(nodes: Option<Vec<u64>>, copies: Option<usize>) -> NodeChoice {
    let nodes = nodes.map(|nodes| nodes.into_iter().map(NodeId).map(configured).collect());
    NodeChoice { nodes, copies }
}

impl Port {
    pub(crate) fn settings(
        &self,
        port: Option<u16>,
        quota_bytes: Option<u64>,
    ) -> Result<StreamChange, InvalidValue> {
        let config = self.config.borrow();
        let peers = config
            .cluster
            .as_ref()
            .map(|cluster| cluster.listen.clone());
        let mut taken = [
            config.replicas.listen.clone(),
            config.admin.listen.to_string(),
        ]
        .into_iter()
        .chain(peers);
        if let Some(port) = port
            && taken.any(|address| address.ends_with(&format!(":{port}")))
        {
            return Err(InvalidValue::new(format!(
                "Port {port} is one of the node's own ports. Choose another one."
            )));
        }
        if let Some(1..QUOTA_BYTES_MIN) = quota_bytes {
            return Err(InvalidValue::new("A quota must be at least 1 MB."));
        }
        Ok(StreamChange::Set {
            port: port.map(|port| (port > 0).then_some(port)),
            quota_bytes: quota_bytes.map(|bytes| (bytes > 0).then_some(bytes)),
        })
    }

    /// Fails if a change gives a stream a name or a port at which another one's replicas may be reconnecting.
    pub(crate) async fn check_address_is_unused(
        &self,
        change: &RegistryChange,
    ) -> Result<(), Refusal> {
        let node = self.node().await?;
        let catalog = node.catalog().await?;
        // Before cluster version 7, only the timeline records a deletion.
        if let RegistryChange::Create(Stream { name, .. }) = change
            && catalog.registry.named(name).is_none()
        {
            let is_deletion = |event: &TimelineEvent| is_stream_deletion(event, name);
            if !node.journal.newest(1, is_deletion).is_empty() {
                return Err(former_streams::name_refusal(name));
            }
        }
        catalog
            .safeguards
            .former_streams
            .check(change, &catalog.registry)
    }

    /// Keeps a new stream out of the directories that an earlier cluster has left in the archive. If the
    /// archive is unreachable, the stream is created anyway: its archiver never writes to a foreign history.
    pub(crate) async fn reserve_archived_ids(&self) -> Result<(), Refusal> {
        let Some(archive) = self.config.borrow().archive.clone() else {
            return Ok(());
        };
        let listing = async { Bucket::open(&archive)?.streams().await };
        let Ok(Ok(found)) = timeout(ARCHIVE_TIMEOUT, listing).await else {
            warn!(
                "cannot list the archive; creating a stream without checking that its directory is unused"
            );
            return Ok(());
        };
        self.wait_for_registry().await?;
        let Some(change) = ArchiveId::reserve(&found, self.host.lock().view().registry()) else {
            return Ok(());
        };
        self.node().await?.change_registry(Box::new(change)).await
    }

    /// Plans a change on the current registry and commits it. The next request to this node sees it.
    pub(crate) async fn change_registry(
        &self,
        plan: impl FnOnce(&View) -> Result<RegistryChange, Refusal>,
    ) -> Result<Json<Done>, Failure> {
        self.wait_for_registry().await?;
        let change = plan(self.host.lock().view())?;
        let node = self.node().await?;
        let given_up = {
            let host = self.host.lock();
            StreamAddress::given_up_by(&change, host.view().registry())
                .filter(|address| !host.view().has_never_replicated(&address.name))
        };
        if let Some(address) = given_up {
            match node
                .change_registry(Box::new(RegistryChange::GiveUp(address)))
                .await
            {
                Err(refusal) if refusal.code == ErrorCode::UpgradeRequired => {}
                result => result?,
            }
        }
        node.change_registry(Box::new(change)).await?;
        // The change is committed in any case.
        let _ = self.wait_for_registry().await;
        Ok(Json(Done { done: true }))
    }

    pub(crate) async fn wait_for_registry(&self) -> Result<(), Refusal> {
        let node = self.node().await?;
        let version = node.catalog().await?.registry.version;
        let members = node.current_status().await?.members;
        let members: Vec<_> = members.iter().map(|member| NodeId(member.node)).collect();
        let saved = async {
            while !self.host.lock().has_registry(version, &members) {
                self.host.wake.notify_one();
                sleep(SAVE_POLL).await;
            }
        };
        let text = "This node has no current list of streams. Check `kingbus status`, or use another node.";
        timeout(SAVE_TIMEOUT, saved)
            .await
            .map_err(|_| Refusal::unavailable(text))
    }
}
