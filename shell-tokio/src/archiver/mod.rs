//! Archives closed binlog files to object storage, byte for byte. [`kingbus_core::archive`] makes
//! the decisions; the tasks here perform the I/O, and wake on the node's events.

mod archive_file;
mod monitor;
mod rounds;
mod throttle;
mod upload;

use std::sync::{Arc, Mutex, PoisonError};

use kingbus_core::binlog::gtid::Uuid;
use kingbus_core::node::io::Event;
use tokio::time::Instant;

use self::rounds::Rounds;
use self::throttle::Throttle;
use crate::archive::Archive;
use crate::node::handle::NodeHandle;
use crate::node::subscriptions::Subscription;
use crate::os;
use crate::replicas::local_dump::LocalDumps;

/// Runs the archive tasks from the moment an archive is configured.
pub async fn run(dumps: LocalDumps, node: Arc<NodeHandle>, cluster: Uuid) {
    let reloads = node.events.subscribe(|_| false);
    while dumps.archive().settings().is_none() {
        reloads.wait().await;
    }
    let shared = Arc::new(Shared {
        rounds: node.events.subscribe(affects_archiving),
        lister: node.events.subscribe(affects_archiving),
        reporter: node.events.subscribe(affects_archiving),
        node,
        dumps,
        started: Instant::now(),
        error: Mutex::default(),
        throttle: Throttle::default(),
    });
    shared.archive().wake_on_listing(shared.rounds.clone());
    shared.archive().wake_on_listing(shared.reporter.clone());
    let thread = os::spawn("archive", Rounds::new(shared.clone(), cluster).run());
    let report_exit = async {
        thread.ended().await;
        let text =
            "The archiver has stopped. See the server log for the cause, and restart this node.";
        shared.set_error(Some(text.to_owned()));
    };
    tokio::join!(
        report_exit,
        monitor::refresh_listing(&shared),
        monitor::report_backlog(&shared)
    );
}

fn affects_archiving(event: &Event) -> bool {
    matches!(
        event,
        Event::RoleChanged { .. }
            | Event::FileStarted(_)
            | Event::Purged(_)
            | Event::ArchivePosition(_)
    )
}

/// State shared by the three archive tasks.
struct Shared {
    node: Arc<NodeHandle>,
    dumps: LocalDumps,
    /// Wakes the task that uploads.
    rounds: Subscription,
    /// Wakes the task that refreshes the listing.
    lister: Subscription,
    /// Wakes the task that reports the backlog.
    reporter: Subscription,
    started: Instant,
    /// Why the last round failed.
    error: Mutex<Option<String>>,
    throttle: Throttle,
}

impl Shared {
    fn archive(&self) -> &Arc<Archive> {
        self.dumps.archive()
    }

    /// Returns the monotonic time for the core's state machines.
    fn now_ms(&self) -> u64 {
        self.started.elapsed().as_millis() as u64
    }

    fn error(&self) -> Option<String> {
        self.error
            .lock()
            .unwrap_or_else(PoisonError::into_inner)
            .clone()
    }

    fn set_error(&self, error: Option<String>) {
        *self.error.lock().unwrap_or_else(PoisonError::into_inner) = error;
        self.reporter.wake();
    }
}
