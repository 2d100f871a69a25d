//! Starts and stops one stream: its Raft node, and the tasks that work for it.

use std::sync::Arc;
use std::time::Duration;

use kingbus_api::alert::Severity;
use kingbus_api::timeline::{EventKind, NewEvent};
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
use tokio::sync::{oneshot, watch};
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};
use tracing::{Instrument as _, info, warn};

use super::driver::{Driver, DriverError, EffectSinks, Network};
use super::ports::{STOP_TIMEOUT, StreamPorts};
use super::{Process, node_config};
use crate::archiver;

/// Polling interval while another node takes over the source connection.
const SOURCE_LEFT_PAUSE: Duration = Duration::from_millis(5);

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
    pub(crate) network: Network,
}

pub(crate) struct RunningStream {
    pub(crate) node: Arc<NodeHandle>,
    member: u64,
    tasks: JoinSet<()>,
    /// Each stops when its sender is dropped.
    row_index: (oneshot::Sender<()>, JoinSet<()>),
    driver: (oneshot::Sender<()>, os::Thread),
    ended: oneshot::Receiver<Result<(), DriverError>>,
    recording: Option<WriterThread>,
}

impl OpenStream {
    pub(crate) async fn start(self, process: &Process) -> Result<RunningStream, String> {
        let config = self.config.clone();
        let (member, node_config) = (config.node(), node_config(&config, &self.identity));
        let node = Arc::new(
            NodeHandle::new(self.inbox.clone()).on_host(process.host.clone(), config.stream_id()),
        );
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
        let mut tasks = self.start_tasks(process, &node, &config);
        tasks.spawn(sinks::run(changes.clone()).in_current_span());
        let ((indexing, stop), mut indexer) = (oneshot::channel(), JoinSet::new());
        indexer.spawn(
            row_index::run(
                self.ports.admin.row_index.clone(),
                changes,
                config.data.clone(),
                stop,
            )
            .in_current_span(),
        );

        let replica = kingbus_ingest::Identity {
            server_id: self.identity.server_id,
            server_uuid: self.identity.server_uuid,
            port: self.ports.mysql.number(),
            keys: process.credentials.keys.clone(),
            logins: node.host.logins.clone(),
            config: Some(self.reloads),
        };
        let outlets = EffectSinks {
            network: self.network,
            meters: process.switchboard.meters.clone(),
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
        let thread = process.node_thread.spawn(async move {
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
            tasks,
            row_index: (indexing, indexer),
            driver: (driving, thread),
            ended,
            recording,
        })
    }

    fn start_tasks(
        &self,
        process: &Process,
        node: &Arc<NodeHandle>,
        config: &Config,
    ) -> JoinSet<()> {
        fn spawn(tasks: &mut JoinSet<()>, task: impl Future<Output = ()> + Send + 'static) {
            tasks.spawn(task.in_current_span());
        }
        let (mut all, admin, keys) = (JoinSet::new(), &self.ports.admin, &process.credentials.keys);
        let (journal, inbox, archive) = (node.clone(), self.inbox.clone(), admin.dumps.archive());
        spawn(&mut all, async move { journal.journal.run(inbox).await });
        spawn(&mut all, admin.tracker.clone().keep(node.clone()));
        if let Some(source) = config.source.clone() {
            let before = StateFile(config.data.join("source.last"));
            spawn(
                &mut all,
                ConfiguredSource {
                    source,
                    keys: keys.clone(),
                    before,
                    requests: node.clone(),
                }
                .offer(),
            );
        }
        spawn(
            &mut all,
            kingbus_ingest::reseal::run(node.clone(), keys.clone()),
        );
        spawn(&mut all, sampler::run(node.clone()));
        spawn(
            &mut all,
            archiver::run(
                admin.dumps.clone(),
                admin.tracker.clone(),
                node.clone(),
                self.identity.server_uuid,
                process.uploads.clone(),
            ),
        );
        spawn(
            &mut all,
            apply_config_changes(self.reloads.clone(), node.clone()),
        );
        spawn(
            &mut all,
            kingbus_archive_storage::serve_repair_copies(archive.clone(), node.clone()),
        );
        spawn(
            &mut all,
            query::monitor::run(node.clone(), archive.clone(), keys.clone()),
        );
        all
    }
}

impl RunningStream {
    /// Waits until the Raft node fails, and returns the reason.
    pub(crate) async fn failure(&mut self) -> String {
        match (&mut self.ended).await {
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
                let taken_over = async {
                    while Arc::strong_count(&self.node.source_connections) > 1 {
                        sleep(SOURCE_LEFT_PAUSE).await;
                    }
                };
                // If it takes longer, commits stall briefly.
                let _ = timeout(STOP_TIMEOUT, taken_over).await;
            }
            // This node was not the leader, or no other voter can take over.
            Ok(Err(_)) => {}
            Err(_) => warn!("the leadership transfer timed out"),
        }
    }

    /// Stops the tasks and the Raft node, and waits up to `patience` for each part that writes to the disk.
    pub(crate) async fn stop(mut self, patience: Duration) {
        drop(self.row_index.0);
        // The index catches up after the next start.
        let _ = timeout(patience, self.row_index.1.join_next()).await;
        let _ = timeout(patience, self.node.journal.save()).await;
        drop((self.tasks, self.driver.0));
        if timeout(patience, self.driver.1.ended()).await.is_err() {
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
