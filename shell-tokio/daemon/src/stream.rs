//! Starts and stops one stream: its Raft node, and the tasks that work for it.

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use kingbus_api::alert::Severity;
use kingbus_api::timeline::{EventKind, NewEvent};
use kingbus_archive_storage::serve_repair_copies;
use kingbus_base::version::Version;
use kingbus_cdc_runtime::changes::Streams;
use kingbus_cdc_runtime::{row_index, sinks};
use kingbus_host::Share;
use kingbus_ingest::configured::ConfiguredSource;
use kingbus_log::Recovered;
use kingbus_mysql_port::query;
use kingbus_node::Node;
use kingbus_node::io::DiskInput;
use kingbus_platform::config::Config;
use kingbus_platform::os;
use kingbus_store::disk::data_dir::StateFile;
use kingbus_store::disk::open::{self, OpenError, Opened};
use kingbus_store::disk::{
    Cache, Disk, DiskBudget, DiskResponses, DiskThreads, Reader, Storage, WindowPool,
};
use kingbus_store::node::handle::NodeHandle;
use kingbus_store::node::identity::Identity;
use kingbus_store::node::inbox::{Inbox, Inputs};
use kingbus_store::node::recording::{Recording, WriterThread};
use kingbus_store::node::sampler;
use kingbus_store::peers::{StreamPeers, Switchboard};
use tokio::sync::{Semaphore, oneshot, watch};
use tokio::time::timeout;
use tokio_util::sync::DropGuard;
use tracing::{info, warn};

use super::driver::{Driver, DriverError, EffectSinks};
use super::ports::{STOP_TIMEOUT, StreamPorts};
use super::{Process, node_config};
use crate::archiver;
use crate::ca_sync::CaSync;
use crate::local_state::LocalStateFile;

/// Maximum number of logs that are recovered at once.
const OPENINGS_MAX: usize = 8;

/// What the logs of all streams share.
pub(crate) struct Resources {
    threads: DiskThreads,
    windows: WindowPool,
    openings: Semaphore,
}

/// A stream that has its side of the ports, and is about to start.
pub(crate) struct NewStream {
    /// The configuration with which it starts.
    pub(crate) config: Arc<Config>,
    pub(crate) reloads: watch::Receiver<Arc<Config>>,
    pub(crate) identity: Identity,
    pub(crate) ports: StreamPorts,
    pub(crate) inbox: Inbox,
    pub(crate) answers: DiskResponses,
    pub(crate) inputs: Inputs,
}

/// The host's handle to a running stream.
pub(crate) struct StreamHandle {
    pub(crate) node: Arc<NodeHandle>,
    pub(crate) inbox: Inbox,
    pub(crate) ports: StreamPorts,
    answers: DiskResponses,
    disk: DiskBudget,
}

pub(crate) struct RunningStream {
    pub(crate) node: Arc<NodeHandle>,
    switchboard: Switchboard,
    member: u64,
    cancel_tasks: DropGuard,
    /// It stops when the sender is dropped.
    driver: (oneshot::Sender<()>, os::Thread),
    ended: oneshot::Receiver<Result<(), DriverError>>,
    recording: Option<WriterThread>,
}

impl Default for Resources {
    fn default() -> Resources {
        Resources {
            threads: DiskThreads::default(),
            windows: WindowPool::default(),
            openings: Semaphore::new(OPENINGS_MAX),
        }
    }
}

impl StreamHandle {
    pub(crate) fn set_share(&self, share: Share) {
        if self.node.share.send_replace(share) != share {
            self.disk.set(share);
            // The send fails only if the node has stopped.
            let _ = self
                .answers
                .send(DiskInput::SegmentBytes(share.segment_bytes));
        }
    }
}

impl NewStream {
    /// Opens the log, and recovers it after a crash.
    pub(crate) async fn open(&self, resources: &Resources) -> Result<Opened, OpenError> {
        let _turn = resources.openings.acquire().await;
        let data = self.config.data.clone();
        let uuid = self.identity.server_uuid;
        let opened = os::blocking(move || open::open_deferring_index(&data, uuid)).await;
        let panicked = "cannot open the Raft log; see the server log above";
        opened.unwrap_or_else(|| Err(OpenError::Failed(panicked.to_owned())))
    }

