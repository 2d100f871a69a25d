//! Rebuilds chunks from an archived file at the boundaries recorded in the index, to repair entries
//! that no node can read.

use std::collections::VecDeque;

use bytes::Bytes;
use kingbus_base::checksum::crc32c;
use kingbus_binlog::gtid::GtidSet;
use kingbus_log::RepairCopy;
use kingbus_log::chunk::{self, ChunkBuilder, Part};
use kingbus_log::state::index::{BinlogFile, ChunkRow, Row};

use super::{Splitter, Transaction};
use crate::error::FileError;

/// Reads one file and rebuilds its chunks in ascending order.
#[derive(Debug)]
pub struct ChunkRebuilder {
    splitter: Splitter,
    /// Data before this position is dropped.
    from: u64,
    /// Buffered events or fragments with their positions: at most those of one chunk plus one call
    /// of `take`.
    kept: VecDeque<(u64, Vec<u8>, Option<Transaction>)>,
}

impl Default for ChunkRebuilder {
    fn default() -> ChunkRebuilder {
        ChunkRebuilder {
            splitter: Splitter::verifying(),
            from: 0,
            kept: VecDeque::new(),
        }
    }
}

impl ChunkRebuilder {
    /// Advances to a chunk. Returns false if the reader is already past it.
    pub fn seek(&mut self, chunk: &ChunkRow) -> bool {
        self.from = self.from.max(chunk.start_position);
        let passed = self
            .kept
            .partition_point(|(at, bytes, _)| at + bytes.len() as u64 <= self.from);
        self.kept.drain(..passed);
        self.from == chunk.start_position
    }

    /// Whether the file has been read up to the end of the chunk.
    pub fn has(&self, chunk: &ChunkRow) -> bool {
        self.kept
            .back()
            .is_some_and(|(at, bytes, _)| at + bytes.len() as u64 >= chunk.end_position)
    }

    /// Consumes the next bytes of the file. Fails if it is malformed.
    pub fn take(&mut self, bytes: &[u8]) -> Result<(), Box<FileError>> {
        self.splitter.take(bytes, |piece| {
            let at = piece.position + piece.offset as u64;
            if at + piece.bytes.len() as u64 > self.from {
                self.kept
                    .push_back((at, piece.bytes.to_vec(), piece.transaction.copied()));
            }
            Ok(())
        })
    }

    /// Rebuilds the body of the entry passed to `seek`. Returns None if the file does not match the
    /// row.
    pub fn repair_copy(&self, file: &BinlogFile, row: &Row) -> Option<RepairCopy> {
        let chunk = row.chunk()?;
        let (start, end) = (chunk.start_position, chunk.end_position);
        let mut builder =
            ChunkBuilder::new(chunk.epoch, &file.name, file.ordinal, start, file.checksum);
        if chunk.begins_file {
            builder.begins_file(file.raise);
        }
        let (mut table, mut gtids) = (Vec::<chunk::Transaction>::new(), GtidSet::new());
        let mut left = chunk.events_to - chunk.events_from;
        for (at, bytes, transaction) in self.kept.iter().take_while(|(at, ..)| *at < end) {
            let bytes = bytes
                .get(start.saturating_sub(*at) as usize..bytes.len().min((end - at) as usize))?;
            let (offset, len) = (builder.events_len() as u32, bytes.len() as u32);
            left = left.checked_sub(len)?;
            builder.push(bytes);
            match *transaction {
                Some(Transaction {
                    gtid, committed_us, ..
                }) if gtids.add(gtid) => {
                    // Before MySQL 8.0, chunks have no commit timestamps.
                    let commit_timestamp = if chunk.commits.1 == 0 {
                        0
                    } else {
                        committed_us
                    };
                    table.push(chunk::Transaction {
                        gtid,
                        offset,
                        len,
                        commit_timestamp,
                    });
                }
                Some(_) => table.last_mut()?.len += len,
                None => {}
            }
        }
        let times = table.iter().map(|one| one.commit_timestamp);
        let commits = (times.clone().min().unwrap_or(0), times.max().unwrap_or(0));
        let is_cut_alike = left == 0 && (chunk.part == Part::Whole || table.len() == 1);
        if !is_cut_alike || gtids != chunk.gtids || commits != chunk.commits {
            return None;
        }
        table.into_iter().for_each(|one| builder.transaction(one));
        let body = Bytes::copy_from_slice(&builder.finish(chunk.part, end));
        Some(RepairCopy {
            index: row.index,
            term: row.term,
            crc: crc32c(&body),
            body,
        })
    }
}
