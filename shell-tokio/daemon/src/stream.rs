//! Starts and stops one stream: its Raft node, and the tasks that work for it.

use std::sync::Arc;
use std::time::Duration;

use kingbus_api::alert::Severity;
use kingbus_api::timeline::{EventKind, NewEvent};
use kingbus_archive_storage::serve_repair_copies;
use kingbus_cdc_runtime::changes::Streams;
use kingbus_cdc_runtime::{row_index, sinks};
use kingbus_ingest::configured::ConfiguredSource;
use kingbus_log::Recovered;
use kingbus_mysql_port::query;
use kingbus_node::Node;
use kingbus_platform::config::Config;
use kingbus_platform::os;
use kingbus_store::disk::data_dir::StateFile;
use kingbus_store::disk::{Disk, Reader};
use kingbus_store::node::handle::NodeHandle;
use kingbus_store::node::identity::Identity;
use kingbus_store::node::inbox::{Inbox, Inputs};
use kingbus_store::node::recording::{Recording, WriterThread};
use kingbus_store::node::sampler;
use kingbus_store::peers::StreamPeers;
use tokio::sync::{oneshot, watch};
use tokio::time::timeout;
use tokio_util::sync::DropGuard;
use tracing::{info, warn};

use super::driver::{Driver, DriverError, EffectSinks};
use super::ports::{STOP_TIMEOUT, StreamPorts};
use super::{Process, node_config};
use crate::archiver;

/// A stream whose log is open.
pub(crate) struct OpenStream {
    /// The configuration with which it was opened.
    pub(crate) config: Arc<Config>,
    pub(crate) reloads: watch::Receiver<Arc<Config>>,
    pub(crate) identity: Identity,
    pub(crate) ports: StreamPorts,
    pub(crate) inbox: Inbox,
    pub(crate) inputs: Inputs,
    pub(crate) recovered: Recovered,
    pub(crate) reader: Reader,
    pub(crate) disk: Disk,
}

pub(crate) struct RunningStream {
    pub(crate) node: Arc<NodeHandle>,
    member: u64,
    cancel_tasks: DropGuard,
    /// It stops when the sender is dropped.
    driver: (oneshot::Sender<()>, os::Thread),
    ended: oneshot::Receiver<Result<(), DriverError>>,
    recording: Option<WriterThread>,
}

impl OpenStream {
    pub(crate) async fn start(self, process: &Process) -> anyhow::Result<RunningStream> {
        let config = self.config.clone();
        let (member, node_config) = (config.node(), node_config(&config, &self.identity));
        let tasks = self.ports.mysql.tasks().clone();
        let cancel_tasks = tasks.cancel_on_drop();
        let node = Arc::new(NodeHandle::new(self.inbox.clone()).on_host(
            process.host.clone(),
            config.stream_id(),
            tasks,
        ));
        node.journal
            .load(member, StateFile(config.data.join("events.jsonl")))
            .await;
        node.journal.record(lifecycle_event(format!(
            "Node {member} started kingbus {}.",
            env!("CARGO_PKG_VERSION")
        )));
        let record = config.record.as_ref();
        let begun = record.map(|record| Recording::begin(record, &node_config, &self.recovered));
        let (recorder, recording) = begun.transpose()?.unzip();
        self.ports.attach_node(self.reader.clone(), node.clone());

        let changes = self
            .ports
            .admin
            .streams()
            .await
            .expect("the node is attached");
        self.start_tasks(process, &changes);

        let replica = kingbus_ingest::Identity {
            server_id: self.identity.server_id,
            server_uuid: self.identity.server_uuid,
            port: self.ports.mysql.number(),
            keys: process.credentials.keys.clone(),
            logins: node.host.logins.clone(),
            config: Some(self.reloads),
        };
        let outlets = EffectSinks {
            peers: StreamPeers::new(
                node.stream,
                process.switchboard.clone(),
                self.reader,
                node.tasks.clone(),
            ),
            source: kingbus_ingest::Connector::new(replica, self.inbox.clone(), node.clone()),
            replicas: self.ports.mysql.registry.clone(),
            serving: self.ports.mysql.serving.clone(),
            accounts: self.ports.admin.accounts.clone(),
            disk: self.disk,
            requests: node.clone(),
        };
        let driver = Driver::new(
            Node::new(node_config, self.recovered),
            self.inputs,
            outlets,
            recorder,
            process.started,
        );
        let ((driving, stop), (ended_to, ended)) = (oneshot::channel(), oneshot::channel());
        let thread = process.switchboard.thread(node.stream).spawn(async move {
            // The receiver is gone once the stream is shutting down.
            let _ = ended_to.send(driver.run(stop).await);
        });
        process
            .switchboard
            .inboxes
            .lock()
            .insert(node.stream, self.inbox);
        Ok(RunningStream {
            node,
            member,
            cancel_tasks,
            driver: (driving, thread),
            ended,
            recording,
        })
    }

