//! Notices that another cluster is writing to the same archive.
//!
//! Two clusters that replicate from one source pass every check of the history, but each deletes by its own
//! retention. Files of another cluster are normal after an import. New ones are not.

use kingbus_binlog::gtid::Uuid;

use super::Contents;

/// The other cluster is reported for this long after its last upload.
const REPORT_MS: u64 = 3_600_000;

/// What this node has seen of other clusters' files.
#[derive(Debug, Default)]
pub struct OtherWriter {
    /// The number of transactions up to the end of the newest one.
    end: Option<u64>,
    /// Which cluster last extended the archive, and when.
    seen: Option<(Uuid, u64)>,
}

impl OtherWriter {
    /// Takes a new listing into account.
    pub fn observe(&mut self, contents: &Contents, own: Uuid, now_ms: u64) {
        let foreign = contents
            .all()
            .last_of_each_cluster()
            .filter(|file| file.cluster != own);
        let newest = foreign.map(|file| (file.before.count() + file.gtids.count(), file.cluster));
        let (end, cluster) = newest.max().unwrap_or_default();
        if self.end.is_some_and(|known| end > known) {
            self.seen = Some((cluster, now_ms));
        }
        self.end = self.end.max(Some(end));
    }

    /// Returns the text of the alert, if there is a reason for one.
    pub fn warning(&self, now_ms: u64) -> Option<String> {
        let (cluster, _) = self.seen.filter(|(_, at_ms)| now_ms < at_ms + REPORT_MS)?;
        Some(format!(
            "Cluster {cluster} also writes to this archive, and may delete files by its own retention. Give \
             each cluster its own archive.url"
        ))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fixtures::Storage;

    #[test]
    fn only_a_new_file_of_another_cluster_is_reported() {
        let (writer, reader) = (Uuid::default(), Uuid([1; 16]));
        let is_reported = |own, listings: &[&[u64]], now_ms| {
            let mut other = OtherWriter::default();
            for files in listings {
                other.observe(&Storage::of(files).contents(), own, 0);
            }
            other.warning(now_ms).is_some()
        };
        assert!(is_reported(reader, &[&[1], &[1, 2]], 0));
        assert!(is_reported(reader, &[&[], &[1]], 0));
        assert!(!is_reported(reader, &[&[1], &[1, 2]], REPORT_MS));
        assert!(!is_reported(reader, &[&[1, 2], &[1], &[1, 2]], 0));
        assert!(!is_reported(writer, &[&[1], &[1, 2]], 0));
    }
}
