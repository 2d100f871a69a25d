//! Runs the connection to the source: a task that moves bytes between its socket and a
//! `source::Session`, and passes the session's output to the node. The node decides when to connect
//! and reconnect.

pub mod check;
pub mod configured;
mod failover;
mod lease;
mod queries;
pub mod reseal;
mod spares;
mod stream;

use std::collections::VecDeque;
use std::convert::Infallible;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use bytes::{BufMut as _, BytesMut};
use kingbus_base::types::Epoch;
use kingbus_binlog::gtid::Uuid;
use kingbus_log::state::catalog::SourceDefinition;
use kingbus_node::io::{SourceEffect, SourceInput};
use kingbus_platform::metrics::histogram;
use kingbus_platform::os::{self, TcpStream};
use kingbus_platform::secret::Keys;
use kingbus_platform::tasks::child;
use kingbus_platform::tls::Stream;
use kingbus_source::lease::{Claim, Permission};
use kingbus_source::spare::Gtids;
use kingbus_source::{Failure, Input, Output, Retry, Session, Settings, Window};
use kingbus_sql_client::logins::{Login, Logins};
use kingbus_sql_client::{CONNECT_TIMEOUT, unencrypted};
use kingbus_store::node::handle::NodeHandle;
use kingbus_store::node::inbox::{Inbox, NodeGone};
use tokio::io::AsyncReadExt;
use tokio::sync::{mpsc, watch};
use tokio::time::{Instant, interval, interval_at, timeout};
use tokio_util::task::AbortOnDropHandle;
use tracing::warn;

pub use self::failover::visit::inspect;
use self::failover::{ConfigHandle, Tasks, liveness};
use self::queries::{fetch_facts, fetch_header};
pub use self::queries::{test_connection, test_settings};
use self::spares::{Spare, Spares};
use self::stream::SourceStream;

/// Timeout for testing a source.
const TRY_TIMEOUT: Duration = Duration::from_secs(30);

/// After a read of this size, other streams get their turn on the node thread.
const TURN_BYTES: usize = 8 << 10;

/// Parsing a longer read would keep them waiting.
const TURN_BYTES_MAX: usize = 128 << 10;

/// The session's tick interval.
const TICK: Duration = Duration::from_millis(200);

/// The heartbeat period requested from the source.
const HEARTBEAT_MS: u64 = 250;

/// The connection is considered lost after this long without data.
const TIMEOUT_MS: u64 = 5_000;

/// The identity that this node presents to a source.
#[derive(Clone, Debug)]
pub struct Identity {
    /// `server_id`.
    pub server_id: u32,
    /// `server_uuid`.
    pub server_uuid: Uuid,
    /// This node's MySQL port.
    pub port: u16,
    /// Keys for decrypting the password.
    pub keys: Keys,
    pub logins: Logins,
    /// The configuration that failover tasks need.
    pub config: ConfigHandle,
}

/// Interval and maximum count of the wakeup packets that a released connection sends to the source.
const REMIND: Duration = Duration::from_millis(10);
const REMINDS_MAX: usize = 100;

/// Executes the node's source effects. Keeps at most one replication connection.
pub struct Connector {
    identity: Identity,
    node: Arc<NodeHandle>,
    inbox: Inbox,
    running: Option<Running>,
    /// A second connection that queries the source's state.
    looking: Option<AbortOnDropHandle<()>>,
    /// The previous connection, which another node may be taking over.
    leaving: Option<AbortOnDropHandle<()>>,
    spares: Spares,
    tasks: Tasks,
}

struct Running {
    epoch: Epoch,
    orders: mpsc::UnboundedSender<Input>,
    task: AbortOnDropHandle<()>,
}

impl Connector {
    /// Creates a connector whose connections report to `inbox`.
    pub fn new(identity: Identity, inbox: Inbox, node: Arc<NodeHandle>) -> Connector {
        Connector {
            node,
            identity,
            inbox,
            running: None,
            looking: None,
            leaving: None,
            spares: Spares::default(),
            tasks: Tasks::default(),
        }
    }

