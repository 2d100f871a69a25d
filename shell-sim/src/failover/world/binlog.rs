//! Encodes a model server's binlog as the events that a dump sends.

use bytes::Bytes;
use kingbus_binlog::event::{make_heartbeat_v2, make_rotate};
use kingbus_binlog::gtid::{Gtid, GtidSet};

use crate::models::server::Entry;
use crate::models::source::events::{EventContext, format_description, previous_gtids, rotate};
use crate::models::source::transactions::{Recipe, TransactionKind, transaction};

/// The events of a binlog, as far as a dump has needed them.
pub(crate) struct Binlog {
    context: EventContext,
    files: Vec<File>,
    /// One for each entry of the model's binlog.
    items: Vec<Item>,
    logged: GtidSet,
    /// The end of the last file.
    position: u64,
}

struct File {
    previous: GtidSet,
    first_item: usize,
    /// The artificial ROTATE that announces it, and its first two events.
    head: [Bytes; 3],
}

struct Item {
    /// `None` for a rotation.
    gtid: Option<Gtid>,
    file: usize,
    /// The position after it.
    end: u64,
    events: Vec<Bytes>,
}

fn file_name(file: usize) -> String {
    format!("binlog.{:06}", file + 1)
}

impl Binlog {
    pub(crate) fn new(server: usize) -> Binlog {
        let mut binlog = Binlog {
            context: EventContext::new(server as u32 + 1),
            files: Vec::new(),
            items: Vec::new(),
            logged: GtidSet::new(),
            position: 0,
        };
        binlog.begin_file();
        binlog
    }

    /// Encodes the entries that are new.
    pub(crate) fn extend(&mut self, entries: &[Entry]) {
        for entry in &entries[self.items.len()..] {
            let file = self.files.len() - 1;
            let (gtid, events) = match *entry {
                Entry::Transaction(gtid) => (Some(gtid), self.transaction(gtid)),
                Entry::Rotation => (
                    None,
                    vec![rotate(self.context, self.position, &file_name(file + 1)).into()],
                ),
            };
            self.position += events.iter().map(|event| event.len() as u64).sum::<u64>();
            self.items.push(Item {
                gtid,
                file,
                end: self.position,
                events,
            });
            if gtid.is_none() {
                self.begin_file();
            }
        }
    }

    /// Returns the entry at which a dump without `executed` starts, and the events before it.
    pub(crate) fn start(&self, executed: &GtidSet) -> (usize, Vec<Bytes>) {
        let file = self
            .files
            .iter()
            .rfind(|file| executed.contains_set(&file.previous));
        let file = file.expect("nothing precedes the first file");
        (file.first_item, file.head.to_vec())
    }

    /// Appends the events of the entries from `from` on, and returns the number of entries.
    pub(crate) fn read(&self, from: usize, executed: &GtidSet, events: &mut Vec<Bytes>) -> usize {
        let is_skipped = |item: &Item| item.gtid.is_some_and(|gtid| executed.contains(&gtid));
        for (at, item) in self.items.iter().enumerate().skip(from) {
            if !is_skipped(item) {
                events.extend_from_slice(&item.events);
            } else if !self.items.get(at + 1).is_some_and(is_skipped) {
                events.push(
                    make_heartbeat_v2(
                        self.context.server_id,
                        &file_name(item.file),
                        item.end,
                        true,
                    )
                    .into(),
                );
            }
            if item.gtid.is_none() {
                events.extend_from_slice(&self.files[item.file + 1].head);
            }
        }
        self.items.len()
    }

    fn transaction(&mut self, gtid: Gtid) -> Vec<Bytes> {
        self.logged.add(gtid);
        let server_id = gtid.tsid.uuid.0[0].into();
        let recipe = Recipe {
            gtid,
            shape: TransactionKind::Rows,
            len: 20,
            event_len: 20,
            server_id,
            life: 0,
        };
        let encoded = transaction(recipe, self.context, self.position);
        let (bytes, starts) = (Bytes::from(encoded.bytes), [0].iter().chain(&encoded.ends));
        starts
            .zip(&encoded.ends)
            .map(|(start, end)| bytes.slice(*start..*end))
            .collect()
    }

    fn begin_file(&mut self) {
        let announcement = make_rotate(
            self.context.server_id,
            &file_name(self.files.len()),
            4,
            true,
        );
        let format = format_description(self.context, 0);
        let previous = previous_gtids(self.context, 4 + format.len() as u64, &self.logged);
        self.position = (4 + format.len() + previous.len()) as u64;
        self.files.push(File {
            previous: self.logged.clone(),
            first_item: self.items.len(),
            head: [announcement.into(), format.into(), previous.into()],
        });
    }
}
