//! Promise 2 (and 3): checks that nodes apply the source's transactions byte for byte and in source
//! order, each complete and exactly once. That all nodes apply the same entries is checked by state
//! machine safety.
//!
//! Another source may encode the same transactions differently. What the store received from the
//! first source stays unchanged, and only later transactions come from the new one. The same GTID
//! must still identify the same transaction on both (promise 6), unless an operator has explicitly
//! configured a source whose history was rewritten.

use std::collections::BTreeMap;

use bytes::Bytes;
use kingbus_base::checksum::crc32c;
use kingbus_base::types::Index;
use kingbus_base::version::Version;
use kingbus_binlog::event::{Checksum, GtidEvent, Header, MAGIC, event_len};
use kingbus_binlog::gtid::{Gtid, GtidSet};
use kingbus_log::chunk::{Chunk, Part};
use kingbus_log::state::catalog::Command;
use kingbus_log::state::index::{Content, Row};
use kingbus_protocol::accounts::AccountChange;

use super::no_silent_merge::check_divergence;
use super::nothing_is_left_out::{check_skip, check_start};
use crate::models::source::transactions::Recipe;
use crate::models::source::{Source, Sources, mariadb};
use crate::oracles::{Excuse, ServedFiles, Violation, check_loss};

/// The transactions in the store.
#[derive(Debug, Default)]
pub struct OneHistory {
    transactions: Vec<Stored>,
    /// Maps each GTID to its index in `transactions`.
    places: BTreeMap<Gtid, usize>,
    /// The GTIDs of these transactions and of those before the store's first.
    executed: GtidSet,
    purged: GtidSet,
    /// The GTID sets after which the store is allowed to start.
    beginnings: Vec<GtidSet>,
    has_started: bool,
    /// Skipped GTIDs, with the entries that skip them.
    skipped: Vec<(Index, GtidSet)>,
    /// Stored transactions that a source had lost or replaced, with the excuse for following it anyway.
    pub excused: Vec<(GtidSet, Excuse)>,
    /// What a MariaDB source wrote below an excused GTID, which a dump by position passes over.
    pub hidden: GtidSet,
    /// The source history that the last chunk came from.
    last: Option<usize>,
    /// The entries that raised the cluster version, each with the new version.
    versions: Vec<(Index, u8)>,
    /// Maps a chunk's checksum to the source history that it came from.
    given: BTreeMap<u32, usize>,
    /// For each source history, the index before which all its transactions are in the store.
    due: BTreeMap<usize, usize>,
    /// The store's binlog files.
    pub files: ServedFiles,
    /// A partially applied transaction, and how many of its bytes have been applied.
    open: Option<(Gtid, usize)>,
    /// The number of transactions that were abandoned partway.
    pub aborted: u64,
    /// Account changes, with their entries.
    pub accounts: Vec<(Index, AccountChange)>,
}

/// A transaction in the store.
#[derive(Debug)]
pub struct Stored {
    /// The recipe that generated it.
    pub recipe: Recipe,
    pub bytes: Bytes,
    /// The store's ordinal of its binlog file.
    pub file: u64,
    /// Its start position in that file.
    pub start: u64,
    /// The entry that completes it.
    pub index: Index,
    /// Whether it arrived in a single chunk.
    pub(crate) whole: bool,
}

impl Stored {
    /// Returns the position after the transaction.
    pub fn end(&self) -> u64 {
        self.start + self.bytes.len() as u64
    }

    /// Returns when its source logged it, in seconds since the Unix epoch.
    pub fn written_s(&self) -> u64 {
        Header::parse(&self.bytes)
            .expect("it starts with an event")
            .timestamp
            .into()
    }

    /// Returns the commit time in microseconds since the Unix epoch.
    pub fn committed_us(&self) -> u64 {
        if self.recipe.gtid.tsid.domain().is_some() {
            return self.written_s() * 1_000_000;
        }
        let event = &self.bytes[..event_len(&self.bytes)];
        let parse = |checksum| GtidEvent::parse(event, checksum);
        let event = parse(Checksum::Crc32).or_else(|_| parse(Checksum::None));
        event
            .expect("a transaction begins with its GTID")
            .commit_timestamp
    }
}

