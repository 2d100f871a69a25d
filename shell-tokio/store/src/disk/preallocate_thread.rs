//! Runs the thread that preallocates the next segment file while the current one is still being
//! written.

use std::sync::Arc;

use kingbus_platform::os;
use kingbus_platform::tasks::{Restarts, catch_panic};
use tokio::sync::mpsc::Receiver;
use tracing::debug;

use super::files::Files;

/// Preallocate only if this many segments fit. A nearly full disk is left to the log's own rules.
const SEGMENTS_FREE_MIN: u64 = 8;

/// Preallocates a file for each requested size. If that fails, the log thread creates its own and
/// handles the error.
pub(super) async fn run(files: Arc<Files>, mut lengths: Receiver<u64>) {
    const NAME: &str = "preallocation thread";
    let mut restarts = Restarts::new(NAME);
    while catch_panic(NAME, preallocate(&files, &mut lengths))
        .await
        .is_err()
        && !lengths.is_closed()
    {
        restarts.wait().await;
    }
}

async fn preallocate(files: &Files, lengths: &mut Receiver<u64>) {
    while let Some(len) = lengths.recv().await {
        let has_room =
            os::free_bytes(files.directory()).is_ok_and(|free| free / SEGMENTS_FREE_MIN >= len);
        if has_room && let Err(error) = files.prepare_next(len) {
            debug!("cannot preallocate the next segment: {error}");
            files.discard_next();
        }
    }
    files.discard_next();
}
