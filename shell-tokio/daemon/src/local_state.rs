//! Keeps a node's [`LocalState`] in a file of its data directory.

use std::path::Path;
use std::sync::Arc;

use kingbus_node::LocalState;
use kingbus_platform::os;
use kingbus_platform::tasks::Tasks;
use kingbus_store::disk::data_dir::StateFile;
use tokio::sync::Mutex;
use tracing::warn;

pub(crate) struct LocalStateFile {
    /// It is locked during a write.
    file: Arc<Mutex<StateFile>>,
    saved: LocalState,
}

impl LocalStateFile {
    pub(crate) fn open(data: &Path) -> LocalStateFile {
        let file = StateFile(data.join("local-state.json"));
        let saved = load_json(&file).unwrap_or_else(|error| {
            let path = file.path().display();
            warn!("{path}: {error}. Replicas pin no binlog until they reconnect");
            LocalState::default()
        });
        LocalStateFile {
            file: Arc::new(Mutex::new(file)),
            saved,
        }
    }

    /// Returns the file's content, unless there is nothing to restore.
    pub(crate) fn saved(&self) -> Option<LocalState> {
        Some(self.saved.clone()).filter(|saved| *saved != LocalState::default())
    }

    /// Starts writing the state if it has changed, unless an earlier write is still running.
    pub(crate) fn save(&mut self, state: LocalState, tasks: &Tasks) {
        if state == self.saved {
            return;
        }
        let Ok(file) = self.file.clone().try_lock_owned() else {
            return;
        };
        let text = serde_json::to_string(&state).expect("the state can be written");
        self.saved = state;
        tasks.spawn(async move {
            if let Some(Err(error)) = os::blocking(move || file.keep(&text)).await {
                warn!("{error}");
            }
        });
    }
}

fn load_json(file: &StateFile) -> anyhow::Result<LocalState> {
    match file.read()? {
        Some(text) => Ok(serde_json::from_str(&text)?),
        None => Ok(LocalState::default()),
    }
}
