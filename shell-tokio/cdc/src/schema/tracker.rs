//! Loads the schema history from the Raft log, updates it from the binlog, and stores it.
//! [`Tracker`] and [`Draft`] make the decisions.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use kingbus_api::dump::{DumpRequest, ReaderKind};
use kingbus_api::refusal::Refusal;
use kingbus_api::status::Status;
use kingbus_archive::{Manifest, RetainedStart};
use kingbus_archive_storage::Download;
use kingbus_base::types::{Index, Span};
use kingbus_base::version::Version;
use kingbus_cdc::{CatchUp, resume};
use kingbus_log::state::catalog::Command;
use kingbus_log::state::schemas::{NewSchemas, Schemas};
use kingbus_mysql_port::local_dump::{LocalDumps, Piece};
use kingbus_platform::secret::Keys;
use kingbus_schema::{
    Draft, EncodedTables, History, Lookup, SnapshotError, SourceTraits, Tracker, Update,
};
use kingbus_store::node::handle::{NODE_UNRESPONSIVE, NodeHandle};
use tokio::sync::Mutex;
use tracing::warn;

use super::column_order::OrderChecks;

/// Loads the schema history and keeps it current.
pub struct SchemaTracker {
    dumps: LocalDumps,
    pub(crate) keys: Keys,
    tracker: Mutex<Tracker>,
    tables: Mutex<EncodedTables>,
    pub(super) orders: Mutex<OrderChecks>,
    /// Held from fetching the history until its successor is stored.
    pub(crate) writing: Mutex<()>,
    /// The size of the history that this node last tried to store, as a share of the limit.
    pub(crate) stored_percent: AtomicUsize,
}

impl SchemaTracker {
    /// Creates a tracker that decrypts the source's password with `keys`.
    pub fn new(dumps: LocalDumps, keys: Keys) -> SchemaTracker {
        SchemaTracker {
            dumps,
            keys,
            writing: Mutex::default(),
            stored_percent: AtomicUsize::default(),
            tracker: Mutex::default(),
            tables: Mutex::default(),
            orders: Mutex::default(),
        }
    }

    /// Returns the traits of the current source, or of the last one.
    pub async fn source_traits(&self, requests: &NodeHandle) -> Result<SourceTraits, Refusal> {
        let identity = requests.applied_catalog().await?.identity;
        Ok(SourceTraits::of(&identity.unwrap_or_default().variables))
    }

