//! Promise 2 (and 3): what the nodes apply are transactions of the source that was followed, byte for
//! byte, in its order, each whole and once, and none of them left out. That all apply the same is
//! state-machine safety.
//!
//! Another source may have the same transactions in other bytes. What the store has from the first one
//! stays as it is; only what comes later is the other one's. But under the same GTIDs both have the same
//! transactions (promise 6), unless an operator has named a source that was rewritten before.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use kingbus_core::base::checksum::crc32c;
use kingbus_core::base::types::Index;
use kingbus_core::base::version::Version;
use kingbus_core::binlog::event::{Checksum, GtidEvent, event_len};
use kingbus_core::binlog::gtid::{Gtid, GtidSet};
use kingbus_core::log::chunk::{Chunk, Part};
use kingbus_core::log::state::catalog::Command;
use kingbus_core::log::state::index::{Content, Row};
use kingbus_core::log::state::succession::SuccessionChange;
use kingbus_core::protocol::accounts::AccountChange;

use super::{ServedFiles, Violation};
use crate::source::shapes::Recipe;
use crate::source::{Source, Sources, Transaction};

/// The transactions in the store.
#[derive(Debug, Default)]
pub struct OneHistory {
    transactions: Vec<Stored>,
    /// Their places in `transactions`.
    places: BTreeMap<Gtid, usize>,
    /// All GTIDs of these, and those before the store's first.
    executed: GtidSet,
    purged: GtidSet,
    /// What the store may say that it never had.
    beginnings: Vec<GtidSet>,
    /// What it goes on without, and the entries that say so.
    skipped: Vec<(Index, GtidSet)>,
    /// The entry that says that the source is followed no more, since another one takes its place.
    pub left: Option<Index>,
    /// The histories that an operator has named, or whose difference could not be noticed.
    vouched: BTreeSet<usize>,
    /// The history that the last chunk was of.
    last: Option<usize>,
    /// The entry from which on the log has each last transaction as its source must show it.
    knows_last: Option<Index>,
    /// The history that a chunk was made of, by its checksum.
    given: BTreeMap<u32, usize>,
    /// For each history: all before this one of its transactions are in the store.
    due: BTreeMap<usize, usize>,
    /// The files.
    pub files: ServedFiles,
    /// A transaction of which some parts came, and how many bytes of it.
    open: Option<(Gtid, usize)>,
    /// Transactions given up after some parts.
    pub aborted: u64,
    /// Changes of accounts, with their entries.
    pub accounts: Vec<(Index, AccountChange)>,
}

/// A transaction in the store.
#[derive(Debug)]
pub struct Stored {
    /// What it is.
    pub recipe: Recipe,
    /// Its bytes.
    pub bytes: Bytes,
    /// Its binlog file, by the store's number.
    pub file: u64,
    /// Where it begins there.
    pub start: u64,
    /// The entry that ends it.
    pub index: Index,
    /// It came in one piece.
    whole: bool,
}

impl Stored {
    /// The position behind it.
    pub fn end(&self) -> u64 {
        self.start + self.bytes.len() as u64
    }

    /// When it was committed, in microseconds since 1970.
    pub fn committed_us(&self) -> u64 {
        let event = &self.bytes[..event_len(&self.bytes)];
        let parse = |checksum| GtidEvent::parse(event, checksum);
        let event = parse(Checksum::Crc32).or_else(|_| parse(Checksum::None));
        event
            .expect("a transaction begins with its GTID")
            .commit_timestamp
    }
}

impl OneHistory {
    /// A node is given a chunk of this history.
    pub fn given(&mut self, body: &[u8], history: usize) {
        self.given.insert(crc32c(body), history);
    }

    /// The store may begin after these.
    pub fn may_begin_after(&mut self, set: GtidSet) {
        if self.transactions.is_empty() && !self.beginnings.contains(&set) {
            self.beginnings.push(set);
        }
    }

