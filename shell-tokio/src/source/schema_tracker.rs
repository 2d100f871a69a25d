//! Performs the I/O for the schema history: queries the source, dumps the binlog, and reads and
//! writes the Raft log. [`Tracker`], [`Draft`] and [`Snapshot`] make the decisions.

use std::sync::Arc;
use std::time::Duration;

use kingbus_core::api::status::Status;
use kingbus_core::archive::{Manifest, RetainedStart};
use kingbus_core::base::types::{Index, Span};
use kingbus_core::base::version::Version;
use kingbus_core::binlog::gtid::GtidSet;
use kingbus_core::log::state::catalog::{Command, SourceDefinition};
use kingbus_core::log::state::schemas::{NewSchemas, Schemas};
use kingbus_core::node::io::Event;
use kingbus_core::rows::resume;
use kingbus_core::rows::schema::{Draft, History, Lookup, Snapshot, Tracker, Update};
use tokio::sync::Mutex;
use tokio::time::{Instant, sleep};
use tracing::warn;

use crate::archive::{ArchiveError, Download};
use crate::node::handle::{NODE_UNRESPONSIVE, NodeHandle};
use crate::replicas::local_dump::{LocalDumps, Piece};
use crate::source::{self, Identity};

/// Minimum interval between rewrites of the history.
const REWRITE_INTERVAL: Duration = Duration::from_secs(1);

/// Delay after a failed rewrite.
const RETRY_DELAY: Duration = Duration::from_secs(30);

/// Timeout for the store to catch up with what the source committed during the read.
const CURRENT_TIMEOUT: Duration = Duration::from_secs(60);

/// Loads the schema history and keeps it current.
pub struct SchemaTracker {
    dumps: LocalDumps,
    identity: Identity,
    tracker: Mutex<Tracker>,
}

impl SchemaTracker {
    /// Creates a tracker that logs in to the source as `identity`.
    pub fn new(dumps: LocalDumps, identity: Identity) -> SchemaTracker {
        SchemaTracker {
            dumps,
            identity,
            tracker: Mutex::default(),
        }
    }

    /// Returns the history up to the end of the store, or `None` if none is kept.
    pub async fn current(&self, requests: &NodeHandle) -> Result<Option<Arc<History>>, String> {
        let mut tracker = self.tracker.lock().await;
        let Schemas { kept, is_lost, .. } = requests.schemas().await?;
        let (draft, entry) = match (tracker.lookup(kept.map(|kept| kept.entry), is_lost), kept) {
            (Lookup::Missing, _) | (_, None) => return Ok(None),
            (Lookup::Load, Some(kept)) => (self.load(kept.span).await?, kept.entry),
            (Lookup::Cached(draft), Some(kept)) => (draft, kept.entry),
        };
        let history = self.catch_up(requests, draft).await?;
        tracker.cache(entry, history.clone());
        Ok(Some(history))
    }

    /// Returns the history for a consumer that continues with the first file for which `is_unread`
    /// holds. The current history forgets what only purged files need, so theirs comes from the
    /// archive.
    pub async fn for_consumer(
        &self,
        requests: &NodeHandle,
        is_unread: impl Fn(&Manifest) -> bool,
    ) -> Result<Option<Arc<History>>, String> {
        let current = self.current(requests).await?;
        let archive = self.dumps.archive();
        if current.is_none() || archive.settings().is_none() {
            return Ok(current);
        }
        let status = requests.status().await.ok_or(NODE_UNRESPONSIVE)?;
        // A consumer of the node's own binlog must not depend on the archive.
        let Some(listing) = archive.seen() else {
            return Ok(current);
        };
        let purged = listing.inventory.before(&RetainedStart::from(&*status));
        let unread = &purged[purged.iter().take_while(|file| !is_unread(file)).count()..];
        for file in unread {
            match Download::schemas(&listing.bucket, file).await {
                Ok(Some(mut history)) => {
                    history.replaced_after = Some(file.scn.number());
                    return Ok(Some(Arc::new(history)));
                }
                Ok(None) => {}
                Err(ArchiveError::Lost(text)) => warn!("{text}"),
                Err(ArchiveError::Unavailable(text)) => return Err(text),
            }
        }
        Ok(current)
    }

    async fn load(&self, span: Span) -> Result<Draft, String> {
        let body = self.dumps.entry(span).await.unwrap_or_default();
        let history = match Command::decode(&body, Version::LAST) {
            Ok(Command::Schemas { new: Some(new), .. }) => History::decode(&new.history),
            _ => None,
        };
        let history =
            history.ok_or("this node cannot read the schema history. Use another node")?;
        Ok(Draft::stored(Arc::new(history)))
    }

