//! Lists and downloads binlog files through a node: first the archive's, then the node's own.

use std::fs::File;
use std::io::Read;
use std::path::Path;

use anyhow::{Context as _, Result, ensure};
use kingbus_admin_api::binlog::{Binlog, WantedFiles};
use kingbus_admin_api::endpoints;
use kingbus_archive::SharedGtids;
use kingbus_binlog::gtid::GtidSet;
use kingbus_source::number;

use super::Client;

/// How many purged files are requested at first in a search for the start of a roll-forward.
const FIRST_REQUEST_FILES: usize = 8;

/// One copy of a binlog file, on the node or in the archive.
pub(crate) struct RemoteFile {
    pub(crate) name: String,
    pub(crate) bytes: u64,
    pub(crate) before: SharedGtids,
    pub(crate) gtids: GtidSet,
    /// GTIDs missing after this file.
    pub(crate) gap: GtidSet,
    pub(crate) is_corrupt: bool,
    /// The checksum from the manifest, or `None` for the node's own copy.
    pub(crate) sha256: Option<String>,
}

impl RemoteFile {
    /// Lists the node's files. The last one is still growing.
    pub(crate) fn own(client: &Client) -> Result<Vec<RemoteFile>> {
        let files = client.get(&endpoints::BINLOGS)?;
        // A purge between the two requests may cover files in the list.
        let mut had = client.get(&endpoints::STATUS)?.status.purged;
        files.iter().for_each(|file| had.subtract(&file.gtids));
        let mut had = SharedGtids::default().with(&had);
        let all = files.into_iter().map(
            |Binlog {
                 name, bytes, gtids, ..
             }| {
                let before = had.clone();
                had = had.with(&gtids);
                RemoteFile {
                    name,
                    bytes,
                    before,
                    gtids,
                    gap: GtidSet::new(),
                    is_corrupt: false,
                    sha256: None,
                }
            },
        );
        Ok(all.collect())
    }

    /// Lists the archived files.
    pub(crate) fn archived(client: &Client) -> Result<Vec<RemoteFile>> {
        RemoteFile::newest_archived(client, None)
    }

    fn newest_archived(client: &Client, newest: Option<usize>) -> Result<Vec<RemoteFile>> {
        let wanted = WantedFiles {
            newest,
            relative: true,
        };
        let files = client.get(&endpoints::ARCHIVED_FILES.query(&wanted))?;
        let mut before = SharedGtids::default();
        let all = files.into_iter().map(|file| {
            if !file.relative {
                before = SharedGtids::default();
            }
            before = before.with(&file.before);
            RemoteFile {
                name: file.name,
                bytes: file.bytes,
                before: before.clone(),
                gtids: file.gtids,
                gap: file.gap,
                is_corrupt: file.corrupt,
                sha256: Some(file.sha256),
            }
        });
        Ok(all.collect())
    }

    /// Lists the archived files that precede the node's own.
    pub(crate) fn older(client: &Client, own: &[RemoteFile]) -> Result<Vec<RemoteFile>> {
        RemoteFile::older_after(client, own, &GtidSet::new())
    }

    /// The same, but it may leave out the oldest ones, whose transactions are all in `executed`.
    pub(crate) fn older_after(
        client: &Client,
        own: &[RemoteFile],
        executed: &GtidSet,
    ) -> Result<Vec<RemoteFile>> {
        let Some(first) = own.first().filter(|first| !first.before.is_empty()) else {
            return Ok(Vec::new());
        };
        let mut all = if executed.is_empty() {
            RemoteFile::archived(client)?
        } else {
            RemoteFile::archived_back_to(client, own.len() + FIRST_REQUEST_FILES, executed)?
        };
        all.retain(|file| {
            number(&file.name) < number(&first.name) && first.before.contains_set(&file.gtids)
        });
        Ok(all)
    }

    fn archived_back_to(
        client: &Client,
        mut count: usize,
        executed: &GtidSet,
    ) -> Result<Vec<RemoteFile>> {
        // This makes the node list the storage.
        RemoteFile::newest_archived(client, Some(0))?;
        loop {
            let files = RemoteFile::newest_archived(client, Some(count))?;
            if files.len() < count || executed.contains_set(&files[0].before.to_set()) {
                return Ok(files);
            }
            count *= 4;
        }
    }

    /// Downloads the file, passing each block to `each`. Errors include the file name.
    pub(crate) fn read(
        &self,
        client: &Client,
        each: impl FnMut(&[u8]) -> Result<()>,
    ) -> Result<()> {
        let endpoint = if self.sha256.is_some() {
            endpoints::ARCHIVED_FILE
        } else {
            endpoints::BINLOG_FILE
        };
        let read = client.download(&endpoint.of(&self.name), each);
        read.with_context(|| self.label())
    }

    /// Whether a directory has this file. Another source's file may have the same name and size, but does not
    /// start with the same bytes.
    pub(crate) fn is_in(&self, directory: &Path, client: &Client) -> bool {
        const COMPARED_BYTES: usize = 4_096;
        let local = File::open(directory.join(&self.name)).ok();
        let Some(local) =
            local.filter(|file| file.metadata().is_ok_and(|it| it.len() == self.bytes))
        else {
            return false;
        };
        let (mut there, mut start) = (Vec::new(), Vec::new());
        // An error ends the download.
        let _ = self.read(client, |bytes| {
            start.extend_from_slice(bytes);
            ensure!(start.len() < COMPARED_BYTES);
            Ok(())
        });
        local
            .take(COMPARED_BYTES as u64)
            .read_to_end(&mut there)
            .is_ok()
            && start.starts_with(&there)
    }

    pub(crate) fn label(&self) -> String {
        let place = if self.sha256.is_some() {
            " in the archive"
        } else {
            ""
        };
        format!("{}{place}", self.name)
    }
}