    /// Executes an effect without blocking. The connection runs on the caller's thread, the node's,
    /// because what it reads is the node's next input and another thread would add a wakeup.
    pub fn carry_out(&mut self, effect: SourceEffect) {
        match effect {
            SourceEffect::Connect {
                epoch,
                definition,
                claim,
                takeover,
            } => {
                let spare =
                    takeover.map(|takeover| (self.spares.take(takeover.spare), takeover.gtids));
                let (orders, received) = mpsc::unbounded_channel();
                let connection = Connection {
                    epoch,
                    address: format!("{}:{}", definition.host, definition.port),
                    inbox: self.inbox.clone(),
                    orders: received,
                    given: VecDeque::new(),
                    window: Window::default(),
                    claim,
                    login: None,
                    lease: None,
                    node: self.node.clone(),
                };
                let run = connection.run(self.identity.clone(), definition, spare);
                let run = self.node.source_connections.track_future(run);
                let task = child(self.node.tasks.track(run));
                self.running = Some(Running {
                    epoch,
                    orders,
                    task,
                });
            }
            SourceEffect::Dump {
                epoch,
                executed,
                doubtful,
                stored,
            } => self.order(
                epoch,
                Input::Dump {
                    executed,
                    doubtful,
                    stored,
                },
            ),
            SourceEffect::Probe { epoch, definition } => {
                let (identity, inbox) = (self.identity.clone(), self.inbox.clone());
                self.looking = Some(child(self.node.tasks.track(async move {
                    let input = match fetch_facts(epoch, &identity, &definition).await {
                        Ok(facts) => SourceInput::Probed { epoch, facts },
                        // The leader must know that the source is alive.
                        Err(failure) if epoch == Epoch(0) && failure.answered => {
                            SourceInput::Failed { epoch, failure }
                        }
                        // The replication connection detects everything else.
                        Err(_) => return,
                    };
                    let _ = inbox.source(input).await;
                })));
            }
            SourceEffect::Spare { id, order } => {
                self.spares
                    .carry_out(id, order, &self.identity, &self.inbox, &self.node.tasks);
            }
            SourceEffect::Task { number, task } => {
                self.tasks
                    .start(&self.identity, &self.inbox, self.node.clone(), number, task)
            }
            SourceEffect::Permit { number, is_granted } => self.tasks.answer(number, is_granted),
            SourceEffect::Committed { epoch, seq } => self.order(epoch, Input::Committed { seq }),
            SourceEffect::Disconnect { epoch } => {
                let running = self.running.take_if(|running| running.epoch == epoch);
                self.leaving = running.map(|running| running.task);
                self.looking = None;
            }
        }
    }

    fn order(&self, epoch: Epoch, input: Input) {
        if let Some(running) = self
            .running
            .as_ref()
            .filter(|running| running.epoch == epoch)
        {
            // A connection that has ended has already reported it.
            let _ = running.orders.send(input);
        }
    }
}

/// A replication connection to the source.
struct Connection {
    epoch: Epoch,
    address: String,
    inbox: Inbox,
    orders: mpsc::UnboundedReceiver<Input>,
    /// The number and size of each uncommitted chunk, and when it was passed to the node.
    given: VecDeque<(u64, usize, Instant)>,
    window: Window,
    claim: Claim,
    /// `None` once the login has succeeded.
    login: Option<Login>,
    /// Keeps the lease, once the login has succeeded.
    lease: Option<watch::Receiver<Permission>>,
    node: Arc<NodeHandle>,
}

impl Drop for Connection {
    /// Reports a panic as a failure, so that a bug does not look like a streaming connection.
    fn drop(&mut self) {
        if !std::thread::panicking() || tokio::runtime::Handle::try_current().is_err() {
            return;
        }
        let (inbox, epoch) = (self.inbox.clone(), self.epoch);
        let text = "internal error while processing the source's data. Please report the panic in the \
                    server log";
        let failure = Failure::from(text).at(&self.address);
        self.node
            .tasks
            .spawn(async move { inbox.source(SourceInput::Failed { epoch, failure }).await });
    }
}

/// Why a connection ended.
enum CloseReason {
    /// The node already knows, or has stopped.
    Told,
    /// The node has not been notified yet.
    Lost(Failure),
    /// The source offers TLS, but the handshake failed.
    NotEncrypted(String),
}

