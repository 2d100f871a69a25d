//! Names the transactions that a documented risk covers, and counts those that it has cost.

use kingbus_binlog::gtid::{Gtid, GtidSet};

use super::World;

/// The transactions that a server committed while it had no fence.
#[derive(Default)]
pub(super) struct Unfenced {
    /// While it has none: the transactions that precede this period.
    before: Option<GtidSet>,
    /// The transactions of the periods that have ended.
    earlier: GtidSet,
}

impl Unfenced {
    pub(super) fn is_open(&self) -> bool {
        self.before.is_some()
    }

    pub(super) fn open(&mut self, before: &GtidSet) {
        self.before.get_or_insert_with(|| before.clone());
    }

    pub(super) fn close(&mut self, executed: &GtidSet) {
        self.earlier = self.all(executed);
        self.before = None;
    }

    /// Returns those of the server's transactions that belong to the open period.
    pub(super) fn current(&self, logged: &GtidSet) -> GtidSet {
        match &self.before {
            Some(before) => logged.minus(before),
            None => GtidSet::new(),
        }
    }

    pub(super) fn all(&self, logged: &GtidSet) -> GtidSet {
        let mut all = self.current(logged);
        all.union(&self.earlier);
        all
    }
}

/// Why the manual allows an acknowledged write to be lost.
#[derive(Clone, Copy, Debug)]
pub(super) enum Excuse {
    NoFence,
    ForgottenFence,
    XaBeforeContact,
    AsynchronousLag,
    Forced,
}

impl World {
    pub(super) fn excuse(&mut self, gtid: Gtid, excuse: Excuse) {
        self.note(format_args!("the loss of {gtid} is excused: {excuse:?}"));
        self.oracles.counts.excused_writes += 1;
    }
}
