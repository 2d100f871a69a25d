//! Runs one client connection: moves bytes between its socket and a `replica::Session`, and sends
//! events from the log.

mod catch_up;
mod clone;
mod compressed;
mod login;
mod requests;
mod sending;
mod upstream;

use std::io;
use std::net::SocketAddr;
use std::sync::atomic::Ordering;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use kingbus_api::dump::DumpRequest;
use kingbus_base::types::{Coordinate, ReplicaId};
use kingbus_node::config::REPLICA_DRAINED_BYTES;
use kingbus_node::io::ReplicaEffect;
use kingbus_platform::lobby::Ticket;
use kingbus_platform::metrics::gauge::CountGuard;
use kingbus_platform::os::{self, TcpStream};
use kingbus_server::{
    ClientDump, IDLE_SECONDS_MAX, Input, Output, RESPONSES_BYTES_MAX, ServerKey, Session,
};
use kingbus_store::disk::Reader;
use kingbus_store::node::inbox::NodeGone;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::sync::Mutex;
use tokio::time::{Instant, timeout};
use tracing::{debug, info};

use self::login::ConnectionSlot;
use super::access::Access;
use super::client_writer::{self, ClientWriter, DIRECT_SEND_CLIENTS_MAX, EffectReceiver};
use super::clients::ClientEntry;
use super::feed::Feed;
use super::outbox::{self, Outbox};
use super::shared_packets::Shared;
use super::split_stream::{FromClient, ToClient};
use super::{Port, Registry};

/// Idle timeout of a client without a dump.
const IDLE_MAX: Duration = Duration::from_secs(IDLE_SECONDS_MAX);

/// The same with an upstream connection, whose transaction a snapshot may need. It is MySQL's default.
const UPSTREAM_IDLE_MAX: Duration = Duration::from_secs(8 * 3_600);

/// Login timeout, measured from the start of the connection.
const LOGIN_MAX: Duration = Duration::from_secs(10);

/// Timeout for flushing the last bytes on close.
const CLOSE_TIMEOUT: Duration = Duration::from_millis(200);

/// With up to this many clients, switching a thread's time slice per client is cheap enough.
const FEW: usize = 16;

const READ_BYTES: usize = 16 << 10;

/// Sends error 1040 (too many connections) instead of the greeting.
pub(crate) async fn refuse(mut stream: TcpStream, text: &'static str) {
    let mut packet = vec![text.len() as u8 + 3, 0, 0, 0, 0xff, 0x10, 0x04];
    packet.extend_from_slice(text.as_bytes());
    // The client may already have disconnected.
    let _ = timeout(LOGIN_MAX, stream.write_all(&packet)).await;
}

/// A client connection.
pub(crate) struct Connection<'a> {
    port: &'a Port,
    /// Until the login has chosen a stream, the place that will keep that stream's port alive.
    choice: Option<&'a OnceLock<Arc<Port>>>,
    is_shared: bool,
    access: Arc<Access>,
    place: ClientEntry,
    counts_as: ConnectionSlot,
    stream: FromClient,
    address: SocketAddr,
    /// Held by this task, and lent to the node's thread while the dump is idle.
    line: Arc<Mutex<ClientWriter>>,
    dump: Option<Dump>,
    upstream: Option<Box<upstream::Upstream>>,
    shared: Shared,
    began: Instant,
    heard: Instant,
}

/// A running dump.
struct Dump {
    feed: Feed,
    client: String,
    effects: EffectReceiver,
    rate: client_writer::Rate,
    reader: Reader,
    /// Whether there were at most `FEW` dumps when this one started.
    one_of_few: bool,
    /// Whether the client has been sent everything.
    has_all: bool,
    registry: Registry,
}

/// The reason a connection ended, for the server log.
struct CloseReason(String);

impl From<NodeGone> for CloseReason {
    fn from(NodeGone: NodeGone) -> CloseReason {
        CloseReason("this node is shutting down".to_owned())
    }
}

