//! Runs the spare connections to the source, each in a task that ends by handing it over.

use std::collections::BTreeMap;
use std::time::Duration;

use kingbus_binlog::gtid::Uuid;
use kingbus_log::state::catalog::SourceDefinition;
use kingbus_node::io::{SourceInput, SpareId, SpareOrder, SpareReport};
use kingbus_platform::tasks::{Tasks, child};
use kingbus_platform::tls::Stream;
use kingbus_source::{Failure, Input, Output, Session};
use kingbus_sql_client::error::SqlFault;
use kingbus_store::node::inbox::Inbox;
use tokio::sync::{mpsc, oneshot};
use tokio::time::timeout;
use tokio_util::task::AbortOnDropHandle;

use crate::queries::with_login;
use crate::{CloseReason, Identity, SourceStream, connect, settings};

const OPEN_TIMEOUT: Duration = Duration::from_secs(30);

/// The spare connections that the node has neither closed nor used.
#[derive(Default)]
pub(crate) struct Spares(BTreeMap<SpareId, Spare>);

pub(crate) struct Spare {
    /// Closing it asks for the connection.
    checks: mpsc::Sender<()>,
    connection: oneshot::Receiver<(Session, Stream)>,
    _task: AbortOnDropHandle<()>,
}

impl Spares {
    pub(crate) fn carry_out(
        &mut self,
        id: SpareId,
        order: SpareOrder,
        identity: &Identity,
        inbox: &Inbox,
        tasks: &Tasks,
    ) {
        match order {
            SpareOrder::Open(definition) => {
                let (checks, requests) = mpsc::channel(1);
                let runner = Runner {
                    id,
                    identity: identity.clone(),
                    definition,
                    inbox: inbox.clone(),
                };
                let (handover, connection) = oneshot::channel();
                let _task = child(tasks.track(runner.run(requests, handover)));
                self.0.insert(
                    id,
                    Spare {
                        checks,
                        connection,
                        _task,
                    },
                );
            }
            SpareOrder::Check => {
                // A connection that has ended has already reported it.
                let _ = self.0[&id].checks.try_send(());
            }
            SpareOrder::Close => drop(self.take(id)),
        }
    }

    pub(crate) fn take(&mut self, id: SpareId) -> Spare {
        self.0.remove(&id).expect("the node gives up a spare once")
    }
}

impl Spare {
    /// Returns the connection, unless it has just ended.
    pub(crate) async fn into_connection(self) -> Option<(Session, Stream)> {
        drop(self.checks);
        self.connection.await.ok()
    }
}

struct Runner {
    id: SpareId,
    identity: Identity,
    definition: SourceDefinition,
    inbox: Inbox,
}

impl Runner {
    async fn run(self, checks: mpsc::Receiver<()>, handover: oneshot::Sender<(Session, Stream)>) {
        match self.keep_open(checks).await {
            Ok(connection) => drop(handover.send(connection)),
            Err(failure) => self.report(SpareReport::Failed(failure.text)).await,
        }
    }

    async fn keep_open(
        &self,
        mut checks: mpsc::Receiver<()>,
    ) -> Result<(Session, Stream), Failure> {
        let opening = with_login(&self.identity, &self.definition, |definition| {
            self.open(definition)
        });
        let opened = timeout(OPEN_TIMEOUT, opening).await;
        let (mut session, stream, server) =
            opened.map_err(|_| SqlFault::Timeout(OPEN_TIMEOUT))??;
        self.report(SpareReport::Opened { server }).await;
        let mut wire = SourceStream {
            stream,
            definition: &self.definition,
            keys: &self.identity.keys,
        };
        loop {
            let input = tokio::select! {
                biased;
                check = checks.recv() => match check {
                    Some(()) => Input::Check,
                    None => return Ok((session, wire.stream)),
                },
                input = wire.receive(&mut session) => input,
            };
            session.step(input);
            while let Some(output) = wire
                .poll(&mut session)
                .await
                .map_err(CloseReason::failure)?
            {
                if let Output::Checked { is_lease_free } = output {
                    self.report(SpareReport::Checked { is_lease_free }).await;
                }
            }
        }
    }

    async fn open(
        &self,
        definition: SourceDefinition,
    ) -> Result<(Session, Stream, Uuid), CloseReason> {
        let stream = connect(&format!("{}:{}", definition.host, definition.port)).await?;
        let mut session = Session::spare(settings(&self.identity, &definition, &stream)?);
        let mut wire = SourceStream {
            stream: Stream::Plain(stream),
            definition: &definition,
            keys: &self.identity.keys,
        };
        loop {
            let input = wire.receive(&mut session).await;
            session.step(input);
            if let Some(Output::Established(facts)) = wire.poll(&mut session).await? {
                return Ok((session, wire.stream, facts.server_uuid));
            }
        }
    }

    async fn report(&self, report: SpareReport) {
        let input = SourceInput::Spare {
            id: self.id,
            report,
        };
        // If the node has stopped, this task is aborted too.
        let _ = self.inbox.source(input).await;
    }
}
