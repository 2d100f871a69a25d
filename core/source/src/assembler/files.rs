//! The files of the source: which of them the store has, and what their heads say of the history before.

use kingbus_base::planted::{Bug, planted};
use kingbus_binlog::event::{
    Checksum, FileMark, Header, Rotate, kind, parse_previous_gtids, rotate_to,
};
use kingbus_binlog::gtid::GtidSet;

use super::super::history::Finding;
use super::super::stored::{StoredFile, number, raise_behind, raised};
use super::super::{Failure, purged_text};
use super::Assembler;

/// Position of the first event in a binlog file.
pub(super) const FIRST_POSITION: u64 = 4;

/// What becomes of FORMAT_DESCRIPTION and PREVIOUS_GTIDS at the head of the file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum FileHeader {
    /// The store has them.
    Stored,
    /// The store has this file, and a later one: nothing in it is new.
    Before,
    /// The format description is to be stored.
    Wanted,
    /// It is in the chunk being filled, which is not given out before the event that follows: a
    /// connection that breaks in between would leave the store without that one.
    Begun,
    /// Both are stored.
    Done,
}

/// Events at the head of a file.
#[derive(Debug, Default)]
pub(super) struct FileHead {
    pub(super) format: Vec<u8>,
    pub(super) previous: Vec<u8>,
}

impl Assembler {
    /// Goes on with the stored file, if this is the source's name for it, or with one behind it.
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

    /// Whether the source begins with a file before the last one of the store, which it did not end.
    pub(super) fn is_before(&self, file: &str, last: &StoredFile) -> bool {
        let name = raised(file, last.raise);
        let waits = self.last.is_some() || self.header == FileHeader::Before;
        waits && last.of_source && number(&name) < number(&last.name)
    }

    /// What comes is of a file that the store does not have, behind the last one that it has.
    pub(super) fn name_file(&mut self, file: &str) {
        let (ordinal, raise) = match &self.stored {
            Some(last) => {
                let raise = if last.of_source { last.raise } else { 0 };
                let raise = match planted(Bug::FileNumberNotRaised) {
                    true => raise,
                    false => raise_behind(&last.name, file, raise),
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
            mark: FileMark::default(),
            position: FIRST_POSITION,
            last: None,
        });
    }

    pub(super) fn raise(&self) -> u64 {
        self.stored.as_ref().map_or(0, |stored| stored.raise)
    }

    /// Chunks are of the file at hand from now on.
    pub(super) fn say_file(&mut self, checksum: Checksum) {
        let stored = self.stored.as_ref().expect("a ROTATE names the file");
        let has_checksums = checksum == Checksum::Crc32;
        self.chunks
            .file(&stored.name, stored.ordinal, has_checksums);
    }

    /// The file's first event goes into the store.
    pub(super) fn put_format(&mut self) {
        self.chunks.begin_event(FIRST_POSITION, None);
        self.chunks.begins_file(self.raise());
        self.chunks.append(&self.head.format);
        self.chunks.end_event(false);
    }

    /// The ROTATE at the end of a file, with the name that the next one has in the store.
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

    /// The head of the file is here: whether what the store has is the source's still, and whether nothing is
    /// missing in between.
    pub(super) fn judge_head(&mut self) -> Result<(), Failure> {
        let first = std::mem::take(&mut self.first);
        let known = self.stored.as_ref().map(|stored| stored.mark);
        let is_stored = self.header == FileHeader::Stored;
        let is_known = known == Some(self.head.mark()) || planted(Bug::FileHeadNotCompared);
        let goes_on = is_stored && is_known || self.header == FileHeader::Before;
        if let Some(last) = self.last.filter(|_| !goes_on) {
            let lost = GtidSet::of(last.gtid);
            return Err(self.lost("the store's last transaction is in another file", lost));
        }
        if goes_on && !self.history.has_doubts() {
            return Ok(());
        }
        let names = parse_previous_gtids(&self.head.previous, self.checksum()?)
            .map_err(|error| self.wrong(&format!("PREVIOUS_GTIDS: {error}")))?;
        // Within a connection a source loses nothing.
        if first && self.of_source && !goes_on {
            let lost = self.history.lost(&names);
            if !lost.is_empty() {
                return Err(self.lost("a file begins without transactions before it", lost));
            }
        }
        let missing = self.history.missing(&names);
        if !missing.is_empty() {
            return Err(purged_text(&missing).into());
        }
        if self.history.has_doubts() {
            let gtids = self.history.never_sent();
            let text = format!("the source has GTIDs that never were in its binlog: {gtids}");
            return Err(Failure {
                finding: Some(Finding::NeverSent(gtids)),
                ..text.into()
            });
        }
        if is_stored && !goes_on {
            self.replace_file()?;
        }
        Ok(())
    }

    /// The source has another file of this name, and has lost nothing: it was reset before its first
    /// transaction, or lost a file without any.
    pub(super) fn replace_file(&mut self) -> Result<(), Failure> {
        let file = self.file.clone().expect("a ROTATE names the file");
        self.name_file(&file);
        self.say_file(self.checksum()?);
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
    /// Takes bytes of an event, if it is one of these.
    pub(super) fn add(&mut self, head: &Header, bytes: &[u8]) {
        if head.kind == kind::PREVIOUS_GTIDS {
            self.previous.extend_from_slice(bytes);
        }
    }

    pub(super) fn mark(&self) -> FileMark {
        FileMark::of_format(&self.format).and_previous(&self.previous)
    }
}