    async fn catch_up(&self, requests: &NodeHandle, draft: Draft) -> Result<Arc<History>, String> {
        let status = requests.status().await.ok_or(NODE_UNRESPONSIVE)?;
        let (until, mut catch_up) = match draft.update(status.first_scn, status.scn) {
            Update::Current(history) => return Ok(history),
            Update::Behind(until, catch_up) => (until, catch_up),
        };
        let mut executed = self
            .dumps
            .archive()
            .executed_through(requests, &status, until)
            .await?
            .map_err(|error| error.to_string())?;
        executed.union(&status.purged);
        let request = resume::request("schema history", executed, true);
        let mut dump = self.dumps.begin(request).ok_or(NODE_UNRESPONSIVE)?;
        while let Piece::Events { head, body, .. } =
            dump.next().await.map_err(|ended| ended.to_string())?
        {
            for events in [&*head, body.as_ref().map_or(&[], |body| body.events())] {
                catch_up
                    .take(events)
                    .map_err(|unreadable| unreadable.to_string())?;
            }
            tokio::task::yield_now().await;
        }
        Ok(catch_up.finish())
    }

    /// Reads the source's table definitions and has the cluster track them from this point on.
    pub async fn read_source(
        &self,
        requests: &NodeHandle,
        replaces: Option<Index>,
    ) -> Result<Arc<History>, String> {
        let source = requests.schemas().await?.source;
        let source = source.ok_or("no source is configured. Run `kingbus source set`")?;
        let executed = async || {
            Ok::<_, String>(
                source::query(&self.identity, &source, None)
                    .await?
                    .facts
                    .executed,
            )
        };
        let began = wait_for(requests, &executed().await?).await?.scn;
        let previous = self.current(requests).await?;
        let draft = Draft::from_source(previous, began, &self.snapshot(&source).await?);
        // The binlog must include all DDL that ran during the snapshot.
        let status = wait_for(requests, &executed().await?).await?;
        let history = self.catch_up(requests, draft).await?;
        write(requests, &history, &status, replaces).await?;
        Ok(history)
    }

    async fn snapshot(&self, source: &SourceDefinition) -> Result<Snapshot, String> {
        let mut snapshot = Snapshot::new(&source.user);
        while let Some(statements) = snapshot.statements() {
            let results =
                source::query(&self.identity, source, Some(&|_, _| statements.clone())).await;
            let results = results.map_err(|text| format!("{}: {text}", source.server()))?;
            snapshot
                .take(results.answers)
                .map_err(|error| error.to_string())?;
        }
        Ok(snapshot)
    }

    /// Rewrites the history whenever the node reports that this is due.
    pub async fn keep(self: Arc<Self>, requests: Arc<NodeHandle>) {
        let due = requests
            .events
            .subscribe(|event| matches!(event, Event::SchemaHistoryDue));
        loop {
            sleep(REWRITE_INTERVAL).await;
            match requests.schemas().await {
                Ok(schemas) if schemas.is_due => {
                    if let Err(text) = self.renew(&requests, &schemas).await {
                        warn!("the schema history is lagging, which blocks purges: {text}");
                        sleep(RETRY_DELAY).await;
                    }
                }
                Ok(_) => due.wait().await,
                // The node is slow to respond.
                Err(_) => {}
            }
        }
    }

    async fn renew(&self, requests: &NodeHandle, schemas: &Schemas) -> Result<(), String> {
        let replaces = schemas.kept.map(|kept| kept.entry);
        let status = requests.status().await.ok_or(NODE_UNRESPONSIVE)?;
        match self.current(requests).await? {
            Some(history) => write(requests, &history, &status, replaces).await,
            None => self.read_source(requests, replaces).await.map(drop),
        }
    }
}

/// Waits until the store has `executed` and returns the status.
async fn wait_for(requests: &NodeHandle, executed: &GtidSet) -> Result<Box<Status>, String> {
    let is_reached = |status: &Status| status.serving && status.executed.contains_set(executed);
    let status = requests
        .status_when(Instant::now() + CURRENT_TIMEOUT, is_reached)
        .await;
    let status = status.ok_or(NODE_UNRESPONSIVE)?;
    let behind = "this node is lagging behind the source. Try again when `kingbus status` shows that it \
                  has caught up";
    is_reached(&status)
        .then_some(status)
        .ok_or_else(|| behind.to_owned())
}

/// Stores the history, which must cover everything applied as of `status`.
async fn write(
    requests: &NodeHandle,
    history: &History,
    status: &Status,
    replaces: Option<Index>,
) -> Result<(), String> {
    let history = history.encode().ok_or(
        "the compressed schema exceeds 1 MiB. With MySQL 8.0 or later, set binlog_row_metadata = FULL on \
         the source, and run `kingbus schema remove`",
    )?;
    let needs = Index(status.applied);
    requests
        .set_schemas(Some(NewSchemas {
            needs,
            replaces,
            history,
        }))
        .await
        .map_err(String::from)
}
