//! Matches the source's binlog files to the stored ones, and validates their header events against
//! the stored history.

use kingbus_base::injected::{Bug, injected};
use kingbus_binlog::event::{
    Checksum, FileFingerprint, Header, Rotate, crc, kind, mariadb, parse_previous_gtids, rotate_to,
};
use kingbus_binlog::gtid::GtidSet;

use super::super::previous_gtids::HistoryMismatch;
use super::super::stored_binlog::{StoredFile, number, raise_after, raised};
use super::super::{Failure, purged_text};
use super::Assembler;

/// Position of the first event in a binlog file.
pub(super) const FIRST_POSITION: u64 = 4;

/// The length of that event of MariaDB, with a checksum.
const START_ENCRYPTION_BYTES: usize = 40;

/// The status of the current file's FORMAT_DESCRIPTION and PREVIOUS_GTIDS.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum FileHeader {
    /// They were stored before this connection.
    Stored,
    /// This file and a later one are already stored, so nothing in it is new.
    Before,
    /// The format description is to be stored.
    Wanted,
    /// The format description is in the current chunk, which is held back until the next event.
    /// Otherwise a lost connection could leave the stored file without PREVIOUS_GTIDS.
    Begun,
    /// Both have been added.
    Done,
}

/// The header events of a file.
#[derive(Debug, Default)]
pub(super) struct FileHead {
    pub(super) format: Vec<u8>,
    pub(super) previous: Vec<u8>,
}

impl Assembler {
    /// Returns the file whose header the source has skipped. Since 11.4, MariaDB seeks with a GTID index.
    pub fn missing_header(&self) -> Option<&str> {
        self.file.as_deref().filter(|_| self.lacks_header)
    }

    /// Whether a second connection has to read a skipped header, although a full source would refuse it.
    /// A stored file is identified just as well by the last transaction, which the source resends.
    pub(super) fn needs_skipped_header(&self) -> bool {
        let is_stored = match self.header {
            FileHeader::Stored => true,
            // Otherwise `replace_file` may have ended the previous connection for want of it.
            FileHeader::Before => self.newest_existing.is_none(),
            FileHeader::Wanted | FileHeader::Begun | FileHeader::Done => false,
        };
        let compares_last = self.last.is_some_and(|last| last.tail.is_some());
        !is_stored || !compares_last || self.history.has_unverified_gtids()
    }

    /// Processes the first two events of the file, which another connection has read.
    pub fn supply_header(&mut self, [format, gtids]: &[Vec<u8>; 2]) -> Result<(), Failure> {
        let origin =
            |event| Header::parse(event).map(|head| (head.kind, head.timestamp, head.server_id));
        let has_gtids = Header::parse(gtids).is_some_and(|head| head.kind == kind::GTID_LIST);
        if origin(format) != origin(&self.head.format) || !has_gtids {
            return Err(self.wrong("a second connection found a different file header"));
        }
        self.lacks_header = false;
        let start = std::mem::replace(&mut self.position, FIRST_POSITION);
        self.event(format)?;
        self.event(gtids)?;
        self.position = self.position.max(start);
        Ok(())
    }

    /// With `encrypt_binlog`, START_ENCRYPTION precedes GTID_LIST. A stored header has only two events, so
    /// GTID_LIST is padded to take its place, and all later events keep their positions.
    pub(super) fn gtid_list(&mut self, head: &Header, event: &[u8]) -> Result<(), Failure> {
        let header_len = FIRST_POSITION as usize + self.head.format.len() + event.len();
        let gap = (head.next_position as usize).saturating_sub(header_len);
        if !(1..=START_ENCRYPTION_BYTES).contains(&gap) {
            return self.of_file(head, event);
        }
        let checksum = self.checksum()?;
        if checksum == Checksum::Crc32 && !crc::matches(event) {
            return Err(self.corrupt(head, self.position));
        }
        let padded = mariadb::pad_gtid_list(*head, event, checksum, gap);
        self.of_file(&Header::parse(&padded).expect("it has a header"), &padded)
    }

    /// Continues the stored file if `file` is the source's name for it, or starts a new one after
    /// it.
    pub(super) fn begin_file(&mut self, file: &str) -> FileHeader {
        match &self.stored {
            Some(last) if self.is_before(file, last) => return FileHeader::Before,
            Some(last) if last.of_source && raised(file, last.raise) == last.name => {
                return FileHeader::Stored;
            }
            Some(_) | None => {}
        }
        self.name_file(file);
        FileHeader::Wanted
    }

    /// Whether the source starts with a file that precedes the last stored one and has not ended
    /// yet.
    pub(super) fn is_before(&self, file: &str, last: &StoredFile) -> bool {
        let name = raised(file, last.raise);
        let waits = self.last.is_some() || self.header == FileHeader::Before;
        waits && last.of_source && number(&name) < number(&last.name)
    }

    /// Whether the current file is stored with nothing but its header and a final event at `start`.
    pub(super) fn ended_empty_at(&self, start: u64) -> bool {
        let (FileHeader::Stored, Some(stored), Some(checksum)) =
            (self.header, &self.stored, self.checksum)
        else {
            return false;
        };
        let head_len = self.head.format.len() + self.head.previous.len();
        start == FIRST_POSITION + head_len as u64 && stored.may_end_at(start, checksum)
    }

