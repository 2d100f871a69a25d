//! Implements `kingbus serve`: opens the log, starts the node and its ports, and shuts them down in
//! order.

pub(crate) mod driver;
pub mod logging;
mod ports;
pub(crate) mod reload;
pub mod systemd;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use kingbus_core::api::alert::{Alert, AlertStatus, Kind, Severity};
use kingbus_core::api::retention::Limits;
use kingbus_core::api::states::{DiskState, NodeRole, SourceState};
use kingbus_core::api::status::{DiskStatus, SourceStatus, Status};
use kingbus_core::api::timeline::{EventKind, NewEvent};
use kingbus_core::base::types::NodeId;
use kingbus_core::base::version::Version;
use kingbus_core::log::Corruption;
use kingbus_core::log::members::{Member, Members};
use kingbus_core::node::{self, Node, corrupt_node_reports};
use tokio::signal::unix::{SignalKind, signal};
use tokio::sync::mpsc::unbounded_channel;
use tokio::sync::{oneshot, watch};
use tokio::time::{sleep, timeout};
use tracing::{error, info, warn};

use self::driver::{Driver, EffectSinks};
use self::ports::{Ports, STOP_TIMEOUT};
use self::systemd::ServiceManager;
use crate::config::Config;
use crate::disk::data_dir::{Directory, StateFile};
use crate::disk::files::Files;
use crate::disk::open::{self, OpenError, Opened};
use crate::disk::{self, Cache, Disk, DiskResponses, Reader, log_directory};
use crate::metrics::counters::SOURCES;
use crate::node::handle::NodeHandle;
use crate::node::identity::Identity;
use crate::node::inbox::{self, Inbox, Inputs};
use crate::node::recording::Recording;
use crate::node::{rejoin, sampler};
use crate::os::listen::bind;
use crate::os::{self, TcpListener, open_files};
use crate::peers::{self, AdvertisedAddresses, Credentials, Encryption, Peers};
use crate::secret::Keys;
use crate::source::configured::ConfiguredSource;
use crate::tls::Authority;
use crate::{archive, archiver, source};

/// Interval at which a node that cannot open its log reports that to its peers.
const REPORT_INTERVAL: Duration = Duration::from_secs(1);

/// Polling interval while another node takes over the source connection.
const SOURCE_LEFT_PAUSE: Duration = Duration::from_millis(5);

/// Runs a node until it is stopped. The error is a message for the operator.
pub fn run(config: &Config) -> Result<(), String> {
    os::set_private_umask();
    os::disable_core_dumps();
    open_files::check(config.replicas.connections_max, os::raise_open_files())?;
    let directory = Directory::open(&config.data)?;
    let config = &config.clone().with_token()?;
    let runtime = tokio::runtime::Builder::new_multi_thread()
        .enable_all()
        .build();
    let runtime = runtime.map_err(|error| format!("cannot start the async runtime: {error}"))?;
    let (changed, changes) = watch::channel(Arc::new(config.clone()));
    let manager = ServiceManager::from_environment();
    runtime.spawn(reload::keep(changed, manager.clone()));
    let stop = shutdown_signal(&manager);
    let ended = runtime.block_on(serve(changes, &directory, &manager, stop));
    runtime.shutdown_timeout(Duration::from_millis(100));
    logging::flush();
    match config.clone().renumbered().node() == config.node() {
        true => ended,
        false => ended.and_then(|()| Err(rejoin::reexec())),
    }
}

/// A node's state before its log is open.
struct Startup<'a> {
    config: &'a Config,
    identity: Identity,
    keys: Keys,
    encryption: Arc<Encryption>,
    /// Holds the fingerprint of `[source]` at the previous start.
    source_before: StateFile,
    /// Holds the timeline.
    events: StateFile,
    ports: Ports,
    inbox: Inbox,
    peers: Option<TcpListener>,
    heard: Arc<AdvertisedAddresses>,
    changes: watch::Receiver<Arc<Config>>,
}

