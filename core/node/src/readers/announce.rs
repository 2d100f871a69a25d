//! How a replica is told of a binlog file: an artificial ROTATE, and where a dump starts or a jump ends the
//! file's header before events from its middle.

use bytes::Bytes;
use kingbus_base::planted::{Bug, planted};
use kingbus_base::types::Span;
use kingbus_binlog::event::{
    in_the_middle, make_heartbeat, make_heartbeat_v2, make_rotate, without_created,
};
use kingbus_log::state::index::BinlogFile;

use super::cursor::{Act, Cursor, FIRST_POSITION, Question, View};

/// What goes out before the events of a chunk.
pub(crate) struct Announcement {
    /// Events made here; none when the replica knows the file.
    pub(crate) head: Bytes,
    /// Bytes at the beginning of the chunk's events that `head` has already.
    pub(crate) header_len: u32,
}

impl Cursor {
    /// Tells the replica of the file with this number, unless it was told. What it lacks, or may lack, begins
    /// at `position`. None: the disk was asked.
    pub(crate) fn announce(
        &mut self,
        ordinal: u64,
        position: u64,
        view: &View<'_>,
        acts: &mut Vec<Act>,
    ) -> Option<Announcement> {
        if self
            .announced
            .as_ref()
            .is_some_and(|known| known.ordinal == ordinal || planted(Bug::FileNotAnnounced))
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
            self.ask(Question::File(self.next), acts);
            return None;
        };
        // Until a format description says otherwise, checksums are as the client asked.
        let known = self.announced.as_ref();
        let checksum = known.map_or(self.request.checksum, |known| known.checksum);
        let inside = self.begins_inside.filter(|(of, _)| *of == ordinal);
        let inside = inside.map(|(_, position)| position);
        let at = inside.unwrap_or(FIRST_POSITION);
        let mut head = make_rotate(view.server_id, &file.name, at, checksum);
        let mut header_len = 0;
        let begins = file.first == self.next;
        let lands = !begins && !planted(Bug::JumpForgetsFile);
        if self.announced.is_none() || lands {
            // The header that was asked for may be that of a file before this one.
            let right = |span: Span| span == file.span || planted(Bug::HeaderOfOtherFile);
            let header = self.header.take().filter(|(span, _)| right(*span));
            let Some((_, entry)) = header else {
                self.file = Some(file.clone());
                self.ask(Question::Header(file.span), acts);
                return None;
            };
            let (format, previous) = file.header_in(&entry);
            if inside.is_some() {
                // The client names where in the file it goes on, so nothing tells it to go back.
                match self.request.by_gtid {
                    true => head.extend_from_slice(format),
                    false => head.extend_from_slice(&in_the_middle(format)),
                }
            } else {
                if self.has_first(&file, position, view) {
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

    /// Whether the replica has the file's first transaction. It must not take the file for the first one
    /// after a restart of the source then, or it drops its temporary tables. Who names the file gets it as
    /// it is.
    fn has_first(&self, file: &BinlogFile, position: u64, view: &View<'_>) -> bool {
        let begins_in = self.begins_in.as_ref();
        let names_file = begins_in.is_some_and(|(named, _)| *named == file.ordinal);
        if names_file || self.request.executed.is_empty() || planted(Bug::RestartTold) {
            return false;
        }
        if position > FIRST_POSITION + u64::from(file.header_len) {
            return true;
        }
        match self.table.as_ref().and_then(|table| table.first()) {
            Some(first) => self.remaining.contains(&first.gtid),
            // This node may not have it yet, and another one had.
            None => self.at_end(view) && !self.remaining.is_empty(),
        }
    }

    /// A heartbeat in the form that the replica asked for, in the file that was announced. A replica that was
    /// sent the end of that file is told first that it is still there: a heartbeat from another file than it
    /// expects is an error to it, and it stops (`rpl_replica.cc` of MySQL 9).
    pub(crate) fn heartbeat(&mut self, position: u64, view: &View<'_>) -> Bytes {
        let rotated = std::mem::take(&mut self.rotated) && !planted(Bug::RotateForgotten);
        let file = self
            .announced
            .as_ref()
            .expect("a file comes before a heartbeat");
        let make = if self.request.heartbeat_v2 {
            make_heartbeat_v2
        } else {
            make_heartbeat
        };
        let position = if planted(Bug::HeartbeatPositionCut) {
            position % (1 << 32)
        } else {
            position
        };
        let beat = make(view.server_id, &file.name, position, file.checksum);
        if !rotated {
            return beat.into();
        }
        let mut head = make_rotate(view.server_id, &file.name, position, file.checksum);
        head.extend_from_slice(&beat);
        head.into()
    }
}
