//! Runs a client's connection to the query server.

use std::fmt::Display;
use std::io;
use std::pin::pin;
use std::time::Duration;

use kingbus_api::refusal::Refusal;
use kingbus_binlog::gtid::GtidSet;
use kingbus_platform::os;
use kingbus_server::{Activity, Input, Output, PositionOf, UpstreamReply, UpstreamRequest, Wait};
use kingbus_source::Reply;
use kingbus_store::node::handle::{NODE_UNRESPONSIVE, NodeHandle};
use tokio::io::AsyncReadExt;
use tokio::time::sleep;
use tracing::info;

use super::super::client_writer::ClientWriter;
use super::{CloseReason, Connection};
use crate::query::{self, QuerySession, position};

const SERVER_CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// `ER_BAD_DB_ERROR`.
const UNKNOWN_DATABASE: u16 = 1049;

/// How often a consistent snapshot is started until no transaction commits at the same moment.
const SNAPSHOT_ATTEMPTS: usize = 100;

pub(super) struct Upstream {
    session: QuerySession,
    /// What the last consistent snapshot sees.
    snapshot: GtidSet,
}

impl Connection<'_> {
    /// Executes a request, and gives the reply to the session.
    pub(super) async fn pass_through(
        &mut self,
        line: &mut ClientWriter,
        request: UpstreamRequest,
    ) -> Result<(), CloseReason> {
        let node = self
            .port
            .requests
            .get()
            .ok_or_else(|| CloseReason(NODE_UNRESPONSIVE.to_owned()))?;
        self.place.set_activity(Some(Activity::WaitingForServer));
        let reply = match self.take_upstream(node, line).await {
            Err(reply) => reply,
            Ok(mut upstream) => {
                let reply = self.execute(node, line, &mut upstream, request).await?;
                upstream.session.is_busy = false;
                self.upstream = Some(upstream);
                reply
            }
        };
        self.place.set_activity(None);
        if let UpstreamReply::Closed(text) = &reply {
            let _span = self.port.span().entered();
            info!("client {} disconnected: {text}", self.address);
        }
        line.session.step(Input::Upstream {
            reply,
            unix_time: os::unix_time(),
        });
        self.place
            .set_holds_lock(line.session.upstream_holds().blocks_writes());
        Ok(())
    }

    async fn execute(
        &mut self,
        node: &NodeHandle,
        line: &mut ClientWriter,
        upstream: &mut Upstream,
        request: UpstreamRequest,
    ) -> Result<UpstreamReply, CloseReason> {
        if line.session.upstream_wait() != Wait::No
            && let Err(reply) = self.catch_up(node, line, &mut upstream.session).await
        {
            return Ok(reply);
        }
        self.place.set_activity(Some(Activity::Executing));
        Ok(match request {
            UpstreamRequest::Forward(command) => {
                self.forward(line, &mut upstream.session, &command).await?
            }
            UpstreamRequest::BeginSnapshot(statement) => upstream
                .begin_snapshot(node, &statement)
                .await
                .unwrap_or_else(lost),
            UpstreamRequest::Position(of) => match upstream.executed(node, of).await {
                Ok(executed) => position::status_as_of(node, &self.port.feeds.archive, executed)
                    .await
                    .map_or_else(failed, UpstreamReply::Position),
                Err(refusal) => lost(refusal),
            },
        })
    }

    /// Returns the connection, after opening it if necessary.
    async fn take_upstream(
        &mut self,
        node: &NodeHandle,
        line: &mut ClientWriter,
    ) -> Result<Box<Upstream>, UpstreamReply> {
        let catalog = node.applied_catalog().await.map_err(failed)?;
        match (
            self.upstream
                .take()
                .filter(|_| line.session.uses_upstream()),
            catalog.query_server(),
        ) {
            (Some(open), _) if open.session.is_current(&catalog) => Ok(open),
            (Some(_), _) => Err(UpstreamReply::Closed(
                "the query server has changed".to_owned(),
            )),
            (None, None) => Err(UpstreamReply::NoServer),
            (None, Some(server)) => {
                let login = line.session.upstream_login().clone();
                let mut session = QuerySession::open(
                    node,
                    server,
                    &self.port.keys,
                    &node.host.logins,
                    Some(&login),
                )
                .await
                .map_err(failed)?;
                for command in &login.commands {
                    let mut reply = session.command(command).await.map_err(closed)?;
                    if matches!(reply, Reply::Error { code, .. } if code == UNKNOWN_DATABASE) {
                        self.catch_up(node, line, &mut session).await?;
                        reply = session.command(command).await.map_err(closed)?;
                    }
                    if let Reply::Error { code, message } = reply {
                        return Err(UpstreamReply::Lost(format!(
                            "The query server refuses this session's database or an earlier SET with error \
                             {code}: {message}"
                        )));
                    }
                }
                line.session.upstream_opened();
                Ok(Box::new(Upstream {
                    session,
                    snapshot: GtidSet::new(),
                }))
            }
        }
    }

    /// Relays a response at the pace of the client.
    async fn forward(
        &mut self,
        line: &mut ClientWriter,
        server: &mut QuerySession,
        command: &[u8],
    ) -> Result<UpstreamReply, CloseReason> {
        let (interrupt, mut input) = (self.place.interrupt.clone(), [0; 256]);
        let mut interrupted = pin!(interrupt.notified());
        server.is_busy = true;
        let mut result = server.send(command).await;
        while result.is_ok() {
            let Some(is_complete) = line.session.relay(&mut server.input) else {
                return Ok(lost(query::unavailable("its response is malformed")));
            };
            while let Some(output) = line.session.poll() {
                match output {
                    Output::Send(bytes) => line.out.push(&bytes),
                    Output::Close(text) => return Err(CloseReason(text)),
                    other => unreachable!("a waiting session has no {other:?}"),
                }
            }
            self.flush(line).await?;
            if is_complete {
                break;
            }
            tokio::select! {
                biased;
                () = &mut interrupted => {
                    interrupted.set(interrupt.notified());
                    // If that fails, the statement just continues.
                    let _ = server.interrupt().await;
                }
                received = server.receive() => result = received,
                read = self.stream.read(&mut input) => received(line, read.map(|len| &input[..len]))?,
            }
        }
        Ok(result.map_or_else(closed, |()| UpstreamReply::Relayed))
    }
}

