//! Assembles events into chunks, validating each event and tracking files, positions and
//! transactions.

mod continuity;
mod files;

use bytes::Bytes;
use bytes::buf::Limit;
use kingbus_base::buffers::Buffers;
use kingbus_base::buffers::CHUNK_BYTES_MAX;
use kingbus_base::types::Epoch;
use kingbus_binlog::Flavor;
use kingbus_binlog::event::boundary::{Boundary, Step};
use kingbus_binlog::event::crc::{self, Crc};
use kingbus_binlog::event::{
    Checksum, FormatDescription, Header, Heartbeat, Rotate, checksum_ok, flags, kind, with_checksum,
};
use kingbus_binlog::gtid::GtidSet;
use kingbus_log::state::meta::LastTransaction;

use self::continuity::Resent;
use self::files::{FIRST_POSITION, FileHead, FileHeader};
use super::chunks::Chunks;
use super::previous_gtids::{History, HistoryMismatch};
use super::stored_binlog::{StoredFile, number};
use super::{Failure, lost_text};

/// Events up to this length must be passed whole.
pub const WHOLE_EVENT_BYTES_MAX: usize = 128 * 1024;
/// Minimum size of the first piece of a longer event, including its header.
pub const PREFIX_BYTES: usize = 66 * 1024;

/// Assembles the events of one connection into chunks. It accepts no more events after an error.
#[derive(Debug)]
pub struct Assembler {
    /// The current file, under the source's name.
    file: Option<String>,
    /// The last stored file, including pending chunks.
    stored: Option<StoredFile>,
    /// The file position after the last event.
    position: u64,
    /// Known once the file's format description has been read.
    checksum: Option<Checksum>,
    header: FileHeader,
    /// The file's FORMAT_DESCRIPTION and PREVIOUS_GTIDS, as far as they have been read.
    head: FileHead,
    history: History,
    /// True until the first file header of this connection has been read.
    first: bool,
    /// Whether the last stored file came from this source.
    of_source: bool,
    /// The last stored transaction, which the source must resend first.
    last: Option<LastTransaction>,
    resent: Option<Resent>,
    /// See [`StoredFile::has_unverified_last`].
    has_unverified_last: bool,
    /// See [`StoredFile::newest_existing`]. Cleared when the stream has passed that file.
    newest_existing: Option<u64>,
    /// Whether the current file has ended with a ROTATE or STOP event.
    has_ended: bool,
    /// See [`Assembler::missing_header`].
    lacks_header: bool,
    boundary: Boundary,
    long: Option<Long>,
    chunks: Chunks,
}

/// A partly received event.
#[derive(Debug)]
struct Long {
    head: Header,
    start: u64,
    left: usize,
    crc: Option<Crc>,
    step: Step,
    stored: bool,
}

impl Assembler {
    /// Creates an assembler for one connection. `stored` is the last stored binlog file.
    pub fn new(epoch: Epoch, stored: Option<StoredFile>, history: History) -> Assembler {
        Assembler {
            file: None,
            of_source: stored.as_ref().is_some_and(|last| last.of_source),
            last: stored.as_ref().and_then(|stored| stored.last),
            resent: None,
            has_unverified_last: stored.as_ref().is_some_and(|one| one.has_unverified_last),
            newest_existing: stored.as_ref().and_then(|stored| stored.newest_existing),
            has_ended: false,
            lacks_header: false,
            stored,
            position: 0,
            checksum: None,
            header: FileHeader::Stored,
            head: FileHead::default(),
            history,
            first: true,
            boundary: Boundary::new(),
            long: None,
            chunks: Chunks::new(epoch),
        }
    }

    /// Whether more events are accepted. If not, chunks must be committed or a header supplied first.
    pub fn wants_input(&self) -> bool {
        self.chunks.wants_input() && !self.lacks_header
    }

    pub(crate) fn share_memory(&mut self, buffers: &Buffers, uncommitted_max: usize) {
        self.chunks.share_memory(buffers, uncommitted_max);
    }

    /// Returns the file and position after the last event.
    pub fn place(&self) -> (&str, u64) {
        (self.file.as_deref().unwrap_or(""), self.position)
    }

    /// Whether a transaction is open after the last event.
    pub fn in_transaction(&self) -> bool {
        self.chunks.in_transaction()
    }

    /// Returns the sequence number of the chunk that holds, or will hold, the last event. No
    /// transaction may be open.
    pub fn last_seq(&self) -> u64 {
        self.chunks.last_seq()
    }

    /// Whether every event so far is in a committed chunk.
    pub fn settled(&self) -> bool {
        self.chunks.settled()
    }