impl From<io::Error> for CloseReason {
    fn from(error: io::Error) -> CloseReason {
        CloseReason(match error.kind() {
            io::ErrorKind::UnexpectedEof => "the client closed the connection".to_owned(),
            _ => error.to_string(),
        })
    }
}

/// An event that wakes a connection.
enum Event {
    Read(io::Result<usize>),
    Effect(ReplicaEffect),
    RateChanged,
    ServingEnded(String),
    QueryServerChanged,
    Idle,
}

impl<'a> Connection<'a> {
    pub(crate) fn new(
        port: &'a Port,
        stream: TcpStream,
        address: SocketAddr,
        (place, pending_login): (ClientEntry, Ticket),
        shared: Shared,
        key: Option<Arc<ServerKey>>,
    ) -> Self {
        let access = port.access.borrow().clone();
        let (greeting, is_shared) = port.first_greeting(place.number(), &access);
        let mut session = Session::new(
            port.identity,
            port.account(),
            key,
            address.to_string(),
            greeting,
        );
        session.set_stream(port.name(), is_shared);
        session.set_budget(port.budget.clone());
        let (stream, to_client) = stream.into_split();
        let line = ClientWriter {
            stream: ToClient::Plain(to_client),
            session,
            out: Outbox::for_client_count(usize::MAX),
            block: None,
            drained: 0,
            lent: false,
            rate: client_writer::unlimited(),
        };
        Connection {
            port,
            choice: None,
            is_shared,
            access,
            place,
            counts_as: ConnectionSlot::PendingLogin(pending_login),
            stream: FromClient::Plain(stream),
            address,
            line: Arc::new(Mutex::new(line)),
            dump: None,
            upstream: None,
            shared,
            began: Instant::now(),
            heard: Instant::now(),
        }
    }

    pub(crate) async fn run(mut self, chosen: &'a OnceLock<Arc<Port>>) {
        self.choice = self.is_shared.then_some(chosen);
        let over = match self.run_session().await {
            Ok(never) => match never {},
            Err(CloseReason(text)) => text,
        };
        // Shut down cleanly, so that the last write arrives even if the client has sent unread
        // data.
        let mut line = self.line.lock().await;
        // Nothing could lift a limit later.
        let _ = line.stream.limit_send_rate(None);
        let _ = timeout(CLOSE_TIMEOUT, line.stream.shutdown()).await;
        match &self.dump {
            Some(dump) => self
                .port
                .span()
                .in_scope(|| info!("replica {} disconnected: {over}", dump.client)),
            None => debug!("client {} disconnected: {over}", self.address),
        }
    }

    async fn run_session(&mut self) -> Result<std::convert::Infallible, CloseReason> {
        let mut input = vec![0; READ_BYTES];
        let line = self.line.clone();
        let mut held = line.lock().await;
        loop {
            self.outputs(&mut held).await?;
            if self
                .upstream
                .take_if(|_| !held.session.uses_upstream())
                .is_some()
            {
                self.place.set_holds_lock(false);
            }
            let event = if let Some(dump) = &self.dump {
                let has_all = dump.has_all;
                let event;
                let next = self.next_of_dump(&mut input);
                (held, event) = client_writer::lend(&line, held, has_all, next).await;
                event
            } else {
                let has_locks = held.session.upstream_holds().has_own_state();
                self.next(&mut input, has_locks).await
            };
            match event {
                Event::Read(read) => {
                    let read = read?;
                    if read == 0 {
                        return Err(CloseReason("the client closed the connection".to_owned()));
                    }
                    self.heard = Instant::now();
                    let (bytes, unix_time) = (&input[..read], os::unix_time());
                    if self.dump.is_none() {
                        held.session.set_account(self.port.account());
                    }
                    held.session.step(Input::Received { bytes, unix_time });
                    if self.dump.is_none() {
                        let questions = held.session.take_questions();
                        self.place.heard(held.session.user(), questions);
                    }
                }
                Event::Effect(effect) => self.effects(&mut held, effect).await?,
                Event::RateChanged => held.apply_rate()?,
                Event::ServingEnded(text) => {
                    return Err(CloseReason(format!("this node stopped serving: {text}")));
                }
                Event::QueryServerChanged => {
                    return Err(CloseReason("the query server has changed".to_owned()));
                }
                Event::Idle => return Err(CloseReason("idle timeout".to_owned())),
            }
        }
    }

