//! Opens a node's log and index at startup, recovering from disk and rebuilding the index if
//! necessary.

use std::collections::BTreeMap;
use std::io;
use std::path::Path;
use std::sync::Arc;

use bytes::Bytes;
use kingbus_base::types::{Index as LogIndex, SegmentId};
use kingbus_base::version::Version;
use kingbus_binlog::gtid::Uuid;
use kingbus_log::error::LogError;
use kingbus_log::state::index::{Checkpoint, IndexOp, Row};
use kingbus_log::{Corruption, Recovered, Recovery, find_log_start};
use kingbus_node::config::CHECKPOINT_BYTES_DEFAULT;
use tracing::{info, warn};

use crate::disk::files::{Files, read_at};
use crate::disk::index::{Index, IndexError};
pub use crate::disk::log_directory;
use crate::disk::{Storage, index_directory, storage};

/// Batch size of index updates during a rebuild.
const PUT_OPS_MAX: usize = 4096;

/// Number of segments that a crashed process may have left unsynced: the one it was writing, and
/// the next, preallocated or just started.
const UNSYNCED_SEGMENTS_MAX: usize = 2;

/// The recovered storage that a node starts with.
pub struct Opened {
    /// The segments, and the index up to the known commit index.
    pub storage: Storage,
    /// The remaining recovered state.
    pub recovered: Recovered,
}

/// Why a node's storage cannot be opened.
#[derive(Debug)]
pub enum OpenError {
    /// Stored data is corrupt. The node must not vote or serve.
    Corrupt(Corruption),
    /// A problem that the operator can fix. No data is lost.
    Failed(String),
}

impl From<Corruption> for OpenError {
    fn from(corruption: Corruption) -> OpenError {
        match corruption.later {
            true => OpenError::Failed(corruption.to_string()),
            false => OpenError::Corrupt(corruption),
        }
    }
}

/// Opens the log and index in the data directory, bringing the index fully up to date.
pub fn open(data: &Path, cluster: Uuid) -> Result<Opened, OpenError> {
    open_from(data, cluster, |_| Bytes::new())
}

/// Like `open`, for a node that must join quickly: it rebuilds a missing or stale index while it
/// runs.
pub fn open_deferring_index(data: &Path, cluster: Uuid) -> Result<Opened, OpenError> {
    open_from(data, cluster, |files| {
        storage::note(files, storage::BOOKMARK)
    })
}

fn open_from(
    data: &Path,
    cluster: Uuid,
    bookmark: fn(&Files) -> Bytes,
) -> Result<Opened, OpenError> {
    let failed = |error: io::Error| {
        OpenError::Failed(format!(
            "cannot read {}: {error}",
            log_directory(data).display()
        ))
    };
    let files = Files::open(&log_directory(data)).map_err(failed)?;
    let segments = files.list().map_err(failed)?;
    for &segment in segments.keys().rev().take(UNSYNCED_SEGMENTS_MAX) {
        files
            .sync_and_uncache(segment)
            .map_err(|error| Corruption {
                segment,
                offset: 0,
                what: format!("fsync failed: {error}"),
                later: false,
            })?;
    }
    let (mut index, known) = open_index(&index_directory(data))?;
    let bookmark = bookmark(&files);
    let recover =
        |index: &mut Index, known| recover(&files, &segments, index, cluster, known, &bookmark);
    let mut recovered = recover(&mut index, known)?;
    let first = recovered.applied.first();
    if index
        .last_row()
        .is_ok_and(|last| last.is_some_and(|last| first <= last.index))
        && index
            .rows(first, first.next(), 1)
            .is_ok_and(|rows| rows.is_empty())
    {
        index = recreate_index(index.directory(), "its first volume is missing")?;
        recovered = recover(&mut index, IndexTail::default())?;
    }
    recovered.notes = storage::note(&files, storage::NOTES);
    files.discard_next();
    files.delete(&recovered.discard).map_err(failed)?;
    Ok(Opened {
        storage: Storage {
            files: Arc::new(files),
            index,
            is_gone: recovered.unindexed.is_some(),
        },
        recovered,
    })
}

/// The last checkpoint and last row of an index.
#[derive(Default)]
struct IndexTail {
    checkpoint: Option<Checkpoint>,
    row: Option<Row>,
}

