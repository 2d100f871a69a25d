//! Runs the MySQL port. Every node accepts connections even while it is not serving, because a
//! replica moves on to its next source only when it is refused.

pub mod access;
mod client_writer;
mod clients;
mod connection;
mod feed;
pub mod local_dump;
mod login_throttle;
mod origin;
mod outbox;
pub mod query;
mod serve_archived;
mod shared_packets;
mod split_stream;
mod statements;
mod streams;
mod threads;

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, OnceLock, PoisonError};
use std::time::Duration;

use kingbus_archive_storage::Archive;
use kingbus_base::budget::Budget;
use kingbus_base::types::ReplicaId;
use kingbus_node::io::{PacedReaders, ReplicaEffect, Serving};
use kingbus_platform::lobby::{Lobby, Ticket};
use kingbus_platform::metrics::counters::CLIENTS;
use kingbus_platform::metrics::gauge::CountGuard;
use kingbus_platform::os::{self, TcpListener, TcpStream};
use kingbus_platform::secret::Keys;
use kingbus_platform::tasks::Tasks;
use kingbus_server::{Greeting, Identity, ServerKey, StoredAccounts};
use kingbus_store::disk::Reader;
use kingbus_store::node::handle::NodeHandle;
use kingbus_store::node::host::{HostHandle, SharedMap};
use kingbus_store::node::inbox::Inbox;
use kingbus_store::node::serving::ServingState;
use tokio::sync::{OnceCell, Semaphore, SetOnce, mpsc, oneshot, watch};
use tokio::task::JoinSet;
use tokio::time::Instant;
use tracing::{info, warn};

use self::access::Access;
use self::client_writer::EffectSender;
use self::clients::{ClientEntry, Clients};
use self::feed::Feeds;
use self::local_dump::LocalDumps;
use self::login_throttle::{LoginThrottle, Refused};
use self::origin::Origin;
use self::shared_packets::Shared;
use self::threads::{Accepted, Threads};

/// Unauthenticated connections allowed in addition to the free connection slots. The process
/// reserves file descriptors for them: see [`open_files`](kingbus_platform::os::open_files).
const PENDING_LOGINS_MAX: usize = 128;

/// Maximum number of SHOW BINARY LOGS statements that run at once.
const LISTINGS_MAX: usize = 4;

/// Clients with a running dump, by the ID that the node knows them by.
#[derive(Clone, Debug, Default)]
pub struct Registry {
    dumps: Arc<Mutex<BTreeMap<ReplicaId, EffectSender>>>,
    /// Number of clients that are caught up.
    waiting: Arc<AtomicUsize>,
}

impl Registry {
    /// Executes an effect or queues it for the client's thread. Never blocks.
    pub fn carry_out(&self, effect: ReplicaEffect) {
        let id = match &effect {
            ReplicaEffect::Send { replica, .. }
            | ReplicaEffect::Refuse { replica, .. }
            | ReplicaEffect::Eof { replica }
            | ReplicaEffect::Close { replica } => *replica,
        };
        if let Some(way) = self.dumps().get_mut(&id) {
            match (way.refusals.take(), &effect) {
                // The send fails only if the client has disconnected.
                (Some(diverted), ReplicaEffect::Refuse { .. }) => drop(diverted.send(effect)),
                _ => way.carry_out(effect),
            }
        }
    }

    /// Tells each client's connection the rate at which its socket may send.
    pub fn pace(&self, paced: Option<&PacedReaders>) {
        for (replica, way) in self.dumps().iter() {
            let bytes_s = paced.and_then(|paced| paced.bytes_s_of(*replica));
            way.rate
                .send_if_modified(|rate| std::mem::replace(rate, bytes_s) != bytes_s);
        }
    }

    /// Intercepts the client's next effect if it is a refusal. The client then does not receive it.
    fn divert_refusal(&self, replica: ReplicaId) -> oneshot::Receiver<ReplicaEffect> {
        let (diverted, refusal) = oneshot::channel();
        if let Some(way) = self.dumps().get_mut(&replica) {
            way.refusals = Some(diverted);
        }
        refusal
    }

    /// Whether any client is waiting for the next commit.
    fn has_caught_up_client(&self) -> bool {
        self.waiting.load(Ordering::Relaxed) > 0
    }

    /// Whether exactly one client has a dump.
    fn has_one(&self) -> bool {
        self.dumps().len() == 1
    }