    /// Returns the next chunk with its sequence number. Call it until None after new events and
    /// after `committed`.
    pub fn poll(&mut self) -> Option<(u64, Bytes)> {
        let hold_back = self.header == FileHeader::Begun;
        self.chunks.poll(hold_back)
    }

    /// Records that all chunks up to and including `seq` are committed.
    pub fn committed(&mut self, seq: u64) {
        self.chunks.committed(seq);
    }

    /// Processes a complete event of any length.
    pub fn event(&mut self, event: &[u8]) -> Result<(), Failure> {
        assert!(self.long.is_none(), "the event before is whole");
        let Some(head) = Header::parse(event).filter(|head| head.len as usize == event.len())
        else {
            return Err(self.wrong("the event length does not match its header"));
        };
        if event.len() > WHOLE_EVENT_BYTES_MAX {
            return self.start_long(&head, event);
        }
        match head.kind {
            kind::ROTATE if head.flags & flags::ARTIFICIAL != 0 => self.rotate(event),
            kind::HEARTBEAT | kind::HEARTBEAT_V2 => self.heartbeat(&head, event),
            kind::FORMAT_DESCRIPTION => self.format_description(&head, event),
            kind::GTID_LIST if head.flags & flags::ARTIFICIAL != 0 => {
                self.position = at_or_after(self.position, head.next_position);
                Ok(())
            }
            kind::START_ENCRYPTION => Ok(()),
            kind::GTID_LIST => self.gtid_list(&head, event),
            _ => self.of_file(&head, event),
        }
    }

    /// Starts an event longer than [`WHOLE_EVENT_BYTES_MAX`] with its first bytes, at least
    /// [`PREFIX_BYTES`].
    pub fn begin_long(&mut self, prefix: &[u8]) -> Result<(), Failure> {
        assert!(self.long.is_none(), "the event before is whole");
        let head = Header::parse(prefix).expect("the caller has seen the header");
        assert!(head.len as usize > WHOLE_EVENT_BYTES_MAX && prefix.len() >= PREFIX_BYTES);
        self.start_long(&head, prefix)
    }

    /// Processes more bytes of the long event.
    pub fn feed_more(&mut self, bytes: &[u8]) -> Result<(), Failure> {
        let long = self.long.as_mut().expect("a long event was begun");
        long.pass(bytes, &mut self.head);
        if long.stored {
            self.chunks.append(bytes);
        } else if let Some(resent) = &mut self.resent {
            resent.feed(bytes);
        }
        self.after_piece()
    }

    /// Returns a buffer for up to `len` more bytes of the long event, to avoid a copy. Call
    /// [`arrived`](Self::arrived) afterwards. Returns None if the event is already stored.
    pub fn memory(&mut self, len: usize) -> Option<Limit<&mut Vec<u8>>> {
        let long = self.long.as_ref().expect("a long event was begun");
        long.stored.then(|| self.chunks.memory(len))
    }

    /// Processes the bytes written to that buffer, and returns their count.
    pub fn arrived(&mut self) -> Result<usize, Failure> {
        let long = self.long.as_mut().expect("a long event was begun");
        let bytes = self.chunks.arrived();
        let len = bytes.len();
        long.pass(bytes, &mut self.head);
        self.chunks.keep_arrived();
        self.after_piece()?;
        Ok(len)
    }

    fn after_piece(&mut self) -> Result<(), Failure> {
        match self.long.take_if(|long| long.left == 0) {
            Some(long) => self.end_long(long),
            None => Ok(()),
        }
    }

    /// Handles the artificial ROTATE that names the file of the following events.
    fn rotate(&mut self, event: &[u8]) -> Result<(), Failure> {
        let rotate = Rotate::parse(event, crc::of_artificial(event))
            .map_err(|error| self.wrong(&format!("malformed ROTATE: {error}")))?;
        if let Some(gtid) = self.boundary.open() {
            return Err(self.wrong(&format!(
                "the file ends in the middle of transaction {gtid}"
            )));
        }
        if !self.first {
            let left = self.file.as_deref().and_then(number).unwrap_or(0);
            self.newest_existing.take_if(|newest| *newest <= left);
            if !self.has_ended && self.header != FileHeader::Before {
                self.require_link(&rotate.file)?;
            }
        }
        // If the stream returns to this file, it must not overwrite it.
        if let Some(stored) = self
            .stored
            .as_mut()
            .filter(|_| self.header != FileHeader::Before)
        {
            stored.position = stored.position.max(self.position);
        }
        self.has_ended = false;
        self.header = self.begin_file(&rotate.file);
        self.file = Some(rotate.file);
        self.position = rotate.position;
        self.checksum = None;
        Ok(())
    }

