//! Executes the node's effects on the source: the replication connection, the spare connections, probes
//! and failover tasks. The node decides when to connect and reconnect.

pub mod check;
pub mod configured;
mod connection;
mod failover;
mod lease;
mod queries;
pub mod reseal;
mod spares;
mod stream;

use std::io;
use std::sync::Arc;
use std::time::Duration;

use bytes::BufMut as _;
use kingbus_base::types::Epoch;
use kingbus_binlog::gtid::Uuid;
use kingbus_log::state::catalog::SourceDefinition;
use kingbus_node::io::{SourceEffect, SourceInput};
use kingbus_platform::os::TcpStream;
use kingbus_platform::secret::Keys;
use kingbus_platform::tasks::child;
use kingbus_platform::tls::Stream;
use kingbus_source::{Failure, Input, Session, Settings, SubstituteQuestion};
use kingbus_sql_client::logins::Logins;
use kingbus_sql_client::{CONNECT_TIMEOUT, unencrypted};
use kingbus_store::node::handle::NodeHandle;
use kingbus_store::node::inbox::{Inbox, NodeGone};
use tokio::io::AsyncReadExt;
use tokio::sync::mpsc;
use tokio_util::task::AbortOnDropHandle;
use tracing::warn;

use self::connection::Connection;
pub use self::failover::visit::inspect;
use self::failover::{ConfigHandle, Tasks};
pub use self::queries::test_connection;
use self::queries::{fetch_facts, find_substitutes};
use self::spares::Spares;
use self::stream::SourceStream;

/// Timeout for testing a source.
const TRY_TIMEOUT: Duration = Duration::from_secs(30);

/// The heartbeat period requested from the source.
const HEARTBEAT_MS: u64 = 250;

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

/// Executes the node's source effects. Keeps at most one replication connection.
pub struct Connector {
    identity: Identity,
    node: Arc<NodeHandle>,
    inbox: Inbox,
    running: Option<Running>,
    /// A second connection that queries the source's state.
    looking: Option<AbortOnDropHandle<()>>,
    /// The search for empty transactions on a new source.
    checking: Option<(Epoch, AbortOnDropHandle<()>)>,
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
            checking: None,
            leaving: None,
            spares: Spares::default(),
            tasks: Tasks::default(),
        }
    }

    fn check_empty(
        &mut self,
        epoch: Epoch,
        source: SourceDefinition,
        question: SubstituteQuestion,
    ) {
        if (self.checking.as_ref()).is_some_and(|(its, task)| *its == epoch && !task.is_finished())
        {
            return;
        }
        let (identity, inbox, node) =
            (self.identity.clone(), self.inbox.clone(), self.node.clone());
        let task = child(self.node.tasks.track(async move {
            match find_substitutes(&identity, &node, &source, question).await {
                Ok(empty) => drop(
                    inbox
                        .source(SourceInput::CheckedEmpty { epoch, empty })
                        .await,
                ),
                Err(error) => {
                    warn!("cannot check the new source for empty transactions, retrying: {error}")
                }
            }
        }));
        self.checking = Some((epoch, task));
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
                let connection = Connection::new(
                    epoch,
                    &definition,
                    claim,
                    received,
                    self.inbox.clone(),
                    self.node.clone(),
                );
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
            SourceEffect::CheckEmpty {
                epoch,
                definition,
                question,
            } => self.check_empty(epoch, definition, *question),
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
                (self.looking, self.checking) = (None, None);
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

fn session(
    epoch: Epoch,
    identity: &Identity,
    definition: &SourceDefinition,
    stream: &TcpStream,
) -> Result<Session, CloseReason> {
    Ok(Session::new(settings(identity, definition, stream)?, epoch))
}

fn lost(error: impl ToString) -> CloseReason {
    CloseReason::Lost(error.to_string().into())
}

async fn connect(address: &str) -> Result<TcpStream, CloseReason> {
    kingbus_sql_client::connect(address).await.map_err(lost)
}

fn settings(
    identity: &Identity,
    definition: &SourceDefinition,
    stream: &TcpStream,
) -> Result<Settings, CloseReason> {
    let local = stream.local_addr().map_err(lost)?.ip();
    let config = identity
        .config
        .as_ref()
        .map(|config| config.borrow().clone());
    let replicas = config.as_ref().map(|config| &config.replicas);
    Ok(Settings {
        server_id: identity.server_id,
        uuid: identity.server_uuid,
        // Orchestrator stops reading SHOW REPLICAS at a row without a host.
        report_host: replicas.map_or_else(|| local.to_string(), |own| own.host_from(local)),
        port: replicas
            .and_then(|own| own.report_port)
            .unwrap_or(identity.port),
        heartbeat_ms: HEARTBEAT_MS,
        timeout_ms: kingbus_source::READ_TIMEOUT_MS,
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
