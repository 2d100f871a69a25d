//! Archives binlog to object storage, byte for byte. [`kingbus_archive`] makes the decisions;
//! the tasks here perform the I/O, and wake on the node's events.

mod archive_file;
mod error;
mod monitor;
mod open_file;
mod rounds;
mod settings;
mod throttle;
mod verification;

use std::sync::{Arc, Mutex, OnceLock, PoisonError};

use kingbus_api::status::Status;
use kingbus_archive::{Interest, LogState, ObjectName};
use kingbus_archive_storage::{Archive, Bucket, Listing};
use kingbus_base::types::Index;
use kingbus_binlog::gtid::Uuid;
use kingbus_binlog::scn::Scn;
use kingbus_cdc_runtime::changes::Streams;
use kingbus_cdc_runtime::schema::tracker::SchemaTracker;
use kingbus_log::state::consumers::{ARCHIVE, Consumer, ConsumerChange};
use kingbus_mysql_port::local_dump::LocalDumps;
use kingbus_node::io::Event;
use kingbus_platform::os::{self, Executor};
use kingbus_platform::secret::Keys;
use kingbus_platform::tasks::Restarts;
use kingbus_store::node::handle::NodeHandle;
use kingbus_store::node::subscriptions::Subscription;
use tokio::sync::{Semaphore, oneshot};
use tokio::task::JoinSet;
use tokio::time::Instant;
use tracing::Instrument as _;

use self::archive_file::FileArchiver;
use self::rounds::Rounds;
use self::throttle::Throttle;
use crate::archiver::error::ArchiverError;

/// Maximum number of streams that upload at once, and of those that verify.
const TURNS_MAX: usize = 4;

/// What the archivers of all streams share.
pub(crate) struct Uploads {
    thread: OnceLock<Executor>,
    uploading: Semaphore,
    verifying: Semaphore,
    /// One backup is read at a time.
    checking: Semaphore,
}

impl Default for Uploads {
    fn default() -> Uploads {
        Uploads {
            thread: OnceLock::new(),
            uploading: Semaphore::new(TURNS_MAX),
            verifying: Semaphore::new(TURNS_MAX),
            checking: Semaphore::new(1),
        }
    }
}

/// Runs the archive tasks from the moment an archive is configured.
pub(crate) async fn run(streams: Streams, stream: String, cluster: Uuid, uploads: Arc<Uploads>) {
    let Streams {
        node,
        dumps,
        tracker: schemas,
        keys,
        ..
    } = streams;
    let reloads = node.events.subscribe(|_| false);
    while dumps.archive().settings().is_none() {
        reloads.wait().await;
    }
    let shared = Arc::new(Shared {
        rounds: node.events.subscribe(affects_archiving),
        lister: node.events.subscribe(affects_archiving),
        reporter: node.events.subscribe(affects_archiving),
        verification: node.events.subscribe(|_| false),
        backup_checks: node.events.subscribe(|_| false),
        node,
        dumps,
        schemas,
        started: Instant::now(),
        error: Mutex::default(),
        settings_error: Mutex::default(),
        stream,
        keys,
        throttle: Throttle::default(),
        uploads,
    });
    for task in [
        &shared.rounds,
        &shared.reporter,
        &shared.verification,
        &shared.backup_checks,
    ] {
        shared.archive().wake_on_listing(task.clone());
    }
    shared
        .archive()
        .wake_on_stale_listing(shared.lister.clone());
    let mut restarts = Restarts::new("archiver");
    loop {
        run_tasks(&shared, cluster).await;
        if shared.node.next_status().await.is_none() {
            return;
        }
        restarts.wait().await;
        // The new reporter starts without alerts.
        shared.node.report_archive_error(None).await;
        shared.node.report_archive_corruption(None).await;
        shared.node.report_backup_alerts(Vec::new()).await;
    }
}

/// Runs the tasks until one of them ends.
async fn run_tasks(shared: &Arc<Shared>, cluster: Uuid) {
    let (own, rounds) = (shared.clone(), Rounds::new(shared.clone(), cluster));
    // The uploads end with this function.
    let (_running, stop) = oneshot::channel::<()>();
    let thread = shared
        .uploads
        .thread
        .get_or_init(|| Executor::new("archive", os::set_background_priority));
    let owner = &shared.node.tasks;
    let uploads = owner.track(async move {
        tokio::select! {
            biased;
            _ = stop => {}
            () = rounds.run() => {}
            () = verification::run(&own) => {}
            () = verification::check_backups(&own) => {}
        }
    });
    let (lister, reporter, mut tasks) = (shared.clone(), shared.clone(), JoinSet::new());
    tasks.spawn(thread.spawn(uploads).ended());
    let lister = owner.track(async move { monitor::refresh_listing(&lister).await });
    tasks.spawn(lister.in_current_span());
    let reporter = owner.track(async move { monitor::report(&reporter).await });
    tasks.spawn(reporter.in_current_span());
    let own = shared.clone();
    let settings = owner.track(async move { settings::run(&own, cluster).await });
    tasks.spawn(settings.in_current_span());
    supervise(&shared.node, tasks).await;
}