/// Runs a node in an open data directory on the current runtime until `stop`. The ports apply
/// configuration changes. The error is a message for the operator.
pub async fn serve(
    changes: watch::Receiver<Arc<Config>>,
    directory: &Directory,
    manager: &ServiceManager,
    stop: impl Future<Output = ()>,
) -> Result<(), String> {
    let config = changes.borrow().clone();
    let config = &*config;
    let identity = Identity::find(config, directory)?;
    let uuid = identity.server_uuid;
    let peers = match &config.cluster {
        Some(cluster) => Some(bind("cluster.listen", &cluster.listen).await?),
        None => None,
    };
    let replicas = bind("replicas.listen", &config.replicas.listen).await?;
    let admin = bind("admin.listen", &config.admin.listen.to_string()).await?;
    let keys = Keys::new(&identity.secret).with_previous(identity.secret_before.as_ref());
    let mut authorities = Authority::for_each_secret(&keys);
    let pem: String = authorities.iter().map(Authority::pem).collect();
    // During a rotation the ports keep using the previous CA, which gives replicas that verify
    // against it time to get the new one.
    let authority = authorities.pop().expect("there is a secret");
    let known = directory.note("ca.pem");
    if known.read()?.as_ref() != Some(&pem) {
        known.keep(&pem)?;
    }
    let (inbox, answers, inputs) = inbox::queues();
    let base = Startup {
        config,
        changes: changes.clone(),
        ports: Ports::open(
            changes, &identity, &keys, replicas, admin, &inbox, authority,
        ),
        identity,
        encryption: Arc::new(peer_tls(config, &keys)),
        keys,
        source_before: directory.note("source.last"),
        events: directory.note("events.jsonl"),
        inbox,
        peers,
        heard: Arc::default(),
    };
    if let Some(listen) = &config.admin.listen_08 {
        let listener = bind("admin.listen_08", &listen.to_string()).await?;
        base.ports.listen_08(listener);
    }
    manager.ready();
    tokio::spawn(manager.clone().keep_alive(base.ports.requests.clone()));
    let data = directory.path().to_owned();
    let opened = os::blocking(move || open::open_deferring_index(&data, uuid)).await;
    match opened.ok_or("cannot open the Raft log; see the server log above")? {
        Ok(opened) => base.run_node(opened, answers, inputs, stop).await,
        Err(OpenError::Corrupt(corruption)) => {
            base.run_corrupt(&corruption, stop).await;
            Ok(())
        }
        Err(OpenError::Failed(text)) => Err(text),
    }
}

