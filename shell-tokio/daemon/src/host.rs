//! Drives the core's `Host`: shows it this node's copies of the streams, and executes its actions.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use anyhow::anyhow;
use kingbus_admin::Backend;
use kingbus_api::input::bare_host;
use kingbus_api::streams::CopyStatus;
use kingbus_base::types::{NodeId, StreamId};
use kingbus_host::{Action, CopyId, CopyState, Endpoints, Observation, ROUND_MS, Report, Saved};
use kingbus_log::state::streams::Addresses;
use kingbus_node::io::AdminInput;
use kingbus_platform::config::Config;
use kingbus_platform::config::stream::{StreamCopy, copy_directory};
use kingbus_platform::os::listen::bind;
use kingbus_platform::os::{self, open_files};
use kingbus_platform::tasks::child;
use kingbus_store::disk::copies;
use kingbus_store::node::event_log::stream_span;
use kingbus_store::node::handle::NodeHandle;
use tokio::sync::oneshot;
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};
use tokio_util::task::AbortOnDropHandle;
use tracing::{Instrument as _, error, info, warn};

use super::copy::{CopyTask, Stop};
use super::ports::STOP_TIMEOUT;
use super::stream::StreamHandle;
use super::{Process, corrupt};

/// Minimum interval between rounds, however many streams have news.
const PAUSE: Duration = Duration::from_millis(50);

/// A copy on the disk.
enum Slot {
    Closed,
    Open {
        task: AbortOnDropHandle<anyhow::Result<()>>,
        stop: Option<oneshot::Sender<Stop>>,
        handle: Arc<OnceLock<StreamHandle>>,
    },
    Deleting(AbortOnDropHandle<anyhow::Result<()>>),
    Failed(String),
}

pub(crate) struct HostDriver {
    process: Arc<Process>,
    /// The configuration at the start. What is used of it needs a restart to change.
    config: Arc<Config>,
    slots: BTreeMap<CopyId, Slot>,
    /// The streams' own ports. Each closes when it is dropped.
    listeners: BTreeMap<(StreamId, u16), JoinSet<()>>,
    /// The errors that have been logged, by stream.
    logged: BTreeMap<StreamId, String>,
}

impl HostDriver {
    pub(crate) fn new(process: Arc<Process>) -> anyhow::Result<HostDriver> {
        let config = process.config.borrow().clone();
        let slots = copies::list(&config.data)?
            .into_iter()
            .map(|copy| (copy, Slot::Closed))
            .collect();
        Ok(HostDriver {
            process,
            config,
            slots,
            listeners: BTreeMap::new(),
            logged: BTreeMap::new(),
        })
    }

    /// Runs until `stop` is dropped, and then shuts all copies down.
    pub(crate) async fn run(mut self, stop: oneshot::Receiver<()>) {
        let rounds = async {
            loop {
                self.round().await;
                sleep(PAUSE).await;
                let _ = timeout(
                    Duration::from_millis(ROUND_MS) - PAUSE,
                    self.process.host.wake.notified(),
                )
                .await;
            }
        };
        tokio::select! {
            biased;
            _ = stop => {}
            _ = rounds => {}
        }
        self.slots
            .values_mut()
            .for_each(|slot| slot.stop(Stop::Shutdown));
        let closed = async {
            for slot in self.slots.into_values() {
                if let Slot::Open { task, .. } = slot {
                    drop(task.await);
                }
            }
        };
        if timeout(5 * STOP_TIMEOUT, closed).await.is_err() {
            warn!("timed out closing the streams; the unwritten data was never acknowledged");
        }
    }

    async fn round(&mut self) {
        let default = self
            .process
            .ports
            .admin
            .backend
            .get()
            .and_then(|backend| match backend {
                Backend::Node(node) => node.copy_status(),
                Backend::Corrupt(status) => Some(corrupt::copy_status(status)),
            });
        if let Some(status) = &default
            && let Err(text) = self.save_registry(status).await
        {
            self.log_once(
                StreamId::DEFAULT,
                &format!("Streams cannot be created, moved or deleted on this node: {text}"),
            );
        }
        self.connect();
        self.collect_finished().await;
        let now = Observation {
            port_errors: self.open_ports().await,
            now_ms: self.process.started.elapsed().as_millis() as u64,
            default,
            copies: self
                .slots
                .iter()
                .map(|(copy, slot)| (copy.clone(), slot.state()))
                .collect(),
            endpoints: endpoints(&self.config),
            zone: self
                .config
                .cluster
                .as_ref()
                .and_then(|cluster| cluster.zone.clone()),
            segment_bytes_max: self.config.segment_bytes,
        };
        let reports = std::mem::take(&mut *self.process.host.reports.lock());
        let reports = reports
            .iter()
            .filter_map(|(from, bytes)| Some((*from, Report::decode(bytes)?)));
        let actions = self.process.host.lock().round(&now, reports);
        actions.into_iter().for_each(|action| self.execute(action));
    }

