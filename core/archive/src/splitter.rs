//! Splits the bytes of a binlog file, in arbitrary fragments, into events.

use kingbus_binlog::event::boundary::{Boundary, BoundaryError, Step};
use kingbus_binlog::event::crc::Crc;
use kingbus_binlog::event::{
    Checksum, FormatDescription, HEADER_LEN, Header, MAGIC, checksum_ok, kind,
};
use kingbus_binlog::gtid::Gtid;

use crate::error::{EventFault, FileError};

/// Events up to this length are delivered whole. The first piece of a longer one is at least this
/// long.
const WHOLE_BYTES_MAX: usize = 1 << 20;

/// The magic number of a file that MySQL has encrypted.
const MAGIC_ENCRYPTED: [u8; 4] = [0xfd, b'b', b'i', b'n'];

/// A transaction in a file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Transaction {
    pub gtid: Gtid,
    /// Its start position.
    pub position: u64,
    /// When it was committed, in microseconds since 1970.
    pub committed_us: u64,
}

/// An event, or a part of a long one.
#[derive(Clone, Copy, Debug)]
pub struct Piece<'a> {
    /// The event's header.
    pub head: Header,
    /// The event's start position.
    pub position: u64,
    /// Whether there is a hole before the event.
    pub follows_hole: bool,
    /// The transaction that the event belongs to.
    pub transaction: Option<&'a Transaction>,
    /// Whether the transaction ends with these bytes.
    pub commits: bool,
    /// The checksum algorithm of the file.
    pub checksum: Checksum,
    /// Offset of `bytes` in the event.
    pub offset: usize,
    pub bytes: &'a [u8],
}

impl Piece<'_> {
    /// Returns the transaction that starts with this piece.
    pub fn begins(&self) -> Option<&Transaction> {
        self.transaction
            .filter(|open| open.position == self.position && self.offset == 0)
    }

    /// Whether the event is FORMAT_DESCRIPTION or PREVIOUS_GTIDS.
    pub fn is_file_head(&self) -> bool {
        matches!(
            self.head.kind,
            kind::FORMAT_DESCRIPTION | kind::PREVIOUS_GTIDS | kind::GTID_LIST
        )
    }

    /// Returns the event's end position.
    pub fn end(&self) -> u64 {
        self.position + u64::from(self.head.len)
    }
}

/// Splits one file into events. It cannot be used after an error.
#[derive(Debug, Default)]
pub struct Splitter {
    verifies: bool,
    /// The end position of the most recently started event; 0 before the magic number.
    position: u64,
    /// Buffered bytes that do not yet make a piece.
    begun: Vec<u8>,
    long: Option<Long>,
    checksum: Option<Checksum>,
    boundary: Boundary,
    transaction: Option<Transaction>,
}

/// A long event that is delivered in pieces.
#[derive(Debug)]
struct Long {
    head: Header,
    offset: usize,
    commits: bool,
    crc: Option<Crc>,
}

impl Splitter {
    /// Creates a splitter that also verifies event checksums.
    pub fn verifying() -> Splitter {
        Splitter {
            verifies: true,
            ..Splitter::default()
        }
    }