    async fn next(&mut self, input: &mut [u8], has_locks: bool) -> Event {
        let until = match self.counts_as {
            ConnectionSlot::LoggedIn(_) if self.upstream.is_some() => {
                self.heard + UPSTREAM_IDLE_MAX
            }
            ConnectionSlot::LoggedIn(_) => self.heard + IDLE_MAX,
            ConnectionSlot::PendingLogin(_) => self.began + LOGIN_MAX,
        };
        // Locks must not stay behind on a former query server.
        let watched = self
            .upstream
            .as_ref()
            .zip(self.port.requests.get())
            .filter(|_| has_locks);
        let replaced = async {
            let (upstream, node) = watched?;
            Box::pin(upstream.replaced(node)).await;
            Some(Event::QueryServerChanged)
        };
        tokio::select! {
            biased;
            text = self.port.serving.ended(), if self.choice.is_none() => Event::ServingEnded(text),
            read = self.stream.read(input) => Event::Read(read),
            Some(event) = replaced => event,
            () = tokio::time::sleep_until(until) => Event::Idle,
        }
    }

    async fn next_of_dump(&mut self, input: &mut [u8]) -> Event {
        let dump = self.dump.as_mut().expect("a dump runs");
        let _waiting = dump
            .has_all
            .then(|| CountGuard::new(&dump.registry.waiting));
        if dump.has_all && dump.one_of_few {
            // The next wakeup is for a commit.
            os::set_short_time_slice();
        }
        tokio::select! {
            biased;
            read = self.stream.read(input) => Event::Read(read),
            Ok(()) = dump.rate.changed() => Event::RateChanged,
            effect = dump.effects.next() => match effect {
                Some(effect) => Event::Effect(effect),
                None => Event::ServingEnded("it is shutting down".to_owned()),
            },
        }
    }

    /// Executes the session's outputs.
    async fn outputs(&mut self, line: &mut ClientWriter) -> Result<(), CloseReason> {
        while let Some(output) = line.session.poll() {
            match output {
                Output::Send(bytes) => {
                    line.out.push(&bytes);
                    drop(bytes);
                    if line.out.len() >= RESPONSES_BYTES_MAX {
                        self.flush(line).await?;
                    }
                }
                Output::Encrypt(begun) => {
                    self.flush(line).await?;
                    self.encrypt(line, begun).await?;
                }
                Output::LogIn => {
                    let input = Input::Admitted {
                        has_slot: self.log_in().await,
                        unix_time: os::unix_time(),
                    };
                    line.session.step(input);
                    self.place.heard(line.session.user(), 0);
                }
                Output::Route(stream) => {
                    line.session.step(Input::Routed(self.route(&stream).await))
                }
                Output::Denied(text) => self.denied(&text).await,
                Output::Dump(request) => {
                    self.flush(line).await?;
                    self.begin(line, request)?;
                }
                Output::Clone(ticket) => {
                    self.flush(line).await?;
                    return Err(Box::pin(self.serve_clone(line, ticket)).await);
                }
                Output::Ask(question) => {
                    self.flush(line).await?;
                    self.ask(line, question).await?;
                }
                Output::Upstream(request) => Box::pin(self.pass_through(line, request)).await?,
                Output::Acknowledged(at) => self.acknowledged(at).await?,
                Output::Close(text) => {
                    self.flush(line).await?;
                    return Err(CloseReason(text));
                }
            }
        }
        self.flush(line).await
    }

    async fn acknowledged(&self, at: Coordinate) -> Result<(), CloseReason> {
        let dump = self.dump.as_ref().expect("only a dump is acknowledged");
        Ok(dump.feed.acknowledged(at).await?)
    }

