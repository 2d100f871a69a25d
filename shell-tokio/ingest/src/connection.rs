//! Runs the replication connection: a task that moves bytes between its socket and a
//! `source::Session`, and passes the session's output to the node.

use std::collections::VecDeque;
use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use bytes::BytesMut;
use kingbus_base::types::Epoch;
use kingbus_log::state::catalog::SourceDefinition;
use kingbus_node::io::SourceInput;
use kingbus_platform::metrics::histogram;
use kingbus_platform::os;
use kingbus_platform::tls::Stream;
use kingbus_source::lease::{Claim, Permission};
use kingbus_source::spare::Gtids;
use kingbus_source::{Failure, Input, Output, Retry, Session, Window};
use kingbus_sql_client::logins::Login;
use kingbus_sql_client::unencrypted;
use kingbus_store::node::handle::NodeHandle;
use kingbus_store::node::inbox::Inbox;
use tokio::io::AsyncReadExt;
use tokio::sync::{mpsc, watch};
use tokio::time::{Instant, interval, interval_at, timeout};
use tracing::warn;

use crate::failover::liveness;
use crate::queries::{self, fetch_header};
use crate::spares::Spare;
use crate::{
    CloseReason, Identity, SourceStream, connect, connection_lost, lease, lost, read, session,
};

/// After a read of this size, other streams get their turn on the node thread.
const TURN_BYTES: usize = 8 << 10;

/// Parsing a longer read would keep them waiting.
const TURN_BYTES_MAX: usize = 128 << 10;

/// The session's tick interval.
const TICK: Duration = Duration::from_millis(200);

/// Interval and maximum count of the wakeup packets that a released connection sends to the source.
const REMIND: Duration = Duration::from_millis(10);
const REMINDS_MAX: usize = 100;

/// A replication connection to the source.
pub(crate) struct Connection {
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

impl Connection {
    pub(crate) fn new(
        epoch: Epoch,
        definition: &SourceDefinition,
        claim: Claim,
        orders: mpsc::UnboundedReceiver<Input>,
        inbox: Inbox,
        node: Arc<NodeHandle>,
    ) -> Connection {
        Connection {
            epoch,
            address: format!("{}:{}", definition.host, definition.port),
            inbox,
            orders,
            given: VecDeque::new(),
            window: Window::default(),
            claim,
            login: None,
            lease: None,
            node,
        }
    }

    pub(crate) async fn run(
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
            self.carry_out(output, &mut session, &mut wire).await?;
        }
        self.run_session(session, &mut wire, identity).await
    }

    async fn attempt(&mut self, identity: &Identity, definition: &SourceDefinition) -> CloseReason {
        let attempt = async {
            let stream = connect(&self.address).await?;
            let session = session(self.epoch, identity, definition, &stream)?;
            let mut wire = SourceStream {
                stream: Stream::Plain(stream),
                definition,
                keys: &identity.keys,
            };
            self.run_session(session, &mut wire, identity).await
        };
        let Err(over) = attempt.await;
        over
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
                self.carry_out(output, &mut session, wire).await?;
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
        session: &mut Session,
        wire: &mut SourceStream<'_>,
    ) -> Result<(), CloseReason> {
        let epoch = self.epoch;
        match output {
            Output::Send(bytes) => wire
                .send(&bytes)
                .await
                .map_err(|error| CloseReason::Lost(format!("lost the connection: {error}").into())),
            Output::Encrypt => wire.encrypt(session).await,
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
