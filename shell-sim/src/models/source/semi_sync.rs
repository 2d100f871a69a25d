//! Models semi-sync on the source: `rpl_semi_sync_source_wait_point`, the timeout, and the return
//! from asynchronous replication.
//!
//! With AFTER_SYNC a waiting transaction is in the binlog and in `gtid_owned`. With AFTER_COMMIT it
//! is already executed, and only its client waits.

use kingbus_binlog::gtid::GtidSet;

use super::Transaction;
use crate::schedule::Settings;

/// The semi-sync state of a source's clients.
#[derive(Clone, Debug)]
pub struct SemiSync {
    clients: usize,
    after_commit: bool,
    timeout_us: u64,
    /// A replica has acknowledged all transactions before this one.
    pub acknowledged: usize,
    /// All transactions before this one have been reported to their clients as committed.
    told: usize,
    /// The GTIDs of those transactions.
    committed_set: GtidSet,
    /// The source has fallen back to asynchronous replication until a replica catches up.
    pub given_up: bool,
    /// When the oldest waiting transaction started to wait.
    waits_since_us: Option<u64>,
}

impl SemiSync {
    pub fn new(world: &Settings) -> SemiSync {
        SemiSync {
            clients: world.clients as usize,
            after_commit: world.after_commit > 0,
            timeout_us: world.ack_timeout_ms * 1_000,
            acknowledged: 0,
            told: 0,
            committed_set: GtidSet::new(),
            given_up: false,
            waits_since_us: None,
        }
    }

    /// Whether semi-sync is enabled.
    pub fn is_there(&self) -> bool {
        self.clients > 0
    }

    fn waits(&self) -> bool {
        self.clients > 0 && !self.given_up
    }

    /// Whether the source requests an acknowledgement of transaction `ordinal` out of `all`. After
    /// a fallback it does so only for the last one.
    pub fn asks(&self, ordinal: usize, all: usize) -> bool {
        ordinal >= self.acknowledged && (!self.given_up || ordinal + 1 == all)
    }

    /// Whether a client is free to commit, given `all` transactions so far.
    pub fn lets_commit(&self, all: usize) -> bool {
        !self.waits() || all - self.told < self.clients
    }

    /// Whether a client waits for an acknowledgement, given `all` transactions so far.
    pub fn is_any_waiting(&self, all: usize) -> bool {
        self.waits() && self.told < all
    }

    /// Whether all `all` transactions in the binlog are committed.
    pub fn nothing_prepared(&self, all: usize) -> bool {
        self.after_commit || self.told == all
    }

    /// Returns `gtid_executed` and `gtid_owned` for a source whose binlog has these GTIDs.
    pub fn executed_and_owned(&self, all: &GtidSet) -> (GtidSet, GtidSet) {
        if self.after_commit {
            return (all.clone(), GtidSet::new());
        }
        let owned = all.minus(&self.committed_set);
        (all.minus(&owned), owned)
    }

    /// Marks all transactions so far as acknowledged and committed. Used for initial history and
    /// replicated transactions.
    pub fn acknowledge_all(&mut self, all: &[Transaction]) {
        self.given_up = false;
        self.acknowledged = all.len();
        self.committed_set = GtidSet::new();
        self.told = 0;
        self.tell(all, all.len());
    }

    /// Records that a transaction was written to the binlog.
    pub fn committed(&mut self, all: &[Transaction]) {
        if !self.waits() {
            self.tell(all, all.len());
        }
    }

    /// Handles an acknowledgement of all transactions before `before`. Returns whether it
    /// re-enables semi-sync.
    pub fn acknowledge(&mut self, all: &[Transaction], before: usize) -> bool {
        self.acknowledged = self.acknowledged.max(before);
        self.waits_since_us = None;
        if self.waits() {
            self.tell(all, before);
        }
        let back = self.given_up && self.acknowledged >= all.len();
        self.given_up &= !back;
        back
    }

    /// Checks the timeout. Returns whether the source falls back to asynchronous replication now.
    pub fn check_timeout(&mut self, all: &[Transaction], now_us: u64) -> bool {
        if !self.waits() || self.timeout_us == 0 || self.told == all.len() {
            self.waits_since_us = None;
            return false;
        }
        let since = *self.waits_since_us.get_or_insert(now_us);
        let late = since + self.timeout_us < now_us;
        if late {
            self.given_up = true;
            self.tell(all, all.len());
        }
        late
    }

    /// Commits everything in the binlog, as crash recovery does.
    pub fn restarted(&mut self, all: &[Transaction]) {
        self.given_up = false;
        self.waits_since_us = None;
        self.tell(all, all.len());
    }

    /// Records that only the transactions in `all` survived.
    pub fn lost(&mut self, all: &[Transaction]) {
        self.acknowledged = self.acknowledged.min(all.len());
        self.told = 0;
        self.committed_set = GtidSet::new();
        self.tell(all, all.len());
    }

    fn tell(&mut self, all: &[Transaction], before: usize) {
        for transaction in &all[self.told.min(before)..before] {
            self.committed_set.add(transaction.gtid());
        }
        self.told = self.told.max(before);
    }
}
