//! Opens a node's log and index at startup, recovering from disk and rebuilding the index if
//! necessary.

use std::collections::BTreeMap;
use std::io;
use std::path::Path;
use std::sync::Arc;

use bytes::Bytes;
use kingbus_core::base::types::{Index as LogIndex, SegmentId};
use kingbus_core::base::version::Version;
use kingbus_core::binlog::gtid::Uuid;
use kingbus_core::log::state::index::{Checkpoint, IndexOp, Row};
use kingbus_core::log::{Damage, Recovered, Recovery, beginning};
use kingbus_core::node::config::CHECKPOINT_BYTES_DEFAULT;
use tracing::{info, warn};

use crate::disk::files::{Files, read_at};
use crate::disk::index::{Index, IndexError};
pub use crate::disk::log_folder;
use crate::disk::{Shelf, index_folder, shelf};

/// Batch size of index updates during a rebuild.
const PUT_OPS_MAX: usize = 4096;

/// Number of segments that a crashed process may have left unsynced: the one it was writing, and
/// the next, preallocated or just started.
const UNSETTLED_MAX: usize = 2;

/// The recovered storage that a node starts with.
pub struct Opened {
    /// The segments, and the index up to the known commit index.
    pub shelf: Shelf,
    /// The remaining recovered state.
    pub recovered: Recovered,
}

/// Why a node's storage cannot be opened.
#[derive(Debug)]
pub enum Trouble {
    /// Stored data is corrupt. The node must not vote or serve.
    Damaged(Damage),
    /// A problem that the operator can fix. No data is lost.
    Failed(String),
}

impl From<Damage> for Trouble {
    fn from(damage: Damage) -> Trouble {
        match damage.later {
            true => Trouble::Failed(damage.to_string()),
            false => Trouble::Damaged(damage),
        }
    }
}

/// Opens the log and index in the data directory, bringing the index fully up to date.
pub fn open(data: &Path, cluster: Uuid) -> Result<Opened, Trouble> {
    open_from(data, cluster, |_| Bytes::new())
}

/// Like `open`, for a node that must join quickly: it rebuilds a missing or stale index while it
/// runs.
pub fn open_soon(data: &Path, cluster: Uuid) -> Result<Opened, Trouble> {
    open_from(data, cluster, |files| shelf::note(files, shelf::BOOKMARK))
}

fn open_from(data: &Path, cluster: Uuid, bookmark: fn(&Files) -> Bytes) -> Result<Opened, Trouble> {
    let failed = |error: io::Error| {
        Trouble::Failed(format!(
            "{}: cannot be read: {error}",
            log_folder(data).display()
        ))
    };
    let files = Files::open(&log_folder(data)).map_err(failed)?;
    let segments = files.list().map_err(failed)?;
    for &segment in segments.keys().rev().take(UNSETTLED_MAX) {
        files.settle(segment).map_err(|error| Damage {
            segment,
            offset: 0,
            what: format!("it cannot be made durable: {error}"),
            later: false,
        })?;
    }
    let (mut index, known) = open_index(&index_folder(data))?;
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
        index = index_anew(index.folder(), "its first volume is missing")?;
        recovered = recover(&mut index, Known::default())?;
    }
    recovered.notes = shelf::note(&files, shelf::NOTES);
    files.discard_next();
    files.delete(&recovered.discard).map_err(failed)?;
    Ok(Opened {
        shelf: Shelf {
            files: Arc::new(files),
            index,
            is_gone: recovered.unindexed.is_some(),
        },
        recovered,
    })
}

/// The last checkpoint and last row of an index.
#[derive(Default)]
struct Known {
    checkpoint: Option<Checkpoint>,
    row: Option<Row>,
}

/// Opens the index and reads its tail. A missing or unusable index is replaced by an empty one.
fn open_index(folder: &Path) -> Result<(Index, Known), Trouble> {
    let last = |index: Index| {
        let known = Known {
            checkpoint: index.checkpoint(LogIndex(u64::MAX))?,
            row: index.last_row()?,
        };
        Ok((index, known))
    };
    let failed = |what: String| Trouble::Failed(format!("{}: {what}", folder.display()));
    let what = match Index::open(folder).and_then(last) {
        Ok(found) => return Ok(found),
        Err(IndexError::Full) => return Err(failed("no space left: make room".to_owned())),
        Err(IndexError::Later(what)) => return Err(failed(what)),
        Err(IndexError::Unusable(what)) => what,
    };
    Ok((index_anew(folder, &what)?, Known::default()))
}

fn index_anew(folder: &Path, why: &str) -> Result<Index, Trouble> {
    warn!("the index cannot be used ({why}); it is made anew from the segments");
    Index::anew(folder)
        .map_err(|error| Trouble::Failed(format!("{}: cannot be made: {error}", folder.display())))
}

fn recover(
    files: &Files,
    segments: &BTreeMap<SegmentId, u64>,
    index: &mut Index,
    cluster: Uuid,
    known: Known,
    bookmark: &[u8],
) -> Result<Recovered, Trouble> {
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
pub(crate) fn read_log(
    files: &Files,
    segments: &BTreeMap<SegmentId, u64>,
    cluster: Uuid,
    (checkpoint, bookmark): (Option<Checkpoint>, &[u8]),
    each: &mut dyn FnMut(Vec<IndexOp>),
) -> Result<Recovery, Damage> {
    let ids: Vec<SegmentId> = segments.keys().copied().collect();
    let mut read = |segment, offset, len| {
        let file = files.get(segment);
        file.and_then(|file| read_at(&file, offset, len))
            .map_err(|error| error.to_string())
    };
    let beginning = beginning(cluster, &ids, &mut read);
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
        return Err(Damage {
            segment: first,
            offset: 0,
            what: format!(
                "{} is missing, and the log needs it",
                files.path(first).display()
            ),
            later: false,
        });
    }
    let mut nothing = |_| {};
    let each = match recovery.skip_to(bookmark, &mut read) {
        true => {
            info!(
                "the index is missing or far behind; the node makes it while it runs, and serves after that"
            );
            &mut nothing
        }
        false => each,
    };
    if recovery.makes_index() && !segments.is_empty() {
        info!("making the index from {} segments", segments.len());
    }
    let last = segments.last_key_value().map(|(id, _)| *id);
    for (&segment, &len) in segments {
        if !recovery.wants(segment) {
            continue;
        }
        let damage = |error: io::Error| Damage {
            segment,
            offset: 0,
            what: error.to_string(),
            later: false,
        };
        let file = files.get(segment).map_err(damage)?;
        let mut read = |offset, len| read_at(&file, offset, len).map_err(|e| e.to_string());
        recovery.segment(segment, len, last == Some(segment), &mut read, each)?;
    }
    Ok(recovery)
}

fn index_failed(index: &Index, error: &IndexError) -> Trouble {
    Trouble::Failed(format!(
        "{}: {error}; make room, or delete this folder while kingbus is stopped",
        index.folder().display()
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

#[cfg(test)]
mod tests;