impl CloseReason {
    /// Returns the failure of a connection that does not report to a node.
    fn failure(self) -> Failure {
        match self {
            CloseReason::Lost(failure) => failure,
            CloseReason::NotEncrypted(text) => Failure {
                answered: true,
                ..format!("the TLS handshake failed: {text}").into()
            },
            CloseReason::Told => unreachable!("no node is told"),
        }
    }
}

impl From<NodeGone> for CloseReason {
    fn from(_: NodeGone) -> CloseReason {
        CloseReason::Told
    }
}

impl Connection {
    async fn run(
        mut self,
        identity: Identity,
        definition: SourceDefinition,
        spare: Option<(Spare, Gtids)>,
    ) {
        let over = match spare {
            Some((spare, gtids)) => {
                let Err(over) = self.take_over(&identity, &definition, spare, gtids).await;
                over
            }
            None => self.log_in(&identity, &definition).await,
        };
        let mut failure = match over {
            CloseReason::Told => return,
            CloseReason::Lost(failure) => failure,
            over @ CloseReason::NotEncrypted(_) => Failure {
                retry: Retry::Seldom,
                ..over.failure()
            },
        };
        if let Some(login) = self.login.take() {
            login.failed(&mut failure);
        }
        let (epoch, failure) = (self.epoch, failure.at(&self.address));
        let failed = SourceInput::Failed { epoch, failure };
        // The send fails only if the node has stopped.
        let _ = self.inbox.source(failed).await;
    }

    async fn log_in(&mut self, identity: &Identity, definition: &SourceDefinition) -> CloseReason {
        match identity.logins.begin(definition, &identity.keys).await {
            Ok(login) => self.login = Some(login),
            Err(failure) => {
                let failure = liveness::confirm(failure, definition, &identity.keys).await;
                return CloseReason::Lost(failure);
            }
        }
        let over = self.attempt(identity, definition).await;
        if let CloseReason::NotEncrypted(text) = &over
            && let Some(definition) = unencrypted(definition)
        {
            warn!(
                "{}: falling back to an unencrypted connection: {text}",
                self.address
            );
            return self.attempt(identity, &definition).await;
        }
        over
    }

    async fn take_over(
        &mut self,
        identity: &Identity,
        definition: &SourceDefinition,
        spare: Spare,
        gtids: Gtids,
    ) -> Result<Infallible, CloseReason> {
        warn!(
            "{}: a new login was refused or is too slow; using a spare connection",
            self.address
        );
        let Some((mut session, stream)) = spare.into_connection().await else {
            return Err(lost("the spare connection has been closed"));
        };
        let mut wire = SourceStream {
            stream,
            definition,
            keys: &identity.keys,
        };
        self.await_lease(identity, definition).await?;
        session.step(Input::TakeOver {
            epoch: self.epoch,
            gtids,
        });
        while let Some(output) = session.poll() {
            self.carry_out(output, &mut wire).await?;
        }
        self.run_session(session, &mut wire, identity).await
    }

    async fn attempt(&mut self, identity: &Identity, definition: &SourceDefinition) -> CloseReason {
        let session = session(self.epoch, identity, definition);
        match (session, connect(&self.address).await) {
            (Err(over), _) | (Ok(_), Err(over)) => over,
            (Ok(session), Ok(stream)) => {
                let mut wire = SourceStream {
                    stream: Stream::Plain(stream),
                    definition,
                    keys: &identity.keys,
                };
                match self.run_session(session, &mut wire, identity).await {
                    Ok(never) => match never {},
                    Err(over) => over,
                }
            }
        }
    }

