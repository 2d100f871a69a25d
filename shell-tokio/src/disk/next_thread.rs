//! The thread that makes the file of the next segment while the log still writes to this one.

use std::sync::Arc;

use tokio::sync::mpsc::Receiver;
use tracing::debug;

use super::files::Files;
use crate::os;

/// It makes none unless the disk has room for so many: what is nearly full is left to the log's own rules.
const SEGMENTS_FREE_MIN: u64 = 8;

/// Makes a file of each length that comes. Where that fails the log makes its own, and meets the error there.
pub(super) async fn run(files: Arc<Files>, mut lengths: Receiver<u64>) {
    while let Some(len) = lengths.recv().await {
        let has_room =
            os::free_bytes(files.folder()).is_ok_and(|free| free / SEGMENTS_FREE_MIN >= len);
        if has_room && let Err(error) = files.prepare_next(len) {
            debug!("the next segment cannot be made early: {error}");
            files.discard_next();
        }
    }
    files.discard_next();
}
