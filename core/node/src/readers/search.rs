//! Finds a transaction by GTID, by SCN or by commit time.
//!
//! ```text
//! GTID   find the last checkpoint that does not contain it
//! SCN    binary search for the last checkpoint with fewer transactions
//! time   binary search over the rows, then find the last checkpoint before that row; where commit
//!        times are out of order, `archive::TimeSearch` corrects the result
//! all    scan and count the rows after the checkpoint; read the table of the entry in
//!        which the transaction starts; find its end if it has several parts
//! ```

use std::collections::BTreeMap;

use bytes::Bytes;
use kingbus_api::gtid_position::resolve;
use kingbus_api::refusal::{ErrorCode, Refusal};
use kingbus_api::search::{FoundTransaction, SearchKey};
use kingbus_base::types::{Index, Span, Tick};
use kingbus_binlog::gtid::{Gtid, GtidSet};
use kingbus_binlog::scn::Scn;
use kingbus_log::chunk::{Chunk, Part, Transaction};
use kingbus_log::state::index::{Checkpoint, ChunkRow, Content, Row};
use serde::Serialize;

use crate::admin::{refuse, respond};
use crate::config::{CURSOR_ROWS_MAX, REQUEST_MS_MAX, REQUESTS_MAX};
use crate::disk_reads::Reads;
use crate::io::{AdminEffect, DiskEffect, Effect};
use crate::state::{Effects, NodeState};

/// Searches in progress, by the shell's token.
#[derive(Debug, Default, Serialize)]
pub(crate) struct Searches(BTreeMap<u64, Search>);

#[derive(Debug, Serialize)]
struct Search {
    search_key: SearchKey,
    deadline: Tick,
    /// The log's first entry when the search started. A purge removes rows that the search would
    /// count.
    first: Index,
    /// Whether no stored transaction was committed before the requested time.
    is_first: bool,
    /// The first entry that can contain the transaction.
    least: Index,
    /// The GTIDs before the next entry to examine.
    before: GtidSet,
    /// The number of those transactions.
    number: u64,
    step: Step,
}

/// The disk read that a search is waiting for.
#[derive(Debug, Serialize)]
enum Step {
    /// The last checkpoint before the transaction.
    Checkpoint,
    /// The last checkpoint at or before `middle`. Checkpoints from `low` on may have fewer
    /// transactions than the SCN; those from `high` on do not.
    Number {
        low: Index,
        high: Index,
        middle: Index,
        best: Option<Box<Checkpoint>>,
    },
    /// Rows from `middle` on. Entries before `low` were committed before the requested time; those
    /// from `high` on were not.
    Bisect {
        low: Index,
        high: Index,
        middle: Index,
    },
    /// The table of an entry whose row has no commit time.
    BisectAt {
        low: Index,
        high: Index,
        middle: Index,
        at: Index,
    },
    /// Rows, until the one that starts the transaction.
    Begins,
    /// The table of the entry in which the transaction starts.
    Table { at: Index, start: u64, part: Part },
    /// Rows, until the one that ends the transaction. Holds the partial result.
    Ends(Box<FoundTransaction>),
}

impl Searches {
    /// Returns the number of searches in progress.
    pub(crate) fn count(&self) -> usize {
        self.0.len()
    }
}

impl Search {
    /// Counts a chunk that precedes the transaction.
    fn count(&mut self, chunk: &ChunkRow) {
        if matches!(chunk.part, Part::Whole | Part::Last) {
            self.number += chunk.gtids.count();
            self.before.union(&chunk.gtids);
        }
    }
}

/// Advances transaction searches.
pub(crate) struct SearchHandler<'a> {
    pub(crate) searches: &'a mut Searches,
    pub(crate) node: &'a NodeState,
    pub(crate) reads: &'a mut Reads,
    pub(crate) out: &'a mut Effects,
}