    /// Consumes the next bytes and calls `each` for every piece. Returns the error of `each`, or
    /// the file's problem and its position.
    pub fn take(
        &mut self,
        mut bytes: &[u8],
        mut each: impl FnMut(&Piece<'_>) -> Result<(), Box<FileError>>,
    ) -> Result<(), Box<FileError>> {
        while !bytes.is_empty() {
            let taken = if let Some(long) = self.long.take() {
                self.feed_more(long, bytes, &mut each)?
            } else if self.begun.is_empty() && bytes.len() >= self.needed(bytes) {
                self.begin(bytes, &mut each)?
            } else {
                let taken = bytes.len().min(self.needed(&self.begun) - self.begun.len());
                self.begun.extend_from_slice(&bytes[..taken]);
                if self.begun.len() == self.needed(&self.begun) {
                    let begun = std::mem::take(&mut self.begun);
                    self.begin(&begun, &mut each)?;
                }
                taken
            };
            bytes = &bytes[taken..];
        }
        Ok(())
    }

    /// Ends the input. Fails if the file is truncated.
    pub fn finish(&self) -> Result<(), Box<FileError>> {
        let position = self.position;
        match self.transaction {
            Some(open) => Err(Box::new(FileError::TruncatedTransaction {
                gtid: open.gtid,
                position: open.position,
            })),
            None if self.checksum.is_none() || self.long.is_some() || !self.begun.is_empty() => {
                Err(Box::new(FileError::Truncated { position }))
            }
            None => Ok(()),
        }
    }

    /// Returns the end position of the last event.
    pub fn position(&self) -> u64 {
        self.position
    }

    /// Returns the bytes needed for the piece that starts with `bytes`.
    fn needed(&self, bytes: &[u8]) -> usize {
        match (self.position, Header::parse(bytes)) {
            (0, _) => MAGIC.len(),
            (_, None) => HEADER_LEN,
            (_, Some(head)) => WHOLE_BYTES_MAX.min(head.len as usize),
        }
    }

    fn begin(
        &mut self,
        bytes: &[u8],
        each: &mut impl FnMut(&Piece<'_>) -> Result<(), Box<FileError>>,
    ) -> Result<usize, Box<FileError>> {
        if self.position == 0 {
            self.position = MAGIC.len() as u64;
            return check_magic(bytes).map(|()| MAGIC.len());
        }
        let counted = self.position;
        let wrong = |fault: EventFault| fault.at(counted);
        let head = Header::parse(bytes).ok_or_else(|| wrong(EventFault::Header))?;
        let bytes = &bytes[..bytes.len().min(head.len as usize)];
        let is_whole = bytes.len() == head.len as usize;
        let checksum = self.checksum(&head, bytes).map_err(wrong)?;
        let verifies = self.verifies && checksum == Checksum::Crc32;
        if verifies && is_whole && !checksum_ok(bytes) {
            return Err(EventFault::Checksum.at(counted));
        }
        // The header has the end position, modulo 2^32. MariaDB omits it inside a transaction since 11.4.
        let hole = match head.next_position {
            0 if self.transaction.is_some() => 0,
            end => end.wrapping_sub((counted + u64::from(head.len)) as u32),
        };
        if hole > 0 && self.transaction.is_some() {
            return Err(wrong(EventFault::Hole));
        }
        let position = counted + u64::from(hole);
        self.position = position + u64::from(head.len);
        let step = self.boundary.event(&head, bytes, checksum);
        let step = step.map_err(|error| wrong(misplaced(error)))?;
        if let Step::Begin {
            gtid,
            commit_timestamp,
        } = step
        {
            // Before MySQL 8.0 only the header has a time.
            let committed_us = match commit_timestamp {
                0 => u64::from(head.timestamp) * 1_000_000,
                us => us,
            };
            self.transaction = Some(Transaction {
                gtid,
                position,
                committed_us,
            });
        }
        let commits = step == Step::End;
        if !is_whole {
            let mut crc = verifies.then(|| Crc::new(head.len as usize));
            crc.iter_mut().for_each(|crc| crc.update(bytes));
            self.long = Some(Long {
                head,
                offset: bytes.len(),
                commits,
                crc,
            });
        }
        self.give(head, (0, bytes), hole > 0, commits && is_whole, each)
    }

    fn feed_more(
        &mut self,
        mut long: Long,
        bytes: &[u8],
        each: &mut impl FnMut(&Piece<'_>) -> Result<(), Box<FileError>>,
    ) -> Result<usize, Box<FileError>> {
        let (head, offset) = (long.head, long.offset);
        let bytes = &bytes[..bytes.len().min(head.len as usize - offset)];
        long.offset += bytes.len();
        long.crc.iter_mut().for_each(|crc| crc.update(bytes));
        let is_last = long.offset == head.len as usize;
        let commits = long.commits && is_last;
        if !is_last {
            self.long = Some(long);
        } else if long.crc.is_some_and(|crc| !crc.finish()) {
            return Err(EventFault::Checksum.at(self.position - u64::from(head.len)));
        }
        self.give(head, (offset, bytes), false, commits, each)
    }

    fn give(
        &mut self,
        head: Header,
        (offset, bytes): (usize, &[u8]),
        follows_hole: bool,
        commits: bool,
        each: &mut impl FnMut(&Piece<'_>) -> Result<(), Box<FileError>>,
    ) -> Result<usize, Box<FileError>> {
        each(&Piece {
            head,
            position: self.position - u64::from(head.len),
            follows_hole,
            transaction: self.transaction.as_ref(),
            commits,
            checksum: self.checksum.expect("the first event says it"),
            offset,
            bytes,
        })?;
        if commits {
            self.transaction = None;
        }
        Ok(bytes.len())
    }

    /// Returns the file's checksum algorithm, which its first event declares.
    fn checksum(&mut self, head: &Header, event: &[u8]) -> Result<Checksum, EventFault> {
        match self.checksum {
            Some(_) if head.kind == kind::FORMAT_DESCRIPTION => Err(EventFault::SecondFormat),
            Some(checksum) => Ok(checksum),
            None => {
                let format = FormatDescription::parse(event).map_err(EventFault::Malformed)?;

                Ok(*self.checksum.insert(format.checksum))
            }
        }
    }
}

fn check_magic(bytes: &[u8]) -> Result<(), Box<FileError>> {
    match bytes.first_chunk() {
        Some(&MAGIC) => Ok(()),
        Some(&MAGIC_ENCRYPTED) => Err(Box::new(FileError::Encrypted)),
        Some(_) | None => Err(Box::new(FileError::NotBinlog)),
    }
}

fn misplaced(error: BoundaryError) -> EventFault {
    match error {
        BoundaryError::Anonymous | BoundaryError::Outside(_) => EventFault::NoGtid,
        BoundaryError::Open(gtid, _) => EventFault::Incomplete { gtid },
        BoundaryError::Malformed(..) | BoundaryError::Encrypted => EventFault::Boundary(error),
    }
}