impl OneHistory {
    /// Records that a node received a chunk from this source history.
    pub fn given(&mut self, body: &[u8], history: usize) {
        self.given.insert(crc32c(body), history);
    }

    /// Allows the store to start after this GTID set.
    pub fn may_begin_after(&mut self, set: GtidSet) {
        if self.transactions.is_empty() && !self.beginnings.contains(&set) {
            self.beginnings.push(set);
        }
    }

    /// Whether the store has a starting point, and a source with these GTIDs could resume from every one
    /// that was permitted.
    pub fn can_keep_start(&self, executed: &GtidSet, purged: &GtidSet) -> bool {
        let can_resume =
            |start: &GtidSet| executed.contains_set(start) && start.contains_set(purged);
        self.has_started && self.beginnings.iter().all(can_resume)
    }

    /// Assumes that the store has all of this source's transactions. For simulations that see only
    /// what clients see.
    pub fn follow(&mut self, source: &crate::models::source::Source) {
        self.files.follow(source);
        for transaction in &source.transactions()[self.transactions.len()..] {
            self.transactions.push(Stored {
                recipe: transaction.recipe,
                bytes: transaction.bytes.clone(),
                file: transaction.file as u64 + 1,
                start: transaction.start,
                index: Index(0),
                whole: true,
            });
        }
    }

    /// Checks an entry when the first node applies it.
    pub(crate) fn applied(
        &mut self,
        row: &Row,
        body: &[u8],
        sources: &Sources,
    ) -> Result<(), Violation> {
        if row.content == Content::Command {
            let command = Command::decode(body, Version::LAST);
            let command = command.map_err(|what| wrong(row, &what.to_string()))?;
            self.command(row.index, command, sources)?;
        }
        let chunk = match &row.content {
            Content::Chunk(chunk) if !chunk.void => chunk,
            Content::Chunk(_) | Content::Empty | Content::Command | Content::Members => {
                return Ok(());
            }
        };
        let is = Chunk::parse(body).map_err(|error| wrong(row, &error.to_string()))?;
        let Some(history) = self.given.get(&crc32c(body)).copied() else {
            return Err(wrong(row, "a chunk that no source connection delivered"));
        };
        if self.last != Some(history) {
            self.check_continuity(sources.history(history), &sources.lost())?;
            self.last = Some(history);
        }
        let events = &body[chunk.events_from as usize..chunk.events_to as usize];
        self.files.chunk(row.index, &is, sources.history(history))?;
        self.chunk(row.index, &is, events, (sources, history))
            .map_err(|text| wrong(row, &text))
    }

    fn command(
        &mut self,
        entry: Index,
        command: Command,
        sources: &Sources,
    ) -> Result<(), Violation> {
        match command {
            Command::Begin { purged } => self.begin(purged)?,
            Command::Skip(gtids) => {
                let lacking = gtids.minus(&self.executed);
                check_skip(&lacking, sources)?;
                self.executed.union(&lacking);
                self.skipped.push((entry, lacking));
            }
            Command::SetSource { .. } => self.files.is_reconfigured = self.files.was_refused,
            Command::Refuse(refusal) => {
                check_loss(refusal.source, sources, self)?;
                self.files.was_refused = true;
            }
            Command::Account { change, .. } => self.accounts.push((entry, change)),
            Command::Identify(_)
            | Command::Purge { .. }
            | Command::Follow { .. }
            | Command::ChangeFailover { .. }
            | Command::SetIntents(_)
            | Command::StandDown(_)
            | Command::UpdateSource { .. }
            | Command::Consume { .. }
            | Command::Cdc { .. }
            | Command::Registry { .. }
            | Command::Place(_)
            | Command::Safeguard { .. }
            | Command::Schemas { .. }
            | Command::SetRetention { .. } => {}
            Command::SetClusterVersion(version) => self.versions.push((entry, version.0)),
        }
        Ok(())
    }

