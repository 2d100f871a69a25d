//! Models the binlog and the dump thread of a MariaDB server. It does not use kingbus's GTID arithmetic.

use std::collections::BTreeMap;

use kingbus_api::facts::SourceFacts;
use kingbus_binlog::event::{HEADER_LEN, flags, kind, make_rotate};
use kingbus_binlog::gtid::{Gtid, GtidSet, Uuid};

use crate::models::source::events::{EventContext, event, format_description_of, rotate};

const VERSION: &str = "11.8.3-MariaDB-log";

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Transaction {
    /// Unlike the GTID, this is never reused. It is logged as the XID.
    pub(super) id: usize,
    /// The ID of the transaction that precedes it in its domain.
    pub(super) parent: Option<usize>,
    pub(super) domain: u32,
    pub(super) server_id: u32,
    pub(super) number: u64,
}

impl Transaction {
    pub(super) fn gtid(&self) -> Gtid {
        Gtid::mariadb(self.domain, self.server_id, self.number).expect("numbers start at 1")
    }
}

/// Returns the last GTID of each domain.
pub(super) fn position(history: &[Transaction]) -> GtidSet {
    BTreeMap::from_iter(history.iter().map(|one| (one.domain, one.gtid())))
        .into_values()
        .collect()
}

/// Returns the last transaction of each server in each domain.
fn state(history: &[Transaction]) -> Vec<&Transaction> {
    BTreeMap::from_iter(history.iter().map(|one| ((one.domain, one.server_id), one)))
        .into_values()
        .collect()
}

fn gtid_list(history: &[Transaction]) -> Vec<u8> {
    let state = state(history);
    let mut body = (state.len() as u32).to_le_bytes().to_vec();
    for one in state {
        body.extend(
            [one.domain, one.server_id]
                .map(u32::to_le_bytes)
                .as_flattened(),
        );
        body.extend(one.number.to_le_bytes());
    }
    body
}

#[derive(Clone, Default)]
pub(super) struct Server {
    pub(super) id: u32,
    pub(super) history: Vec<Transaction>,
    events: Vec<Logged>,
    /// The number of events and of transactions before each file.
    files: Vec<(usize, usize)>,
    purged_files: usize,
}

#[derive(Clone)]
struct Logged {
    bytes: Vec<u8>,
    end: u64,
    transaction: Option<Transaction>,
}

/// A running dump.
pub(super) struct Dump {
    next: usize,
    /// The first event of the file in which it has started.
    file: usize,
    /// The artificial events that it still has to send.
    announcement: Vec<Vec<u8>>,
    /// The last transaction to skip in each domain.
    skip_through: BTreeMap<u32, Transaction>,
}

impl Server {
    pub(super) fn new(id: u32) -> Server {
        let mut server = Server {
            id,
            ..Server::default()
        };
        server.open_file();
        server
    }

    pub(super) fn facts(&self) -> SourceFacts {
        SourceFacts {
            version: VERSION.to_owned(),
            server_id: self.id,
            server_uuid: Uuid::of_mariadb_server(self.id),
            binlog_checksum: "CRC32".to_owned(),
            executed: state(&self.history)
                .into_iter()
                .map(Transaction::gtid)
                .collect(),
            purged: position(&self.history[..self.files[self.purged_files].1]),
            semi_sync: true,
            semi_sync_enabled: Some(true),
            ..SourceFacts::default()
        }
    }

    pub(super) fn log(&mut self, transaction: Transaction) {
        let Transaction {
            id,
            domain,
            server_id,
            number,
            ..
        } = transaction;
        for (kind, body) in [
            (
                kind::MARIADB_GTID,
                [&number.to_le_bytes()[..], &domain.to_le_bytes(), &[0; 7]].concat(),
            ),
            (kind::ANNOTATE_ROWS, b"INSERT".to_vec()),
            (
                kind::WRITE_ROWS_V1,
                vec![7; if id % 16 == 0 { 9_000 } else { 30 }],
            ),
            (kind::XID, id.to_le_bytes().to_vec()),
        ] {
            self.append(
                event(EventContext::new(server_id), kind, self.end(), 0, &body),
                Some(transaction),
            );
        }
        self.history.push(transaction);
    }

    pub(super) fn rotate(&mut self) {
        self.append(
            rotate(self.context(), self.end(), &file_name(self.files.len())),
            None,
        );
        self.open_file();
    }

    /// Restarts after a crash that loses up to this many transactions of the last file.
    pub(super) fn crash(&mut self, lost: usize) {
        let kept = self
            .history
            .len()
            .saturating_sub(lost)
            .max(self.files[self.files.len() - 1].1);
        let lost = self.history.split_off(kept);
        self.events
            .retain(|event| event.transaction.is_none_or(|one| !lost.contains(&one)));
        self.open_file();
    }