impl Startup<'_> {
    async fn run_node(
        mut self,
        opened: Opened,
        answers: DiskResponses,
        inputs: Inputs,
        stop: impl Future<Output = ()>,
    ) -> Result<(), String> {
        let config = self.config;
        let cache = Arc::new(Cache::new(disk::CACHE_BYTES_MAX));
        let reader = Reader::new(opened.storage.files.clone(), cache, answers.clone());
        let requests = Arc::new(NodeHandle::new(self.inbox.clone()));
        self.start_journal(&requests).await;
        self.ports.attach_node(reader.clone(), requests.clone());
        let outlets = EffectSinks {
            peers: self.peers(&reader),
            source: source::Connector::new(self.source_identity(), self.inbox.clone()),
            replicas: self.ports.registry.clone(),
            serving: self.ports.serving.clone(),
            accounts: self.ports.accounts.clone(),
            disk: Disk::start(opened.storage, &reader, answers),
            requests: requests.clone(),
        };
        let node_config = node_config(self.config, &self.identity);
        let record = config.record.as_ref();
        let begun = record.map(|record| Recording::begin(record, &node_config, &opened.recovered));
        let (recording, writing) = begun.transpose()?.unzip();
        let (stop_node, stopped) = oneshot::channel();
        let (ended_to, mut ended) = oneshot::channel();
        let node = Node::new(node_config, opened.recovered);
        let driver = Driver::new(node, inputs, outlets, recording);
        let hears = self.accept_peers();
        let thread = os::spawn("node", async move {
            os::set_short_time_slice();
            tokio::spawn(hears);
            // The receiver is gone once the process is shutting down.
            let _ = ended_to.send(driver.run(stopped).await);
        });
        let own_source = config.source.clone().map(|source| ConfiguredSource {
            source,
            keys: self.keys.clone(),
            before: self.source_before.clone(),
            requests: requests.clone(),
        });
        let own_source = own_source.map(|source| tokio::spawn(source.offer()));
        tokio::spawn(source::reseal::run(requests.clone(), self.keys.clone()));
        tokio::spawn(sampler::run(requests.clone()));
        tokio::spawn(archiver::run(
            self.ports.dumps(),
            self.ports.schema_tracker(),
            requests.clone(),
            self.identity.server_uuid,
        ));
        tokio::spawn(apply_config_changes(self.changes.clone(), requests.clone()));
        tokio::spawn(archive::serve_repair_copies(
            self.ports.dumps().archive().clone(),
            requests.clone(),
        ));
        let mut renumbered = requests.renumbered.subscribe();
        let result = tokio::select! {
            biased;
            () = stop => Ok(None),
            Ok(number) = renumbered.wait_for(Option::is_some) => Ok(*number),
            ended = &mut ended => Err(match ended {
                Ok(Err(error)) => error.to_string(),
                Ok(Ok(())) | Err(_) => "the node failed; see the server log above".to_owned(),
            }),
        };
        if result.is_ok() {
            let text = format!("Node {} is shutting down.", config.node());
            requests.journal.record(lifecycle_event(text));
            transfer_leadership(&requests).await;
        }
        self.ports.close().await;
        if let Some(task) = own_source {
            task.abort();
        }
        let _ = timeout(STOP_TIMEOUT, requests.journal.save()).await;
        // The send fails if the node has already stopped.
        let _ = stop_node.send(());
        if timeout(STOP_TIMEOUT, thread.ended()).await.is_err() {
            warn!(
                "timed out waiting for the disk at shutdown; the unwritten data was never acknowledged"
            );
        } else if let Some(writing) = writing {
            os::blocking(|| writing.finish()).await;
        }
        result?.map_or(Ok(()), |number| number.take_over(&config.data))
    }

    async fn start_journal(&self, requests: &Arc<NodeHandle>) {
        let (node, requests, inbox) = (self.config.node(), requests.clone(), self.inbox.clone());
        requests.journal.load(node, self.events.clone()).await;
        let text = format!("Node {node} started kingbus {}.", env!("CARGO_PKG_VERSION"));
        requests.journal.record(lifecycle_event(text));
        tokio::spawn(async move { requests.journal.run(inbox).await });
    }

    /// Reports the corruption on all ports, without voting or serving.
    async fn run_corrupt(self, corruption: &Corruption, stop: impl Future<Output = ()>) {
        let text = format!(
            "{corruption}. This node neither votes nor serves; the cluster keeps running if the other \
             nodes have quorum. Restore an intact copy of that file and restart. If the others have \
             quorum, you can instead move the data directory aside, start the node, and run `kingbus \
             members rejoin`"
        );
        error!("{text}");
        let status = corrupt_status(self.config.node(), corruption, &text);
        let refusal = format!("this node's data is corrupt: {corruption}");
        self.ports.node_is_corrupt(refusal, status);
        let (node, data) = (NodeId(self.config.node()), &self.config.data);
        let others = node_config(self.config, &self.identity).members;
        // Nothing is read from the log in this state.
        let (answers, _unheard) = unbounded_channel();
        let peers = Files::open(&log_directory(data)).map(|files| {
            let cache = Arc::new(Cache::new(0));
            self.peers(&Reader::new(Arc::new(files), cache, answers))
        });
        let tells = async {
            let Ok(mut peers) = peers else {
                return std::future::pending().await;
            };
            peers.set(&others);
            loop {
                let others = others.iter().map(|member| member.id);
                let others = others.filter(|other| *other != node);
                for report in corrupt_node_reports(node, &corruption.to_string(), others) {
                    peers.send(report);
                }
                sleep(REPORT_INTERVAL).await;
            }
        };
        tokio::select! {
            () = stop => {}
            () = tells => {}
        }
        self.ports.close().await;
    }

    fn source_identity(&self) -> source::Identity {
        source::Identity {
            server_id: self.identity.server_id,
            server_uuid: self.identity.server_uuid,
            port: self.ports.replicas_port,
            keys: self.keys.clone(),
            config: Some(self.changes.clone()),
        }
    }

    fn peers(&self, reader: &Reader) -> Peers {
        let Some(cluster) = &self.config.cluster else {
            return Peers::default();
        };
        let nodes = cluster.nodes.iter();
        let nodes = nodes.map(|(id, address)| (NodeId(*id), address.clone()));
        let own = self.credentials();
        Peers::new(own, nodes.collect(), self.heard.clone(), reader.clone())
    }

    /// Returns the task that accepts peer connections, if there is a peer port.
    fn accept_peers(&mut self) -> impl Future<Output = ()> + Send + use<> {
        let listener = self.peers.take();
        let (own, heard, inbox) = (self.credentials(), self.heard.clone(), self.inbox.clone());
        async move {
            if let Some(listener) = listener {
                peers::listen(listener, own, heard, inbox).await;
            }
        }
    }

    fn credentials(&self) -> Credentials {
        Credentials {
            cluster: self.identity.server_uuid,
            node: NodeId(self.config.node()),
            keys: self.keys.clone(),
            encryption: self.encryption.clone(),
        }
    }
}

fn lifecycle_event(text: String) -> NewEvent {
    NewEvent::new(EventKind::Cluster, Severity::Notice, text)
}