    /// The store has all of this source: for those who see no more of it than its clients do.
    #[cfg(feature = "ring2")]
    pub fn follow(&mut self, source: &crate::source::Source) {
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

    /// An entry is applied, for the first time on any node.
    pub(super) fn applied(
        &mut self,
        row: &Row,
        body: &[u8],
        sources: &Sources,
    ) -> Result<(), Violation> {
        if row.content == Content::Command {
            let command = Command::decode(body, Version::LAST);
            let command = command.map_err(|what| wrong(row, &what.to_string()))?;
            self.command(row.index, command, sources)
                .map_err(|text| wrong(row, &text))?;
        }
        let chunk = match &row.content {
            Content::Chunk(chunk) if !chunk.void => chunk,
            Content::Chunk(_) | Content::Empty | Content::Command | Content::Members => {
                return Ok(());
            }
        };
        let is = Chunk::parse(body).map_err(|error| wrong(row, &error.to_string()))?;
        let Some(history) = self.given.get(&crc32c(body)).copied() else {
            return Err(wrong(row, "a chunk that nobody brought"));
        };
        if self.last != Some(history) {
            if !self.is_the_same(sources.history(history), sources)? {
                // What could not be noticed now is not noticed at a later connection either.
                self.vouched.insert(history);
            }
            self.last = Some(history);
        }
        let events = &body[chunk.events_from as usize..chunk.events_to as usize];
        self.files.chunk(&is, sources.history(history))?;
        self.chunk(row.index, &is, events, (sources, history))
            .map_err(|text| wrong(row, &text))
    }

    fn command(&mut self, entry: Index, command: Command, sources: &Sources) -> Result<(), String> {
        match command {
            Command::Begin { purged } => self.begin(purged)?,
            Command::Skip(gtids) => {
                let lacking = gtids.minus(&self.executed);
                self.executed.union(&lacking);
                self.skipped.push((entry, lacking));
            }
            Command::Succeed {
                change: SuccessionChange::Switch(switch),
                ..
            } => self.left = switch.filter(|switch| switch.left).map(|_| entry),
            Command::SetSource { definition, .. } => {
                self.left = None;
                self.files.is_named_again = self.files.was_refused;
                let number = definition.and_then(|source| source.host.parse().ok());
                self.vouched
                    .extend(number.and_then(|number| sources.of_number(number)));
            }
            Command::Refuse(_) => self.files.was_refused = true,
            Command::Account { change, .. } => self.accounts.push((entry, change)),
            Command::Identify(_)
            | Command::Purge { .. }
            | Command::Follow { .. }
            | Command::Succeed { .. }
            | Command::Consume { .. }
            | Command::Schemas { .. }
            | Command::Keep { .. } => {}
            Command::Speak(_) => {
                self.knows_last.get_or_insert(entry);
            }
        }
        Ok(())
    }

    /// A source is followed from here on. What it has under the GTIDs of the store's transactions must be
    /// these, unless an operator has named a source that had something else there, too. False: they are
    /// not, and no node can tell.
    fn is_the_same(&self, source: &Source, sources: &Sources) -> Result<bool, Violation> {
        let differs = |is: &Transaction| {
            let place = self.places.get(&is.gtid());
            place.is_some_and(|at| self.transactions[*at].recipe != is.recipe)
        };
        let vouched = |gtid: Gtid| {
            let mut histories = self.vouched.iter().map(|of| sources.history(*of));
            histories.any(|named| {
                let mut had = named.transactions().iter();
                had.any(|had| had.gtid() == gtid && differs(had))
            })
        };
        let mut all = source.transactions().iter();
        let other = all.find(|is| differs(is) && !vouched(is.gtid()));
        let Some(other) = other else { return Ok(true) };
        let noted = self.knows_last.and_then(|from| {
            let last = self.transactions.last();
            last.filter(|last| last.index >= from)
        });
        // Nothing else tells the two apart.
        let shown = noted.is_some_and(|last| self.is_shown_by(last, source))
            || self.files.shows_a_loss(source, &self.executed);
        if noted.is_none() || !shown {
            return Ok(false);
        }
        let text = format!(
            "source {} is followed, whose {} is another transaction than the store's",
            source.number,
            other.gtid()
        );
        Err(Violation::new("no_silent_merge", text))
    }

    /// Whether the source must show that it has this transaction of the store's, the last one. One that came
    /// through another server has the time at which that server committed it, which proves nothing.
    fn is_shown_by(&self, last: &Stored, source: &Source) -> bool {
        let gtid = last.recipe.gtid;
        let is_own = gtid.tsid.uuid == source.uuid() && self.files.are_of(source, last.file);
        is_own && last.whole && !source.purged().contains(&gtid)
    }

    /// The store begins behind some of the source's first transactions. As long as it has no file, it
    /// may begin elsewhere.
    fn begin(&mut self, purged: GtidSet) -> Result<(), String> {
        if !self.files.is_empty() {
            return Ok(());
        }
        if !self.beginnings.contains(&purged) {
            return Err(format!("the store begins after {purged}"));
        }
        self.purged = purged.clone();
        self.executed = purged;
        Ok(())
    }

    /// Whether the log has not come to the second version.
    pub fn speaks_first(&self) -> bool {
        self.knows_last.is_none()
    }

    /// What the store will never have.
    pub fn purged(&self) -> &GtidSet {
        &self.purged
    }

    /// What it goes on without, as entries before this one say.
    pub fn skipped_before(&self, entry: Index) -> GtidSet {
        let mut all = GtidSet::new();
        let said = self.skipped.iter().filter(|(at, _)| *at < entry);
        said.for_each(|(_, gtids)| all.union(gtids));
        all
    }

    /// All that it never had.
    pub fn never_had(&self) -> GtidSet {
        let mut all = self.purged.clone();
        all.union(&self.skipped_before(Index(u64::MAX)));
        all
    }

    /// What it has or will never have.
    pub fn executed(&self) -> &GtidSet {
        &self.executed
    }

    /// What was executed before an entry, with what the store never had.
    pub fn executed_before(&self, entry: Index) -> GtidSet {
        let upto = self.transactions.partition_point(|t| t.index < entry);
        let mut executed = self.purged.clone();
        executed.union(&self.skipped_before(entry));
        for transaction in &self.transactions[..upto] {
            executed.add(transaction.recipe.gtid);
        }
        executed
    }

    /// The transactions of a chunk are the source's next ones, byte for byte.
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
            while all
                .get(at)
                .is_some_and(|t| self.executed.contains(&t.gtid()))
            {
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
                Some(_) | None => return Err("a part without its beginning".to_owned()),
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
                    "byte {from} of {} is said to be at {position}",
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

    /// The entry that ends a transaction. None: not committed. Transactions before the store's first are
    /// nowhere.
    pub(super) fn place_of(&self, gtid: &Gtid) -> Option<Option<Index>> {
        if self.never_had().contains(gtid) {
            return Some(None);
        }
        Some(Some(self.transactions[*self.places.get(gtid)?].index))
    }

    /// The transactions in the store, in its order.
    pub fn transactions(&self) -> &[Stored] {
        &self.transactions
    }
}

fn wrong(row: &Row, text: &str) -> Violation {
    Violation::new("one_history", format!("entry {}: {text}", row.index))
}