    /// Checks a source when replication from it starts. It must have its own stored transactions, and the
    /// same ones as the store under all GTIDs that both have. A MariaDB source must have all of them.
    fn check_continuity(&mut self, source: &Source, lost: &GtidSet) -> Result<(), Violation> {
        let mut diverged = self.executed.minus(source.executed());
        if !source.is_mariadb() {
            diverged = diverged.of_uuid(source.uuid());
        }
        diverged.subtract(&self.never_had());
        for transaction in source.transactions() {
            if self.places.contains_key(&transaction.gtid()) && !self.has(&transaction.recipe) {
                diverged.add(transaction.gtid());
            }
        }
        self.excused
            .iter()
            .for_each(|(gtids, _)| diverged.subtract(gtids));
        if !diverged.is_empty() {
            let excuse = check_divergence(&diverged, lost, source, self)?;
            self.excused.push((diverged, excuse));
        }
        let unstored = source.executed().minus(&self.executed);
        for (gtids, _) in &self.excused {
            self.hidden.union(&mariadb::reached_by(&unstored, gtids));
        }
        Ok(())
    }

    fn has(&self, recipe: &Recipe) -> bool {
        let place = self.places.get(&recipe.gtid);
        place.is_some_and(|at| self.transactions[*at].recipe == *recipe)
    }

    /// Whether this server has lost a transaction that the store has or starts after.
    pub fn is_ahead_of(&self, source: &Source) -> bool {
        let mut lost = source.lost_transactions.iter();
        lost.any(|recipe| self.has(recipe) || self.purged.contains(&recipe.gtid))
    }

    /// Returns the cluster version at an entry.
    pub(crate) fn version_at(&self, entry: Index) -> u8 {
        let raised = self.versions.iter().filter(|(at, _)| *at <= entry);
        raised.map(|(_, version)| *version).max().unwrap_or(1)
    }

    /// Returns the latest time at which a source wrote anything up to the file that starts at entry
    /// `first`, including that file's header, in seconds since the Unix epoch.
    pub fn newest_before(&self, first: Index) -> u64 {
        let files = self.files.iter().filter(|file| file.first <= first);
        let started = files.filter_map(|file| Some(Header::parse(&file.format)?.timestamp.into()));
        let stored = self.transactions.iter().take_while(|one| one.index < first);
        stored
            .map(Stored::written_s)
            .chain(started)
            .max()
            .unwrap_or(0)
    }

    /// Records that the store starts after a prefix of the source's transactions. The starting
    /// point may change until the store has a file.
    fn begin(&mut self, purged: GtidSet) -> Result<(), Violation> {
        if !self.files.is_empty() {
            return Ok(());
        }
        check_start(&purged, &self.beginnings)?;
        self.has_started = true;
        self.purged = purged.clone();
        self.executed = purged;
        Ok(())
    }

    /// Returns the cluster version after the last entry that any node has applied.
    pub fn version(&self) -> Version {
        Version(self.version_at(Index(u64::MAX)))
    }

    /// Returns the GTIDs from before the store's start.
    pub fn purged(&self) -> &GtidSet {
        &self.purged
    }

    /// Returns the GTIDs skipped by entries before `entry`.
    pub fn skipped_before(&self, entry: Index) -> GtidSet {
        let mut all = GtidSet::new();
        let said = self.skipped.iter().filter(|(at, _)| *at < entry);
        said.for_each(|(_, gtids)| all.union(gtids));
        all
    }

    /// Returns the GTIDs that were skipped before any transaction from this file and position on, each with
    /// the entry and with the file of the last transaction before it.
    pub(crate) fn skipped_from(&self, at: (u64, u64)) -> Vec<(Index, &GtidSet, Option<u64>)> {
        let skips = self.skipped.iter().filter(|(_, gtids)| !gtids.is_empty());
        let ahead = skips.filter_map(|(entry, gtids)| {
            let count = self.transactions.partition_point(|one| one.index < *entry);
            let (earlier, later) = self.transactions.split_at(count);
            let is_ahead = later
                .first()
                .is_none_or(|next| at <= (next.file, next.start));
            is_ahead.then(|| (*entry, gtids, earlier.last().map(|last| last.file)))
        });
        ahead.collect()
    }

    /// Returns all GTIDs that the store never had.
    pub fn never_had(&self) -> GtidSet {
        let mut all = self.purged.clone();
        all.union(&self.skipped_before(Index(u64::MAX)));
        all
    }

    /// Returns the GTIDs that the store has or will never have.
    pub fn executed(&self) -> &GtidSet {
        &self.executed
    }