    async fn run_session(
        &mut self,
        mut session: Session,
        wire: &mut SourceStream<'_>,
        identity: &Identity,
    ) -> Result<Infallible, CloseReason> {
        let mut began = Instant::now();
        // The connections of all streams tick together, so that their thread wakes once.
        let phase = Duration::from_micros(os::unix_time_us() % TICK.as_micros() as u64);
        let mut ticks = interval_at(began + TICK - phase, TICK);
        let mut read_bytes_max = usize::MAX;
        loop {
            let reads = session.wants_input();
            let mut read_bytes = 0;
            let input = tokio::select! {
                biased;
                order = self.orders.recv() => match order {
                    Some(order) => order,
                    None => {
                        self.lease = None;
                        return Err(leave(session, wire).await);
                    }
                },
                _ = ticks.tick() => Input::Tick(began.elapsed().as_millis() as u64),
                read = read(&mut wire.stream, &mut session, read_bytes_max), if reads => match read {
                    Ok(0) => Input::ConnectionLost("it closed the connection".to_owned()),
                    Ok(bytes) => {
                        read_bytes = bytes;
                        Input::Received
                    }
                    Err(error) => connection_lost(&error),
                },
            };
            if let Input::Committed { seq } = &input {
                self.committed(*seq);
            }
            let share = *self.node.share.borrow();
            read_bytes_max = self
                .window
                .limit([share.uncommitted_bytes_min, share.uncommitted_bytes]);
            session.share_memory(&self.node.host.buffers, read_bytes_max);
            if !share.is_alone {
                read_bytes_max = read_bytes_max.min(TURN_BYTES_MAX);
            }
            session.step(input);
            if let Some(file) = session.missing_header() {
                let asked = Instant::now();
                let header = fetch_header(identity, wire.definition, file).await?;
                session.step(header);
                began += asked.elapsed();
            }
            if let Some(login) = self.login.take_if(|_| session.is_logged_in()) {
                login.succeeded();
                let asked = Instant::now();
                if let Permission::IfFree(lock) =
                    self.await_lease(identity, wire.definition).await?
                {
                    session.require_free(lock);
                }
                // The source was not asked anything meanwhile, so this is not a timeout.
                began += asked.elapsed();
            }
            while let Some(output) = session.poll() {
                self.carry_out(output, wire).await?;
            }
            if !share.is_alone && read_bytes >= TURN_BYTES {
                tokio::task::yield_now().await;
            }
        }
    }

    /// Waits until registering and dumping would displace no other cluster, or until the node gives up.
    async fn await_lease(
        &mut self,
        identity: &Identity,
        definition: &SourceDefinition,
    ) -> Result<Permission, CloseReason> {
        let (claim, inbox) = (self.claim.clone(), self.inbox.clone());
        let lease = lease::hold(
            &self.node.tasks,
            claim,
            self.epoch,
            identity.clone(),
            definition.clone(),
            inbox,
        );
        tokio::select! {
            biased;
            None = self.orders.recv() => Err(CloseReason::Told),
            given = self.lease.insert(lease).wait_for(|is| *is != Permission::Pending) => {
                given.map(|permission| permission.clone()).map_err(lost)
            }
        }
    }

    /// Records the commit latency of all chunks up to `seq`.
    fn committed(&mut self, seq: u64) {
        while let Some((_, bytes, at)) = self.given.pop_front_if(|(given, ..)| *given <= seq) {
            let latency = at.elapsed();
            histogram::COMMIT.observe(latency.as_secs_f64());
            self.window.committed(bytes, latency.as_micros() as u64);
        }
    }

    async fn carry_out(
        &mut self,
        output: Output,
        wire: &mut SourceStream<'_>,
    ) -> Result<(), CloseReason> {
        let epoch = self.epoch;
        match output {
            Output::Send(bytes) => wire
                .send(&bytes)
                .await
                .map_err(|error| CloseReason::Lost(format!("lost the connection: {error}").into())),
            Output::Encrypt => wire.encrypt().await,
            Output::Established(facts) => {
                queries::check_owner(&self.node, wire.definition, &facts)
                    .map_err(CloseReason::Lost)?;
                Ok(self
                    .inbox
                    .source(SourceInput::Established { epoch, facts })
                    .await?)
            }
            Output::Chunk { seq, body } => {
                self.given.push_back((seq, body.len(), Instant::now()));
                let chunk = SourceInput::Chunk { epoch, seq, body };
                Ok(self.inbox.source(chunk).await?)
            }
            Output::Begun => Ok(self.inbox.source(SourceInput::Begun { epoch }).await?),
            Output::Waits(waits) => {
                let input = SourceInput::Waits { epoch, waits };
                Ok(self.inbox.source(input).await?)
            }
            Output::Checked { .. } => unreachable!("only an idle spare is checked"),
            Output::Failed(failure) => Err(CloseReason::Lost(failure)),
        }
    }
}