    pub(crate) async fn start(
        self,
        process: &Process,
        opened: Opened,
    ) -> anyhow::Result<(RunningStream, StreamHandle)> {
        let Opened { storage, recovered } = opened;
        let (disk, reader) = self.start_disk(&process.resources, storage);
        let config = self.config.clone();
        let member = config.node();
        let mut node_config = node_config(&config, &self.identity);
        if config.stream.is_none() && recovered.applied.cluster_version < Version::LAST {
            node_config.upgraded_unix_s = first_started_unix_s(&config.data);
        }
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
        let action = if config.stream.is_some() {
            "opened the stream with"
        } else {
            "started"
        };
        node.journal.record(lifecycle_event(format!(
            "Node {member} {action} kingbus {}.",
            env!("CARGO_PKG_VERSION")
        )));
        let (recorder, recording) = self
            .start_recording(process, &node_config, &recovered)?
            .unzip();
        self.ports.attach_node(reader.clone(), node.clone());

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
        let handle = StreamHandle {
            node: node.clone(),
            inbox: self.inbox.clone(),
            ports: self.ports.clone(),
            answers: self.answers,
            disk: disk.budget(),
        };
        let outlets = EffectSinks {
            cas: CaSync::open(self.config.stream_id(), &self.config.data),
            local_state: LocalStateFile::open(&self.config.data),
            peers: StreamPeers::new(
                node.stream,
                process.switchboard.clone(),
                reader,
                node.tasks.clone(),
            ),
            source: kingbus_ingest::Connector::new(replica, self.inbox.clone(), node.clone()),
            replicas: self.ports.mysql.registry.clone(),
            serving: self.ports.mysql.serving.clone(),
            accounts: self.ports.admin.accounts.clone(),
            disk,
            requests: node.clone(),
        };
        let driver = Driver::new(
            Node::new(node_config, recovered),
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
        let running = RunningStream {
            node,
            switchboard: process.switchboard.clone(),
            member,
            cancel_tasks,
            driver: (driving, thread),
            ended,
            recording,
        };
        Ok((running, handle))
    }

    /// Starts `--record`. A named stream has its own file, and runs even if that cannot be created.
    fn start_recording(
        &self,
        process: &Process,
        config: &kingbus_node::Config,
        recovered: &Recovered,
    ) -> anyhow::Result<Option<(Recording, WriterThread)>> {
        let Some(mut record) = process.record.clone() else {
            return Ok(None);
        };
        if let Some(copy) = &self.config.stream {
            record
                .file
                .as_mut_os_string()
                .push(format!("-{}", copy.id.name));
        }
        match Recording::begin(&record, &process.recorded, config, recovered) {
            Ok(started) => Ok(Some(started)),
            Err(error) if self.config.stream.is_some() => {
                warn!("this stream is not recorded: {error}");
                Ok(None)
            }
            Err(error) => Err(error.into()),
        }
    }

    fn start_disk(&self, resources: &Resources, storage: Storage) -> (Disk, Reader) {
        let cache = Arc::new(Cache::new(0));
        let reader = resources
            .windows
            .reader(storage.files.clone(), cache, self.answers.clone());
        let stream = self.config.stream_id();
        let disk = Disk::start_on(
            &resources.threads,
            stream,
            storage,
            &reader,
            self.answers.clone(),
        );
        disk.budget().set(Share::MIN);
        (disk, reader)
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
        let name = self.config.stream_name().to_owned();
        let state = (streams.clone(), name, uuid, process.uploads.clone());
        tasks.spawn_restarting("archiver", &state, |(streams, name, uuid, uploads)| {
            archiver::run(streams, name, uuid, uploads)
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
        tasks.spawn_restarting("CDC audit", &self.ports.admin, kingbus_admin::audit_cdc);
        tasks.spawn_restarting(
            "password monitor",
            &self.ports.admin,
            kingbus_admin::monitor_password,
        );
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
        self.switchboard.inboxes.lock().remove(&self.node.stream);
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

/// Returns when this node first started with a binary of this cluster version. The Raft log cannot
/// record that while a rollback is possible.
fn first_started_unix_s(data: &Path) -> Option<u64> {
    let file = StateFile(data.join(format!("version-{}", Version::LAST)));
    let stored = file.read().ok().flatten();
    stored
        .and_then(|text| text.trim().parse().ok())
        .or_else(|| {
            let now_s = os::unix_time();
            // A full disk must not keep the node from starting.
            file.keep(&format!("{now_s}\n")).ok().map(|()| now_s)
        })
}
