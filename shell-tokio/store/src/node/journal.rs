//! Keeps this node's copy of the timeline in a file, and exchanges it with the other nodes.
//!
//! The file has one JSON object per line. It is appended to without `fsync`, which would compete with the
//! Raft log; what a power failure loses is usually still on another node.

use std::io::{ErrorKind, Read as _, Write as _};
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use kingbus_api::status::Status;
use kingbus_api::timeline::{EVENTS_MAX, NewEvent, Timeline, TimelineEvent, TimelineMessage};
use kingbus_base::types::NodeId;
use kingbus_node::io::{AdminInput, Event};
use kingbus_node::timeline::Observer;
use kingbus_platform::os::{self, File, OpenOptions};
use tokio::sync::Notify;
use tokio::time::timeout;
use tracing::warn;

use super::inbox::Inbox;
use crate::disk::data_dir::StateFile;
use crate::disk::error::DiskError;

/// Interval of digests, which make up for lost messages, and of retries after a failed write.
const RETRY_INTERVAL: Duration = Duration::from_secs(5);

/// Maximum number of queued messages. Further ones are dropped.
const OUTBOX_MAX: usize = 64;

/// The file is rewritten without the evicted events when it has this many lines.
const LINES_MAX: usize = 2 * EVENTS_MAX;

/// The timeline of a running node. Recording never blocks.
#[derive(Debug, Default)]
pub struct Journal {
    state: Mutex<State>,
    /// Locked during a write.
    file: tokio::sync::Mutex<Option<StateFile>>,
    has_unsaved: Notify,
    has_messages: Notify,
}

#[derive(Debug, Default)]
struct State {
    node: u64,
    timeline: Timeline,
    observer: Observer,
    unsaved: Vec<TimelineEvent>,
    /// Lines in the file once `unsaved` is appended. `None` if it must be rewritten instead.
    lines: Option<usize>,
    /// Messages for one node, or for all others.
    outbox: Vec<(Option<NodeId>, TimelineMessage)>,
}

impl Journal {
    /// Reads the events of earlier runs. An unreadable file or line must not keep the node from starting.
    pub async fn load(&self, node: u64, file: StateFile) {
        let path = file.path().to_owned();
        let bytes = os::blocking(move || {
            let mut bytes = Vec::new();
            let read = File::open(&path).and_then(|mut file| file.read_to_end(&mut bytes));
            if let Some(error) = read
                .err()
                .filter(|error| error.kind() != ErrorKind::NotFound)
            {
                warn!(
                    "Cannot read earlier events from {}: {error}",
                    path.display()
                );
            }
            bytes
        });
        let bytes = bytes.await.unwrap_or_default();
        *self.file.lock().await = Some(file);
        let state = &mut *self.lock();
        state.node = node;
        for event in bytes
            .split(|byte| *byte == b'\n')
            .flat_map(serde_json::from_slice)
        {
            state.timeline.insert(event);
        }
    }

    /// Records an event of this node.
    pub fn record(&self, new: NewEvent) {
        let state = &mut *self.lock();
        if let Some(event) = state.timeline.record(state.node, os::unix_time_us(), new) {
            let digest = state.timeline.digest();
            self.queue_write(state, event);
            self.queue_message(state, None, digest);
        }
    }

    /// Handles an event of the node.
    pub fn observe(&self, event: &Event) {
        if let Event::Timeline { from, message } = event {
            let state = &mut *self.lock();
            let (new, reply) = state.timeline.receive(message);
            new.into_iter().for_each(|new| self.queue_write(state, new));
            if let Some(reply) = reply {
                self.queue_message(state, Some(*from), reply);
            }
        }
        let new = self.lock().observer.event(event);
        new.into_iter().for_each(|new| self.record(new));
    }

    /// Records the alerts that have changed since the previous status.
    pub fn observe_alerts(&self, status: &Status) {
        let new = self.lock().observer.status(status);
        new.into_iter().for_each(|new| self.record(new));
    }

    /// Returns the newest `limit` events that `is_wanted` accepts, oldest first.
    pub fn newest(
        &self,
        limit: usize,
        is_wanted: impl Fn(&TimelineEvent) -> bool,
    ) -> Vec<TimelineEvent> {
        self.lock().timeline.newest(limit, is_wanted)
    }

    /// Saves and shares events until the node stops.
    pub async fn run(&self, inbox: Inbox) {
        let save = async {
            loop {
                let _ = timeout(RETRY_INTERVAL, self.has_unsaved.notified()).await;
                self.save().await;
            }
        };
        tokio::select! {
            biased;
            _ = self.share(inbox) => {}
            _ = save => {}
        }
    }