/// Opens the index and reads its tail. A missing or unusable index is replaced by an empty one.
fn open_index(directory: &Path) -> Result<(Index, IndexTail), OpenError> {
    let last = |index: Index| {
        let known = IndexTail {
            checkpoint: index.checkpoint(LogIndex(u64::MAX))?,
            row: index.last_row()?,
        };
        Ok((index, known))
    };
    let failed = |what: String| OpenError::Failed(format!("{}: {what}", directory.display()));
    let what = match Index::open(directory).and_then(last) {
        Ok(found) => return Ok(found),
        Err(IndexError::Full) => {
            return Err(failed("no space left. Free up disk space".to_owned()));
        }
        Err(IndexError::NewerVersion(what)) => return Err(failed(what)),
        Err(IndexError::Unusable(what)) => what,
    };
    Ok((recreate_index(directory, &what)?, IndexTail::default()))
}

fn recreate_index(directory: &Path, why: &str) -> Result<Index, OpenError> {
    warn!("the index is unusable ({why}); rebuilding it from the segments");
    Index::recreate(directory).map_err(|error| {
        OpenError::Failed(format!("cannot create {}: {error}", directory.display()))
    })
}

fn recover(
    files: &Files,
    segments: &BTreeMap<SegmentId, u64>,
    index: &mut Index,
    cluster: Uuid,
    known: IndexTail,
    bookmark: &[u8],
) -> Result<Recovered, OpenError> {
    let mut sink = Sink {
        index,
        ops: Vec::new(),
        failed: None,
    };
    let recovery = read_log(
        files,
        segments,
        cluster,
        (known.checkpoint, bookmark),
        &mut |ops| sink.take(ops),
    )?;
    sink.put();
    if let Some(error) = sink.failed {
        return Err(index_failed(index, &error));
    }
    Ok(recovery.finish(known.row.as_ref())?)
}

/// Reads the segments from the index's checkpoint, a bookmark, or the beginning. Index updates are
/// passed to `each`.
pub fn read_log(
    files: &Files,
    segments: &BTreeMap<SegmentId, u64>,
    cluster: Uuid,
    (checkpoint, bookmark): (Option<Checkpoint>, &[u8]),
    each: &mut dyn FnMut(Vec<IndexOp>),
) -> Result<Recovery, Corruption> {
    let ids: Vec<SegmentId> = segments.keys().copied().collect();
    let mut read = |segment, offset, len| {
        let file = files.get(segment);
        file.and_then(|file| read_at(&file, offset, len))
            .map_err(|error| LogError::Disk(error.into()))
    };
    let beginning = find_log_start(cluster, &ids, &mut read);
    let mut recovery = Recovery::new(
        cluster,
        CHECKPOINT_BYTES_DEFAULT,
        beginning,
        checkpoint,
        Version::LAST,
    );
    let first = recovery.from_segment();
    let begun = !recovery.makes_index() || first > SegmentId(1);
    if begun && !segments.contains_key(&first) {
        return Err(Corruption {
            segment: first,
            offset: 0,
            what: format!(
                "required segment {} is missing",
                files.path(first).display()
            ),
            later: false,
        });
    }
    let mut nothing = |_| {};
    let each = match recovery.skip_to(bookmark, &mut read) {
        true => {
            info!(
                "the index is missing or out of date; rebuilding it in the background before serving replicas"
            );
            &mut nothing
        }
        false => each,
    };
    if recovery.makes_index() && !segments.is_empty() {
        info!("building the index from {} segments", segments.len());
    }
    let last = segments.last_key_value().map(|(id, _)| *id);
    for (&segment, &len) in segments {
        if !recovery.wants(segment) {
            continue;
        }
        let corruption = |error: io::Error| Corruption {
            segment,
            offset: 0,
            what: error.to_string(),
            later: false,
        };
        let file = files.get(segment).map_err(corruption)?;
        let mut read =
            |offset, len| read_at(&file, offset, len).map_err(|error| LogError::Disk(error.into()));
        recovery.segment(segment, len, last == Some(segment), &mut read, each)?;
    }
    Ok(recovery)
}

fn index_failed(index: &Index, error: &IndexError) -> OpenError {
    OpenError::Failed(format!(
        "{}: {error}. Free up disk space, or delete this directory while kingbus is stopped",
        index.directory().display()
    ))
}

/// Applies index updates in batches.
struct Sink<'a> {
    index: &'a mut Index,
    ops: Vec<IndexOp>,
    failed: Option<IndexError>,
}

impl Sink<'_> {
    fn take(&mut self, ops: Vec<IndexOp>) {
        self.ops.extend(ops);
        if self.ops.len() >= PUT_OPS_MAX {
            self.put();
        }
    }

    fn put(&mut self) {
        let ops = std::mem::take(&mut self.ops);
        if self.failed.is_none() {
            self.failed = self.index.put(&ops).err();
        }
    }
}