    /// Updates the position from a heartbeat, which also stands in for skipped transactions.
    fn heartbeat(&mut self, head: &Header, event: &[u8]) -> Result<(), Failure> {
        let beat = Heartbeat::parse(event, crc::of_artificial(event))
            .map_err(|error| self.wrong(&format!("malformed heartbeat: {error}")))?;
        if self.boundary.open().is_none() && self.file.as_deref() == Some(&beat.file) {
            self.position = match head.kind {
                kind::HEARTBEAT if head.next_position != 0 => {
                    at_or_after(self.position, head.next_position)
                }
                _ => self.position.max(beat.position),
            };
        }
        Ok(())
    }

    fn format_description(&mut self, head: &Header, event: &[u8]) -> Result<(), Failure> {
        let format = FormatDescription::parse(event)
            .map_err(|error| self.wrong(&format!("format description: {error}")))?;
        self.head.format = event.to_vec();
        if !checksum_ok(event) {
            match format.checksum {
                Checksum::Crc32 => return Err(self.corrupt(head, self.position)),
                Checksum::None => self.head.format = with_checksum(event.to_vec()),
            }
        }
        self.head.previous.clear();
        if self.file.is_none() {
            return Err(self.wrong("missing ROTATE event before the file"));
        }
        let skips_header = self.first
            && self.position > FIRST_POSITION
            && Flavor::of(&format.server_version).is_mariadb();
        if skips_header && self.needs_skipped_header() {
            self.lacks_header = true;
            return Ok(());
        }
        self.step(head, event, Checksum::Crc32)?;
        self.checksum = Some(format.checksum);
        self.announce_file(format.checksum);
        if skips_header {
            self.first = false;
            return Ok(());
        }
        // An artificial one, sent when a dump starts mid-file, has end position 0.
        if self.header == FileHeader::Wanted && head.next_position != 0 {
            if self.position != FIRST_POSITION {
                return Err(self.wrong("a new file does not start at position 4"));
            }
            self.put_format();
            self.header = FileHeader::Begun;
            self.position += u64::from(head.len);
        } else {
            self.position = at_or_after(self.position, head.next_position);
        }
        Ok(())
    }

    /// Handles a complete event that belongs to the file.
    fn of_file(&mut self, head: &Header, event: &[u8]) -> Result<(), Failure> {
        let checksum = self.checksum()?;
        let start = self.locate(head)?;
        if checksum == Checksum::Crc32 && !crc::matches(event) {
            return Err(self.corrupt(head, start));
        }
        let step = self.step(head, event, checksum)?;
        let stored = !self.is_in_store(head, step, start)?;
        if stored {
            self.chunks.begin_event(start, begins(step));
            match head.kind {
                kind::ROTATE if self.raise() > 0 => {
                    let next = self.raised_rotate(event, checksum)?;
                    self.chunks.append(&next);
                }
                _ => self.chunks.append(event),
            }
            self.chunks.end_event(step == Step::End);
        } else if let Some(resent) = &mut self.resent {
            resent.feed(event);
            self.compare_last(step)?;
        }
        self.has_ended = matches!(head.kind, kind::ROTATE | kind::STOP);
        self.head.add(head, event);
        self.behind(head, start)
    }

    /// Whether this event is already stored. A partly stored file continues after the stored part.
    fn is_in_store(&mut self, head: &Header, step: Step, start: u64) -> Result<bool, Failure> {
        if self.is_last(step)? {
            return Ok(true);
        }
        if self.header == FileHeader::Before && step == Step::Control {
            return Ok(true);
        }
        if self.header == FileHeader::Before || step != Step::Control && self.ended_empty_at(start)
        {
            // The source only lost files without transactions, and has reused their names.
            self.replace_file()?;
        }
        match &self.stored {
            Some(stored) if self.header == FileHeader::Stored => stored
                .has(head, step, start, self.checksum()?)
                .map_err(|error| self.lost(&error.to_string(), GtidSet::new())),
            Some(_) | None => Ok(false),
        }
    }

    fn start_long(&mut self, head: &Header, prefix: &[u8]) -> Result<(), Failure> {
        let checksum = self.checksum()?;
        let start = self.locate(head)?;
        let step = self.step(head, prefix, checksum)?;
        let stored = !self.is_in_store(head, step, start)?;
        let len = head.len as usize;
        // A file's header events must fit in one chunk.
        let before = match self.header {
            FileHeader::Begun => start as usize,
            FileHeader::Stored | FileHeader::Before | FileHeader::Wanted | FileHeader::Done => 0,
        };
        let made_up = matches!(
            head.kind,
            kind::FORMAT_DESCRIPTION | kind::HEARTBEAT | kind::HEARTBEAT_V2
        ) || head.flags & flags::ARTIFICIAL != 0;
        let kept = stored || kind::is_previous_gtids(head.kind);
        if made_up || (kept && step == Step::Control && before + len > CHUNK_BYTES_MAX) {
            let what = format!("an event of type {} is too large ({len} bytes)", head.kind);
            return Err(self.wrong(&what));
        }
        let crc = (checksum == Checksum::Crc32).then(|| Crc::new(len));
        if stored {
            self.chunks.begin_event(start, begins(step));
        }
        self.long = Some(Long {
            head: *head,
            start,
            left: len,
            crc,
            step,
            stored,
        });
        self.feed_more(prefix)
    }