    fn dumps(&self) -> MutexGuard<'_, BTreeMap<ReplicaId, EffectSender>> {
        self.dumps.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// A connection to a stream's own port.
type Incoming = (Arc<Port>, TcpStream, SocketAddr);

/// State shared by the client connections of one stream.
pub struct Port {
    /// The name and the accounts of a stream other than the default one.
    stream: Option<(String, Arc<StoredAccounts>)>,
    /// The other streams that a login can choose, and where they are. Empty except in the default stream.
    pub streams: SharedMap<String, Arc<Port>>,
    pub host: Arc<HostHandle>,
    acceptor: Arc<SetOnce<mpsc::Sender<Incoming>>>,

    /// The cluster's server ID and UUID.
    pub identity: Identity,
    /// The current login and TLS settings.
    access: watch::Receiver<Arc<Access>>,
    /// Connection slots for authenticated clients.
    places: Arc<Semaphore>,
    /// The node's memory budget for clients.
    budget: Budget,
    /// Limits concurrent listings of the binlog files, each of which can take many megabytes.
    listings: Arc<Semaphore>,
    /// Connections that have not logged in yet.
    pending_logins: Lobby,
    /// Throttles and logs failed logins.
    denials: Arc<LoginThrottle>,
    /// Whether clients are currently served.
    pub serving: ServingState,
    /// Reads stored bytes. Unset until the log is open.
    pub reader: Arc<OnceLock<Reader>>,
    feeds: Feeds,
    /// Clients with a running dump.
    pub registry: Registry,
    local_dumps: LocalDumps,
    /// The handle for admin requests. Unset until the log is open.
    pub requests: Arc<OnceLock<Arc<NodeHandle>>>,
    /// Keys for encrypting a source's password.
    keys: Keys,
    /// The RSA key with which clients without TLS encrypt their passwords. Generated on first use.
    password_key: Arc<OnceCell<Arc<ServerKey>>>,
    /// The process list.
    clients: Clients,
    /// This machine's host name and the MySQL port number.
    place: (String, u16),
}

impl Port {
    /// Creates the port. It has no log or node behind it yet.
    pub fn new(
        identity: Identity,
        access: watch::Receiver<Arc<Access>>,
        (connections_max, budget): (usize, Budget),
        inbox: Inbox,
        keys: Keys,
        port: u16,
        archive: Archive,
    ) -> Port {
        let reader = Arc::default();
        let feeds = Feeds {
            registry: Registry::default(),
            inbox,
            requests: Arc::default(),
            archive: Arc::new(archive),
            server_id: identity.server_id,
            tasks: Tasks::default(),
        };
        Port {
            local_dumps: LocalDumps::new(Arc::clone(&reader), feeds.clone()),
            identity,
            access,
            places: Arc::new(Semaphore::new(connections_max)),
            budget,
            listings: Arc::new(Semaphore::new(LISTINGS_MAX)),
            pending_logins: Lobby::default(),
            denials: Arc::default(),
            serving: ServingState::not("this node is starting"),
            reader,
            registry: feeds.registry.clone(),
            requests: feeds.requests.clone(),
            feeds,
            keys,
            password_key: Arc::default(),
            stream: None,
            streams: SharedMap::default(),
            host: Arc::default(),
            acceptor: Arc::default(),
            clients: Clients::new(),
            place: (os::hostname(), port),
        }
    }

    /// Accepts connections until `stop`, then closes them all.
    pub async fn listen(self: Arc<Self>, listener: TcpListener, mut stop: watch::Receiver<bool>) {
        let threads = Threads::start(os::processors());
        let (acceptor, mut of_streams) = mpsc::channel(1);
        assert!(self.acceptor.set(acceptor).is_ok(), "one listener");
        let mut refused = JoinSet::new();
        let mut number = 0_u32;
        loop {
            let (port, stream, address) = tokio::select! {
                biased;
                _ = stop.wait_for(|stop| *stop) => break,
                Some(_) = refused.join_next() => continue,
                Some(accepted) = of_streams.recv() => accepted,
                (stream, address) = accept(&listener) => (self.clone(), stream, address),
            };
            let Some(pending_login) = port.enter(address) else {
                refused.spawn(connection::refuse(stream, "Too many connections"));
                continue;
            };
            number = number.wrapping_add(1);
            threads.serve(Accepted {
                port,
                stream,
                address,
                number,
                pending_login,
            });
        }
        drop(listener);
        threads.stop().await;
    }

    pub fn number(&self) -> u16 {
        self.place.1
    }

    /// Returns the tasks that end with the stream.
    pub fn tasks(&self) -> &Tasks {
        &self.feeds.tasks
    }

    /// Returns the handle for in-process dumps.
    pub fn local_dumps(&self) -> LocalDumps {
        self.local_dumps.clone()
    }

