//! Builds the rows of SHOW BINLOG EVENTS from the events of a dump.

use kingbus_base::invalid::InvalidValue;
use kingbus_base::types::Coordinate;
use kingbus_binlog::event::listing::{FIRST_BYTES, Listing, ListingRow};
use kingbus_binlog::event::{Checksum, HEADER_LEN, Header, Rotate, event_len, flags, kind};

use super::node_request::EventRow;
use super::sql::Events;

/// Size limit of one result, over all rows.
const ROWS_BYTES_MAX: usize = 16 << 20;
/// Overhead of a row besides its text.
const ROW_BYTES: usize = 80;
/// The rows take up to this many times their size while they are converted to a result set.
const RESULT_EXPANSION: usize = 6;
/// Position of the first event in a binlog file.
const FIRST_POSITION: u64 = 4;

/// Converts a stream of events into rows.
#[derive(Debug)]
pub struct EventRows {
    wanted: Events,
    listing: Listing,
    /// The file and position of the next event.
    at: Option<Coordinate>,
    /// The first bytes of the current event.
    event: Vec<u8>,
    /// Remaining bytes of the current event.
    left: usize,
    bytes: usize,
    rows: Vec<EventRow>,
    is_over: bool,
    too_many: bool,
}

impl EventRows {
    pub fn new(wanted: Events) -> EventRows {
        EventRows {
            wanted,
            listing: Listing::default(),
            at: None,
            event: Vec::new(),
            left: 0,
            bytes: 0,
            rows: Vec::new(),
            is_over: false,
            too_many: false,
        }
    }

    /// Returns the start position of the dump.
    pub fn place(&self) -> Coordinate {
        Coordinate {
            file: self.wanted.file.clone().unwrap_or_default(),
            position: self
                .wanted
                .from
                .unwrap_or(FIRST_POSITION)
                .max(FIRST_POSITION),
        }
    }

    /// Consumes the next bytes of the dump, which may be split anywhere except inside a 19-byte
    /// event header. Returns false when no more are needed.
    pub fn take(&mut self, mut events: &[u8]) -> bool {
        while !events.is_empty() && !self.is_over {
            if self.left == 0 {
                self.event.clear();
                self.left = event_len(events);
            }
            let (piece, rest) = events.split_at(events.len().min(self.left));
            let described = piece.len().min(FIRST_BYTES - self.event.len());
            self.event.extend_from_slice(&piece[..described]);
            self.left -= piece.len();
            events = rest;
            if self.left == 0 {
                let event = std::mem::take(&mut self.event);
                self.whole(&event);
                self.event = event;
            }
        }
        !self.is_over
    }

    /// Returns the memory that the result needs so far.
    pub fn memory_bytes(&self) -> usize {
        self.event.capacity() + RESULT_EXPANSION * self.bytes
    }

    /// Returns the rows, or an error if they exceed the size limit.
    pub fn rows(self) -> Result<Vec<EventRow>, InvalidValue> {
        match self.too_many {
            true => Err(InvalidValue::new(format!(
                "The result is larger than {} MiB. Use LIMIT and FROM to page through the events",
                ROWS_BYTES_MAX >> 20
            ))),
            false => Ok(self.rows),
        }
    }

    /// Handles a fully received event, of which only a prefix may have been kept.
    fn whole(&mut self, event: &[u8]) {
        let head = Header::parse(event).expect("an event begins with its header");
        if head.flags & flags::ARTIFICIAL != 0
            && head.kind == kind::ROTATE
            && let Ok(to) = Rotate::parse(event, Checksum::Crc32)
        {
            // Stop at the next file.
            self.is_over = self.at.is_some();
            self.at.get_or_insert(Coordinate {
                file: to.file,
                position: to.position,
            });
            return;
        }
        let row = self.listing.describe(event);
        let is_made = matches!(
            (head.kind, head.next_position),
            (kind::FORMAT_DESCRIPTION, 0) | (kind::HEARTBEAT, _)
        );
        let Some(at) = self.at.as_mut().filter(|_| !is_made) else {
            return;
        };
        let counted = at.position + u64::from(head.len);
        // The event may follow a gap, or be the incident that stands for one.
        let end = match head.kind {
            kind::INCIDENT if head.next_position != 0 => at.position.max(head.next_position.into()),
            _ => counted.max(head.next_position.into()),
        };
        let position = at.position.max(end.saturating_sub(head.len.into()));
        at.position = end;
        let place = (at.file.clone(), position, end);
        self.add(place.clone(), row);
        // Events inside a compressed transaction get its end position.
        if head.kind == kind::TRANSACTION_PAYLOAD {
            let mut inside = self.listing.inside(event);
            while !self.is_over
                && let Some(row) = inside.next()
            {
                self.add((place.0.clone(), end, end), row);
            }
        }
    }

    fn add(&mut self, (file, position, end): (String, u64, u64), row: ListingRow) {
        if self.is_over {
            return;
        }
        if self.wanted.offset > 0 {
            self.wanted.offset -= 1;
            return;
        }
        if let Some(left) = &mut self.wanted.rows {
            if *left == 0 {
                self.is_over = true;
                return;
            }
            *left -= 1;
            self.is_over = *left == 0;
        }
        self.bytes += ROW_BYTES + file.len() + row.info.len();
        if self.bytes > ROWS_BYTES_MAX {
            (self.is_over, self.too_many) = (true, true);
            return;
        }
        self.rows.push(EventRow {
            file,
            position,
            kind: row.kind,
            server_id: row.server_id,
            end,
            info: row.info,
        });
    }
}

const _: () = assert!(FIRST_BYTES > HEADER_LEN);