fn peer_tls(config: &Config, keys: &Keys) -> Encryption {
    let cluster = config.cluster.as_ref();
    match cluster.and_then(|cluster| cluster.certificates.as_ref()) {
        None => Encryption::from_secret(keys, NodeId(config.node())),
        Some(given) => Encryption::from_certificates(given, keys)
            .expect("they were checked when the configuration was read"),
    }
}

/// Builds the core's configuration for this node.
pub fn node_config(config: &Config, identity: &Identity) -> node::Config {
    let uuid = identity.server_uuid;
    let alone = BTreeMap::from([(config.node(), String::new())]);
    let nodes = config.cluster.as_ref().map_or(&alone, |c| &c.nodes);
    // A joining node learns the membership from the log.
    let joins = config.cluster.as_ref().is_some_and(|c| c.join);
    let members = nodes.iter().filter(|_| !joins);
    let members = members.map(|(id, address)| Member::voter(NodeId(*id), address.as_str()));
    let [a, b, c, d, e, f, g, h, ..] = uuid.0;
    node::Config {
        id: NodeId(config.node()),
        members: Members::new(members.collect()),
        cluster: uuid,
        server_id: identity.server_id,
        seed: u64::from_le_bytes([a, b, c, d, e, f, g, h]),
        opening: os::random(),
        segment_bytes: config.segment_bytes,
        long_body_bytes: node::config::LONG_BODY_BYTES_DEFAULT,
        checkpoint_bytes: node::config::CHECKPOINT_BYTES_DEFAULT,
        recent_rows_max: node::config::RECENT_ROWS_MAX_DEFAULT,
        limits: config.limits,
        options: config.options,
        supported_version: Version::LAST,
    }
}

/// Passes each reloaded configuration to the node.
async fn apply_config_changes(
    mut changes: watch::Receiver<Arc<Config>>,
    requests: Arc<NodeHandle>,
) {
    while changes.changed().await.is_ok() {
        let (limits, options) = {
            let config = changes.borrow_and_update();
            (config.limits, config.options)
        };
        requests.configured(limits, options).await;
    }
}

/// Transfers leadership before shutdown, so that the cluster does not wait for an election.
async fn transfer_leadership(requests: &NodeHandle) {
    match timeout(STOP_TIMEOUT, requests.step_down()).await {
        Ok(Ok(())) => {
            info!("transferred leadership to another node");
            let taken_over = async {
                while SOURCES.load(Ordering::Relaxed) > 0 {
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

async fn shutdown_signal(manager: &ServiceManager) {
    let signals = [SignalKind::terminate(), SignalKind::interrupt()].map(signal);
    let [Ok(mut terminate), Ok(mut interrupt)] = signals else {
        warn!("cannot install signal handlers; stop this process with SIGKILL");
        return std::future::pending().await;
    };
    tokio::select! {
        _ = terminate.recv() => {}
        _ = interrupt.recv() => {}
    }
    info!("stopping");
    manager.stopping();
}

fn corruption_found(node: u64, text: &str) -> AlertStatus {
    let kind = Kind::DiskCorrupt;
    let text = format!("Node {node}: {text}");
    Alert {
        kind,
        node,
        for_ms: 0,
        text,
    }
    .into()
}

fn corrupt_status(node: u64, corruption: &Corruption, text: &str) -> Status {
    Status {
        writer: None,
        node,
        role: NodeRole::Corrupt,
        leader: None,
        term: 0,
        commit: 0,
        applied: 0,
        last: 0,
        serving: false,
        not_serving_because: Some(text.to_owned()),
        retention: Limits::default(),
        retention_agreed: false,
        alerts: vec![corruption_found(node, text)],
        nodes: Vec::new(),
        executed: Default::default(),
        purged: Default::default(),
        scn: Default::default(),
        first_scn: Default::default(),
        first: 0,
        first_file: None,
        binlog: Default::default(),
        last_commit_us: None,
        quiet_ms: 0,
        source: SourceStatus {
            commits: Default::default(),
            semi_sync_enabled: None,
            confirmed_ms: None,
            state: SourceState::Unconfigured,
            host: None,
            port: None,
            user: None,
            version: None,
            error: None,
            refused: false,
            semi_sync: false,
            encrypted: false,
            waits: None,
            behind_ms: None,
            failover_state: None,
        },
        stranger: None,
        impostor: None,
        members: Vec::new(),
        replicas: Vec::new(),
        disconnected_replicas: Vec::new(),
        consumers: Vec::new(),
        cluster_version: Version::FIRST.0,
        supported_version: Version::LAST.0,
        disk: DiskStatus {
            state: DiskState::Corrupt,
            error: Some(text.to_owned()),
            segment: corruption.segment.0,
            ..DiskStatus::default()
        },
    }
}
