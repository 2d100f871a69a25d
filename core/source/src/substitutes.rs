//! Finds the stored transactions that a new source has only as empty ones, or only in `gtid_purged`.
//!
//! An operator makes those during an incident, so the search goes back through the stored transactions until
//! it reaches one that the server had applied before the former source's last commit. MariaDB does not log
//! that time, so its search has a fixed length.

use std::collections::BTreeMap;

use kingbus_api::search::{FoundTransaction, SearchKey};
use kingbus_binlog::gtid::{Gtid, GtidSet};
use kingbus_binlog::scn::Scn;
use kingbus_log::state::gaps::Doubt;
use serde::{Deserialize, Serialize};

use crate::empty_transaction::Copies;

/// How many transactions are read first, and by what factor that grows.
const WINDOW_FIRST: u64 = 1_000;
const WINDOW_GROWTH: u64 = 8;
const WINDOW_MARIADB: u64 = 10_000;

/// Allows for the difference of two servers' clocks, and for times in whole seconds.
const CLOCK_SLACK_US: u64 = 3_000_000;

/// After this many substitutes, further empty transactions count without a look at the stored ones.
const COMPARED_MAX: u64 = 1_000;

/// Stands for the server ID of a GTID that was added to `gtid_purged`, or is missing from MariaDB's binlog.
pub(crate) const NO_SERVER: u32 = 0;

/// What the leader knows when it starts a search.
#[derive(Clone, Debug, Serialize)]
pub struct SubstituteQuestion {
    /// The last stored transaction with contents from before the change of source.
    pub last: Gtid,
    /// The number of the oldest stored transaction.
    pub first_number: u64,
    /// Those that an operator has already decided about.
    pub settled: GtidSet,
    /// The new source's `server_id`, `gtid_executed` and `gtid_purged`.
    pub server_id: u32,
    pub executed: GtidSet,
    pub purged: GtidSet,
    /// Whether it has the last GTID, but neither its binlog nor a visit shows how it got that.
    pub is_last_unseen: bool,
}

/// The result of a [`SubstituteSearch`].
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Substitutes {
    pub gtids: GtidSet,
    pub doubt: Option<Doubt>,
}

/// What a [`SubstituteSearch`] needs next.
#[derive(Debug, PartialEq, Eq)]
pub enum SubstituteStep {
    /// Look up a stored transaction, and call [`stored`](SubstituteSearch::stored).
    Find(SearchKey),
    /// Read the source's copies, and call [`read`](SubstituteSearch::read).
    Read(GtidSet),
    Done(Substitutes),
}

#[derive(Debug)]
pub struct SubstituteSearch {
    question: SubstituteQuestion,
    /// The GTIDs that are still to be read, and the number of the transaction that follows them.
    earlier: Option<(GtidSet, u64)>,
    window_len: u64,
    window: GtidSet,
    /// When the last transaction was committed, once it has been looked up.
    since_us: Option<u64>,
    /// The empty copies that are still to be compared, by the server ID of their events.
    empty: BTreeMap<u32, GtidSet>,
    substitutes: GtidSet,
    has_omitted: bool,
    /// The first copy in MariaDB's binlog, until it is looked up. A restored server has no earlier ones.
    first_logged: Option<Gtid>,
}

impl SubstituteQuestion {
    fn is_mariadb(&self) -> bool {
        self.last.tsid.domain().is_some()
    }
}

impl SubstituteSearch {
    pub fn new(question: SubstituteQuestion) -> SubstituteSearch {
        SubstituteSearch {
            earlier: None,
            window_len: if question.is_mariadb() {
                WINDOW_MARIADB
            } else {
                WINDOW_FIRST
            },
            question,
            has_omitted: false,
            first_logged: None,
            window: GtidSet::new(),
            since_us: None,
            empty: BTreeMap::new(),
            substitutes: GtidSet::new(),
        }
    }

    pub fn step(&self) -> SubstituteStep {
        let first = self.question.first_number;
        if self.since_us.is_none() {
            SubstituteStep::Find(SearchKey::Gtid(self.question.last))
        } else if !self.window.is_empty() {
            SubstituteStep::Read(self.window.clone())
        } else if let Some(gtid) = self.first_logged {
            SubstituteStep::Find(SearchKey::Gtid(gtid))
        } else if let Some((_, gtid)) = self.next_empty() {
            SubstituteStep::Find(SearchKey::Gtid(gtid))
        } else if let Some((_, end)) = self.earlier.as_ref().filter(|(_, end)| *end > first) {
            let start = end.saturating_sub(self.window_len).max(first);
            SubstituteStep::Find(SearchKey::Scn(Scn(start)))
        } else {
            SubstituteStep::Done(Substitutes {
                gtids: self.substitutes.clone(),
                doubt: self.doubt(),
            })
        }
    }

