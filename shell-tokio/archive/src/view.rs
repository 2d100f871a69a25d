//! Holds the result of listing the archive, and derives its alerts.

use std::sync::Arc;

use kingbus_api::alert::Kind;
use kingbus_api::status::Status;
use kingbus_archive::{BackupPolicy, Contents, Inventory, LogState, Recovery};
use kingbus_platform::os;
use tokio::time::Instant;

use crate::Bucket;

/// The result of listing the archive.
#[derive(Clone)]
pub struct Listing {
    pub bucket: Bucket,
    pub contents: Arc<Contents>,
    /// The closed files among the contents.
    pub inventory: Arc<Inventory>,
    /// The oldest file on the nodes at the time of the listing.
    pub first_file: Option<String>,
    /// Whether the whole storage was listed. Otherwise the rest is as earlier listings have shown it.
    pub is_full: bool,
    /// When the whole storage was last listed.
    pub full_at: Instant,
    /// Increases with each listing.
    pub number: u64,
}

impl Listing {
    /// Whether nothing has been purged since the listing.
    pub fn is_current(&self, status: &Status) -> bool {
        self.first_file == status.first_file
    }

    pub fn backup_alerts(&self, log: &LogState) -> Vec<(Kind, String)> {
        let settings = self.bucket.settings();
        let policy = BackupPolicy {
            keep_s: settings.keep_s,
            backup_interval_s: settings.backup_interval_s,
            drill_interval_s: settings.drill_interval_s,
        };
        Recovery::new(&self.contents, Some(log)).alerts(policy, os::unix_time())
    }

    /// Returns the text of the alert `archive-corrupt`.
    pub fn describe_corruption(&self, log: &LogState) -> Option<String> {
        let settings = self.bucket.settings();
        let all = (self.contents).corruption_to_report(log, settings.keep_s, os::unix_time());
        let more = match all.len() {
            0 => return self.contents.all().forks().next().map(ToString::to_string),
            1 => String::new(),
            count => format!(" ({count} files are affected)"),
        };
        Some(format!(
            "In the archive {}, {}{more}.",
            settings.url, all[0]
        ))
    }
}