    fn begin(&mut self, line: &mut ClientWriter, request: DumpRequest) -> Result<(), CloseReason> {
        let Some(reader) = self.port.reader.get() else {
            return Err(CloseReason("this node's Raft log is not open".to_owned()));
        };
        let id = ReplicaId(u64::from(self.place.number()));
        self.shared.log = reader.log();
        let _span = self.port.span().entered();
        line.block = compressed::block(&line.session);
        let registry = self.port.registry.clone();
        let (clients, effects) = {
            let mut dumps = registry.dumps();
            let clients = 1 + dumps.len();
            // Compressing takes longer than waking a thread.
            let at_once = clients <= DIRECT_SEND_CLIENTS_MAX && line.block.is_none();
            let direct = at_once.then(|| (self.line.clone(), reader.cache().clone()));
            let (way, effects) = client_writer::way(direct);
            line.rate = way.rate.subscribe();
            dumps.insert(id, way);
            (clients, effects)
        };
        assert!(line.out.is_empty(), "earlier responses have been flushed");
        line.out = Outbox::for_client_count(clients);
        outbox::bound_queue(&line.stream, clients)?;
        let client = request.client.clone();
        let dump = ClientDump {
            by_gtid: request.by_gtid,
            has_all: false,
            server_id: request.server_id,
            uuid: request.uuid.map(|uuid| uuid.to_string()),
        };
        let registration = line.session.registration().cloned();
        self.place.dumps(dump, registration);
        info!(
            "replica {client} (server ID {}) started a binlog dump",
            request.server_id
        );
        self.dump = Some(Dump {
            feed: self.port.feeds.begin(
                id,
                request,
                line.session.until(),
                line.session.share().clone(),
            ),
            client,
            effects,
            rate: line.rate.clone(),
            reader: reader.of_client(id.0),
            one_of_few: clients <= FEW,
            has_all: false,
            registry,
        });
        Ok(())
    }

    /// Executes an effect from the node and all effects queued after it.
    async fn effects(
        &mut self,
        line: &mut ClientWriter,
        first: ReplicaEffect,
    ) -> Result<(), CloseReason> {
        self.dump.as_ref().expect("a dump runs").effects.begun();
        let mut next = Some(first);
        while let Some(effect) = next {
            next = self.queued();
            if let Some(ReplicaEffect::Send {
                body: Some(slice), ..
            }) = &next
                && let Some(dump) = &self.dump
                && dump.registry.has_one()
            {
                // Prefetch only for a sole client. With several, the others send during the read.
                dump.reader.read_ahead(slice.span);
            }
            match effect {
                ReplicaEffect::Send {
                    head, body, is_all, ..
                } => {
                    self.made(line, &head).await?;
                    if let Some(slice) = body {
                        self.stored(line, slice).await?;
                    }
                    self.dump.as_mut().expect("a dump runs").has_all = is_all;
                    self.place.has_all.store(is_all, Ordering::Relaxed);
                }
                ReplicaEffect::Refuse {
                    code, state, text, ..
                } => {
                    line.pack();
                    line.session.step(Input::Refuse { code, state, text });
                    return Ok(());
                }
                ReplicaEffect::Eof { .. } => {
                    line.pack();
                    line.session.step(Input::Eof);
                    return Ok(());
                }
                ReplicaEffect::Close { .. } => {
                    self.flush(line).await?;
                    return Err(CloseReason(
                        "this node has fallen behind the cluster".to_owned(),
                    ));
                }
            }
            next = next.or_else(|| self.queued());
        }
        self.flush(line).await
    }

    fn queued(&mut self) -> Option<ReplicaEffect> {
        self.dump.as_mut()?.effects.queued()
    }

    /// Writes the buffered output and returns credit to the node when due.
    async fn flush(&self, line: &mut ClientWriter) -> Result<(), CloseReason> {
        line.write().await?;
        self.report_drained(line).await
    }

    async fn report_drained(&self, line: &mut ClientWriter) -> Result<(), CloseReason> {
        if line.drained < REPLICA_DRAINED_BYTES {
            return Ok(());
        }
        let bytes = std::mem::take(&mut line.drained);
        if let Some(dump) = &self.dump {
            dump.feed.drained(bytes).await?;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests;