impl Upstream {
    /// Returns once this is no longer the query server.
    pub(super) async fn replaced(&self, node: &NodeHandle) {
        loop {
            sleep(SERVER_CHECK_INTERVAL).await;
            if let Ok(catalog) = node.applied_catalog().await
                && !self.session.is_current(&catalog)
            {
                return;
            }
        }
    }

    /// MySQL does not say which GTIDs a snapshot sees. If the sets before and after it keep differing, the
    /// earlier one is taken, so that changes may repeat but are never missed.
    async fn begin_snapshot(
        &mut self,
        node: &NodeHandle,
        statement: &str,
    ) -> Result<UpstreamReply, Refusal> {
        let mut after = self.session.executed(node).await?;
        for attempt in 1..=SNAPSHOT_ATTEMPTS {
            if let Reply::Error { message, .. } = self
                .session
                .query(statement)
                .await
                .map_err(query::unavailable)?
            {
                return Ok(UpstreamReply::Failed(message));
            }
            self.snapshot = std::mem::replace(&mut after, self.session.executed(node).await?);
            if self.snapshot == after {
                break;
            }
            if self.session.flavor().is_mariadb() && attempt < SNAPSHOT_ATTEMPTS {
                // What is committed can be told only outside a transaction.
                self.session
                    .rows("ROLLBACK")
                    .await
                    .map_err(query::unavailable)?;
                after = self.session.executed(node).await?;
            }
        }
        Ok(UpstreamReply::SnapshotBegun)
    }

    async fn executed(&mut self, node: &NodeHandle, of: PositionOf) -> Result<GtidSet, Refusal> {
        match of {
            PositionOf::Snapshot => Ok(self.snapshot.clone()),
            PositionOf::Now => self.session.executed(node).await,
        }
    }
}

/// Passes on what a client sends while its statement is running.
pub(super) fn received(
    line: &mut ClientWriter,
    read: io::Result<&[u8]>,
) -> Result<(), CloseReason> {
    let bytes = read?;
    if bytes.is_empty() {
        return Err(CloseReason("the client closed the connection".to_owned()));
    }
    let unix_time = os::unix_time();
    line.session.step(Input::Received { bytes, unix_time });
    Ok(())
}

pub(super) fn closed(cause: impl Display) -> UpstreamReply {
    UpstreamReply::Closed(format!(
        "its connection to the query server has ended: {cause}"
    ))
}

pub(super) fn failed(refusal: Refusal) -> UpstreamReply {
    UpstreamReply::Failed(refusal.text)
}

fn lost(refusal: Refusal) -> UpstreamReply {
    UpstreamReply::Lost(refusal.text)
}