    async fn save_registry(&self, status: &CopyStatus) -> anyhow::Result<()> {
        let host = &self.process.host;
        let Some(node) = self.default().filter(|_| host.lock().is_outdated(status)) else {
            return Ok(());
        };
        let (registry, members) = (
            node.applied_catalog().await?.registry,
            status.members.clone(),
        );
        let Some(mut saved) = host.lock().offer(Saved { registry, members }) else {
            return Ok(());
        };
        if saved.registry.last_id != StreamId::DEFAULT {
            let data = self.config.data.clone();
            let written = os::blocking(move || copies::save(&data, &saved).map(|()| saved));
            saved = written
                .await
                .ok_or_else(|| anyhow!("see the server log above"))??;
        }
        host.lock().adopt(saved);
        Ok(())
    }

    /// Tells the switchboard which nodes the streams need, and how to send to them.
    fn connect(&self) {
        let host = self.process.host.lock();
        let nodes = if host.view().has_streams() {
            host.view().members()
        } else {
            &Addresses::new()
        };
        self.process.switchboard.set_registered(nodes);
        if let Some(cluster) = &self.process.config.borrow().cluster {
            let compresses = |peer| host.view().compresses(cluster.compression, peer);
            self.process.switchboard.set_compression(compresses);
        }
    }

    async fn collect_finished(&mut self) {
        let is_finished = |_: &CopyId, slot: &mut Slot| match slot {
            Slot::Open { task, .. } | Slot::Deleting(task) => task.is_finished(),
            Slot::Closed | Slot::Failed(_) => false,
        };
        for (copy, slot) in self.slots.extract_if(.., is_finished).collect::<Vec<_>>() {
            let is_deleted = matches!(slot, Slot::Deleting(_));
            let (Slot::Open { task, .. } | Slot::Deleting(task)) = slot else {
                continue;
            };
            match task.await.unwrap_or_else(|error| Err(error.into())) {
                Ok(()) if is_deleted => {
                    info!("deleted this node's copy of the stream '{}'", copy.name);
                    self.logged.remove(&copy.stream);
                }
                Ok(()) => drop(self.slots.insert(copy, Slot::Closed)),
                Err(text) => {
                    self.log_once(
                        copy.stream,
                        &format!("The stream '{}' has failed: {text}", copy.name),
                    );
                    self.slots.insert(copy, Slot::Failed(text.to_string()));
                }
            }
        }
    }

    /// Opens and closes the streams' own ports, and returns the errors.
    async fn open_ports(&mut self) -> BTreeMap<StreamId, String> {
        let wanted: BTreeMap<_, _> = {
            let host = self.process.host.lock();
            let streams = host.view().registry().streams.iter();
            streams
                .filter_map(|(id, stream)| {
                    Some(((*id, stream.port?), self.running(*id)?.ports.mysql.clone()))
                })
                .collect()
        };
        self.listeners.retain(|key, _| wanted.contains_key(key));
        let (address, _) = self
            .config
            .replicas
            .listen
            .rsplit_once(':')
            .unwrap_or_default();
        let mut errors = BTreeMap::new();
        for ((id, number), port) in wanted {
            let listener = self.listeners.entry((id, number)).or_default();
            // A listener that has panicked is replaced.
            listener.try_join_next();
            if listener.is_empty() {
                match bind("the stream's port", &format!("{address}:{number}")).await {
                    Ok(bound) => drop(listener.spawn(port.listen_alone(bound))),
                    Err(error) => drop(errors.insert(id, error.to_string())),
                }
            }
        }
        errors
    }

