//! Opens the MySQL port and the admin port. They open before the Raft log, which can take a long
//! time, so that clients get an error and try another node.

use std::sync::Arc;
use std::time::Duration;

use kingbus_admin::Backend;
use kingbus_admin::compat::legacy;
use kingbus_admin::server::auth::{AccessPolicy, Admission};
use kingbus_api::status::Status;
use kingbus_api::streams::login_name;
use kingbus_archive_storage::Archive;
use kingbus_base::budget::Budget;
use kingbus_cdc_runtime::schema::tracker::SchemaTracker;
use kingbus_mysql_port::access::Access;
use kingbus_node::io::Serving;
use kingbus_platform::config::Config;
use kingbus_platform::os::TcpListener;
use kingbus_platform::secret::Keys;
use kingbus_platform::tasks::child;
use kingbus_platform::tls::Authority;
use kingbus_server::StoredAccounts;
use kingbus_store::disk::Reader;
use kingbus_store::node::handle::NodeHandle;
use kingbus_store::node::host::HostHandle;
use kingbus_store::node::identity::Identity;
use kingbus_store::node::inbox::Inbox;
use kingbus_store::node::serving::OPENING;
use tokio::sync::watch;
use tokio::time::timeout;
use tokio_util::task::AbortOnDropHandle;
use tracing::{info, warn};

/// Time allowed at shutdown for clients to disconnect and for the disk to finish its writes.
pub(crate) const STOP_TIMEOUT: Duration = Duration::from_millis(700);

/// One stream's side of the MySQL port and of the admin port.
#[derive(Clone)]
pub(crate) struct StreamPorts {
    pub mysql: Arc<kingbus_mysql_port::Port>,
    pub admin: kingbus_admin::Port,
}

/// The open ports.
pub(crate) struct Ports {
    pub default: StreamPorts,
    stop: watch::Sender<bool>,
    replicas: AbortOnDropHandle<()>,
}

impl Ports {
    /// Starts accepting connections, each under the configuration current at that time.
    pub(crate) fn open(
        mut changes: watch::Receiver<Arc<Config>>,
        identity: &Identity,
        keys: &Keys,
        (replicas, admin): (TcpListener, TcpListener),
        inbox: &Inbox,
        host: Arc<HostHandle>,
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
            let access = Access::new(config, &authority, stored.clone());
            let terms = AccessPolicy::new(config, &authority);
            (Arc::new(access), Arc::new(terms))
        };
        let (access_now, terms) = access(&config);
        let (access_to, access_now) = watch::channel(access_now);
        let (terms_to, terms) = watch::channel(terms);
        let tasks = host.tasks.clone();
        // Without it, revoked credentials would keep working.
        tasks.spawn_critical("reload of the ports", async move {
            while changes.changed().await.is_ok() {
                let config = changes.borrow_and_update().clone();
                let (access, terms) = access(&config);
                access_to.send_replace(access);
                terms_to.send_replace(terms);
            }
        });
        let replicas_port = replicas.local_addr().map_or(0, |address| address.port());
        let mut port = kingbus_mysql_port::Port::new(
            shown(identity),
            access_now,
            (config.replicas.connections_max, budget.clone()),
            inbox.clone(),
            keys.clone(),
            replicas_port,
            archive,
        );
        port.host = host.clone();
        port.serving.set(Serving::No {
            text: OPENING.to_owned(),
        });
        let operators = kingbus_admin::Port {
            backend: Arc::default(),
            config: current,
            last_commits: Arc::default(),
            keys: keys.clone(),
            admission: Admission::new(terms),
            accounts: accounts.clone(),
            clustered: config.cluster.is_some(),
            operations: Arc::default(),
            limits: kingbus_admin::server::limits::Limits::new(budget),
            tasks: port.tasks().clone(),
            dumps: port.local_dumps(),
            alert_labels: Arc::default(),
            row_index: Default::default(),
            tracker: Arc::new(SchemaTracker::new(port.local_dumps(), keys.clone())),
            own: replica_identity(&config, identity),
            host,
            others: Default::default(),
        };
        info!(
            "kingbus {}, node {}: MySQL port {}, admin port {}",
            env!("CARGO_PKG_VERSION"),
            config.node(),
            config.replicas.listen,
            config.admin.listen
        );
        let mysql = Arc::new(port);
        let listen = mysql.clone().listen(replicas, stopped);
        let replicas = child(tasks.track_critical("MySQL port", listen));
        tasks.spawn_critical("admin port", operators.clone().listen(admin));
        Ports {
            default: StreamPorts {
                mysql,
                admin: operators,
            },
            stop,
            replicas,
        }
    }

    /// Also serves the kingbus 0.8 API on `listener`.
    pub(crate) fn listen_08(&self, listener: TcpListener) {
        let admin = &self.default.admin;
        let listen = legacy::listen(admin.clone(), listener);
        admin.host.tasks.spawn_critical("0.8 API", listen);
    }

    /// Disconnects the replicas, so that they move to another node immediately.
    pub(crate) async fn close(self) {
        self.stop.send_replace(true);
        if timeout(STOP_TIMEOUT, self.replicas).await.is_err() {
            warn!("timed out closing client connections");
        }
    }
}

