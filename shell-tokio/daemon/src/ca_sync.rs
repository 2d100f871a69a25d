//! Keeps a stream's node and the process's known servers in step.
//!
//! Until an upgrade is finalized, the log cannot record a CA, so each node keeps its own in a file.

use std::path::Path;

use kingbus_base::types::StreamId;
use kingbus_log::state::applied::Applied;
use kingbus_log::state::failover_state::Server;
use kingbus_log::state::verification::CaKey;
use kingbus_platform::os;
use kingbus_platform::tasks::Tasks;
use kingbus_source::trust::CaReport;
use kingbus_sql_client::known_servers;
use kingbus_store::disk::data_dir::StateFile;
use tracing::warn;

pub(crate) struct CaSync {
    stream: StreamId,
    file: StateFile,
    /// The content of that file.
    saved: Vec<(Server, CaKey)>,
    /// The latest report that the node was given.
    reported: CaReport,
}

impl CaSync {
    pub(crate) fn open(stream: StreamId, data: &Path) -> CaSync {
        let file = StateFile(data.join("server-cas.json"));
        let saved = load(&file).unwrap_or_else(|error| {
            warn!(
                "{}: {error}. The CAs will be recorded again",
                file.path().display()
            );
            Vec::new()
        });
        CaSync {
            stream,
            file,
            saved,
            reported: CaReport::default(),
        }
    }

    /// Tells the connections which servers and keys the log has.
    pub(crate) fn publish(&self, applied: &Applied) {
        known_servers::lock().update(self.stream, applied, &self.saved);
    }

    /// Returns what the connections have learned, if the node needs it.
    pub(crate) fn report(&mut self, applied: &Applied, tasks: &Tasks) -> Option<CaReport> {
        self.publish(applied);
        let report = known_servers::lock().report(self.stream);
        if !applied.stores_cas() && report.unrecorded != self.reported.unrecorded {
            self.save(&report.unrecorded, tasks);
        }
        let is_due = applied.stores_cas() && !report.unrecorded.is_empty();
        if !is_due && report == self.reported {
            return None;
        }
        self.reported.clone_from(&report);
        Some(report)
    }

    pub(crate) fn close(&self) {
        known_servers::lock().remove(self.stream);
    }

    fn save(&mut self, keys: &[(Server, CaKey)], tasks: &Tasks) {
        self.saved = keys.to_vec();
        let text = serde_json::to_string(keys).expect("keys can be written");
        let file = self.file.clone();
        tasks.spawn(async move {
            if let Some(Err(error)) = os::blocking(move || file.keep(&text)).await {
                warn!("{error}");
            }
        });
    }
}

fn load(file: &StateFile) -> anyhow::Result<Vec<(Server, CaKey)>> {
    match file.read()? {
        Some(text) => Ok(serde_json::from_str(&text)?),
        None => Ok(Vec::new()),
    }
}
