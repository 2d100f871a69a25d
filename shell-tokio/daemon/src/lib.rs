//! Implements `kingbus serve`: opens the log, starts the node and its ports, and shuts them down in
//! order.

mod archiver;
mod ca_sync;
mod copy;
mod corrupt;
pub(crate) mod driver;
mod host;
mod local_state;
pub mod logging;
mod ports;
pub mod recovery;
pub mod reload;
#[cfg(test)]
mod reopen_tests;
mod stream;
pub mod systemd;

use std::collections::BTreeMap;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use anyhow::anyhow;
use kingbus_base::types::{NodeId, StreamId};
use kingbus_base::version::Version;
use kingbus_host::{Host, Saved};
use kingbus_log::members::{Member, Members};
use kingbus_log::state::streams::Addresses;
use kingbus_platform::config::rejoined::RejoinedId;
use kingbus_platform::config::{Config, Record, STREAM_THREADS_MAX};
use kingbus_platform::os::listen::bind;
use kingbus_platform::os::{self, open_files};
use kingbus_platform::secret::Keys;
use kingbus_platform::tasks::{child, restart_on_panic};
use kingbus_platform::tls::Authority;
use kingbus_store::disk::data_dir::Directory;
use kingbus_store::disk::open::OpenError;
use kingbus_store::disk::{DiskResponses, copies};
use kingbus_store::node::host::HostHandle;
use kingbus_store::node::identity::{Identity, check_protection};
use kingbus_store::node::inbox::{self, Inbox, Inputs};
use kingbus_store::node::recording;
use kingbus_store::node::rejoin;
use kingbus_store::peers::{self, Credentials, Encryption, Switchboard};
use tokio::signal::unix::{SignalKind, signal};
use tokio::sync::{oneshot, watch};
use tokio::task::JoinSet;
use tokio::time::{Instant, timeout};
use tracing::{info, warn};

use self::host::HostDriver;
use self::ports::{Ports, STOP_TIMEOUT, StreamPorts};
use self::stream::{NewStream, Resources, RunningStream, StreamHandle};
use self::systemd::ServiceManager;
use crate::archiver::Uploads;

/// The applied entries that each of many streams keeps in memory.
const STREAM_RECENT_ROWS_MAX: usize = 256;

/// Runs a node until it is stopped. The error is a message for the operator.
pub fn run(config: &Config) -> anyhow::Result<()> {
    os::set_private_umask();
    os::disable_core_dumps();
    open_files::check(config.replicas.connections_max, os::raise_open_files())?;
    let directory = Directory::open(&config.data)?;
    check_protection(config)?;
    let config = &config.clone().with_token()?;
    let runtime = tokio::runtime::Builder::new_multi_thread()
        .enable_all()
        .build();
    let runtime = runtime.map_err(|error| anyhow!("cannot start the async runtime: {error}"))?;
    let (changed, changes) = watch::channel(Arc::new(config.clone()));
    let manager = ServiceManager::from_environment();
    let reloads = restart_on_panic("configuration reload", {
        let manager = manager.clone();
        move || reload::keep(changed.clone(), manager.clone())
    });
    let ended = runtime.block_on(async {
        let _reloads = child(reloads);
        serve(changes, &directory, &manager, shutdown_signal(&manager)).await
    });
    runtime.shutdown_timeout(Duration::from_millis(100));
    logging::flush();
    match config.clone().renumbered().node() == config.node() {
        true => ended,
        false => ended.and_then(|()| Err(anyhow!(rejoin::reexec()))),
    }
}

/// What all streams of a node have in common.
struct Process {
    config: watch::Receiver<Arc<Config>>,
    /// The identity and the ports of the default stream, from which those of the others are derived.
    identity: Identity,
    ports: StreamPorts,
    credentials: Credentials,
    switchboard: Switchboard,
    host: Arc<HostHandle>,
    resources: Resources,
    /// Set once the default stream runs.
    default: OnceLock<StreamHandle>,
    uploads: Arc<Uploads>,
    /// From the command line, so a reload does not change it.
    record: Option<Record>,
    recorded: Arc<recording::Usage>,
    started: Instant,
}