    fn end_long(&mut self, long: Long) -> Result<(), Failure> {
        if long.crc.is_some_and(|crc| !crc.finish()) {
            return Err(self.corrupt(&long.head, long.start));
        }
        if long.stored {
            self.chunks.end_event(long.step == Step::End);
        }
        self.compare_last(long.step)?;
        self.behind(&long.head, long.start)
    }

    /// Finishes an event and advances the position.
    fn behind(&mut self, head: &Header, start: u64) -> Result<(), Failure> {
        if kind::is_previous_gtids(head.kind) {
            self.validate_head()?;
        }
        self.position = start + u64::from(head.len);
        if self.header == FileHeader::Begun {
            self.header = FileHeader::Done;
        }
        Ok(())
    }

    fn checksum(&self) -> Result<Checksum, Failure> {
        self.checksum
            .ok_or_else(|| self.wrong("missing format description event"))
    }

    fn step(&mut self, head: &Header, event: &[u8], checksum: Checksum) -> Result<Step, Failure> {
        let step = self
            .boundary
            .event(head, event, checksum)
            .map_err(|error| self.wrong(&error.to_string()))?;
        if kind::is_previous_gtids(head.kind) && !self.head.previous.is_empty() {
            return Err(self.wrong("the file has a second PREVIOUS_GTIDS event"));
        }
        if let Step::Begin { gtid, .. } = step {
            self.history
                .goes_on(gtid)
                .map_err(|error| self.wrong(&error.to_string()))?;
        }
        Ok(step)
    }

    /// Returns the event's start position. The header has the end position modulo 2^32. It skips
    /// ahead where transactions were omitted, which must not happen inside a transaction.
    fn locate(&self, head: &Header) -> Result<u64, Failure> {
        let counted = self.position + u64::from(head.len);
        let end = at_or_after(counted, head.next_position);
        if end != counted && self.boundary.open().is_some() {
            return Err(self.wrong(&format!(
                "bytes are missing within a transaction: an event of type {} should end at {counted} but \
                 ends at {} (modulo 2^32)",
                head.kind, head.next_position
            )));
        }
        Ok(end - u64::from(head.len))
    }

    fn corrupt(&self, head: &Header, start: u64) -> Failure {
        let file = self.place().0;
        let text = format!(
            "event checksum mismatch at {file}:{start} (type {}, {} bytes). The event was corrupted on the \
             source's disk or in transit. Check the file on the source with mysqlbinlog \
             --verify-binlog-checksum",
            head.kind, head.len
        );
        text.into()
    }

    fn wrong(&self, what: &str) -> Failure {
        let (file, position) = self.place();
        format!("cannot read the source's binlog after {file}:{position}: {what}").into()
    }

    /// Builds the failure for a source whose history has diverged.
    fn lost(&self, seen: &str, lost: GtidSet) -> Failure {
        let text = self.wrong(&format!("{seen}: {}", lost_text(&lost))).text;
        Failure {
            mismatch: Some(HistoryMismatch::Lost(lost)),
            ..text.into()
        }
    }
}

impl Long {
    /// Accounts for the next bytes of the event.
    fn pass(&mut self, bytes: &[u8], file: &mut FileHead) {
        assert!(bytes.len() <= self.left, "bytes of one event only");
        self.left -= bytes.len();
        if let Some(crc) = &mut self.crc {
            crc.update(bytes);
        }
        file.add(&self.head, bytes);
    }
}

fn begins(step: Step) -> Option<(kingbus_binlog::gtid::Gtid, u64)> {
    match step {
        Step::Begin {
            gtid,
            commit_timestamp,
        } => Some((gtid, commit_timestamp)),
        Step::Control | Step::Inside | Step::End => None,
    }
}

/// Expands a 32-bit position field to the first matching position at or after `position`. Returns
/// `position` if the field is 0, as in artificial events.
fn at_or_after(position: u64, field: u32) -> u64 {
    match field {
        0 => position,
        field => position + u64::from(field.wrapping_sub(position as u32)),
    }
}