    /// Admits an unauthenticated connection. Returns `None` if there are too many.
    fn enter(&self, address: SocketAddr) -> Option<Ticket> {
        let places_free = self.places.available_permits();
        if places_free == 0 {
            let text = "replicas.connections_max is reached";
            let now = Instant::now();
            self.denials
                .refused(address, Refused::Connection, text, now);
            return None;
        }
        let Origin(from) = Origin::of(address);
        let capacity = PENDING_LOGINS_MAX + places_free;
        let pending_login = self.pending_logins.try_enter(from, capacity);
        if pending_login.is_none() {
            let text = "too many unauthenticated connections";
            let now = Instant::now();
            self.denials
                .refused(address, Refused::Connection, text, now);
        }
        pending_login
    }

    async fn serve(
        &self,
        stream: TcpStream,
        address: SocketAddr,
        (place, pending_login): (ClientEntry, Ticket),
        shared: Shared,
    ) {
        if let Err(error) = prepare(&stream) {
            return info!("client {address}: {error}");
        }
        let _counted = CountGuard::new(&CLIENTS);
        let (key, chosen) = (self.password_key().await, OnceLock::new());
        connection::Connection::new(self, stream, address, (place, pending_login), shared, key)
            .run(&chosen)
            .await;
    }

    /// Returns the RSA key, or `None` if no account needs it.
    async fn password_key(&self) -> Option<Arc<ServerKey>> {
        if !self.account().stored().needs_full_auth() {
            return None;
        }
        let seed = self.keys.rsa_seed();
        let make = || async move {
            let made = os::blocking(move || kingbus_platform::secret::rsa::server_key(seed)).await;
            Arc::new(made.expect("key derivation does not panic"))
        };
        Some(self.password_key.get_or_init(make).await.clone())
    }

    /// Builds the greeting, or returns the reason why this node is not serving.
    fn greeting(&self, connection_id: u32, access: &Access) -> Result<Greeting, String> {
        match self.serving.get() {
            Serving::No { text } => Err(text),
            Serving::Yes {
                version,
                binlog_checksum,
                variables,
            } => Ok(Greeting {
                binlog_checksum,
                variables,
                ..self.plain_greeting(connection_id, access, &version)
            }),
        }
    }