    /// Purges the files that have only these transactions.
    pub(super) fn purge(&mut self, safe: &[Transaction]) {
        let safe = self
            .history
            .iter()
            .take_while(|one| safe.contains(one))
            .count();
        self.purged_files = self
            .purged_files
            .max(self.files.partition_point(|file| file.1 <= safe) - 1);
    }

    /// With `has_index`, the dump starts after the header and the transactions to skip, as since 11.4.
    pub(super) fn dump(&self, position: &GtidSet, has_index: bool) -> Result<Dump, &'static str> {
        let known = self
            .history
            .iter()
            .filter(|one| position.contains(&one.gtid()));
        let skip_through = BTreeMap::from_iter(known.map(|one| (one.domain, *one)));
        let mut unknown = position
            .tsids()
            .filter_map(|tsid| tsid.domain())
            .filter(|domain| !skip_through.contains_key(domain));
        if unknown.any(|domain| self.history.iter().any(|one| one.domain == domain)) {
            return Err(
                "connecting slave requested to start from a GTID which is not in the master's binlog",
            );
        }
        let mut dump = Dump {
            next: 0,
            file: 0,
            announcement: Vec::new(),
            skip_through,
        };
        let skipped = self
            .history
            .iter()
            .take_while(|one| dump.skips(one))
            .count();
        let file =
            (self.purged_files..self.files.len()).rfind(|file| self.files[*file].1 <= skipped);
        let file =
            file.ok_or("Could not find GTID state requested by slave in any binlog files")?;
        (dump.file, dump.next) = (self.files[file].0, self.files[file].0);
        if has_index {
            let last = self.history[..skipped].last().copied();
            let before = self
                .events
                .iter()
                .rposition(|event| last.is_some() && event.transaction == last)
                .unwrap_or(0)
                .max(dump.file + 2);
            let [format, _] = self.header(&dump);
            // This start makes its end position 0.
            let (start, body) = (
                (1 << 32) - format.len() as u64,
                &format[HEADER_LEN..format.len() - 4],
            );
            dump.announcement = vec![
                make_rotate(self.id, &file_name(file), self.events[before].end, true),
                event(self.context(), kind::FORMAT_DESCRIPTION, start, 0, body),
            ];
            dump.next = before + 1;
        }
        Ok(dump)
    }

    /// Returns up to `count` events, each with the transaction that it commits.
    pub(super) fn read(
        &self,
        dump: &mut Dump,
        count: usize,
    ) -> Vec<(Vec<u8>, Option<Transaction>)> {
        if !dump.announcement.is_empty() {
            return dump
                .announcement
                .drain(..)
                .map(|event| (event, None))
                .collect();
        }
        let mut sent = Vec::new();
        while sent.len() < count
            && let Some(Logged {
                bytes,
                end,
                transaction,
            }) = self.events.get(dump.next)
        {
            dump.next += 1;
            let commit = transaction.filter(|_| bytes[4] == kind::XID);
            if !transaction.is_some_and(|one| dump.skips(&one)) {
                sent.push((bytes.clone(), commit));
            } else if let Some(last) = commit.filter(|one| dump.skip_through[&one.domain] == *one) {
                let list = |start| {
                    event(
                        self.context(),
                        kind::GTID_LIST,
                        start,
                        flags::ARTIFICIAL,
                        &gtid_list(&[last]),
                    )
                };
                sent.push((list(end - list(0).len() as u64), None));
            }
        }
        sent
    }

    /// Returns the header of the file in which a dump has started.
    pub(super) fn header(&self, dump: &Dump) -> [Vec<u8>; 2] {
        [1, 2].map(|at| self.events[dump.file + at].bytes.clone())
    }

    fn open_file(&mut self) {
        let (name, context) = (file_name(self.files.len()), self.context());
        self.files.push((self.events.len(), self.history.len()));
        self.events.push(Logged {
            bytes: make_rotate(self.id, &name, 4, true),
            end: 4,
            transaction: None,
        });
        self.append(format_description_of(VERSION, context, 0), None);
        self.append(
            event(
                context,
                kind::GTID_LIST,
                self.end(),
                0,
                &gtid_list(&self.history),
            ),
            None,
        );
        let checkpoint = [&(name.len() as u32).to_le_bytes(), name.as_bytes()].concat();
        self.append(
            event(context, kind::BINLOG_CHECKPOINT, self.end(), 0, &checkpoint),
            None,
        );
    }

    fn append(&mut self, bytes: Vec<u8>, transaction: Option<Transaction>) {
        self.events.push(Logged {
            end: self.end() + bytes.len() as u64,
            bytes,
            transaction,
        });
    }

    fn context(&self) -> EventContext {
        EventContext::new(self.id)
    }

    fn end(&self) -> u64 {
        self.events.last().map_or(0, |last| last.end)
    }
}

fn file_name(file: usize) -> String {
    format!("binlog.{:06}", file + 1)
}

impl Dump {
    fn skips(&self, transaction: &Transaction) -> bool {
        self.skip_through
            .get(&transaction.domain)
            .is_some_and(|last| transaction.number <= last.number)
    }
}