impl StreamPorts {
    /// Returns another stream's side of the same ports.
    pub(crate) fn for_stream(
        &self,
        changes: watch::Receiver<Arc<Config>>,
        identity: &Identity,
        inbox: &Inbox,
    ) -> StreamPorts {
        let (config, shared) = (changes.borrow().clone(), self.admin.clone());
        let mysql = self.mysql.for_stream(
            config.stream_name(),
            shown(identity),
            inbox.clone(),
            Archive::new(changes.clone()),
        );
        // Every field is listed, so that a new one is not shared by accident.
        let admin = kingbus_admin::Port {
            backend: Arc::default(),
            config: changes,
            last_commits: Arc::default(),
            accounts: mysql.account().stored().clone(),
            operations: Arc::default(),
            tasks: mysql.tasks().clone(),
            dumps: mysql.local_dumps(),
            alert_labels: Arc::default(),
            row_index: Default::default(),
            tracker: Arc::new(SchemaTracker::new(mysql.local_dumps(), shared.keys.clone())),
            own: replica_identity(&config, identity),
            others: Default::default(),
            keys: shared.keys,
            admission: shared.admission,
            clustered: shared.clustered,
            limits: shared.limits,
            host: shared.host,
        };
        StreamPorts {
            mysql: Arc::new(mysql),
            admin,
        }
    }

    /// Lets the clients of these ports choose another stream.
    pub(crate) fn add(&self, name: &str, other: &StreamPorts) {
        self.mysql
            .streams
            .lock()
            .insert(name.to_owned(), other.mysql.clone());
        self.admin
            .others
            .lock()
            .insert(name.to_owned(), other.admin.clone());
    }

    /// Undoes [`add`](Self::add), and disconnects that stream's clients.
    pub(crate) fn remove(&self, name: &str, other: &StreamPorts) {
        self.mysql.streams.lock().remove(name);
        self.admin.others.lock().remove(name);
        other.refuse("the stream is closed on this node");
        other.mysql.disconnect_all();
    }

    /// Hands the ports over to the node once the log is open. The node then decides whether to serve.
    pub(crate) fn attach_node(&self, reader: Reader, node: Arc<NodeHandle>) {
        self.refuse("this node is starting");
        assert!(self.mysql.reader.set(reader).is_ok(), "one log");
        assert!(self.mysql.requests.set(node.clone()).is_ok(), "one node");
        self.answer(Backend::Node(node));
    }

    /// Marks the log as untrustworthy: clients get `refusal` and the admin port reports `status`.
    pub(crate) fn node_is_corrupt(&self, refusal: &str, status: Status) {
        self.refuse(refusal);
        self.answer(Backend::Corrupt(Arc::new(status)));
    }

    fn refuse(&self, text: &str) {
        self.mysql.serving.set(Serving::No {
            text: text.to_owned(),
        });
    }

    fn answer(&self, backend: Backend) {
        assert!(
            self.admin.backend.set(backend).is_ok(),
            "the backend is set once"
        );
    }
}

fn shown(identity: &Identity) -> kingbus_server::Identity {
    kingbus_server::Identity {
        server_id: identity.server_id,
        server_uuid: identity.server_uuid,
    }
}

fn replica_identity(config: &Config, identity: &Identity) -> Arc<kingbus_admin::ReplicaIdentity> {
    Arc::new(kingbus_admin::ReplicaIdentity {
        server_id: identity.server_id,
        server_uuid: identity.server_uuid,
        replicas: config.replicas.listen.clone(),
        user: login_name(&config.replicas.user, config.stream_name()),
    })
}