    fn doubt(&self) -> Option<Doubt> {
        if self.has_omitted {
            return Some(Doubt::Omitted);
        }
        let is_explained = self.substitutes.contains(&self.question.last);
        (self.question.is_last_unseen && !is_explained).then_some(Doubt::Purged)
    }

    /// Takes `None` if kingbus has purged the transaction.
    pub fn stored(&mut self, stored: Option<FoundTransaction>) {
        if self.since_us.is_none() {
            self.since_us = Some(stored.as_ref().map_or(0, |last| last.committed_us));
            match stored {
                Some(mut last) => {
                    last.before.add(last.gtid);
                    self.earlier = Some((last.before, last.scn.number() + 1));
                }
                None => self.open(GtidSet::of(self.question.last)),
            }
        } else if self.first_logged.take().is_some() {
            let missing = self.empty.entry(NO_SERVER).or_default();
            missing.subtract(&stored.map(|first| first.before).unwrap_or_default());
        } else if let Some((server_id, gtid)) = self.next_empty() {
            self.compare(server_id, gtid, stored);
        } else if let Some(((earlier, _), start)) = self.earlier.take().zip(stored) {
            let window = earlier.minus(&start.before);
            self.earlier = Some((start.before, start.scn.number()));
            self.window_len = self.window_len.saturating_mul(WINDOW_GROWTH);
            self.open(window);
        }
    }

    pub fn read(&mut self, copies: Copies) {
        self.window = GtidSet::new();
        self.first_logged = copies.first_logged;
        if self.question.is_mariadb() && self.first_logged.is_none() {
            return;
        }
        for (server_id, gtids) in copies.empty {
            self.empty.entry(server_id).or_default().union(&gtids);
        }
        let since_us = self.since_us.unwrap_or(0).saturating_sub(CLOCK_SLACK_US);
        if copies.first_applied_us.is_some_and(|us| us < since_us) {
            self.earlier = None;
        }
    }

    fn open(&mut self, window: GtidSet) {
        let SubstituteQuestion {
            settled,
            executed,
            purged,
            ..
        } = &self.question;
        let window = window.intersection(executed).minus(settled);
        let skipped = window.intersection(&executed.skipped(purged));
        // A purge takes the oldest transactions, so nothing earlier can be read.
        if window.minus(&skipped).intersects(purged) || self.question.is_mariadb() {
            self.earlier = None;
        }
        self.window = window.minus(purged);
        self.empty.insert(NO_SERVER, skipped);
    }

    fn next_empty(&self) -> Option<(u32, Gtid)> {
        self.empty.iter().find_map(|(server_id, gtids)| {
            let (tsid, gno, _) = gtids.ranges().next()?;
            Some((*server_id, Gtid { tsid, gno }))
        })
    }

    fn compare(&mut self, server_id: u32, gtid: Gtid, stored: Option<FoundTransaction>) {
        let empty = self.empty.entry(server_id).or_default();
        let mut of_origin = GtidSet::new();
        for (tsid, first, last) in empty.ranges().filter(|(tsid, ..)| *tsid == gtid.tsid) {
            of_origin.add_range(tsid, first, last);
        }
        of_origin.subtract(&GtidSet::of(self.question.last));
        let is_last = gtid == self.question.last;
        // Replication keeps the server ID, even if a filter removes the contents. MariaDB then logs nothing.
        let is_of_origin = |one: &FoundTransaction| one.server_id == server_id;
        let may_be_filtered = self.question.is_mariadb()
            || !is_last
                && server_id != self.question.server_id
                && stored.as_ref().is_some_and(is_of_origin);
        let has_contents = stored.map_or(is_last, |one| !one.is_empty);
        // A filter has probably taken earlier rows too, so abandoning these would not make the data equal.
        if may_be_filtered && has_contents {
            self.has_omitted = true;
            empty.subtract(&of_origin);
            empty.subtract(&GtidSet::of(gtid));
        } else if may_be_filtered {
            empty.subtract(&GtidSet::of(gtid));
        } else if !is_last && self.substitutes.count() >= COMPARED_MAX {
            empty.subtract(&of_origin);
            self.substitutes.union(&of_origin);
        } else {
            empty.subtract(&GtidSet::of(gtid));
            self.substitutes.extend(has_contents.then_some(gtid));
        }
    }
}

