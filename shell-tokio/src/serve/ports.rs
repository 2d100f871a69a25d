//! Opens the MySQL port and the admin port. They open before the Raft log, which can take a long
//! time, so that clients get an error and try another node.

use std::sync::{Arc, OnceLock};
use std::time::Duration;

use kingbus_core::api::status::Status;
use kingbus_core::base::budget::Budget;
use kingbus_core::node::io::Serving;
use kingbus_core::server::{self, StoredAccounts};
use tokio::sync::watch;
use tokio::task::JoinHandle;
use tokio::time::timeout;
use tracing::{info, warn};

use crate::archive::Archive;
use crate::config::Config;
use crate::disk::Reader;
use crate::http::auth::{AccessPolicy, Admission};
use crate::http::{self, Backend, legacy};
use crate::node::handle::NodeHandle;
use crate::node::identity::Identity;
use crate::node::inbox::Inbox;
use crate::node::serving::{OPENING, ServingState};
use crate::os::TcpListener;
use crate::replicas::access::Access;
use crate::replicas::local_dump::LocalDumps;
use crate::replicas::{self, Registry};
use crate::secret::Keys;
use crate::source;
use crate::source::schema_tracker::SchemaTracker;
use crate::tls::Authority;

/// Time allowed at shutdown for clients to disconnect and for the disk to finish its writes.
pub const STOP_TIMEOUT: Duration = Duration::from_millis(700);

/// The open ports.
pub struct Ports {
    /// The MySQL port's number.
    pub replicas_port: u16,
    /// Clients with a running dump.
    pub registry: Registry,
    /// Whether clients are served.
    pub serving: ServingState,
    /// Accounts stored in the Raft log.
    pub accounts: Arc<StoredAccounts>,
    /// The node, once it has started.
    pub requests: Arc<OnceLock<Arc<NodeHandle>>>,
    reader: Arc<OnceLock<Reader>>,
    operators: http::Port,
    stop: watch::Sender<bool>,
    replicas: JoinHandle<()>,
}

impl Ports {
    /// Starts accepting connections, each under the configuration current at that time.
    pub fn open(
        mut changes: watch::Receiver<Arc<Config>>,
        identity: &Identity,
        keys: &Keys,
        replicas: TcpListener,
        admin: TcpListener,
        inbox: &Inbox,
        authority: Authority,
    ) -> Ports {
        let (stop, stopped) = watch::channel(false);
        let config = changes.borrow_and_update().clone();
        let accounts = Arc::<StoredAccounts>::default();
        let stored = accounts.clone();
        let archive = Archive::new(changes.clone());
        let budget = Budget::new(config.client_memory_bytes);
        let reloaded_budget = budget.clone();
        let current = changes.clone();
        let access = move |config: &Config| {
            reloaded_budget.set_limit(config.client_memory_bytes);
            let access = Access::new(&config.replicas, &authority, stored.clone());
            let terms = AccessPolicy::new(config, &authority);
            (Arc::new(access), Arc::new(terms))
        };
        let (access_now, terms) = access(&config);
        let (access_to, access_now) = watch::channel(access_now);
        let (terms_to, terms) = watch::channel(terms);
        tokio::spawn(async move {
            while changes.changed().await.is_ok() {
                let config = changes.borrow_and_update().clone();
                let (access, terms) = access(&config);
                access_to.send_replace(access);
                terms_to.send_replace(terms);
            }
        });
        let shown = server::Identity {
            server_id: identity.server_id,
            server_uuid: identity.server_uuid,
        };
        let replicas_port = replicas.local_addr().map_or(0, |address| address.port());
        let port = replicas::Port::new(
            shown,
            access_now,
            (config.replicas.connections_max, budget.clone()),
            inbox.clone(),
            keys.clone(),
            replicas_port,
            archive,
        );
        port.serving.set(Serving::No {
            text: OPENING.to_owned(),
        });
        let operators = http::Port {
            backend: Arc::default(),
            config: current,
            last_commits: Arc::default(),
            keys: keys.clone(),
            admission: Admission::new(terms),
            accounts: accounts.clone(),
            clustered: config.cluster.is_some(),
            operations: Arc::default(),
            limits: http::limits::Limits::new(budget),
            dumps: port.local_dumps(),
            alert_labels: Arc::default(),
            tracker: Arc::new(SchemaTracker::new(
                port.local_dumps(),
                source::Identity {
                    server_id: identity.server_id,
                    server_uuid: identity.server_uuid,
                    port: replicas_port,
                    keys: keys.clone(),
                    config: None,
                },
            )),
            own: Arc::new(http::ReplicaIdentity {
                server_id: identity.server_id,
                server_uuid: identity.server_uuid,
                replicas: config.replicas.listen.clone(),
                user: config.replicas.user.clone(),
            }),
        };
        info!(
            "kingbus {}, node {}: MySQL port {}, admin port {}",
            env!("CARGO_PKG_VERSION"),
            config.node(),
            config.replicas.listen,
            config.admin.listen
        );
        let ports = Ports {
            replicas_port,
            registry: port.registry.clone(),
            serving: port.serving.clone(),
            accounts,
            reader: port.reader.clone(),
            requests: port.requests.clone(),
            operators: operators.clone(),
            stop,
            replicas: tokio::spawn(port.listen(replicas, stopped)),
        };
        tokio::spawn(operators.listen(admin));
        ports
    }

    /// Also serves the kingbus 0.8 API on `listener`.
    pub fn listen_08(&self, listener: TcpListener) {
        tokio::spawn(legacy::listen(self.operators.clone(), listener));
    }

    /// Hands the ports over to the node once the log is open. The node then decides whether to
    /// serve.
    pub fn attach_node(&self, reader: Reader, requests: Arc<NodeHandle>) {
        let text = "this node is starting".to_owned();
        self.serving.set(Serving::No { text });
        assert!(self.reader.set(reader).is_ok(), "one log");
        assert!(self.requests.set(requests.clone()).is_ok(), "one node");
        tokio::spawn(self.operators.tracker.clone().keep(requests.clone()));
        self.answer(Backend::Node(requests));
    }

    /// Marks the log as untrustworthy: clients get `refusal` and the admin port reports `status`.
    pub fn node_is_corrupt(&self, refusal: String, status: Status) {
        self.serving.set(Serving::No { text: refusal });
        self.answer(Backend::Corrupt(Arc::new(status)));
    }

    /// Returns the handle for in-process dumps.
    pub fn dumps(&self) -> LocalDumps {
        self.operators.dumps.clone()
    }

    pub fn schema_tracker(&self) -> Arc<SchemaTracker> {
        self.operators.tracker.clone()
    }

    fn answer(&self, backend: Backend) {
        let backend = self.operators.backend.set(backend);
        assert!(backend.is_ok(), "the backend is set once");
    }

    /// Disconnects the replicas, so that they move to another node immediately.
    pub async fn close(self) {
        self.stop.send_replace(true);
        if timeout(STOP_TIMEOUT, self.replicas).await.is_err() {
            warn!("timed out closing client connections");
        }
    }
}
