//! Runs the thread that deletes purged segments, so that neither the log nor a commit waits for it.

use std::sync::Arc;
use std::time::Duration;

use kingbus_base::types::SegmentId;
use kingbus_platform::tasks::{Restarts, catch_panic};
use tokio::sync::mpsc::UnboundedReceiver;
use tokio::time::{Instant, sleep};
use tracing::warn;

use super::files::Files;

/// Maximum delay after deleting a file. The delay equals the deletion time, which leaves half of
/// the disk's time to others.
const PAUSE_MAX: Duration = Duration::from_secs(1);

/// Deletes the segments before each received ID, oldest first. Segments left at shutdown, or that
/// cannot be deleted now, are deleted at the next startup.
pub(super) async fn run(files: Arc<Files>, mut purged: UnboundedReceiver<SegmentId>) {
    const NAME: &str = "purge thread";
    let mut restarts = Restarts::new(NAME);
    while catch_panic(NAME, purge(&files, &mut purged)).await.is_err() && !purged.is_closed() {
        restarts.wait().await;
    }
}

async fn purge(files: &Files, purged: &mut UnboundedReceiver<SegmentId>) {
    while let Some(before) = purged.recv().await {
        let gone = match files.list() {
            Ok(files) => files.into_keys().take_while(|id| *id < before).collect(),
            Err(error) => {
                warn!("cannot list the purged segments before {before}: {error}");
                Vec::new()
            }
        };
        for segment in gone {
            if purged.is_closed() {
                return;
            }
            let begun = Instant::now();
            if let Err(error) = files.delete(&[segment]) {
                let path = files.path(segment);
                warn!(
                    "cannot delete the purged segment {}: {error}",
                    path.display()
                );
                break;
            }
            sleep(begun.elapsed().min(PAUSE_MAX)).await;
        }
    }
}

#[cfg(test)]
mod tests {
    use tokio::sync::mpsc::unbounded_channel;

    use super::*;

    #[tokio::test]
    async fn purged_segments_are_deleted_from_the_oldest_on() {
        let directory = tempfile::tempdir().expect("a directory");
        let files = Arc::new(Files::open(directory.path()).expect("opened"));
        for id in 1..=9 {
            files.create(SegmentId(id), 16).expect("made");
        }
        let (purge, purged) = unbounded_channel();
        let running = tokio::spawn(run(files.clone(), purged));
        let left = || {
            let files = files.list().expect("listed");
            files.into_keys().map(|id| id.0).collect::<Vec<_>>()
        };
        for (before, left_last) in [(4, 4), (8, 8), (2, 8)] {
            purge.send(SegmentId(before)).expect("it runs");
            while left()[0] != left_last {
                let left = left();
                assert_eq!(left, (left[0]..=9).collect::<Vec<_>>(), "there is no hole");
                sleep(Duration::from_millis(1)).await;
            }
        }
        drop(purge);
        running.await.expect("it ends");
        assert_eq!(left(), [8, 9]);
    }
}
