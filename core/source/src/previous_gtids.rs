//! Compares the stored GTIDs at a position of the source's binlog with the PREVIOUS_GTIDS of the
//! source's files.
//!
//! GTIDs alone do not reveal that a source lost its binlog tail and reused the numbers for other
//! transactions. The header of the next file it starts does, because it omits them.
//!
//! Nor does `gtid_purged` reveal whether anything is missing. It contains both the GTIDs of deleted
//! files and GTIDs that were never in any file, such as those added when a dump is loaded. File
//! headers list only the former.

use kingbus_base::injected::{Bug, injected};
use kingbus_binlog::gtid::{Gtid, GtidSet, Tsid, Uuid};
use kingbus_log::state::meta::LastTransaction;
use serde::{Deserialize, Serialize};

use crate::mariadb::{SequenceError, Sequences};

/// What a connection discovered about the source's history.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum HistoryMismatch {
    /// The source has lost some of its own transactions that are stored: these, or unknown ones.
    Lost(GtidSet),
    /// The source has these GTIDs, but they were never in its binlog.
    NeverSent(GtidSet),
    /// The source cannot resend the last stored transaction: its file was purged after the source
    /// reported its GTIDs.
    LastIsGone,
    /// Nothing links the file with this number to the stored binlog, so a new connection has to verify
    /// the last stored transaction.
    Unlinked(u64),
}

/// The GTIDs that are stored or being received.
#[derive(Debug, Default)]
pub struct History {
    /// The source's UUID; None before the dump.
    own: Option<Uuid>,
    has: GtidSet,
    /// The latest consecutive GTIDs, not yet merged into `has`.
    run: Option<(Tsid, u64, u64)>,
    /// Purged on the source and not stored: either missing, or never in its binlog.
    doubtful: GtidSet,
    /// The source's own GTIDs that it had purged at the login, and that no file header has listed.
    unlogged: GtidSet,
    sequences: Sequences,
}

impl History {
    /// Creates the history for the source with this UUID. `asked` is the set sent with the dump
    /// request. The stored set is `asked` without `doubtful`, plus `last`.
    pub fn new(
        own: Uuid,
        mut asked: GtidSet,
        doubtful: GtidSet,
        last: Option<LastTransaction>,
    ) -> History {
        asked.subtract(&doubtful);
        let sequences = Sequences::after(&asked);
        if let Some(last) = last {
            asked.add(last.gtid);
        }
        History {
            own: Some(own),
            has: asked,
            run: None,
            doubtful,
            unlogged: GtidSet::new(),
            sequences,
        }
    }

    /// Takes MySQL's `gtid_purged`. It has the server's own GTIDs too if a dump of that server was loaded.
    pub fn set_purged(&mut self, purged: &GtidSet) {
        if let Some(own) = self.own.filter(|own| own.as_mariadb().is_none()) {
            self.unlogged = purged.of_uuid(own);
        }
    }

    pub(super) fn has_unlogged_gtids(&self) -> bool {
        !self.unlogged.is_empty()
    }

    /// Records a file header. Every later one must list its GTIDs too.
    pub(super) fn note_header(&mut self, names: &GtidSet) {
        self.unlogged.subtract(names);
    }

    /// Whether the events come from a running server. Imported files have the nil UUID.
    pub(super) fn is_live(&self) -> bool {
        self.own.is_some_and(|own| own != Uuid::default())
    }

    /// Whether the next file header must resolve the doubtful GTIDs.
    pub(super) fn has_unverified_gtids(&self) -> bool {
        !self.doubtful.is_empty()
    }

    /// Takes the doubtful GTIDs, after a file header did not list them.
    pub(super) fn never_sent(&mut self) -> GtidSet {
        std::mem::take(&mut self.doubtful)
    }

    /// Records an incoming transaction.
    pub(super) fn goes_on(&mut self, gtid: Gtid) -> Result<(), Box<SequenceError>> {
        if let Some(domain) = gtid.tsid.domain() {
            self.sequences.add(domain, gtid)?;
        }
        if let Some((tsid, _, last)) = &mut self.run
            && *tsid == gtid.tsid
            && *last + 1 == gtid.gno
        {
            *last = gtid.gno;
            return Ok(());
        }
        self.settle();
        self.run = Some((gtid.tsid, gtid.gno, gtid.gno));
        Ok(())
    }

    fn settle(&mut self) {
        if let Some((tsid, first, last)) = self.run.take() {
            self.has.add_range(tsid, first, last);
        }
    }

    /// Returns the source's own transactions that are stored but not listed by a file that starts
    /// here. Transactions of other servers are ignored, since the source may get them again
    /// elsewhere.
    pub(super) fn lost(&mut self, names: &GtidSet) -> GtidSet {
        self.settle();
        match self.own {
            Some(own) => self
                .has
                .of_uuid(own)
                .minus(&self.has.executed_by(names))
                .minus(&self.unlogged),
            None => GtidSet::new(),
        }
    }

    /// Returns the GTIDs of earlier files that are not stored.
    pub(super) fn missing(&mut self, names: &GtidSet) -> GtidSet {
        self.settle();
        match injected(Bug::PurgedSourceAccepted) {
            true => GtidSet::new(),
            false => self.has.through(names).minus(&self.has),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn set(text: &str) -> GtidSet {
        let text = text.replace('A', "8bc176b8-e510-11f1-b9c4-02fc00000001");
        let text = text.replace('B', "dec9ae63-e513-11f1-a673-02fc00000001");
        text.parse().expect("a set")
    }

    #[test]
    fn own_gtids_that_no_header_has_listed_are_not_lost() {
        let own = set("A:1").tsids().next().expect("one").uuid;
        let mut history = History::new(own, set("A:1-9"), set(""), None);
        history.set_purged(&set("A:1-7"));
        history.note_header(&set("A:6-7"));
        assert_eq!(history.lost(&set("A:6-9")), set(""));
        assert_eq!(history.lost(&set("")), set("A:6-9"));
    }

    #[test]
    fn a_files_head_is_held_against_what_came_before_it() {
        let own = set("A:1").tsids().next().expect("one").uuid;
        let mut history = History::new(own, set("A:1-5,B:1-9,B:50"), set("B:50"), None);
        assert_eq!(history.lost(&set("A:1-3")), set("A:4-5"));
        assert_eq!(history.lost(&set("A:1-7")), set(""), "B's it can get again");
        for gno in [6, 7, 9] {
            let tsid = set("A:1").tsids().next().expect("one");
            history.goes_on(Gtid { tsid, gno }).unwrap();
        }
        assert_eq!(history.missing(&set("A:1-7:9,B:1-9")), set(""));
        assert_eq!(history.missing(&set("A:1-9,B:1-9:50")), set("A:8,B:50"));
        assert_eq!(history.lost(&set("A:1-8")), set("A:9"));
        let tsid = set("A:1").tsids().next().expect("one");
        history.goes_on(Gtid { tsid, gno: 10 }).unwrap();
        assert_eq!(history.lost(&set("A:1-9")), set("A:10"));
        // The last transaction is stored, even though it is requested again.
        let (gtid, committed_us) = (Gtid { tsid, gno: 5 }, 1);
        let mut history = History::new(
            own,
            set("A:1-4"),
            set(""),
            Some(LastTransaction {
                gtid,
                committed_us,
                tail: None,
                is_large: false,
            }),
        );
        assert_eq!(history.lost(&set("A:1-4")), set("A:5"));
    }
}