    /// Starts the background tasks. No commit depends on them, so each restarts after a panic.
    fn start_tasks(&self, process: &Process, streams: &Streams) {
        let node = &streams.node;
        let tasks = &node.tasks;
        let state = (node.clone(), self.inbox.clone());
        tasks.spawn_restarting("event journal", &state, |(node, inbox)| async move {
            node.journal.run(inbox).await
        });
        tasks.spawn_restarting("schema tracker", streams, |streams| {
            streams.tracker.keep(streams.node)
        });
        if let Some(source) = self.config.source.clone() {
            let source = ConfiguredSource {
                source,
                keys: streams.keys.clone(),
                before: StateFile(self.config.data.join("source.last")),
                requests: node.clone(),
            };
            tasks.spawn_restarting("source setup", &source, ConfiguredSource::offer);
        }
        tasks.spawn_restarting("secret rotation", streams, |streams| {
            kingbus_ingest::reseal::run(streams.node, streams.keys)
        });
        tasks.spawn_restarting("status sampler", node, sampler::run);
        let uuid = self.identity.server_uuid;
        let state = (streams.clone(), uuid, process.uploads.clone());
        tasks.spawn_restarting("archiver", &state, |(streams, uuid, uploads)| {
            archiver::run(streams.dumps, streams.tracker, streams.node, uuid, uploads)
        });
        let state = (self.reloads.clone(), node.clone());
        tasks.spawn_restarting("configuration reload", &state, |(reloads, node)| {
            apply_config_changes(reloads, node)
        });
        tasks.spawn_restarting("repair from the archive", streams, |streams| {
            serve_repair_copies(streams.dumps.archive().clone(), streams.node)
        });
        tasks.spawn_restarting("query server monitor", streams, |streams| {
            query::monitor::run(streams.node, streams.dumps.archive().clone(), streams.keys)
        });
        tasks.spawn_restarting("sink supervisor", streams, sinks::run);
        let index = self.ports.admin.row_index.clone();
        let state = (index, streams.clone(), self.config.data.clone());
        tasks.spawn_restarting("row index", &state, |(index, streams, data)| {
            row_index::run(index, streams, data)
        });
    }
}

impl RunningStream {
    /// Waits until the Raft node or a critical task fails, and returns the reason.
    pub(crate) async fn failure(&mut self) -> String {
        let ended = tokio::select! {
            biased;
            panicked = self.node.tasks.failure() => return panicked.to_string(),
            ended = &mut self.ended => ended,
        };
        match ended {
            Ok(Err(error)) => error.to_string(),
            Ok(Ok(())) | Err(_) => "the node failed; see the server log".to_owned(),
        }
    }

    /// Transfers leadership before shutdown, so that the cluster does not wait for an election.
    pub(crate) async fn step_down(&self) {
        self.node.journal.record(lifecycle_event(format!(
            "Node {} is shutting down.",
            self.member
        )));
        match timeout(STOP_TIMEOUT, self.node.step_down()).await {
            Ok(Ok(())) => {
                info!("transferred leadership to another node");
                self.node.source_connections.close();
                // If it takes longer, commits stall briefly.
                let _ = timeout(STOP_TIMEOUT, self.node.source_connections.wait()).await;
            }
            // This node was not the leader, or no other voter can take over.
            Ok(Err(_)) => {}
            Err(_) => warn!("the leadership transfer timed out"),
        }
    }

    /// Stops the tasks and the Raft node, and waits up to `patience` for each part that writes to the disk.
    pub(crate) async fn stop(self, patience: Duration) {
        let _ = timeout(patience, self.node.journal.save()).await;
        drop((self.cancel_tasks, self.driver.0));
        let (tasks, driver) = tokio::join!(
            timeout(patience, self.node.tasks.stop()),
            timeout(patience, self.driver.1.ended()),
        );
        if tasks.is_err() {
            // Usually it is the row index, which catches up after the next start.
            info!("timed out waiting for background tasks at shutdown");
        }
        if driver.is_err() {
            warn!(
                "timed out waiting for the disk at shutdown; the unwritten data was never acknowledged"
            );
        } else if let Some(writing) = self.recording {
            os::blocking(|| writing.finish()).await;
        }
    }
}

fn lifecycle_event(text: String) -> NewEvent {
    NewEvent::new(EventKind::Cluster, Severity::Notice, text)
}

/// Passes each reloaded configuration to the node.
async fn apply_config_changes(mut changes: watch::Receiver<Arc<Config>>, node: Arc<NodeHandle>) {
    while changes.changed().await.is_ok() {
        let config = changes.borrow_and_update().clone();
        node.configured(config.limits, config.options).await;
    }
}