fn session(
    epoch: Epoch,
    identity: &Identity,
    definition: &SourceDefinition,
) -> Result<Session, CloseReason> {
    Ok(Session::new(settings(identity, definition)?, epoch))
}

/// Releases a connection. The source's acknowledgement receiver thread sleeps for up to a second
/// and notices the next leader's connection only when an existing one wakes it, so commits would
/// stall. The source closes this connection itself once the next one requests a dump.
async fn leave(mut session: Session, wire: &mut SourceStream<'_>) -> CloseReason {
    let mut unread = BytesMut::new();
    let mut reminds = interval(REMIND);
    for _ in 0..REMINDS_MAX {
        reminds.tick().await;
        session.step(Input::Remind);
        let Some(Output::Send(bytes)) = session.poll() else {
            break;
        };
        let sent = timeout(REMIND, wire.send(&bytes)).await;
        unread.clear();
        let read = timeout(Duration::ZERO, wire.stream.read_buf(&mut unread)).await;
        if !matches!(sent, Ok(Ok(()))) || matches!(read, Ok(Ok(0) | Err(_))) {
            break;
        }
    }
    CloseReason::Told
}

fn lost(error: impl ToString) -> CloseReason {
    CloseReason::Lost(error.to_string().into())
}

async fn connect(address: &str) -> Result<TcpStream, CloseReason> {
    kingbus_sql_client::connect(address).await.map_err(lost)
}

fn settings(identity: &Identity, definition: &SourceDefinition) -> Result<Settings, CloseReason> {
    let config = identity
        .config
        .as_ref()
        .map(|config| config.borrow().clone());
    let replicas = config.as_ref().map(|config| &config.replicas);
    Ok(Settings {
        server_id: identity.server_id,
        uuid: identity.server_uuid,
        report_host: replicas
            .and_then(|own| own.report_host.clone())
            .unwrap_or_default(),
        port: replicas
            .and_then(|own| own.report_port)
            .unwrap_or(identity.port),
        heartbeat_ms: HEARTBEAT_MS,
        timeout_ms: TIMEOUT_MS,
        ..kingbus_sql_client::login_settings(definition, &identity.keys)
            .map_err(|wrong| lost(wrong.to_string()))?
    })
}

/// rustls reports a server that died with a paragraph about `close_notify`.
fn connection_lost(error: &io::Error) -> Input {
    Input::ConnectionLost(match error.kind() {
        io::ErrorKind::UnexpectedEof => "it closed the connection".to_owned(),
        _ => error.to_string(),
    })
}

async fn read(stream: &mut Stream, session: &mut Session, bytes_max: usize) -> io::Result<usize> {
    if let Some(memory) = session.memory() {
        return stream.read_buf(&mut memory.limit(bytes_max)).await;
    }
    stream
        .read_buf(&mut session.buffer().limit(bytes_max))
        .await
}

#[cfg(test)]
mod tests {
    use kingbus_node::io::Input;
    use kingbus_store::node::inbox;

    use super::*;

    #[tokio::test]
    async fn connection_that_panics_is_over() {
        let (inbox, _answers, mut inputs) = inbox::queues();
        let (_to, orders) = mpsc::unbounded_channel();
        let connection = Connection {
            epoch: Epoch(3),
            address: "db1:3306".to_owned(),
            inbox,
            orders,
            given: VecDeque::new(),
            window: Window::default(),
            claim: Claim::default(),
            login: None,
            lease: None,
            node: Arc::new(NodeHandle::new(kingbus_store::node::inbox::queues().0)),
        };
        let task = tokio::spawn(async move {
            let _connection = connection;
            panic!("a planned panic of a test");
        });
        assert!(task.await.is_err());
        match inputs.next().await {
            Some(Input::Source(SourceInput::Failed { epoch, failure })) => {
                let text = failure.text;
                assert!(
                    epoch == Epoch(3) && text.starts_with("db1:3306: "),
                    "{text}"
                );
            }
            other => panic!("a failure, not {other:?}"),
        }
    }
}