    /// Registers a new file after the last stored one.
    pub(super) fn name_file(&mut self, file: &str) {
        let (ordinal, raise) = match &self.stored {
            Some(last) => {
                let raise = if last.of_source { last.raise } else { 0 };
                let raise = match injected(Bug::FileNumberNotRaised) {
                    true => raise,
                    false => raise_after(&last.name, file, raise),
                };
                (last.ordinal + 1, raise)
            }
            None => (1, 0),
        };
        self.stored = Some(StoredFile {
            name: raised(file, raise),
            ordinal,
            raise,
            of_source: true,
            mark: FileFingerprint::default(),
            position: FIRST_POSITION,
            last: None,
            has_unverified_last: false,
            newest_existing: None,
        });
    }

    pub(super) fn raise(&self) -> u64 {
        self.stored.as_ref().map_or(0, |stored| stored.raise)
    }

    /// Assigns the following chunks to the current file.
    pub(super) fn announce_file(&mut self, checksum: Checksum) {
        let stored = self.stored.as_ref().expect("a ROTATE names the file");
        let has_checksums = checksum == Checksum::Crc32;
        self.chunks
            .file(&stored.name, stored.ordinal, has_checksums);
    }

    /// Stores the file's format description.
    pub(super) fn put_format(&mut self) {
        self.chunks.begin_event(FIRST_POSITION, None);
        self.chunks.begins_file(self.raise());
        self.chunks.append(&self.head.format);
        self.chunks.end_event(false);
    }

    /// Rewrites the ROTATE at the end of a file with the stored name of the next file.
    pub(super) fn raised_rotate(
        &self,
        event: &[u8],
        checksum: Checksum,
    ) -> Result<Vec<u8>, Failure> {
        let rotate = Rotate::parse(event, checksum)
            .map_err(|error| self.wrong(&format!("malformed ROTATE: {error}")))?;
        Ok(rotate_to(
            event,
            &raised(&rotate.file, self.raise()),
            checksum,
        ))
    }

    /// Validates a complete file header: the stored history must still be the source's, with
    /// nothing missing in between.
    pub(super) fn validate_head(&mut self) -> Result<(), Failure> {
        let first = std::mem::take(&mut self.first);
        let known = self.stored.as_ref().map(|stored| stored.mark);
        let is_stored = self.header == FileHeader::Stored;
        let is_known = known == Some(self.head.mark());
        let goes_on = is_stored && is_known || self.header == FileHeader::Before;
        if let Some(last) = self.last.filter(|_| !goes_on) {
            let lost = GtidSet::of(last.gtid);
            return Err(self.lost("the last stored transaction is in a different file", lost));
        }
        let is_verified = goes_on && !self.history.has_unverified_gtids();
        if is_verified && !self.history.has_unlogged_gtids() {
            return Ok(());
        }
        let names = parse_previous_gtids(&self.head.previous, self.checksum()?)
            .map_err(|error| self.wrong(&format!("PREVIOUS_GTIDS: {error}")))?;
        self.history.note_header(&names);
        if is_verified {
            return Ok(());
        }
        if self.of_source && !goes_on {
            let lost = self.history.lost(&names);
            if first && !lost.is_empty() {
                return Err(self.lost(
                    "the file's Previous_gtids is missing stored transactions",
                    lost,
                ));
            }
            if first && self.has_unverified_last || !lost.is_empty() {
                self.require_link(self.place().0)?;
            }
        }
        let missing = self.history.missing(&names);
        if !missing.is_empty() {
            return Err(purged_text(&missing).into());
        }
        if self.history.has_unverified_gtids() {
            let gtids = self.history.never_sent();
            let text =
                format!("the source has executed GTIDs that were never in its binlog: {gtids}");
            return Err(Failure {
                mismatch: Some(HistoryMismatch::NeverSent(gtids)),
                ..text.into()
            });
        }
        if is_stored && !goes_on {
            self.replace_file()?;
        }
        Ok(())
    }

    /// Handles a source that has a different file with this name, but lost no transactions: it was
    /// reset before its first transaction, or lost an empty file.
    pub(super) fn replace_file(&mut self) -> Result<(), Failure> {
        let file = self.file.clone().expect("a ROTATE names the file");
        if self.head.previous.is_empty() {
            self.require_link(&file)?;
        }
        self.name_file(&file);
        self.announce_file(self.checksum()?);
        self.put_format();
        let behind = FIRST_POSITION + self.head.format.len() as u64;
        self.chunks.begin_event(behind, None);
        self.chunks.append(&self.head.previous);
        self.chunks.end_event(false);
        self.header = FileHeader::Done;
        Ok(())
    }
}

impl FileHead {
    /// Appends the bytes if the event is PREVIOUS_GTIDS.
    pub(super) fn add(&mut self, head: &Header, bytes: &[u8]) {
        if kind::is_previous_gtids(head.kind) {
            self.previous.extend_from_slice(bytes);
        }
    }

    pub(super) fn mark(&self) -> FileFingerprint {
        FileFingerprint::of_format(&self.format).and_previous(&self.previous)
    }
}