    /// Returns the history up to the end of the store, or `None` if none is kept.
    pub async fn current(&self, requests: &NodeHandle) -> Result<Option<Arc<History>>, Refusal> {
        let mut tracker = self.tracker.lock().await;
        let Schemas {
            kept,
            spans,
            is_lost,
            ..
        } = requests.schemas().await?;
        let lost_before = match is_lost {
            true => Some(status(requests).await?.first_scn),
            false => None,
        };
        let (draft, entry) = match (
            tracker.lookup(kept.map(|kept| kept.entry), lost_before),
            kept,
        ) {
            (Lookup::Missing, _) | (_, None) => return Ok(None),
            (Lookup::Load, Some(kept)) => (self.load(&spans, &mut tracker).await?, kept.entry),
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
    ) -> Result<Option<Arc<History>>, Refusal> {
        let current = self.current(requests).await?;
        let archive = self.dumps.archive();
        if current.is_none() || archive.settings().is_none() {
            return Ok(current);
        }
        let status = status(requests).await?;
        // A consumer of the node's own binlog must not depend on the archive.
        let Some(listing) = archive.seen() else {
            return Ok(current);
        };
        let purged = listing.inventory.before(&RetainedStart::from(&*status));
        let unread = &purged[purged.iter().take_while(|file| !is_unread(file)).count()..];
        for entry in unread {
            let files = listing.bucket.files_of(entry).await;
            let files = files.map_err(Refusal::unavailable)?;
            for file in files
                .iter()
                .skip_while(|file| entry.is_summary() && !is_unread(file))
            {
                match Download::schemas(&listing.bucket, file).await {
                    Ok(Some(mut history)) => {
                        history.replaced_after = Some(file.scn.number());
                        return Ok(Some(Arc::new(history)));
                    }
                    Ok(None) => {}
                    Err(error) if error.is_lost() => warn!("{error}"),
                    Err(error) => return Err(Refusal::unavailable(error)),
                }
            }
        }
        Ok(current)
    }

    async fn load(&self, spans: &[Span], tracker: &mut Tracker) -> Result<Draft, Refusal> {
        let read = async {
            let mut bytes = Vec::new();
            for span in spans {
                match Command::decode(&self.dumps.entry(*span).await?, Version::LAST) {
                    Ok(Command::Schemas { new: Some(new), .. }) => bytes.extend(new.history),
                    _ => return None,
                }
            }
            tracker.decode(&bytes)
        };
        let history = read.await;
        let history = history.ok_or_else(|| {
            Refusal::unavailable("this node cannot read the schema history. Use another node")
        })?;
        Ok(Draft::stored(history))
    }

    pub(crate) async fn catch_up(
        &self,
        requests: &NodeHandle,
        draft: Draft,
    ) -> Result<Arc<History>, Refusal> {
        let status = status(requests).await?;
        let (until, mut catch_up) = match draft.update(status.scn) {
            Update::Current(history) => return Ok(history),
            Update::Behind(until, history) => (until, CatchUp::new(history, status.first_scn)),
        };
        let mut executed = self
            .dumps
            .archive()
            .executed_through(requests, &status, until)
            .await?
            .map_err(Refusal::unavailable)?;
        executed.union(&status.purged);
        let request = DumpRequest {
            reader: ReaderKind::Background,
            ..resume::request("schema history", executed, true)
        };
        let mut dump = self
            .dumps
            .begin(request)
            .ok_or_else(|| Refusal::unavailable(NODE_UNRESPONSIVE))?;
        while let Piece::Events { head, body, .. } =
            dump.next().await.map_err(Refusal::unavailable)?
        {
            for events in [&*head, body.as_ref().map_or(&[], |body| body.events())] {
                catch_up.take(events).map_err(Refusal::unavailable)?;
            }
            tokio::task::yield_now().await;
        }
        Ok(catch_up.finish())
    }

    /// Encodes the current history. That takes little time unless a table has changed.
    pub async fn encode(&self, history: &History, version: Version) -> Option<Vec<u8>> {
        history.encode_reusing(version, &mut *self.tables.lock().await)
    }

    /// Stores the current history again, so that the binlog before it can be purged.
    pub(crate) async fn write_again(
        &self,
        requests: &NodeHandle,
        history: Arc<History>,
        status: &Status,
        replaces: Option<Index>,
    ) -> Result<(), SnapshotError> {
        let bytes = self.encode(&history, Version(status.cluster_version)).await;
        if let Some(bytes) = &bytes {
            self.tracker.lock().await.expect(bytes, history);
        }
        self.store(requests, bytes, status, replaces).await
    }

    /// Stores a new history, which must cover everything applied as of `status`.
    pub(crate) async fn write(
        &self,
        requests: &NodeHandle,
        history: &History,
        status: &Status,
        replaces: Option<Index>,
    ) -> Result<(), SnapshotError> {
        *self.tables.lock().await = EncodedTables::default();
        let bytes = history.encode(Version(status.cluster_version));
        self.store(requests, bytes, status, replaces).await
    }

    async fn store(
        &self,
        requests: &NodeHandle,
        bytes: Option<Vec<u8>>,
        status: &Status,
        replaces: Option<Index>,
    ) -> Result<(), SnapshotError> {
        let version = Version(status.cluster_version);
        let percent =
            (bytes.as_ref()).map_or(100, |bytes| 100 * bytes.len() / History::bytes_max(version));
        self.stored_percent.store(percent, Ordering::Relaxed);
        let needs = Index(status.applied);
        let mut has_parts = false;
        for new in NewSchemas::split(&bytes.ok_or(SnapshotError::TooLarge)?, needs, replaces) {
            has_parts = new.part.is_some();
            requests.set_schemas(Some(new)).await?;
        }
        if has_parts
            && requests
                .schemas()
                .await?
                .kept
                .is_none_or(|kept| kept.needs != needs)
        {
            let text = "another node was storing the schema history at the same time. Try again";
            return Err(SnapshotError::Unavailable(text.to_owned()));
        }
        Ok(())
    }
}

pub(crate) async fn status(requests: &NodeHandle) -> Result<Box<Status>, Refusal> {
    requests.current_status().await
}