impl SearchHandler<'_> {
    pub(crate) fn start(&mut self, token: u64, search_key: SearchKey) {
        if self.searches.count() >= REQUESTS_MAX {
            return refuse(
                self.out,
                token,
                ErrorCode::TooManyRequests,
                "too many searches are running; try again later",
            );
        }
        self.begin_search(token, search_key, self.node.now.after_ms(REQUEST_MS_MAX));
    }

    fn begin_search(&mut self, token: u64, search_key: SearchKey, deadline: Tick) {
        let (low, high) = (
            self.node.applied.first(),
            self.node.applied.visible().next(),
        );
        let search = Search {
            search_key,
            deadline,
            first: low,
            is_first: false,
            least: low,
            before: self.node.applied.purged.clone(),
            number: self.node.applied.purged_transactions(),
            step: Step::Checkpoint,
        };
        match search_key {
            SearchKey::Gtid(gtid) => {
                if let Some(refusal) = self.check_gtid(&gtid) {
                    return respond(self.out, token, Some(refusal));
                }
                let has = self.node.applied.executed.minus(&GtidSet::of(gtid));
                self.searches.0.insert(token, search);
                self.reads
                    .read_for_search(self.out, token, |read| DiskEffect::FindCheckpoint {
                        token: read,
                        has,
                        from: low,
                        to: high,
                    });
            }
            // With nothing stored yet, the starting point and thus the transaction numbering can
            // still change.
            SearchKey::Time(_) if self.node.applied.file.is_none() => {
                refuse(
                    self.out,
                    token,
                    ErrorCode::NotReceived,
                    SearchKey::NOTHING_SINCE,
                );
            }
            SearchKey::Time(_) => {
                self.searches.0.insert(token, search);
                self.bisect_by_time(token, low, high);
            }
            SearchKey::Scn(scn) => {
                if let Some(refusal) = self.check_scn(scn) {
                    return respond(self.out, token, Some(refusal));
                }
                self.searches.0.insert(token, search);
                self.bisect_by_scn(token, low, high, None);
            }
        }
    }

    /// Returns the reason if no stored transaction has this SCN.
    fn check_scn(&self, scn: Scn) -> Option<Refusal> {
        let applied = &self.node.applied;
        if scn.number() <= applied.purged_transactions() {
            let first = applied.first_scn();
            let text =
                format!("SCN {scn} was purged or never stored; the oldest stored SCN is {first}");
            return Some(Refusal::new(ErrorCode::Purged, text));
        }
        let text = format!(
            "SCN {scn} has not been received yet; the newest is {}",
            applied.scn()
        );
        (scn.number() > applied.transactions()).then(|| Refusal::new(ErrorCode::NotReceived, text))
    }

    /// Continues the binary search by SCN between `low` and `high`.
    fn bisect_by_scn(
        &mut self,
        token: u64,
        low: Index,
        high: Index,
        best: Option<Box<Checkpoint>>,
    ) {
        let middle = Index(low.0.midpoint(high.0));
        let search = self.searches.0.get_mut(&token).expect("it is running");
        if low >= high {
            search.step = Step::Checkpoint;
            return self.checkpoint_read(token, best);
        }
        search.step = Step::Number {
            low,
            high,
            middle,
            best,
        };
        self.reads
            .read_for_search(self.out, token, |read| DiskEffect::ReadCheckpoint {
                token: read,
                at: middle,
            });
    }

    /// Returns the reason if no stored transaction has this GTID.
    fn check_gtid(&self, gtid: &Gtid) -> Option<Refusal> {
        let applied = &self.node.applied;
        if applied.purged.contains(gtid) {
            let first = applied.first_file.as_deref().unwrap_or("the next file");
            let text =
                format!("{gtid} was purged or never stored; the stored binlog starts with {first}");
            return Some(Refusal::new(ErrorCode::Purged, text));
        }
        if let Err(error) = resolve(&GtidSet::of(*gtid), &applied.executed) {
            return Some(error.into());
        }
        let text = format!("{gtid} has not been received from the source");
        (!applied.executed.contains(gtid)).then(|| Refusal::new(ErrorCode::NotReceived, text))
    }

    /// Continues the binary search by time between `low` and `high`.
    fn bisect_by_time(&mut self, token: u64, low: Index, high: Index) {
        if low < high {
            let middle = Index(low.0.midpoint(high.0));
            return self.search_rows(token, Step::Bisect { low, high, middle }, middle, high);
        }
        let is_first = low == self.node.applied.first();
        let search = self.searches.0.get_mut(&token).expect("it is running");
        (search.is_first, search.least, search.step) = (is_first, low, Step::Checkpoint);
        match is_first {
            true => self.checkpoint_read(token, None),
            false => {
                self.reads
                    .read_for_search(self.out, token, |read| DiskEffect::ReadCheckpoint {
                        token: read,
                        at: Index(low.0 - 1),
                    })
            }
        }
    }

    fn search_rows_from(&mut self, token: u64, step: Step, from: Index) {
        let end = self.node.applied.visible().next();
        if from >= end {
            let (code, text) = match self.searches.0[&token].search_key {
                SearchKey::Time(_) => (ErrorCode::NotReceived, SearchKey::NOTHING_SINCE),
                SearchKey::Gtid(_) | SearchKey::Scn(_) => (
                    ErrorCode::Purged,
                    "the binlog was purged during the search; try again",
                ),
            };
            return self.finish(token, Err(Refusal::new(code, text)));
        }
        self.search_rows(token, step, from, end);
    }

    fn search_rows(&mut self, token: u64, step: Step, from: Index, to: Index) {
        self.searches.0.get_mut(&token).expect("it is running").step = step;
        self.reads
            .read_for_search(self.out, token, |read| DiskEffect::ReadRows {
                token: read,
                from,
                to,
                rows_max: CURSOR_ROWS_MAX,
            });
    }

    fn search_body(&mut self, token: u64, step: Step, span: Span) {
        self.searches.0.get_mut(&token).expect("it is running").step = step;
        self.reads
            .read_for_search(self.out, token, |read| DiskEffect::ReadBody {
                token: read,
                span,
            });
    }

    pub(crate) fn checkpoint_read(&mut self, token: u64, checkpoint: Option<Box<Checkpoint>>) {
        let first = self.node.applied.first();
        let Some(search) = self.searches.0.get_mut(&token) else {
            return;
        };
        let search_key = search.search_key;
        if let Step::Number {
            low,
            high,
            middle,
            best,
        } = std::mem::replace(&mut search.step, Step::Checkpoint)
        {
            let SearchKey::Scn(scn) = search_key else {
                unreachable!("numbers are looked for by number")
            };
            let found = checkpoint.filter(|found| found.applied.index >= low);
            return match found {
                None => self.bisect_by_scn(token, middle.next(), high, best),
                Some(found) if found.applied.transactions() < scn.number() => {
                    self.bisect_by_scn(token, middle.next(), high, Some(found));
                }
                Some(found) => self.bisect_by_scn(token, low, found.applied.index, best),
            };
        }
        // The transaction may have been open at the checkpoint.
        let known = checkpoint.filter(|found| found.applied.visible().next() >= first);
        let mut from = first;
        if let Some(known) = known {
            from = known.applied.visible().next();
            search.number = known.applied.transactions();
            search.before = known.applied.executed;
        }
        self.search_rows_from(token, Step::Begins, from);
    }

    pub(crate) fn rows_read(&mut self, token: u64, rows: &[Row]) {
        let Some(search) = self.searches.0.get_mut(&token) else {
            return;
        };
        let after = rows.last().map(|last| last.index.next());
        let search_key = search.search_key;
        match std::mem::replace(&mut search.step, Step::Begins) {
            Step::Bisect { low, high, middle } => {
                // Without a commit timestamp, only the first part of a transaction has its time.
                let found = rows
                    .iter()
                    .filter_map(|row| Some((row, with_transactions(&row.content)?)))
                    .find(|(row, chunk)| chunk.commits.1 > 0 || is_beginning(&row.content));
                match (found, after) {
                    (Some((row, chunk)), _) if chunk.commits.1 > 0 => {
                        self.narrow_by_time((low, high, middle), row.index, chunk.commits.1, token);
                    }
                    (Some((row, _)), _) => {
                        let (at, span) = (row.index, row.span);
                        let step = Step::BisectAt {
                            low,
                            high,
                            middle,
                            at,
                        };
                        self.search_body(token, step, span);
                    }
                    (None, Some(after)) if after < high => {
                        self.search_rows(token, Step::Bisect { low, high, middle }, after, high);
                    }
                    (None, _) => self.bisect_by_time(token, low, middle),
                }
            }
            Step::Begins => {
                let least = search.least;
                let mut found = None;
                for row in rows {
                    let Some(chunk) = with_transactions(&row.content) else {
                        continue;
                    };
                    let is_it = is_beginning(&row.content)
                        && match search_key {
                            SearchKey::Gtid(gtid) => chunk.gtids.contains(&gtid),
                            SearchKey::Time(_) => row.index >= least,
                            SearchKey::Scn(scn) => (search.number
                                ..search.number + chunk.gtids.count())
                                .contains(&(scn.number() - 1)),
                        };
                    if is_it {
                        found = Some((row, chunk));
                        break;
                    }
                    search.count(chunk);
                }
                match (found, after) {
                    (Some((row, chunk)), _) => {
                        let (at, start) = (row.index, chunk.start_position);
                        let part = chunk.part;
                        self.search_body(token, Step::Table { at, start, part }, row.span);
                    }
                    (None, Some(after)) => self.search_rows_from(token, Step::Begins, after),
                    (None, None) => self.search_rows_from(token, Step::Begins, Index(u64::MAX)),
                }
            }
            Step::Ends(found) => self.search_end(token, found, rows),
            Step::Checkpoint | Step::Number { .. } | Step::BisectAt { .. } | Step::Table { .. } => {
                unreachable!("no rows were asked for")
            }
        }
    }

    /// Narrows the search by time. `at` is the first entry with a transaction between `middle` and
    /// `high`, and `us` is its commit time.
    fn narrow_by_time(&mut self, between: (Index, Index, Index), at: Index, us: u64, token: u64) {
        let (low, high, middle) = between;
        let search = &self.searches.0[&token];
        match search.search_key {
            SearchKey::Time(search_key) if us < search_key => {
                self.bisect_by_time(token, at.next(), high)
            }
            SearchKey::Time(_) | SearchKey::Gtid(_) | SearchKey::Scn(_) => {
                self.bisect_by_time(token, low, middle)
            }
        }
    }

    pub(crate) fn body_read(&mut self, token: u64, body: &Bytes) {
        let Some(search) = self.searches.0.get_mut(&token) else {
            return;
        };
        let chunk = Chunk::parse(body).expect("what was applied is a chunk");
        let events = &body[chunk.events_from as usize..chunk.events_to as usize];
        let (search_key, is_first) = (search.search_key, search.is_first);
        match std::mem::replace(&mut search.step, Step::Begins) {
            Step::BisectAt {
                low,
                high,
                middle,
                at,
            } => {
                let last = chunk
                    .transactions
                    .last()
                    .map(|last| last.committed_us(events));
                self.narrow_by_time((low, high, middle), at, last.unwrap_or(0), token);
            }
            Step::Table { at, start, part } => {
                let number = search.number;
                let is_it = |(nth, one): &(usize, &Transaction)| match search_key {
                    SearchKey::Gtid(gtid) => one.gtid == gtid,
                    SearchKey::Time(us) => one.committed_us(events) >= us,
                    SearchKey::Scn(scn) => number + *nth as u64 + 1 == scn.number(),
                };
                let mut all = chunk.transactions.iter().enumerate();
                let Some((nth, one)) = all.find(is_it) else {
                    // Commit times overlap, or the entry arrived during the search. A multi-part
                    // transaction is counted at its last part.
                    if part == Part::Whole {
                        for one in &chunk.transactions {
                            search.before.union(&GtidSet::of(one.gtid));
                        }
                        search.number += chunk.transactions.len() as u64;
                    }
                    search.is_first = false;
                    return self.search_rows_from(token, Step::Begins, at.next());
                };
                let mut before = search.before.clone();
                for earlier in &chunk.transactions[..nth] {
                    before.union(&GtidSet::of(earlier.gtid));
                }
                let generation = self.node.applied.generation(chunk.file_ordinal);
                let found = Box::new(FoundTransaction {
                    scn: Scn::new(generation, number + nth as u64 + 1),
                    entry: at,
                    before,
                    gtid: one.gtid,
                    position: start + u64::from(one.offset),
                    bytes: u64::from(one.len),
                    committed_us: one.committed_us(events),
                    server_id: one.head(events).map_or(0, |head| head.server_id),
                    is_first: is_first && chunk.transactions.first() == Some(one),
                    is_empty: part == Part::Whole && one.is_empty(events, chunk.checksum_kind()),
                    file: chunk.file.clone(),
                });
                match part {
                    Part::Whole => self.finish(token, Ok(found)),
                    Part::First | Part::Middle | Part::Last => {
                        self.search_rows_from(token, Step::Ends(found), at.next());
                    }
                }
            }
            Step::Checkpoint
            | Step::Number { .. }
            | Step::Bisect { .. }
            | Step::Begins
            | Step::Ends(_) => {
                unreachable!("no entry was asked for")
            }
        }
    }

    /// Searches for the transaction's last part.
    fn search_end(&mut self, token: u64, mut found: Box<FoundTransaction>, rows: &[Row]) {
        for row in rows {
            match with_transactions(&row.content) {
                Some(chunk) if chunk.part == Part::Last => {
                    found.bytes = chunk.end_position - found.position;
                    return self.finish(token, Ok(found));
                }
                // The transaction was abandoned, and may occur again from here on.
                Some(_) if is_beginning(&row.content) => {
                    return self.search_rows_from(token, Step::Begins, row.index);
                }
                Some(_) | None => {}
            }
        }
        let after = rows.last().map_or(Index(u64::MAX), |row| row.index.next());
        self.search_rows_from(token, Step::Ends(found), after);
    }

    pub(crate) fn finish(&mut self, token: u64, found: Result<Box<FoundTransaction>, Refusal>) {
        let search = self.searches.0.remove(&token).expect("it is running");
        self.reads.forget_search(token);
        let is_stale = search.first != self.node.applied.first();
        if is_stale && (found.is_ok() || search.deadline >= self.node.now) {
            return self.begin_search(token, search.search_key, search.deadline);
        }
        match found {
            Ok(found) => self
                .out
                .push_back(Effect::Admin(AdminEffect::Found { token, found })),
            Err(refusal) => respond(self.out, token, Some(refusal)),
        }
    }

    /// Fails the searches that have timed out, since a failing disk may never respond.
    pub(crate) fn expire(&mut self) {
        let now = self.node.now;
        let late = self.searches.0.iter();
        let late = late.filter(|(_, search)| search.deadline < now);
        let late: Vec<u64> = late.map(|(token, _)| *token).collect();
        for token in late {
            let text = "timed out reading the disk; check `kingbus status`";
            self.finish(token, Err(Refusal::new(ErrorCode::Timeout, text)));
        }
    }
}

/// Returns the entry's chunk if it is not void and contains transactions or part of one.
fn with_transactions(content: &Content) -> Option<&ChunkRow> {
    match content {
        Content::Chunk(chunk) if !chunk.void && !chunk.gtids.is_empty() => Some(chunk),
        Content::Chunk(_) | Content::Command | Content::Members | Content::Empty => None,
    }
}

fn is_beginning(content: &Content) -> bool {
    with_transactions(content).is_some_and(|chunk| matches!(chunk.part, Part::Whole | Part::First))
}
