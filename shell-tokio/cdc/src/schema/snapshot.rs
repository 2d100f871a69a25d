//! Takes a snapshot of the source's schema and adds it to the stored history.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use kingbus_api::refusal::Refusal;
use kingbus_api::status::Status;
use kingbus_binlog::gtid::GtidSet;
use kingbus_binlog::scn::Scn;
use kingbus_log::state::schemas::NO_HISTORY;
use kingbus_schema::{
    Access, Draft, History, Name, Outcome, Read, Reply, Scope, Snapshot, SnapshotError,
};
use kingbus_sql_client::{Options, SqlClient};
use kingbus_store::node::handle::NodeHandle;
use kingbus_store::node::mariadb;
use tokio::time::{Instant, sleep};

use super::tracker::{SchemaTracker, status};

const STATEMENT_TIMEOUT: Duration = Duration::from_secs(30);

/// Timeout for the store to catch up with what the source has committed.
const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(60);

/// How often, and at what interval, a read checks whether the source and the store have settled.
const SETTLE_CHECKS_MAX: usize = 40;
const SETTLE_INTERVAL: Duration = Duration::from_millis(50);

/// How often one read returns to the tables that had DDL while it ran.
const ROUNDS_MAX: usize = 3;

/// The origin of a snapshot request.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Requester {
    Operator,
    /// Yields to an operator's concurrent snapshot or removal.
    Node,
}

impl SchemaTracker {
    /// Reads all of the source's table definitions for an operator, and starts tracking.
    pub async fn read_source(&self, node: &NodeHandle) -> Result<(), Refusal> {
        let read = Read {
            scope: Scope::All,
            unless: None,
        };
        match self.read(node, read, Requester::Operator).await {
            Outcome::Stored(_) | Outcome::Unchanged => Ok(()),
            Outcome::Failed(Some(access), error @ SnapshotError::Denied) => {
                let grant = access.missing_grant().unwrap_or_default();
                Err(Refusal::rejected(format!(
                    "{error}. On the source: {grant}"
                )))
            }
            Outcome::Failed(_, error) => Err(Refusal::rejected(error)),
        }
    }

    /// Stores the result of [`History::confirm_vanished`].
    pub async fn confirm_vanished(
        &self,
        node: &NodeHandle,
        patterns: &str,
    ) -> Result<Vec<String>, Refusal> {
        let _writing = self.writing.lock().await;
        let before = status(node).await?;
        let history = self.current(node).await?;
        let history =
            history.ok_or_else(|| Refusal::rejected("the schema history has been removed"))?;
        let mut history = Arc::unwrap_or_clone(history);
        let columns = history
            .confirm_vanished(patterns)
            .map_err(Refusal::rejected)?;
        self.write(node, &history, &before, None)
            .await
            .map_err(Refusal::rejected)?;
        Ok(columns)
    }

    pub(crate) async fn read(
        &self,
        node: &NodeHandle,
        read: Read,
        requester: Requester,
    ) -> Outcome {
        let attempt = async {
            let mut session = Session::open(self, node, requester).await?;
            let outcome = session.run(read).await;
            session.close().await;
            outcome
        };
        attempt
            .await
            .unwrap_or_else(|error| Outcome::Failed(None, error))
    }
}

/// One connection, so that all replies come from the same server.
pub(super) struct Session<'a> {
    pub(super) tracker: &'a SchemaTracker,
    pub(super) node: &'a NodeHandle,
    client: SqlClient,
    requester: Requester,
}

