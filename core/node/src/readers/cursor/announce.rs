//! Announces a binlog file to a replica with an artificial ROTATE event. At the start of a dump and
//! after a jump, the file's header events are also sent before any events from the middle of the
//! file.

use bytes::Bytes;
use kingbus_base::injected::{Bug, injected};
use kingbus_binlog::event::{
    dated_after, for_mid_file_start, make_rotate, mariadb, without_created,
};
use kingbus_log::state::index::BinlogFile;

use super::{Cursor, CursorEffect, FIRST_POSITION, ReadRequest, View};

/// The events sent before those of a chunk.
pub(crate) struct Announcement {
    /// Generated events. Empty if the replica already knows the file.
    pub(crate) head: Bytes,
    /// Number of bytes at the start of the chunk's events that `head` already contains.
    pub(crate) header_len: u32,
}

impl Cursor {
    /// Announces the file with this ordinal, unless it was announced already. The events that the
    /// replica may be missing start at `position`. Returns `None` if a disk read is needed first.
    pub(crate) fn announce(
        &mut self,
        ordinal: u64,
        position: u64,
        view: &View<'_>,
        effects: &mut Vec<CursorEffect>,
    ) -> Option<Announcement> {
        if self
            .announced
            .as_ref()
            .is_some_and(|known| known.ordinal == ordinal)
        {
            return Some(Announcement {
                head: Bytes::new(),
                header_len: 0,
            });
        }
        let current = view.applied.file.iter().chain(&self.file);
        let Some(file) = current
            .into_iter()
            .find(|file| file.ordinal == ordinal)
            .cloned()
        else {
            self.ask(ReadRequest::File(self.next), effects);
            return None;
        };
        // Until a format description event overrides it, the checksum setting is the one that the
        // client requested.
        let known = self.announced.as_ref();
        let checksum = known.map_or(self.request.checksum, |known| known.checksum);
        let inside = self.begins_inside.filter(|(of, _)| *of == ordinal);
        let inside = inside.map(|(_, position)| position);
        let at = inside.unwrap_or(FIRST_POSITION);
        let mut head = make_rotate(view.server_id, &file.name, at, checksum);
        let mut header_len = 0;
        let begins = file.first == self.next;
        if self.announced.is_none() || !begins {
            // The header that was read may belong to an earlier file.
            let header = self.header.take().filter(|(span, _)| *span == file.span);
            let Some((_, entry)) = header else {
                self.file = Some(file.clone());
                self.ask(ReadRequest::Header(file.span), effects);
                return None;
            };
            let (format, previous) = file.header_in(&entry);
            if inside.is_some() {
                // The client specified its position in the file, so no event may move it back.
                match self.request.by_gtid {
                    true => head.extend_from_slice(format),
                    false => head.extend_from_slice(&for_mid_file_start(format)),
                }
            } else {
                if let Some(unix_s) = self.take_gap_end_s(&file, previous, view) {
                    head.extend_from_slice(&dated_after(format, unix_s));
                } else if self.has_first(&file, position, view) {
                    head.extend_from_slice(&without_created(format));
                } else {
                    head.extend_from_slice(format);
                }
                head.extend_from_slice(previous);
                if begins {
                    header_len = file.header_len;
                }
            }
        }
        self.file = None;
        self.begins_inside = None;
        self.announced = Some(file);
        self.rotated = false;
        Some(Announcement {
            head: head.into(),
            header_len,
        })
    }

    /// Whether the replica already has the file's first transaction. If so, the file must not look
    /// like the first one after a source restart, or the replica would drop its temporary tables. A
    /// client that requests the file by name gets it unchanged.
    fn has_first(&self, file: &BinlogFile, position: u64, view: &View<'_>) -> bool {
        let begins_in = self.begins_in.as_ref();
        let names_file = begins_in.is_some_and(|(named, _)| *named == file.ordinal);
        if names_file || self.request.executed.is_empty() {
            return false;
        }
        if position > FIRST_POSITION + u64::from(file.header_len) {
            return true;
        }
        match self.table.as_ref().and_then(|table| table.first()) {
            Some(first) => self.remaining.contains(&first.gtid),
            // The replica may have received it from another node before this node has it.
            None => self.at_end(view) && !self.remaining.is_empty(),
        }
    }

    /// Builds the event that takes the client to a position after skipped transactions.
    pub(crate) fn skip_marker(&mut self, position: u64, view: &View<'_>) -> Bytes {
        match &self.announced {
            Some(file) if self.is_by_gtid_position && !self.rotated => mariadb::make_gtid_list(
                view.server_id,
                &self.request.executed,
                position,
                file.checksum,
            )
            .into(),
            Some(_) | None => self.heartbeat(position, view),
        }
    }

    /// Builds a heartbeat for the announced file, in the format that the replica requested. If the
    /// replica has been sent the end of that file, a ROTATE back to it comes first: a heartbeat for
    /// an unexpected file is an error that stops the replica (`rpl_replica.cc` in MySQL 9).
    pub(crate) fn heartbeat(&mut self, position: u64, view: &View<'_>) -> Bytes {
        let rotated = std::mem::take(&mut self.rotated);
        let file = self
            .announced
            .as_ref()
            .expect("a file comes before a heartbeat");

        let position = if injected(Bug::HeartbeatPositionCut) {
            position % (1 << 32)
        } else {
            position
        };
        let beat = self.request.heartbeat(
            view.applied.catalog.flavor(),
            view.server_id,
            (&file.name, position),
            file.checksum,
        );
        if !rotated {
            return beat.into();
        }
        let mut head = make_rotate(view.server_id, &file.name, position, file.checksum);
        head.extend_from_slice(&beat);
        head.into()
    }
}
