//! Applies a stream's share of the node to its log.

use std::sync::Arc;

use kingbus_host::Share;
use tokio::sync::watch;

use super::{Cache, Files};

/// The limits of one log, which can be changed from any thread.
#[derive(Clone)]
pub struct DiskBudget {
    pub(super) files: Arc<Files>,
    pub(super) cache: Arc<Cache>,
    /// For the disk space monitor.
    pub(super) share: watch::Sender<Share>,
}

impl DiskBudget {
    pub fn set(&self, share: Share) {
        self.files.set_open_max(share.open_segments);
        self.cache.set_limit(share.cache_bytes);
        self.share.send_replace(share);
    }
}
