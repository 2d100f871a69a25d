//! Tracks the snapshot and the locks that a session holds, and decides whether a request must wait for
//! the query server. Waiting cannot change what a snapshot sees, and a lock blocks the server's applier.

use crate::sql::{self, Statement};

/// `ER_LOCK_DEADLOCK`, which rolls back the transaction.
const DEADLOCK: u16 = 1213;

/// Whether a request waits until the query server has the binlog that the cluster has served.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub enum Wait {
    #[default]
    No,
    /// It starts a snapshot under a lock, which is of use only at some isolation levels.
    ForIsolationLevel,
    /// The workers of a parallel dump send it while their first session holds a lock.
    UnlessAccountHoldsLock,
    Yes,
}

/// What a statement does, as far as it matters here.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Action {
    /// It reads nothing that replication changes.
    Other,
    /// It may read anything. This is the default.
    Read,
    /// It reads rows, which fixes the snapshot of a `REPEATABLE READ` transaction.
    ReadRows,
    /// It reads a table's definition, which is not part of a snapshot.
    Describe,
    Use,
    Begin,
    BeginSnapshot,
    End,
    /// It sets the isolation level of the next transaction only.
    Isolate {
        is_repeatable: bool,
    },
    LockTables,
    LockGlobally,
    Unlock,
    LockForBackup,
    UnlockBackup,
}

impl Action {
    /// Classifies the statements of a request.
    pub fn of_request(text: &str) -> Vec<Action> {
        let has_no_table = matches!(
            sql::parse(text),
            Ok(Statement::Set(_) | Statement::Select(_))
        );
        let actions = sql::keywords(text).map(|words| Action::of(&words, has_no_table));
        let mut actions: Vec<_> = actions.collect();
        // MariaDB executes some comments that the lexer skips.
        if actions.is_empty() {
            actions.push(Action::Read);
        }
        actions
    }