/// Raises an alert when one of the tasks ends, which it does only if it panics, or with the node.
async fn supervise(node: &NodeHandle, mut tasks: JoinSet<()>) {
    tasks.join_next().await;
    // The reporter would clear the alert.
    drop(tasks);
    let text = "The archiver has stopped. It will restart; see the server log for the cause.";
    node.report_archive_error(Some(text.into())).await;
}

fn affects_archiving(event: &Event) -> bool {
    matches!(
        event,
        Event::RoleChanged { .. }
            | Event::FileStarted(_)
            | Event::Purged(_)
            | Event::ArchivePosition(_)
            | Event::SourceChanged { .. }
    )
}

/// State shared by the archive tasks.
struct Shared {
    node: Arc<NodeHandle>,
    dumps: LocalDumps,
    schemas: Arc<SchemaTracker>,
    /// Wakes the task that uploads.
    rounds: Subscription,
    /// Wakes the task that refreshes the listing.
    lister: Subscription,
    /// Wakes the task that reports alerts and metrics.
    reporter: Subscription,
    /// Wakes the task that reads archived files again.
    verification: Subscription,
    /// Wakes the task that reads backups.
    backup_checks: Subscription,
    started: Instant,
    /// Why the last round failed.
    error: Mutex<Option<String>>,
    /// Why the current settings are not in the archive.
    settings_error: Mutex<Option<String>>,
    /// The stream's name.
    stream: String,
    keys: Keys,
    throttle: Throttle,
    uploads: Arc<Uploads>,
}

impl Shared {
    fn archive(&self) -> &Arc<Archive> {
        self.dumps.archive()
    }

    fn file_archiver<'a>(&'a self, bucket: &'a Bucket) -> FileArchiver<'a> {
        FileArchiver {
            dumps: &self.dumps,
            throttle: &self.throttle,
            bucket,
        }
    }

    /// Lists the files that may have been uploaded since the last listing, and those of these objects.
    async fn list_newest(
        &self,
        status: &Status,
        mut names: Vec<ObjectName>,
    ) -> Result<Option<Listing>, ArchiverError> {
        if let Some(seen) = self.archive().seen() {
            let files = self.node.files().await?;
            names.extend(LogState::from(status).awaited_manifests(&seen.contents, &files));
        }
        Ok(self
            .archive()
            .refresh(status, Interest::Files(names))
            .await?)
    }

    /// Returns the monotonic time for the core's state machines.
    fn now_ms(&self) -> u64 {
        self.started.elapsed().as_millis() as u64
    }

    fn interval_ms(&self) -> u64 {
        let settings = self.archive().settings().unwrap_or_default();
        settings.upload_interval().as_millis() as u64
    }

    /// Records in the Raft log that everything before `entry` is archived.
    async fn set_position(&self, scn: Scn, entry: Index) -> Result<(), ArchiverError> {
        let consumer = Consumer {
            name: ARCHIVE.to_owned(),
            scn,
            entry,
            reported_unix_s: os::unix_time(),
        };
        let recorded = self.node.consume(ConsumerChange::Is(consumer)).await;
        recorded.map_err(ArchiverError::Position)
    }

    fn error(&self) -> Option<String> {
        let errors = [&self.error, &self.settings_error];
        let mut errors = errors.into_iter();
        errors.find_map(|error| error.lock().unwrap_or_else(PoisonError::into_inner).clone())
    }

    fn set_error(&self, error: Option<String>) {
        *self.error.lock().unwrap_or_else(PoisonError::into_inner) = error;
        self.reporter.wake();
    }
}

#[cfg(test)]
mod tests {
    use kingbus_node::io::{AdminInput, Input};
    use kingbus_store::node::inbox;

    use super::*;

    #[tokio::test]
    async fn panic_in_any_task_is_reported_to_the_node() {
        for failing in 0..3 {
            let task = |nth| async move {
                assert_ne!(nth, failing, "the panic under test");
                std::future::pending().await
            };
            let (inbox, _disk, mut inputs) = inbox::queues();
            supervise(&NodeHandle::new(inbox), (0..3).map(task).collect()).await;
            let input = inputs.next().await;
            assert!(matches!(
                input,
                Some(Input::Admin(AdminInput::Archive { error: Some(_) }))
            ));
        }
    }
}
