//! Imports binlog files instead of replicating from a source, converting their bytes into chunks
//! for the Raft log.

use bytes::Bytes;
use kingbus_base::types::Epoch;
use kingbus_binlog::event::{
    HEADER_LEN, Header, MAGIC, flags, kind, make_rotate, parse_previous_gtids,
};
use kingbus_binlog::gtid::{GtidSet, Uuid};
use kingbus_source::{Assembler, History, StoredFile};

use super::{Piece, Splitter};
use crate::error::{EventFault, FileError};

/// Answers a dump request as a source with these files would.
#[derive(Debug)]
pub struct Import {
    assembler: Assembler,
    splitter: Splitter,
    /// The GTIDs stored before the import; they are skipped.
    had: GtidSet,
    /// The GTIDs read so far.
    came: GtidSet,
    may_have_holes: bool,
    is_in_use: bool,
}

impl Import {
    /// Starts an import into a store that has the transactions `had` and ends in the file `stored`.
    pub fn new(epoch: Epoch, had: GtidSet, stored: Option<StoredFile>) -> Import {
        let history = History::new(Uuid::default(), had.clone(), GtidSet::new(), None);
        Import {
            assembler: Assembler::new(epoch, stored, history),
            splitter: Splitter::default(),
            had,
            came: GtidSet::new(),
            may_have_holes: false,
            is_in_use: false,
        }
    }

    /// Starts the next file. Holes are allowed only if a manifest declares them.
    pub fn begin(&mut self, name: &str, may_have_holes: bool) -> Result<(), Box<FileError>> {
        (self.splitter, self.may_have_holes, self.is_in_use) =
            (Splitter::verifying(), may_have_holes, false);
        let rotate = make_rotate(0, name, MAGIC.len() as u64, true);
        self.assembler
            .event(&rotate)
            .map_err(|failure| Box::new(FileError::Refused(failure)))
    }

    /// Consumes the next bytes of the file. The error describes the problem and its position.
    pub fn take(&mut self, bytes: &[u8]) -> Result<(), Box<FileError>> {
        let mut splitter = std::mem::take(&mut self.splitter);
        let taken = splitter.take(bytes, |piece| self.piece(piece));
        self.splitter = splitter;
        taken
    }

    /// Ends the file. The last one may end inside a transaction if its server was still writing it.
    pub fn end(&self, is_last: bool) -> Result<(), Box<FileError>> {
        match is_last && self.is_in_use {
            true => Ok(()),
            false => self.splitter.finish(),
        }
    }

    /// Whether more input is accepted. If not, more chunks must be committed first.
    pub fn wants_input(&self) -> bool {
        self.assembler.wants_input()
    }

    /// Returns the next chunk with its sequence number.
    pub fn poll(&mut self) -> Option<(u64, Bytes)> {
        self.assembler.poll()
    }

    /// Records that all chunks up to and including `seq` are committed.
    pub fn committed(&mut self, seq: u64) {
        self.assembler.committed(seq);
    }

    fn piece(&mut self, piece: &Piece<'_>) -> Result<(), Box<FileError>> {
        self.check(piece)?;
        let taken = match piece.head.kind {
            _ if piece
                .transaction
                .is_some_and(|open| self.had.contains(&open.gtid)) =>
            {
                Ok(())
            }
            kind::FORMAT_DESCRIPTION => {
                self.is_in_use = piece.head.flags & flags::IN_USE != 0;
                let head = Header {
                    flags: piece.head.flags & !flags::IN_USE,
                    ..piece.head
                };
                self.assembler
                    .event(&[&head.encode(), &piece.bytes[HEADER_LEN..]].concat())
            }
            _ if piece.offset > 0 => self.assembler.feed_more(piece.bytes),
            _ if piece.bytes.len() < piece.head.len as usize => {
                self.assembler.begin_long(piece.bytes)
            }
            _ => self.assembler.event(piece.bytes),
        };
        taken.map_err(|failure| Box::new(FileError::Refused(failure)))
    }

    /// Checks that the event continues the preceding history.
    fn check(&mut self, piece: &Piece<'_>) -> Result<(), Box<FileError>> {
        let position = piece.position;
        if piece.follows_hole && !self.may_have_holes {
            return Err(Box::new(FileError::Hole { position }));
        }
        if let Some(new) = piece.begins().filter(|new| !self.came.add(new.gtid)) {
            let gtid = new.gtid;
            return Err(Box::new(FileError::MixedServers { position, gtid }));
        }
        if kind::is_previous_gtids(piece.head.kind) {
            let previous = parse_previous_gtids(piece.bytes, piece.checksum);
            let previous = previous.map_err(|error| EventFault::Malformed(error).at(position))?;
            let mut known = self.had.clone();
            known.union(&self.came);
            let missing = known.through(&previous).minus(&known);
            if !missing.is_empty() {
                return Err(Box::new(FileError::MissingFile { missing }));
            }
        }
        Ok(())
    }
}
