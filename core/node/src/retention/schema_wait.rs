//! Delays a purge briefly, so that an automatic schema history can be rewritten past it.
//!
//! Such a history pins nothing, because no operator asked for it. If the rewrite is late, the purge
//! proceeds, and the schema tracker restores the history from its cache or from the source.

use kingbus_base::types::Tick;
use kingbus_log::state::index::BinlogFile;
use kingbus_log::state::schemas::Tracking;
use serde::Serialize;

use super::{PurgeRequest, RetentionHandler, Stage};
use crate::config::REQUEST_MS_MAX;

/// Leaves time to verify the archive before the request expires.
const WAIT_MS: u64 = REQUEST_MS_MAX / 5;

/// A purge that waits for the rewrite.
#[derive(Debug, Serialize)]
pub(super) struct SchemaWait {
    pub(super) request: PurgeRequest,
    /// The first file that the purge keeps.
    file: BinlogFile,
    until: Tick,
}

impl RetentionHandler<'_> {
    /// Purges everything before `file`.
    pub(super) fn purge_before(&mut self, request: PurgeRequest, file: BinlogFile) {
        self.retention.consumers_needed = self.consumers_need();
        self.retention.stage = Stage::SchemaWait(Box::new(SchemaWait {
            request,
            file,
            until: self.node.now.after_ms(WAIT_MS),
        }));
        self.end_schema_wait();
    }

    /// Continues the purge once it spares the history, or has waited long enough.
    pub(super) fn end_schema_wait(&mut self) {
        match std::mem::take(&mut self.retention.stage) {
            Stage::SchemaWait(wait) if !self.must_wait(&wait) => {
                self.verify_and_purge(wait.request, wait.file);
            }
            other => self.retention.stage = other,
        }
    }

    fn must_wait(&self, wait: &SchemaWait) -> bool {
        let applied = &self.node.applied;
        let purged = applied.first()..wait.file.first;
        applied.schema_tracking == Tracking::Automatic
            && applied
                .schemas
                .is_some_and(|kept| purged.contains(&kept.needs))
            && self.node.now < wait.until
    }
}