/// Runs a node in an open data directory on the current runtime until `stop`. The ports apply
/// configuration changes. The error is a message for the operator.
pub async fn serve(
    changes: watch::Receiver<Arc<Config>>,
    directory: &Directory,
    manager: &ServiceManager,
    stop: impl Future<Output = ()>,
) -> anyhow::Result<()> {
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
    let authority = publish_authority(&keys, directory)?;
    let saved = copies::load(directory.path()).unwrap_or_else(|text| {
        warn!("{text}. Streams start once this node has the registry from a leader");
        Saved::default()
    });
    let (node, queues) = (NodeId(config.node()), inbox::queues());
    let host = Arc::new(HostHandle::new(Host::new(node, saved)));
    let tasks = host.tasks.clone();
    let _cancel_tasks = tasks.cancel_on_drop();
    let ports = Ports::open(
        changes.clone(),
        &identity,
        &keys,
        (replicas, admin),
        &queues.0,
        host.clone(),
        authority,
    );
    if let Some(listen) = &config.admin.listen_08 {
        ports.listen_08(bind("admin.listen_08", &listen.to_string()).await?);
    }
    let credentials = Credentials {
        cluster: uuid,
        node,
        encryption: Arc::new(peer_tls(config, &keys)),
        keys,
    };
    let process = Arc::new(Process {
        config: changes,
        identity,
        ports: ports.default.clone(),
        switchboard: Switchboard::new(
            credentials.clone(),
            configured_nodes(config),
            host.clone(),
            stream_threads(config),
        ),
        credentials,
        host,
        resources: Resources::default(),
        default: OnceLock::new(),
        uploads: Arc::default(),
        record: config.record.clone(),
        recorded: Arc::default(),
        started: Instant::now(),
    });
    if let Some(listener) = peers {
        let listen = peers::listen(listener, process.switchboard.clone());
        process
            .switchboard
            .thread(StreamId::DEFAULT)
            .spawn(tasks.track_critical("peer port", listen));
        let state = (process.config.clone(), process.credentials.clone());
        tasks.spawn_restarting(
            "renewal of the peer certificates",
            &state,
            |(config, own)| renew_peer_tls(config, own),
        );
    }
    manager.ready();
    let state = (manager.clone(), ports.default.mysql.requests.clone());
    tasks.spawn_restarting("watchdog", &state, |(manager, node)| {
        manager.keep_alive(node)
    });
    let result = run_streams(&process, ports, queues, stop).await;
    if timeout(STOP_TIMEOUT, tasks.stop()).await.is_err() {
        info!("timed out closing the ports");
    }
    if let Some(id) = result? {
        rejoin::take_over(id, &config.data)?;
    }
    Ok(())
}

/// Runs all streams until `stop`, or until this node is given a new ID to restart with.
async fn run_streams(
    process: &Arc<Process>,
    ports: Ports,
    queues: (Inbox, DiskResponses, Inputs),
    stop: impl Future<Output = ()>,
) -> anyhow::Result<Option<RejoinedId>> {
    let ((hosting, stop_host), mut host) = (oneshot::channel(), JoinSet::new());
    host.spawn(HostDriver::new(process.clone())?.run(stop_host));
    let mut default = None;
    let result = tokio::select! {
        biased;
        () = stop => Ok(None),
        result = process.run_default(queues, &mut default) => result,
        panicked = process.host.tasks.failure() => Err(anyhow!(panicked)),
        _ = host.join_next() => Err(anyhow!("cannot manage the streams; see the server log above")),
    };
    drop(hosting);
    if let (Some(default), Ok(_)) = (&default, &result) {
        default.step_down().await;
    }
    host.join_next().await;
    ports.close().await;
    if let Some(default) = default {
        default.stop(STOP_TIMEOUT).await;
    } else {
        // A corrupt stream has tasks too.
        process.ports.mysql.tasks().stop().await;
    }
    result
}

impl Process {
    /// The default stream holds the registry, so it starts without the host, and the process ends with it.
    async fn run_default(
        &self,
        (inbox, answers, inputs): (Inbox, DiskResponses, Inputs),
        running: &mut Option<RunningStream>,
    ) -> anyhow::Result<Option<RejoinedId>> {
        let config = self.config.borrow().clone();
        let stream = NewStream {
            config: config.clone(),
            reloads: self.config.clone(),
            identity: self.identity.clone(),
            ports: self.ports.clone(),
            inbox,
            answers,
            inputs,
        };
        let (stream, handle) = match stream.open(&self.resources).await {
            Ok(opened) => stream.start(self, opened).await?,
            Err(OpenError::Corrupt(corruption)) => {
                match corrupt::report(self, &config, &corruption).await {}
            }
            Err(OpenError::Failed(text)) => return Err(anyhow!(text)),
        };
        self.default.get_or_init(|| handle);
        let stream = running.insert(stream);
        let mut renumbered = stream.node.renumbered.subscribe();
        tokio::select! {
            biased;
            Ok(number) = renumbered.wait_for(Option::is_some) => Ok(*number),
            text = stream.failure() => Err(anyhow!(text)),
        }
    }
}