impl<'a> Session<'a> {
    pub(super) async fn open(
        tracker: &'a SchemaTracker,
        node: &'a NodeHandle,
        requester: Requester,
    ) -> Result<Session<'a>, SnapshotError> {
        let source = node.schemas().await?.source;
        let source =
            source.ok_or("no source is configured. Run `kingbus source set`".to_owned())?;
        let options = Options {
            timeout: STATEMENT_TIMEOUT,
            multi_statements: true,
            like: None,
        };
        let mut client = SqlClient::connect(&source, &tracker.keys, &node.host.logins, options)
            .await
            .map_err(|failure| failure.text)?;
        client.allow_large_results();
        Ok(Session {
            tracker,
            node,
            client,
            requester,
        })
    }

    pub(super) async fn close(self) {
        self.client.close().await;
    }

    pub(super) async fn access(&mut self) -> Result<Access, SnapshotError> {
        let [server, grants] = Access::statements(self.client.flavor());
        Access::parse([self.query(&server).await?, self.query(&grants).await?])
    }

    async fn run(&mut self, read: Read) -> Result<Outcome, SnapshotError> {
        let access = self.access().await?;
        if read.unless.as_ref() == Some(&access) {
            return Ok(Outcome::Unchanged);
        }
        Ok(match self.read(&access, read.scope).await {
            Ok(()) => Outcome::Stored(access),
            Err(error) => Outcome::Failed(Some(access), error),
        })
    }

    pub(super) async fn read(
        &mut self,
        access: &Access,
        mut scope: Scope,
    ) -> Result<(), SnapshotError> {
        access.check()?;
        if let Scope::Urgent(_) = scope {
            self.round(access, std::mem::replace(&mut scope, Scope::All))
                .await?;
        }
        for _ in 0..ROUNDS_MAX {
            let (history, again) = self.round(access, scope).await?;
            if again.is_empty() {
                break;
            }
            scope = Scope::Missing(history, again);
        }
        Ok(())
    }

    /// Takes and [stores](Self::store) one snapshot.
    async fn round(
        &mut self,
        access: &Access,
        scope: Scope,
    ) -> Result<(Arc<History>, BTreeSet<Name>), SnapshotError> {
        let began = self.begin(access).await?;
        let snapshot = self.take(Snapshot::new(access.clone(), scope)).await?;
        // The binlog must include all DDL that ran during the snapshot.
        self.await_store().await?;
        self.store(&snapshot, began).await
    }

    pub(super) async fn take(&mut self, mut snapshot: Snapshot) -> Result<Snapshot, SnapshotError> {
        loop {
            let statements = snapshot.statements();
            if statements.is_empty() {
                return Ok(snapshot);
            }
            let replies = self
                .client
                .query_all(&statements.join(";"), statements.len())
                .await;
            for reply in replies.map_err(|error| error.to_string())? {
                snapshot.take(rows_of(reply))?;
            }
        }
    }

    /// Returns a transaction up to which the source's tables reflect the store.
    async fn begin(&mut self, access: &Access) -> Result<Scn, SnapshotError> {
        self.await_store().await?;
        let began = self.await_generation(access).await?;
        // With semi-sync, the store has a transaction before the source commits it.
        let stored = status(self.node).await?.executed;
        for _ in 0..SETTLE_CHECKS_MAX {
            if self.executed().await?.contains_set(&stored) {
                break;
            }
            sleep(SETTLE_INTERVAL).await;
        }
        Ok(began)
    }

    /// Returns the end of the store, once its newest binlog file is from this server.
    pub(super) async fn await_generation(&self, access: &Access) -> Result<Scn, SnapshotError> {
        for _ in 0..SETTLE_CHECKS_MAX {
            let (scn, server) = self.node.schemas().await?.end;
            if server == Some(access.server_uuid) {
                return Ok(scn);
            }
            sleep(SETTLE_INTERVAL).await;
        }
        Err(SnapshotError::SourceChanged)
    }

    /// Waits until the store has all that the source has committed by now.
    pub(super) async fn await_store(&mut self) -> Result<(), SnapshotError> {
        let executed = self.executed().await?.position();
        let is_reached =
            |status: &Status| status.serving && status.executed.contains_set(&executed);
        let status = self
            .node
            .status_when(Instant::now() + CATCH_UP_TIMEOUT, is_reached)
            .await;
        status
            .filter(|status| is_reached(status))
            .map(drop)
            .ok_or(SnapshotError::Lagging)
    }

    /// Stores the history with the snapshot. Also returns the tables that have to be read again.
    async fn store(
        &self,
        snapshot: &Snapshot,
        began: Scn,
    ) -> Result<(Arc<History>, BTreeSet<Name>), SnapshotError> {
        let (tracker, node) = (self.tracker, self.node);
        let _writing = tracker.writing.lock().await;
        let kept = node.schemas().await?.kept;
        let before = status(node).await?;
        let mut history = match tracker.current(node).await? {
            Some(history) => history,
            None => {
                tracker
                    .catch_up(node, Draft::first(snapshot, began, &before))
                    .await?
            }
        };
        if status(node).await?.scn.generation() != began.generation() {
            return Err(SnapshotError::SourceChanged);
        }
        if before.schema.as_ref().is_some_and(|schema| schema.stopped) {
            Arc::make_mut(&mut history).distrust_earlier_order(began.number());
        }
        let again = Arc::make_mut(&mut history).merge(snapshot, began.number());
        let replaces = kept.map_or(NO_HISTORY, |kept| kept.entry);
        tracker
            .write(
                node,
                &history,
                &before,
                (self.requester == Requester::Node).then_some(replaces),
            )
            .await?;
        Ok((history, again))
    }

    async fn executed(&mut self) -> Result<GtidSet, SnapshotError> {
        if self.client.flavor().is_mariadb() {
            return Ok(mariadb::logged(&mut self.client, self.node)
                .await
                .map_err(|error| error.to_string())?);
        }
        let rows = self.query("SELECT @@GLOBAL.gtid_executed").await??;
        rows.concat()
            .concat()
            .parse()
            .map_err(|_| SnapshotError::Malformed)
    }

    /// The outer error means that the connection is lost.
    async fn query(&mut self, statement: &str) -> Result<Reply, SnapshotError> {
        let reply = self.client.query(statement).await;
        Ok(rows_of(reply.map_err(|error| error.to_string())?))
    }
}

fn rows_of(reply: kingbus_source::Reply) -> Reply {
    match reply {
        kingbus_source::Reply::Done => Ok(Vec::new()),
        kingbus_source::Reply::Rows { rows, .. } => Ok(rows),
        kingbus_source::Reply::Error { code, message } => Err(SnapshotError::Server(code, message)),
    }
}
