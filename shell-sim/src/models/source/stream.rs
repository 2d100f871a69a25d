//! Models a binlog dump from the source: the events that a client receives after
//! COM_BINLOG_DUMP_GTID.

use std::collections::VecDeque;

use bytes::Bytes;
use kingbus_binlog::event::{for_mid_file_start, make_heartbeat_v2, make_rotate, without_created};
use kingbus_binlog::gtid::GtidSet;

use super::events::{EventContext, skip_marker};
use super::{Item, Source, mariadb};

/// The state of a dump.
pub struct Stream {
    executed: GtidSet,
    file: usize,
    item: usize,
    event: usize,
    /// Artificial events to send first.
    made: VecDeque<Bytes>,
    /// Transactions were skipped since the last event.
    skipped: bool,
    /// The client requested checksums in artificial events.
    asked: bool,
    /// The current file has checksums.
    checksum: bool,
}

/// The next item of a dump.
pub enum Piece {
    /// An event.
    Event(Bytes),
    /// The last event of a transaction.
    End(Bytes, usize),
    /// A transaction that the client already has. The source treats it as acknowledged.
    Skipped(usize),
}

impl Stream {
    /// Starts a dump of all transactions not in `executed`, at the newest file before which the
    /// client is missing nothing.
    pub fn new(source: &Source, mut executed: GtidSet) -> Stream {
        if source.is_mariadb() {
            executed = mariadb::reached_by(&source.executed, &executed);
        }
        let complete = |file: &super::File| executed.contains_set(&file.previous);
        let file = source.files.iter().rposition(complete).unwrap_or(0);
        let file = file.max(source.files_from);
        let mut stream = Stream {
            executed,
            file,
            item: 0,
            event: 0,
            made: VecDeque::new(),
            skipped: false,
            asked: source.context.checksum,
            checksum: source.context.checksum,
        };
        stream.announce(source);
        let resumes = !stream.executed.is_empty();
        if let (true, Some(Item::Control(format))) = (resumes, source.files[file].items.first()) {
            stream.made.push_back(without_created(format).into());
            stream.item = 1;
        }
        stream
    }

    /// Moves a new dump past the header and the known transactions at the start of its file, as the GTID
    /// index of MariaDB 11.4 does.
    pub(super) fn seek(&mut self, source: &Source) {
        let file = &source.files[self.file];
        let next = self.next_transaction(source);
        let is_known = |item: &Item| matches!(item, Item::Transaction(ordinal) if *ordinal < next);
        self.item = file.items.iter().rposition(is_known).unwrap_or(1) + 1;
        let position = self.position(source);
        let rotate = make_rotate(source.context.server_id, &file.name, position, self.asked);
        let format = for_mid_file_start(source.file_header(self.file).0);
        self.made = [rotate.into(), format.into()].into();
    }

    /// Continues at the start of this binlog, as a dump does after a reset.
    pub fn restart_in(&mut self, source: &Source) {
        (self.file, self.item, self.event, self.skipped) = (0, 0, 0, false);
        self.made.clear();
        self.announce(source);
    }

    pub fn is_between_transactions(&self) -> bool {
        self.event == 0
    }

    /// Whether the events of the current file have checksums.
    pub fn has_checksums(&self) -> bool {
        self.checksum
    }

    /// Returns the zero-based index of the current file. Earlier files are no longer needed.
    pub fn file(&self) -> usize {
        self.file
    }

    /// Returns the number of transactions before the starting file. The source assumes that the
    /// client has them and treats them as acknowledged.
    pub fn files_before(&self, source: &Source) -> usize {
        let before = source
            .transactions
            .iter()
            .take_while(|t| t.file < self.file);
        before.count()
    }

    /// Returns the next transaction that will be sent.
    pub fn next_transaction(&self, source: &Source) -> usize {
        let files = source.files[self.file..].iter().enumerate();
        let items = files.flat_map(|(n, file)| {
            let from = if n == 0 { self.item } else { 0 };
            &file.items[from..]
        });
        let mut transactions = items.filter_map(|item| match item {
            Item::Transaction(ordinal) => Some(*ordinal),
            Item::Control(_) | Item::Gap(_) => None,
        });
        transactions
            .find(|ordinal| {
                !self
                    .executed
                    .contains(&source.transactions[*ordinal].gtid())
            })
            .unwrap_or(source.transactions.len())
    }

