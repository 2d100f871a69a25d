//! Lists the stored binlog files. A closed file never changes, so the node is asked about each only once.

use std::sync::Arc;

use kingbus_api::refusal::Refusal;
use kingbus_base::types::Index;
use kingbus_node::io::{AdminInput, ListedFile};
use tokio::sync::Mutex;

use super::handle::{Answer, NODE_UNRESPONSIVE, NodeHandle};

/// What earlier listings have found, including those that were canceled. Only the last can be outdated.
#[derive(Debug, Default)]
pub(super) struct KnownFiles(Mutex<Arc<Vec<ListedFile>>>);

impl NodeHandle {
    /// Lists the stored binlog files. Fails if the node does not respond.
    pub async fn files(&self) -> Result<Arc<Vec<ListedFile>>, Refusal> {
        let mut known = self.known_files.0.lock().await;
        let mut next = Some(start_of_last(&known));
        while let Some(from) = next {
            let page;
            (page, next) = self.page_of_files(from).await?;
            let files = Arc::make_mut(&mut known);
            files.truncate(files.partition_point(|listed| listed.file.first < from));
            // A clone has no spare capacity.
            files.extend_from_slice(&page);
        }
        let status = self.current_status().await?;
        let files = Arc::make_mut(&mut known);
        files.truncate(files.partition_point(|listed| listed.file.first.0 <= status.applied));
        files.drain(..files.partition_point(|listed| listed.file.first.0 < status.first));
        Ok(known.clone())
    }

    async fn page_of_files(
        &self,
        from: Index,
    ) -> Result<(Vec<ListedFile>, Option<Index>), Refusal> {
        match self.ask(|token| AdminInput::Files { token, from }).await {
            Some(Answer::Files(files, next)) => Ok((files, next)),
            Some(Answer::Refused(refusal)) => Err(refusal),
            Some(_) | None => Err(Refusal::unavailable(NODE_UNRESPONSIVE)),
        }
    }
}

fn start_of_last(files: &[ListedFile]) -> Index {
    files.last().map_or(Index(0), |last| last.file.first)
}