    fn of(words: &str, has_no_table: bool) -> Action {
        let words: Vec<_> = words.split(' ').collect();
        let has = |any: &[&str]| words.iter().any(|word| any.contains(word));
        let has_from = has(&["from"]) && !has(&["dual"]);
        let is_system = |word: &&str| {
            ["information_schema", "performance_schema", "sys"].contains(&word.trim_matches('`'))
        };
        match words[..] {
            ["begin"] | ["begin", "work"] => Action::Begin,
            ["start", "transaction", ..] if has(&["snapshot"]) => Action::BeginSnapshot,
            ["start", "transaction", ..] => Action::Begin,
            ["commit" | "rollback", ..] if !has(&["to"]) => Action::End,
            ["savepoint" | "release" | "rollback", ..] => Action::Other,
            ["set", "transaction", ..] if has(&["isolation"]) => Action::Isolate {
                is_repeatable: !has(&["committed", "uncommitted"]),
            },
            ["unlock", "instance"] | ["backup", "unlock"] | ["backup", "stage", "end"] => {
                Action::UnlockBackup
            }
            ["lock", "instance", ..] | ["backup", ..] => Action::LockForBackup,
            ["flush", .., "table" | "tables", "with", "read", "lock"] => Action::LockGlobally,
            ["flush", ..] if has(&["checkpoint"]) => Action::LockGlobally,
            ["lock", ..] | ["flush", .., "read", "lock"] | ["flush", .., "for", "export"] => {
                Action::LockTables
            }
            ["unlock", ..] => Action::Unlock,
            // These describe the previous statement, so no other may run in between.
            ["show", "warnings" | "errors" | "count", ..] | ["get", ..] => Action::Other,
            _ if !has_from && has(&["found_rows", "row_count"]) => Action::Other,
            ["set" | "select", ..] if has_no_table && !has_from => Action::Other,
            ["use", ..] => Action::Use,
            ["desc" | "describe", ..] => Action::Describe,
            ["show", ..] if has(&["create", "columns", "fields", "index", "indexes", "keys"]) => {
                Action::Describe
            }
            // Drivers get a table's columns like this, without reading a row.
            [.., "where"] | [.., "where" | "limit", "0" | "false"] => Action::Read,
            ["select" | "with", ..] if has_from && !words.iter().any(is_system) => Action::ReadRows,
            _ => Action::Read,
        }
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Snapshot {
    /// From `START TRANSACTION WITH CONSISTENT SNAPSHOT`.
    Explicit,
    /// From a transaction's first read.
    Implicit,
}

/// What a session holds on the query server.
#[derive(Clone, Copy, Debug, Default)]
pub struct Holds {
    snapshot: Option<Snapshot>,
    table_locks: bool,
    global_lock: bool,
    backup_lock: bool,
    /// Whether the session's isolation level gives each statement a new snapshot.
    reads_committed: bool,
    /// The same for the current or next transaction, if it has its own level.
    transaction_reads_committed: Option<bool>,
}

impl Holds {
    pub fn blocks_writes(&self) -> bool {
        self.table_locks || self.global_lock
    }

    pub fn has_own_state(&self) -> bool {
        self.has_lock() || self.has_snapshot()
    }

    /// Under `READ COMMITTED`, a server ignores `WITH CONSISTENT SNAPSHOT`.
    pub(crate) fn has_snapshot(&self) -> bool {
        self.snapshot.is_some() && self.is_repeatable()
    }

    fn has_lock(&self) -> bool {
        self.blocks_writes() || self.backup_lock
    }

    pub fn has_explicit_snapshot(&self) -> bool {
        self.snapshot == Some(Snapshot::Explicit)
    }

    /// Records the session's isolation level, as the server has reported it.
    pub fn set_repeatable(&mut self, is_repeatable: bool) {
        self.reads_committed = !is_repeatable;
    }

    /// `is_transactional` says whether a transaction is open or `autocommit` is off.
    pub fn wait(mut self, actions: &[Action], is_transactional: bool) -> Wait {
        let mut wait = Wait::No;
        for action in actions {
            wait = wait.max(self.wait_of(*action, is_transactional));
            self.apply(*action);
        }
        wait
    }

    /// Records the statements that have succeeded, and whether a transaction is open after them.
    pub fn record(&mut self, actions: &[Action], in_transaction: bool) {
        for action in actions {
            self.apply(*action);
        }
        if !in_transaction && (self.snapshot.is_some() || actions.contains(&Action::ReadRows)) {
            self.apply(Action::End);
        }
    }

    /// Records a statement that has failed with this error.
    pub(crate) fn record_failure(&mut self, action: Action, code: u16) {
        // It releases the earlier locks first.
        self.table_locks &= action != Action::LockTables;
        if code == DEADLOCK {
            self.apply(Action::End);
        }
    }

    fn wait_of(&self, action: Action, is_transactional: bool) -> Wait {
        let starts_snapshot = action == Action::BeginSnapshot
            || action == Action::ReadRows && is_transactional && self.snapshot.is_none();
        match action {
            _ if self.has_lock() && starts_snapshot => Wait::ForIsolationLevel,
            _ if self.has_lock() => Wait::No,
            Action::Read | Action::ReadRows | Action::Use if self.has_snapshot() => Wait::No,
            Action::Describe if self.has_snapshot() && self.has_explicit_snapshot() => Wait::No,
            Action::ReadRows if starts_snapshot && self.is_repeatable() => {
                Wait::UnlessAccountHoldsLock
            }
            Action::BeginSnapshot | Action::Use => Wait::UnlessAccountHoldsLock,
            Action::Read
            | Action::Describe
            | Action::ReadRows
            | Action::LockTables
            | Action::LockGlobally
            | Action::LockForBackup => Wait::Yes,
            Action::Other
            | Action::Begin
            | Action::End
            | Action::Isolate { .. }
            | Action::Unlock
            | Action::UnlockBackup => Wait::No,
        }
    }

    fn is_repeatable(&self) -> bool {
        !self
            .transaction_reads_committed
            .unwrap_or(self.reads_committed)
    }

    fn apply(&mut self, action: Action) {
        match action {
            Action::ReadRows if self.is_repeatable() => {
                self.snapshot.get_or_insert(Snapshot::Implicit);
            }
            Action::Other | Action::Read | Action::ReadRows | Action::Describe | Action::Use => {}
            Action::Begin | Action::BeginSnapshot => {
                self.snapshot = (action == Action::BeginSnapshot).then_some(Snapshot::Explicit);
                self.table_locks = false;
            }
            Action::End => {
                self.snapshot = None;
                self.transaction_reads_committed = None;
            }
            Action::Isolate { is_repeatable } => {
                self.transaction_reads_committed = Some(!is_repeatable);
            }
            Action::LockTables => {
                self.snapshot = None;
                self.table_locks = true;
            }
            Action::LockGlobally => self.global_lock = true,
            Action::Unlock => {
                self.table_locks = false;
                self.global_lock = false;
            }
            Action::LockForBackup => self.backup_lock = true,
            Action::UnlockBackup => self.backup_lock = false,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Whether a request waits after these statements, with `autocommit` off.
    fn waits(before: &str, request: &str) -> bool {
        let mut holds = Holds::default();
        holds.record(&Action::of_request(before), true);
        holds.wait(&Action::of_request(request), true) > Wait::ForIsolationLevel
    }

    #[test]
    fn read_waits_unless_the_session_holds_a_snapshot_or_a_lock() {
        for holding in [
            "START TRANSACTION /*!40100 WITH CONSISTENT SNAPSHOT */",
            "BEGIN; SELECT * FROM t; ROLLBACK TO SAVEPOINT s",
            "FLUSH TABLES WITH READ LOCK; BEGIN; COMMIT",
            "FLUSH TABLES `t` FOR EXPORT",
            "LOCK INSTANCE FOR BACKUP; UNLOCK TABLES",
            "BACKUP STAGE START",
        ] {
            assert!(!waits(holding, "SELECT * FROM t"), "{holding}");
        }
        for free in [
            "BEGIN; SELECT 1; SHOW COLUMNS FROM t",
            "SELECT * FROM `information_schema`.COLUMNS",
            "SELECT * FROM t; COMMIT AND CHAIN",
            "SELECT * FROM t WHERE 1 = 0; SELECT * FROM t LIMIT 0",
            "SET TRANSACTION ISOLATION LEVEL READ COMMITTED; BEGIN; SELECT * FROM t",
            "LOCK TABLES t READ; BEGIN",
            "FLUSH TABLES `t` WITH READ LOCK; BEGIN",
            "BACKUP STAGE START; BACKUP STAGE END",
        ] {
            assert!(waits(free, "SELECT * FROM t"), "{free}");
        }
        assert!(waits("SELECT * FROM t", "SHOW FULL COLUMNS FROM u"));
        assert!(waits("SELECT * FROM t", "COMMIT; SELECT * FROM t"));
    }

    #[test]
    fn statement_waits_unless_it_is_known_to_read_no_data() {
        for request in [
            "USE d",
            "SELECT f()",
            "SET @a = f()",
            "SET sql_select_limit = (SELECT n FROM t)",
            "SELECT row_count FROM t",
            "/*M! SELECT * FROM t */",
            "LOCK TABLES t READ",
        ] {
            assert!(waits("COMMIT", request), "{request}");
        }
        for request in [
            "SELECT 1",
            "SET NAMES latin1",
            "SELECT FOUND_ROWS()",
            "SELECT @@warning_count",
            "SHOW WARNINGS",
            "ROLLBACK",
        ] {
            assert!(!waits("COMMIT", request), "{request}");
        }
    }
}