    /// Returns the next item, or `None` at the end of the binlog.
    pub fn next(&mut self, source: &Source) -> Option<Piece> {
        if let Some(event) = self.made.pop_front() {
            return Some(Piece::Event(event));
        }
        let file = &source.files[self.file];
        match file.items.get(self.item) {
            Some(Item::Transaction(ordinal)) => Some(self.transaction(source, *ordinal)),
            Some(Item::Gap(_)) => {
                (self.item, self.skipped) = (self.item + 1, true);
                self.next(source)
            }
            Some(Item::Control(event)) => {
                if let Some(beat) = self.heartbeat(source, 0) {
                    return Some(Piece::Event(beat));
                }
                self.item += 1;
                Some(Piece::Event(event.clone()))
            }
            None => {
                if let Some(beat) = self.heartbeat(source, file.len) {
                    return Some(Piece::Event(beat));
                }
                if self.file + 1 == source.files.len() {
                    return None;
                }
                (self.file, self.item) = (self.file + 1, 0);
                self.announce(source);
                self.next(source)
            }
        }
    }

    /// Returns the heartbeat for an idle dump.
    pub fn alive(&self, source: &Source) -> Bytes {
        let name = &source.files[self.file].name;
        let checksum = self.asked && self.checksum;
        make_heartbeat_v2(
            source.context.server_id,
            name,
            self.position(source),
            checksum,
        )
        .into()
    }

    fn transaction(&mut self, source: &Source, ordinal: usize) -> Piece {
        let transaction = &source.transactions[ordinal];
        if self.executed.contains(&transaction.gtid()) {
            self.item += 1;
            if !source.is_mariadb() {
                self.skipped = true;
            } else if mariadb::position(&self.executed).contains(&transaction.gtid()) {
                let context = EventContext {
                    checksum: self.checksum,
                    ..source.context
                };
                let marker = skip_marker(
                    context,
                    self.position(source),
                    &GtidSet::of(transaction.gtid()),
                );
                self.made.push_back(marker.into());
            }
            return Piece::Skipped(ordinal);
        }
        if let Some(beat) = self.heartbeat(source, transaction.start) {
            return Piece::Event(beat);
        }
        let from = self
            .event
            .checked_sub(1)
            .map_or(0, |before| transaction.ends[before]);
        let event = transaction.bytes.slice(from..transaction.ends[self.event]);
        self.event += 1;
        if self.event < transaction.ends.len() {
            return Piece::Event(event);
        }
        (self.event, self.item) = (0, self.item + 1);
        Piece::End(event, ordinal)
    }

    fn announce(&mut self, source: &Source) {
        let file = &source.files[self.file];
        let checksum = self.asked && self.checksum;
        let rotate = make_rotate(source.context.server_id, &file.name, 4, checksum);
        self.made.push_back(rotate.into());
        self.checksum = file.checksum;
    }

    /// Returns one heartbeat that covers any skipped transactions. A `position` of 0 means the
    /// start of the current control event, which has to be computed.
    fn heartbeat(&mut self, source: &Source, position: u64) -> Option<Bytes> {
        if !std::mem::take(&mut self.skipped) {
            return None;
        }
        let file = &source.files[self.file];
        let position = if position > 0 {
            position
        } else {
            self.position(source)
        };
        let checksum = self.asked && self.checksum;
        Some(make_heartbeat_v2(source.context.server_id, &file.name, position, checksum).into())
    }

    /// Returns the start position of the current item.
    fn position(&self, source: &Source) -> u64 {
        let before = source.files[self.file].items[..self.item]
            .iter()
            .map(|item| match item {
                Item::Control(event) => event.len() as u64,
                Item::Gap(len) => *len,
                Item::Transaction(ordinal) => source.transactions[*ordinal].bytes.len() as u64,
            });
        4 + before.sum::<u64>()
    }
}