    /// Writes the events that are not in the file yet.
    pub async fn save(&self) {
        let file = self.file.lock().await;
        let (Some(path), Some((events, replaces))) = (file.clone(), self.take_unsaved()) else {
            return;
        };
        let written = os::blocking(move || write(&path, &events, replaces)).await;
        if let Some(Err(error)) = written {
            warn!("{error}. Recent events may be lost when this node restarts.");
            self.lock().lines = None;
        }
    }

    /// Returns the events to write, and whether they replace the file.
    fn take_unsaved(&self) -> Option<(Vec<TimelineEvent>, bool)> {
        let state = &mut *self.lock();
        let unsaved = std::mem::take(&mut state.unsaved);
        if state.lines.is_some() {
            return (!unsaved.is_empty()).then_some((unsaved, false));
        }
        let all = state.timeline.newest(EVENTS_MAX, |_| true);
        state.lines = Some(all.len());
        Some((all, true))
    }

    async fn share(&self, inbox: Inbox) {
        loop {
            if timeout(RETRY_INTERVAL, self.has_messages.notified())
                .await
                .is_err()
            {
                let state = &mut *self.lock();
                state.outbox.push((None, state.timeline.digest()));
            }
            let outbox = std::mem::take(&mut self.lock().outbox);
            for (to, message) in outbox {
                if inbox
                    .admin(AdminInput::Timeline { to, message })
                    .await
                    .is_err()
                {
                    return;
                }
            }
        }
    }

    fn queue_write(&self, state: &mut State, event: TimelineEvent) {
        state.lines = state.lines.map(|n| n + 1).filter(|n| *n < LINES_MAX);
        if state.lines.is_some() {
            state.unsaved.push(event);
        }
        self.has_unsaved.notify_one();
    }

    fn queue_message(&self, state: &mut State, to: Option<NodeId>, message: TimelineMessage) {
        if state.outbox.len() < OUTBOX_MAX {
            state.outbox.push((to, message));
        }
        self.has_messages.notify_one();
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

fn write(file: &StateFile, events: &[TimelineEvent], replaces: bool) -> Result<(), DiskError> {
    let line = |event| serde_json::to_string(event).expect("an event can be encoded") + "\n";
    let text: String = events.iter().map(line).collect();
    if replaces {
        return file.keep(&text);
    }
    let opened = OpenOptions::new().append(true).open(file.path());
    let appended = opened.and_then(|mut opened| opened.write_all(text.as_bytes()));
    appended.map_err(|error| DiskError::Append {
        path: file.path().to_path_buf(),
        error,
    })
}

#[cfg(test)]
mod tests {
    use std::fs;

    use kingbus_api::alert::Severity;
    use kingbus_api::timeline::{EVENTS_PER_KIND_MAX, EventKind};

    use super::*;

    async fn open(file: &StateFile) -> Journal {
        let journal = Journal::default();
        journal.load(1, file.clone()).await;
        journal
    }

    async fn record(journal: &Journal, text: &str, times: usize) {
        for _ in 0..times {
            journal.record(NewEvent::new(EventKind::Cluster, Severity::Notice, text));
        }
        journal.save().await;
    }

    fn texts(journal: &Journal) -> Vec<String> {
        let events = journal.newest(EVENTS_MAX, |_| true);
        events.into_iter().map(|event| event.text).collect()
    }

    #[tokio::test]
    async fn events_survive_a_torn_line_and_a_deleted_file() {
        let directory = tempfile::tempdir().expect("a directory");
        let file = StateFile(directory.path().join("events.jsonl"));
        let journal = open(&file).await;
        for text in ["a", "é", "torn é"] {
            record(&journal, text, 1).await;
        }
        let bytes = fs::read(file.path()).expect("the file");
        let inside_character = bytes.iter().rposition(|byte| *byte > 127).expect("é");
        fs::write(file.path(), &bytes[..inside_character]).expect("written");
        let journal = open(&file).await;
        record(&journal, "c", 1).await;
        assert_eq!(texts(&open(&file).await), ["a", "é", "c"]);

        fs::remove_file(file.path()).expect("removed");
        record(&journal, "d", 1).await;
        journal.save().await;
        assert_eq!(texts(&open(&file).await), ["a", "é", "c", "d"]);
    }

    #[tokio::test]
    async fn file_is_compacted() {
        let directory = tempfile::tempdir().expect("a directory");
        let file = StateFile(directory.path().join("events.jsonl"));
        let journal = open(&file).await;
        record(&journal, "first", 1).await;
        record(&journal, "more", LINES_MAX).await;
        let text = fs::read_to_string(file.path()).expect("the file");
        assert_eq!(text.lines().count(), EVENTS_PER_KIND_MAX);
    }
}
