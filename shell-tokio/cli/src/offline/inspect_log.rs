//! Verifies the whole log of a stopped node and compares the index with it.

use std::collections::VecDeque;

use anyhow::{Context as _, Result};
use kingbus_archive::RetainedStart;
use kingbus_base::types::Index as LogIndex;
use kingbus_binlog::event::{Checksum, parse_previous_gtids};
use kingbus_binlog::gtid::GtidSet;
use kingbus_log::state::index::{BinlogFile, IndexOp, Row};
use kingbus_platform::config::Config;
use kingbus_store::disk::files::{Files, read_at};
use kingbus_store::disk::index::{Index, IndexError};
use kingbus_store::disk::open::read_log;
use kingbus_store::disk::{index_directory, log_directory};

use crate::client::node_args::StreamArg;
use crate::terminal::progress::Progress;

/// Rows read from the index at once.
const ROWS_MAX: usize = 4096;

/// Returns the problems found and, if the log is readable, where the binlog starts.
pub(crate) fn inspect(
    config: &Config,
    stream: &StreamArg,
    bytes_s_max: Option<u64>,
) -> Result<(Vec<String>, Option<RetainedStart>)> {
    let data = stream.directory(&config.data)?;
    let (log, index) = (log_directory(&data), index_directory(&data));
    let name = || log.display().to_string();
    log.metadata().with_context(name)?;
    let node = stream.open(config)?;
    let cluster = node.identity.server_uuid;
    let files = Files::open(&log).with_context(name)?;
    let segments = files.list().with_context(name)?;
    let mut progress = Progress::new(segments.values().sum(), bytes_s_max);
    // A missing index is not corruption.
    let mut compared = index
        .exists()
        .then(|| Index::open(&index).and_then(Comparison::new))
        .transpose();
    let (mut wrong, mut executed) = (Vec::new(), None);
    let read = read_log(&files, &segments, cluster, (None, &[]), &mut |ops| {
        for op in ops {
            if let Ok(Some(comparison)) = &mut compared
                && let Err(error) = comparison.take(&op)
            {
                compared = Err(error);
            }
            match op {
                IndexOp::Row(row) => progress.add("Raft log", row.span.len as usize),
                IndexOp::Checkpoint(state) => executed = Some(state.applied.executed),
                IndexOp::File(file) => {
                    wrong.extend(executed.as_ref().and_then(|had| gap(&files, &file, had)))
                }
                IndexOp::Forget(_) => {}
            }
        }
    });
    let last = compared
        .as_ref()
        .ok()
        .and_then(|known| known.as_ref()?.last.as_ref());
    let applied = match read.and_then(|recovery| recovery.finish(last)) {
        Ok(recovered) => recovered.applied,
        Err(corruption) => {
            wrong.push(format!(
                "{}: {corruption}",
                files.path(corruption.segment).display()
            ));
            return Ok((wrong, None));
        }
    };
    progress.say(&format!(
        "{}: OK up to entry {}",
        log.display(),
        applied.index
    ))?;
    let differs = match compared {
        Err(error) => Some(error.to_string()),
        Ok(known) => {
            let entry = known
                .and_then(|known| known.differs)
                .filter(|entry| *entry >= applied.first());
            entry.map(|entry| format!("the index differs from the Raft log at entry {entry}"))
        }
    };
    let advice = "Delete this directory; the index is rebuilt at the next start";
    wrong.extend(differs.map(|text| format!("{}: {text}. {advice}", index.display())));
    Ok((
        wrong,
        Some(RetainedStart {
            scn: applied.first_scn(),
            purged: applied.purged,
            file: applied.first_file,
        }),
    ))
}

/// Reports the GTIDs that a file's header lists as previous but the store did not have by then.
fn gap(files: &Files, file: &BinlogFile, had: &GtidSet) -> Option<String> {
    let body = read_at(
        &*files.get(file.span.segment).ok()?,
        file.span.offset,
        file.span.len as usize,
    )
    .ok()?;
    let checksum = if file.checksum {
        Checksum::Crc32
    } else {
        Checksum::None
    };
    let previous = parse_previous_gtids(file.header_in(&body).1, checksum).ok()?;
    let missing = had.through(&previous).minus(had);
    (!missing.is_empty()).then(|| {
        format!(
            "{}: these transactions are missing before it: {missing}",
            file.name
        )
    })
}

/// Compares the existing index with the one that the log would produce.
struct Comparison {
    index: Index,
    /// The index's last row. The index may end before the log does.
    last: Option<Row>,
    rows: VecDeque<Row>,
    /// The last entry that differs. Purged entries may be missing from the index.
    differs: Option<LogIndex>,
}

impl Comparison {
    fn new(index: Index) -> Result<Comparison, IndexError> {
        Ok(Comparison {
            last: index.last_row()?,
            index,
            rows: VecDeque::new(),
            differs: None,
        })
    }

    fn take(&mut self, op: &IndexOp) -> Result<(), IndexError> {
        let end = self
            .last
            .as_ref()
            .map_or(LogIndex(0), |last| last.index.next());
        let (entry, is_same) = match op {
            IndexOp::Row(row) => {
                if self.rows.is_empty() {
                    self.rows = self.index.rows(row.index, end, ROWS_MAX)?.into();
                }
                (
                    row.index,
                    self.rows
                        .pop_front_if(|known| known.index <= row.index)
                        .as_ref()
                        == Some(row),
                )
            }
            IndexOp::File(file) => (
                file.first,
                self.index.file(file.first)?.as_ref() == Some(file),
            ),
            IndexOp::Checkpoint(state) => {
                let (entry, executed) = (state.applied.index, &state.applied.executed);
                let known = self
                    .index
                    .checkpoint(entry)?
                    .filter(|known| known.applied.index == entry);
                (
                    entry,
                    known.is_none_or(|known| known.applied.executed == *executed),
                )
            }
            IndexOp::Forget(_) => return Ok(()),
        };
        if !is_same && entry < end {
            self.differs = Some(entry);
        }
        Ok(())
    }
}