    /// Builds a greeting without a source's settings.
    fn plain_greeting(&self, connection_id: u32, access: &Access, version: &str) -> Greeting {
        Greeting {
            version: version.to_owned(),
            binlog_checksum: String::new(),
            variables: Default::default(),
            hostname: self.place.0.clone(),
            port: self.place.1,
            connection_id,
            scramble: kingbus_protocol::auth::nonce(os::random()),
            seed: os::random(),
            compression: access.compression.clone(),
            tls: access.tls,
        }
    }
}

async fn accept(listener: &TcpListener) -> (TcpStream, SocketAddr) {
    loop {
        match listener.accept().await {
            Ok(accepted) => return accepted,
            Err(error) => warn!("cannot accept a client connection: {error}"),
        }
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
}

/// Configures a client socket: disables Nagle's algorithm and enables keepalive for clients that
/// only read.
fn prepare(stream: &TcpStream) -> std::io::Result<()> {
    stream.set_nodelay(true)?;
    os::keep_alive(stream)
}

#[cfg(test)]
mod tests {
    use kingbus_binlog::gtid::Uuid;
    use kingbus_platform::secret::Secret;
    use kingbus_protocol::auth::{Password, Plugin, scramble};
    use kingbus_protocol::compression::Algorithms;
    use kingbus_protocol::packet::write_packet;
    use kingbus_server::{Account, Tls};
    use kingbus_store::node::inbox;
    use kingbus_store::node::inbox::Inputs;
    use tokio::io::{AsyncReadExt, AsyncWriteExt};
    use tokio::task::JoinHandle;
    use tokio::time::timeout;

    use super::*;

    /// Returns a port without a log, and the receiver that keeps its node's queues open.
    pub(crate) fn serving_port(connections_max: usize) -> (Port, Inputs) {
        let (inbox, _answers, inputs) = inbox::queues();
        let identity = Identity {
            server_id: 1,
            server_uuid: Uuid([1; 16]),
        };
        let account = Account::new("repl".to_owned(), &Password::new(b"repl"));
        let keys = Keys::new(&Secret::new("0123456789abcdef"));
        let access = Arc::new(Access {
            stream_account: account.clone(),
            password: Secret::new("repl"),
            account: Arc::new(account),
            compression: Algorithms::all(),
            acceptor: None,
            tls: Tls::None,
        });
        let (_, access) = watch::channel(access);
        let port = Port::new(
            identity,
            access,
            (connections_max, Budget::new(64 << 20)),
            inbox,
            keys,
            3307,
            Archive::default(),
        );
        port.serving.set(Serving::Yes {
            version: "9.7.4".to_owned(),
            binlog_checksum: "CRC32".to_owned(),
            variables: Default::default(),
        });
        (port, inputs)
    }

    /// Reads the next packet's payload.
    async fn payload(stream: &mut TcpStream) -> Vec<u8> {
        let mut head = [0; 4];
        stream.read_exact(&mut head).await.expect("a packet");
        let mut payload = vec![0; usize::from(head[0])];
        stream.read_exact(&mut payload).await.expect("a packet");
        payload
    }

    /// Connects and logs in. Returns the error sent instead of a greeting, or the last packet of
    /// the login.
    async fn log_in(address: SocketAddr, password: &str) -> (TcpStream, Vec<u8>) {
        let mut stream = TcpStream::connect(address).await.expect("a connection");
        let greeting = payload(&mut stream).await;
        if greeting[0] == 0xff {
            return (stream, greeting);
        }
        // Skip the version 9.7.4 and the four-byte connection ID to get the first part of the
        // challenge.
        let challenge = [&greeting[11..19], &greeting[38..50]].concat();
        let challenge = challenge.try_into().expect("twenty bytes");
        let mut login = 0x0008_8200_u32.to_le_bytes().to_vec();
        login.extend_from_slice(&[0, 0, 0, 1, 45]);
        login.extend_from_slice(&[0; 23]);
        login.extend_from_slice(b"repl\0\x20");
        let answer = scramble(Plugin::CachingSha2, &challenge, &Password::new(password));
        login.extend_from_slice(&answer);
        login.extend_from_slice(b"caching_sha2_password\0");
        let mut packet = Vec::new();
        write_packet(&mut packet, &mut 1, &login);
        stream.write_all(&packet).await.expect("written");
        let mut last = payload(&mut stream).await;
        if last == kingbus_protocol::auth::FAST_AUTH_OK {
            last = payload(&mut stream).await;
        }
        (stream, last)
    }

    /// Runs a port until it is stopped.
    async fn listen(port: Port) -> (SocketAddr, watch::Sender<bool>, JoinHandle<()>) {
        let listener = TcpListener::bind("127.0.0.1:0").await.expect("a port");
        let address = listener.local_addr().expect("an address");
        let (stop, stopped) = watch::channel(false);
        (
            address,
            stop,
            tokio::spawn(Arc::new(port).listen(listener, stopped)),
        )
    }

    #[tokio::test]
    async fn failed_logins_are_delayed_and_pending_logins_limited() {
        let (port, _inputs) = serving_port(1);
        let (address, stop, listening) = listen(port).await;
        let began = Instant::now();
        for _ in 0..7 {
            let (_, answer) = log_in(address, "wrong").await;
            assert_eq!(answer[..3], *b"\xff\x15\x04", "1045");
        }
        assert!(began.elapsed() >= Duration::from_millis(300));

        let mut pending_logins = Vec::new();
        let refusal = loop {
            let mut stream = TcpStream::connect(address).await.expect("a connection");
            let greeting = payload(&mut stream).await;
            if greeting[0] == 0xff {
                break greeting;
            }
            pending_logins.push(stream);
            assert!(pending_logins.len() < 100, "one address has a part of them");
        };
        assert_eq!(refusal[1..3], *b"\x10\x04", "1040");
        stop.send(true).expect("it listens");
        listening.await.expect("ended");
    }

    #[tokio::test]
    async fn only_authenticated_clients_use_slots() {
        let (port, _inputs) = serving_port(1);
        let (address, stop, listening) = listen(port).await;
        let mut pending_login = TcpStream::connect(address).await.expect("a connection");
        assert!(pending_login.read_u8().await.expect("a greeting") > 0);
        let (_, answer) = log_in(address, "wrong").await;
        assert_eq!(answer[..3], *b"\xff\x15\x04", "1045");
        let (mut first, answer) = log_in(address, "repl").await;
        assert_eq!(answer[0], 0, "OK");

        let mut second = TcpStream::connect(address).await.expect("a connection");
        let mut told = Vec::new();
        second.read_to_end(&mut told).await.expect("an answer");
        // The error packet that MySQL sends instead of the greeting: 1040, without an SQL state.
        assert_eq!(told, b"\x17\0\0\0\xff\x10\x04Too many connections");

        first.shutdown().await.expect("closed");
        let welcome = async { while log_in(address, "repl").await.1[0] != 0 {} };
        let welcome = timeout(Duration::from_secs(120), welcome).await;
        welcome.expect("its place is free again");
        stop.send(true).expect("it listens");
        listening.await.expect("ended");
    }
}
