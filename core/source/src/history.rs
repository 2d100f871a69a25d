//! What the store has at a place of the source's binlog, held against PREVIOUS_GTIDS of the source's files.
//!
//! GTIDs alone do not show that a source lost its end and gave the numbers to other transactions. The head of
//! the file that it began since does: it does not name them.
//!
//! Nor does `gtid_purged` show whether something is missing. It has what was in files that are deleted, and
//! what never was in any: GTIDs that were put into it, as when a dump is loaded. The heads of files name the
//! former only.

use kingbus_base::planted::{Bug, planted};
use kingbus_binlog::gtid::{Gtid, GtidSet, Tsid, Uuid};
use kingbus_log::state::meta::LastTransaction;
use serde::{Deserialize, Serialize};

/// What a connection found out about the source's history.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Finding {
    /// It has lost transactions of its own that the store has: these, or others that are not known.
    Lost(GtidSet),
    /// It has these GTIDs, and they never were in its binlog.
    NeverSent(GtidSet),
    /// It cannot send the store's last transaction once more: its file is gone since it said what it has.
    LastIsGone,
}

/// The GTIDs that the store has, or is being given.
#[derive(Debug, Default)]
pub struct History {
    /// The source's UUID; None: before the dump.
    own: Option<Uuid>,
    has: GtidSet,
    /// The last ones, which follow each other; not in `has` yet.
    run: Option<(Tsid, u64, u64)>,
    /// Purged at the source, and not in the store: missing, or never sent.
    doubtful: GtidSet,
}

impl History {
    /// Of a store that follows the source with this UUID and does not ask for `asked`, of which it lacks
    /// `doubtful`; but for `last`, which it has.
    pub fn new(
        own: Uuid,
        mut asked: GtidSet,
        doubtful: GtidSet,
        last: Option<LastTransaction>,
    ) -> History {
        asked.subtract(&doubtful);
        if let Some(last) = last {
            asked.add(last.gtid);
        }
        History {
            own: Some(own),
            has: asked,
            run: None,
            doubtful,
        }
    }

    /// Whether the head of the next file is to say what the doubtful ones are.
    pub(super) fn has_doubts(&self) -> bool {
        !self.doubtful.is_empty()
    }

    /// The doubtful ones, after the head of a file did not name them.
    pub(super) fn never_sent(&mut self) -> GtidSet {
        std::mem::take(&mut self.doubtful)
    }

    /// A transaction comes.
    pub(super) fn goes_on(&mut self, gtid: Gtid) {
        if let Some((tsid, _, last)) = &mut self.run
            && *tsid == gtid.tsid
            && *last + 1 == gtid.gno
        {
            *last = gtid.gno;
            return;
        }
        self.settle();
        self.run = Some((gtid.tsid, gtid.gno, gtid.gno));
    }

    fn settle(&mut self) {
        if let Some((tsid, first, last)) = self.run.take() {
            self.has.add_range(tsid, first, last);
        }
    }

    /// The source's own transactions that the store has, and a file that begins here does not name. Those of
    /// other servers it may have from elsewhere again.
    pub(super) fn lost(&mut self, names: &GtidSet) -> GtidSet {
        self.settle();
        match self.own {
            Some(own) if !planted(Bug::PreviousGtidsNotCompared) => {
                self.has.of_uuid(own).minus(names)
            }
            Some(_) | None => GtidSet::new(),
        }
    }

    /// What was in files before the one that begins here, and the store does not have.
    pub(super) fn missing(&mut self, names: &GtidSet) -> GtidSet {
        self.settle();
        match planted(Bug::PurgedSourceAccepted) {
            true => GtidSet::new(),
            false => names.minus(&self.has),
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
    fn a_files_head_is_held_against_what_came_before_it() {
        let own = set("A:1").tsids().next().expect("one").uuid;
        let mut history = History::new(own, set("A:1-5,B:1-9,B:50"), set("B:50"), None);
        assert_eq!(history.lost(&set("A:1-3")), set("A:4-5"));
        assert_eq!(history.lost(&set("A:1-7")), set(""), "B's it can get again");
        for gno in [6, 7, 9] {
            let tsid = set("A:1").tsids().next().expect("one");
            history.goes_on(Gtid { tsid, gno });
        }
        assert_eq!(history.missing(&set("A:1-7:9,B:1-9")), set(""));
        assert_eq!(history.missing(&set("A:1-9,B:1-9:50")), set("A:8,B:50"));
        assert_eq!(history.lost(&set("A:1-8")), set("A:9"));
        let tsid = set("A:1").tsids().next().expect("one");
        history.goes_on(Gtid { tsid, gno: 10 });
        assert_eq!(history.lost(&set("A:1-9")), set("A:10"));
        // The store has its last transaction, though it asks for it again.
        let (gtid, committed_us) = (Gtid { tsid, gno: 5 }, 1);
        let mut history = History::new(
            own,
            set("A:1-4"),
            set(""),
            Some(LastTransaction { gtid, committed_us }),
        );
        assert_eq!(history.lost(&set("A:1-4")), set("A:5"));
    }
}