    fn execute(&mut self, action: Action) {
        match action {
            Action::Open(id, founders) => {
                let slot = self.open(StreamCopy {
                    id: id.clone(),
                    founders,
                });
                self.slots.insert(id, slot);
            }
            Action::Close(copy) => self
                .slots
                .get_mut(&copy)
                .expect("it was observed")
                .stop(Stop::Released),
            Action::Delete(copy) => {
                let (data, doomed) = (self.config.data.clone(), copy.clone());
                let deleted = os::blocking(move || copies::delete(&data, &doomed));
                let task = child(async {
                    Ok(deleted
                        .await
                        .ok_or_else(|| anyhow!("see the server log above"))??)
                });
                self.slots.insert(copy, Slot::Deleting(task));
            }
            Action::Recover(copy, stream) => {
                let config = self.config.clone();
                let identity = self.process.identity.clone();
                let task = crate::recovery::recover_copy(config, identity, copy.clone(), stream);
                // Without a handle, the copy is busy until the task ends, and then closed or failed.
                let slot = Slot::Open {
                    task: child(task),
                    stop: None,
                    handle: Arc::default(),
                };
                self.slots.insert(copy, slot);
            }
            Action::Change(change) => {
                let node = self.default().expect("it was observed").clone();
                let tasks = node.tasks.clone();
                tasks.spawn(async move { node.change_registry(change).await });
            }
            Action::AdoptVersion(id, version) => self.tell(id, AdminInput::AdoptVersion(version)),
            Action::Place(id, placement, source) => {
                self.tell(id, AdminInput::Place(placement, source))
            }
            Action::OfferLeadership(id, to) => self.tell(id, AdminInput::OfferLeadership(to)),
            Action::Share(id, share) => self
                .running(id)
                .into_iter()
                .for_each(|copy| copy.set_share(share)),
            Action::Report(report) => self.process.switchboard.broadcast(report.encode().into()),
        }
    }

    fn open(&mut self, copy: StreamCopy) -> Slot {
        let open = self
            .slots
            .values()
            .filter(|slot| matches!(slot, Slot::Open { .. }))
            .count();
        if let Err(text) = open_files::check_streams(
            open + 1,
            self.config.replicas.connections_max,
            os::raise_open_files(),
        ) {
            return Slot::Failed(text.to_string());
        }
        let ((stop, stopped), handle, span) = (
            oneshot::channel(),
            Arc::default(),
            stream_span(&copy.id.name),
        );
        let task = CopyTask {
            process: self.process.clone(),
            handle: Arc::clone(&handle),
            directory: copy_directory(&self.config.data, &copy.id),
            copy,
        };
        Slot::Open {
            task: child(task.run(stopped).instrument(span)),
            stop: Some(stop),
            handle,
        }
    }

    fn tell(&self, id: StreamId, input: AdminInput) {
        if let Some(copy) = self.running(id) {
            copy.inbox.offer(input);
        }
    }

    fn default(&self) -> Option<&Arc<NodeHandle>> {
        self.process.ports.mysql.requests.get()
    }

    fn running(&self, stream: StreamId) -> Option<&StreamHandle> {
        if stream == StreamId::DEFAULT {
            return self.process.default.get();
        }
        let first = CopyId {
            stream,
            member: NodeId(0),
            name: String::new(),
        };
        let slots = self.slots.range(first..);
        slots
            .take_while(|(copy, _)| copy.stream == stream)
            .find_map(|(_, slot)| slot.running())
    }

    fn log_once(&mut self, id: StreamId, text: &str) {
        if self.logged.insert(id, text.to_owned()).as_deref() != Some(text) {
            error!("{text}");
        }
    }
}

impl Slot {
    fn running(&self) -> Option<&StreamHandle> {
        let Slot::Open {
            stop: Some(_),
            handle,
            ..
        } = self
        else {
            return None;
        };
        handle.get()
    }

    fn state(&self) -> CopyState {
        match (
            self,
            self.running().and_then(|copy| copy.node.copy_status()),
        ) {
            (_, Some(status)) => CopyState::Running(Box::new(status)),
            (Slot::Closed, _) => CopyState::Closed,
            (Slot::Failed(text), _) => CopyState::Failed(text.clone()),
            (Slot::Open { .. } | Slot::Deleting(_), _) => CopyState::Busy,
        }
    }

    fn stop(&mut self, why: Stop) {
        if let Slot::Open { stop, .. } = self
            && let Some(stop) = stop.take()
        {
            // The send fails if the copy has already failed.
            let _ = stop.send(why);
        }
    }
}

/// A port that listens on all addresses is named by the host of this node's peer address.
fn endpoints(config: &Config) -> Endpoints {
    let peer = config
        .cluster
        .as_ref()
        .and_then(|cluster| cluster.nodes[&cluster.id].rsplit_once(':'));
    let named = |listen: String| {
        let (host, port) = listen.rsplit_once(':').unwrap_or_default();
        let is_any = bare_host(host)
            .parse()
            .is_ok_and(|ip: IpAddr| ip.is_unspecified());
        format!(
            "{}:{port}",
            peer.filter(|_| is_any).map_or(host, |(host, _)| host)
        )
    };
    let replicas = &config.replicas;
    let mysql = named(replicas.listen.clone());
    let (host, port) = mysql.rsplit_once(':').unwrap_or_default();
    let host = replicas.report_host.as_deref().unwrap_or(host);
    let port = replicas
        .report_port
        .map_or(port.to_owned(), |port| port.to_string());
    Endpoints {
        mysql: format!("{host}:{port}"),
        admin: named(config.admin.listen.to_string()),
    }
}