    /// Returns the executed set before an entry, including GTIDs that the store never had.
    pub fn executed_before(&self, entry: Index) -> GtidSet {
        let upto = self.transactions.partition_point(|t| t.index < entry);
        let mut executed = self.purged.clone();
        executed.union(&self.skipped_before(entry));
        for transaction in &self.transactions[..upto] {
            executed.add(transaction.recipe.gtid);
        }
        executed
    }

    /// Checks that a chunk contains the source's next transactions, byte for byte.
    fn chunk(
        &mut self,
        index: Index,
        chunk: &Chunk,
        events: &[u8],
        (sources, history): (&Sources, usize),
    ) -> Result<(), String> {
        let source = sources.history(history);
        for piece in &chunk.transactions {
            let mut at = self.due.get(&history).copied().unwrap_or(0);
            let all = source.transactions();
            while all.get(at).is_some_and(|t| {
                self.executed.contains(&t.gtid()) || self.hidden.contains(&t.gtid())
            }) {
                at += 1;
            }
            self.due.insert(history, at);
            let due = all.get(at).ok_or("more transactions than the source has")?;
            if piece.gtid != due.gtid() {
                return Err(format!(
                    "{} where the source has {}",
                    piece.gtid,
                    due.gtid()
                ));
            }
            let begins = matches!(chunk.part, Part::Whole | Part::First);
            let from = match self.open {
                _ if begins => 0,
                Some((gtid, from)) if gtid == piece.gtid => from,
                Some(_) | None => {
                    return Err("a part of a transaction whose first part is missing".to_owned());
                }
            };
            let bytes = &events[piece.offset as usize..(piece.offset + piece.len) as usize];
            let to = from + bytes.len();
            if due.bytes.get(from..to) != Some(bytes) {
                return Err(format!(
                    "bytes {from}..{to} of {} are not the source's",
                    piece.gtid
                ));
            }
            let position = chunk.start_position + u64::from(piece.offset);
            if position != due.start + from as u64 {
                return Err(format!(
                    "byte {from} of {} is reported at position {position}",
                    piece.gtid
                ));
            }
            let ends = matches!(chunk.part, Part::Whole | Part::Last);
            if ends != (to == due.bytes.len()) {
                return Err(format!(
                    "{} ends at {to} of {} bytes",
                    piece.gtid,
                    due.bytes.len()
                ));
            }
            self.aborted += u64::from(begins && self.open.is_some());
            self.open = (!ends).then_some((piece.gtid, to));
            if ends {
                let stored = Stored {
                    recipe: due.recipe,
                    bytes: due.bytes.clone(),
                    file: chunk.file_ordinal,
                    start: due.start,
                    index,
                    whole: chunk.part == Part::Whole,
                };
                self.places.insert(piece.gtid, self.transactions.len());
                self.transactions.push(stored);
                self.executed.add(piece.gtid);
            }
        }
        Ok(())
    }

    /// Returns the entry that completes a transaction: `None` if it is not committed, `Some(None)`
    /// if the store never had it.
    pub(crate) fn entry_of(&self, gtid: &Gtid) -> Option<Option<Index>> {
        if self.never_had().contains(gtid) || self.hidden.contains(gtid) {
            return Some(None);
        }
        Some(Some(self.transactions[*self.places.get(gtid)?].index))
    }

    /// Returns the transactions of the file with this ordinal.
    pub(crate) fn in_file(&self, ordinal: u64) -> &[Stored] {
        let start_of = |file| self.transactions.partition_point(|one| one.file < file);
        &self.transactions[start_of(ordinal)..start_of(ordinal + 1)]
    }

    /// Returns the file with this ordinal as a plain binlog file, without its final ROTATE or STOP.
    pub fn file_bytes(&self, ordinal: u64) -> Vec<u8> {
        let file = self.files.by_ordinal(ordinal).expect("it was stored");
        let mut pieces = vec![&MAGIC[..], &file.format[..], &file.previous[..]];
        pieces.extend(self.in_file(ordinal).iter().map(|one| &one.bytes[..]));
        pieces.concat()
    }

    /// Returns the stored transactions in order.
    pub fn transactions(&self) -> &[Stored] {
        &self.transactions
    }
}

fn wrong(row: &Row, text: &str) -> Violation {
    Violation::new("one_history", format!("entry {}: {text}", row.index))
}
