//! Fetches repair copies from the archive when no node has them.

use std::sync::Arc;
use std::time::Duration;

use kingbus_archive::ChunkRebuilder;
use kingbus_log::RepairCopy;
use kingbus_log::state::index::{BinlogFile, Row};
use kingbus_store::node::handle::NodeHandle;
use tokio::time::timeout;
use tracing::warn;

use super::{Archive, ArchiveError, Download};

/// How long a download stays open, because a large corrupt range is requested in pieces.
const OPEN_MAX: Duration = Duration::from_secs(10);

/// An archived file being read.
struct Open {
    ordinal: u64,
    download: Download,
    rebuilder: ChunkRebuilder,
}

/// Answers the node's requests for repair copies.
pub async fn serve_repair_copies(archive: Arc<Archive>, requests: Arc<NodeHandle>) {
    let (mut wanted, mut open) = (requests.wanted.subscribe(), None);
    wanted.mark_changed();
    loop {
        if timeout(OPEN_MAX, wanted.changed()).await.is_err() {
            open = None;
            continue;
        }
        let Some((first, file, rows)) = wanted.borrow_and_update().clone() else {
            continue;
        };
        let found = repair_copies(&archive, &requests, (&file, &rows), &mut open).await;
        let repair_copies = found.map(Some).unwrap_or_else(|error| {
            open = None;
            warn!("Cannot repair from the archive: {error}");
            error.is_lost().then(Vec::new)
        });
        requests.repair_copies(first, repair_copies).await;
    }
}

async fn repair_copies(
    archive: &Archive,
    requests: &NodeHandle,
    (file, rows): (&BinlogFile, &[Row]),
    open: &mut Option<Open>,
) -> Result<Vec<RepairCopy>, ArchiveError> {
    let mut repair_copies = Vec::new();
    for row in rows {
        let Some(chunk) = row.chunk() else { continue };
        if !open
            .as_mut()
            .is_some_and(|open| open.ordinal == file.ordinal && open.rebuilder.seek(chunk))
        {
            *open = begin(archive, requests, file).await?;
        }
        let Some(Open {
            download,
            rebuilder,
            ..
        }) = open
        else {
            break;
        };
        rebuilder.seek(chunk);
        while !rebuilder.has(chunk)
            && let Some(block) = download.next().await?
        {
            rebuilder.take(&block)?;
        }
        repair_copies.extend(rebuilder.repair_copy(file, row));
    }
    Ok(repair_copies)
}

/// Starts downloading a file. Returns `None` if it is not archived.
async fn begin(
    archive: &Archive,
    requests: &NodeHandle,
    file: &BinlogFile,
) -> Result<Option<Open>, ArchiveError> {
    let status = requests.current_status().await?;
    let Some(seen) = archive.current(&status).await? else {
        return Ok(None);
    };
    let Some(manifest) = seen.inventory.get(&file.name) else {
        return Ok(None);
    };
    Ok(Some(Open {
        ordinal: file.ordinal,
        download: Download::new(&seen.bucket, manifest)?,
        rebuilder: ChunkRebuilder::default(),
    }))
}