#[cfg(test)]
mod tests {
    use kingbus_base::types::Index;

    use super::*;

    const ORIGIN: u32 = 1;
    const OWN: u32 = 2;
    const LAST: u64 = 100_000;
    const EMPTY_ORIGINAL: u64 = LAST - 7;
    const SINCE_US: u64 = 60_000_000;

    fn set(ranges: &str) -> GtidSet {
        let text = format!("3e11fa47-71ca-11e1-9e33-c80aa9429562:{ranges}");
        text.parse().unwrap_or_default()
    }

    fn stored(gno: u64) -> FoundTransaction {
        let tsid = set("1").tsids().next().expect("one");
        FoundTransaction {
            scn: Scn(gno),
            entry: Index(0),
            before: set(&format!("1-{}", gno - 1)),
            gtid: Gtid { tsid, gno },
            file: String::new(),
            position: 4,
            bytes: 200,
            committed_us: SINCE_US,
            server_id: ORIGIN,
            is_first: false,
            is_empty: gno == EMPTY_ORIGINAL,
        }
    }

    /// Searches a server that has applied the transactions from `late` on after the last commit. Also returns
    /// how many it has read.
    fn search(late: u64, empty: &[(u32, &str)], purged: &str, settled: &str) -> (GtidSet, u64) {
        let (found, count) = search_fully(late, empty, purged, settled);
        (found.gtids, count)
    }

    fn search_fully(
        late: u64,
        empty: &[(u32, &str)],
        purged: &str,
        settled: &str,
    ) -> (Substitutes, u64) {
        let mut search = SubstituteSearch::new(SubstituteQuestion {
            last: stored(LAST).gtid,
            first_number: 1,
            settled: set(settled),
            server_id: OWN,
            executed: set("1-100000"),
            purged: set(purged),
            is_last_unseen: set(purged).contains(&stored(LAST).gtid),
        });
        let mut count = 0;
        loop {
            match search.step() {
                SubstituteStep::Find(SearchKey::Gtid(gtid)) => {
                    search.stored(Some(stored(gtid.gno)))
                }
                SubstituteStep::Find(SearchKey::Scn(scn)) => search.stored(Some(stored(scn.0))),
                SubstituteStep::Find(SearchKey::Time(_)) => unreachable!(),
                SubstituteStep::Read(window) => {
                    count += window.count();
                    let is_late = window.ranges().all(|(_, first, _)| first >= late);
                    let empty =
                        (empty.iter()).map(|(id, one)| (*id, set(one).intersection(&window)));
                    search.read(Copies {
                        empty: empty.collect(),
                        first_applied_us: Some(if is_late { SINCE_US } else { 0 }),
                        first_logged: None,
                    });
                }
                SubstituteStep::Done(found) => return (found, count),
            }
        }
    }

    #[test]
    fn search_covers_all_that_was_applied_after_the_last_commit() {
        assert_eq!(search(LAST, &[], "", ""), (set(""), 1_000));
        assert_eq!(
            search(95_000, &[(OWN, "95001")], "", ""),
            (set("95001"), 9_000)
        );
        assert_eq!(search(1, &[(3, "1")], "", ""), (set("1"), LAST));
        assert_eq!(search(1, &[], "1-99000", ""), (set(""), 1_000));
    }

    #[test]
    fn filtered_settled_and_empty_originals_are_no_substitutes() {
        let empty = [(ORIGIN, "99001-99900"), (OWN, "99992-99994:100000")];
        let (found, _) = search(LAST, &empty, "99996", "100000");
        assert_eq!(found, set("99992:99994:99996"));
        let (found, _) = search(LAST, &[(ORIGIN, "99001-100000")], "", "");
        assert_eq!(found, set("100000"));
    }

    #[test]
    fn filtered_contents_and_an_unexplained_purge_need_a_comparison() {
        for (filtered, purged, expected) in [
            ("99993", "", None),
            ("99993-99994", "", Some(Doubt::Omitted)),
            ("", "1-100000", Some(Doubt::Purged)),
            ("", "100000", None),
            ("", "1-99999", None),
        ] {
            let (found, _) = search_fully(LAST, &[(ORIGIN, filtered)], purged, "");
            assert_eq!(found.doubt, expected, "{filtered} {purged}");
        }
    }

    #[test]
    fn long_run_of_substitutes_is_found_whole() {
        let (found, _) = search(50_000, &[(OWN, "50001-99000")], "", "");
        assert_eq!(found, set("50001-99000"));
    }
}