fn configured_nodes(config: &Config) -> Addresses {
    let nodes = config.cluster.iter().flat_map(|cluster| &cluster.nodes);
    nodes
        .map(|(id, address)| (NodeId(*id), address.clone()))
        .collect()
}

fn stream_threads(config: &Config) -> usize {
    let cores = os::processors().min(STREAM_THREADS_MAX);
    let wanted = config.stream_threads.unwrap_or(cores);
    let allowed = open_files::shards_max(config.replicas.connections_max, os::raise_open_files());
    if allowed < wanted {
        info!(
            "the open file limit allows only {allowed} of {wanted} stream threads. With several \
             streams, raise it (LimitNOFILE= in the systemd unit, or ulimit -n)"
        );
    }
    wanted.min(allowed)
}

/// Writes `ca.pem`, and returns the CA that issues the certificates of the ports.
fn publish_authority(keys: &Keys, directory: &Directory) -> anyhow::Result<Authority> {
    let mut authorities = Authority::for_each_secret(keys);
    let pem: String = authorities.iter().map(Authority::pem).collect();
    // During a rotation the ports keep using the previous CA, which gives replicas that verify
    // against it time to get the new one.
    let authority = authorities.pop().expect("there is a secret");
    let known = directory.note("ca.pem");
    if known.read()?.as_ref() != Some(&pem) {
        known.keep(&pem)?;
    }
    Ok(authority)
}

fn peer_tls(config: &Config, keys: &Keys) -> Encryption {
    let cluster = config.cluster.as_ref();
    match cluster.and_then(|cluster| cluster.certificates.as_ref()) {
        None => Encryption::from_secret(keys, NodeId(config.node())),
        Some(given) => Encryption::from_certificates(given, keys)
            .expect("they were checked when the configuration was read"),
    }
}

async fn renew_peer_tls(mut changes: watch::Receiver<Arc<Config>>, own: Credentials) {
    while changes.changed().await.is_ok() {
        if let Some(cluster) = &changes.borrow_and_update().cluster
            && let Some(given) = &cluster.certificates
        {
            own.encryption
                .renew(given, &own.keys)
                .expect("they were checked when the configuration was read");
        }
    }
}

/// Builds the core's configuration for this node.
pub fn node_config(config: &Config, identity: &Identity) -> kingbus_node::Config {
    let uuid = identity.server_uuid;
    let [a, b, c, d, e, f, g, h, ..] = uuid.0;
    kingbus_node::Config {
        id: NodeId(config.node()),
        members: initial_members(config),
        cluster: uuid,
        server_id: identity.server_id,
        seed: u64::from_le_bytes([a, b, c, d, e, f, g, h]),
        opening: os::random(),
        segment_bytes: config.segment_bytes,
        long_body_bytes: kingbus_node::config::LONG_BODY_BYTES_DEFAULT,
        checkpoint_bytes: kingbus_node::config::CHECKPOINT_BYTES_DEFAULT,
        recent_rows_max: match config.stream {
            Some(_) => STREAM_RECENT_ROWS_MAX,
            None => kingbus_node::config::RECENT_ROWS_MAX_DEFAULT,
        },
        limits: config.limits,
        options: config.options,
        supported_version: Version::LAST,
        is_named_stream: config.stream.is_some(),
        upgraded_unix_s: None,
    }
}

/// Returns the members until the log has any. A joining node has none.
fn initial_members(config: &Config) -> Members {
    let cluster = config.cluster.as_ref();
    let own = cluster
        .map(|cluster| cluster.nodes[&cluster.id].clone())
        .unwrap_or_default();
    let mut all: BTreeMap<u64, String> = match (&config.stream, cluster) {
        (Some(copy), _) => copy
            .founders
            .iter()
            .map(|(id, address)| (id.0, address.clone()))
            .collect(),
        (None, Some(cluster)) if cluster.join => BTreeMap::new(),
        (None, Some(cluster)) => cluster.nodes.clone(),
        (None, None) => [(config.node(), String::new())].into(),
    };
    // A stream may have been created before its node had an address.
    all.entry(config.node())
        .and_modify(|address| *address = own);
    Members::new(
        all.into_iter()
            .map(|(id, address)| Member::voter(NodeId(id), address))
            .collect(),
    )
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
