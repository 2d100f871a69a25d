//! Defines events on the source's side and their text format.

use super::syntax;

/// An event on the source's side.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Upstream {
    /// A replica of the source is promoted. Clients write to it, and the operator configures it as
    /// the source.
    Promote {
        /// The number of the source's last transactions that it is missing.
        lag: u64,
        /// The number of its errant transactions.
        errant: u64,
        old: OldSource,
    },
    /// Clients and the operator switch to this source in its current state.
    Return {
        /// The one-based source number.
        source: u64,
    },
    /// The source receives the store's transactions that it is missing.
    CatchUp,
    /// The source's host crashes and loses its last transactions.
    LoseTail { transactions: u64 },
    /// The source's host crashes and loses its last binlog file. The next file reuses the name.
    LoseFile,
    /// The source is restored from a backup that predates its last transactions and still has the
    /// binlog files that were purged since.
    Restore { transactions: u64 },
    /// `RESET BINARY LOGS AND GTIDS`: file numbers and GTID numbers restart from 1.
    Reset,
    /// Another server's GTIDs are added to `gtid_purged`, as when a dump is loaded.
    SetPurged { gtids: u64 },
    /// The source purges its binlog files.
    Purge { keep: u64 },
    /// The source is restarted with a later version.
    Upgrade,
    /// The source changes `binlog_checksum`, from CRC32 to NONE or back.
    Checksum,
}

/// The state of the old source after a promotion.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum OldSource {
    Dead,
    Alive,
}

syntax! {
    Upstream, "fault";
    "source-promote" ["lag" lag "errant" errant "old" old] => Promote { lag, errant, old },
    "source-return" [source] => Return { source },
    "source-catch-up" [] => CatchUp,
    "source-lose-tail" [transactions] => LoseTail { transactions },
    "source-lose-file" [] => LoseFile,
    "source-restore" [transactions] => Restore { transactions },
    "source-reset" [] => Reset,
    "source-set-purged" [gtids] => SetPurged { gtids },
    "source-purge" ["keep" keep] => Purge { keep },
    "source-upgrade" [] => Upgrade,
    "source-checksum" [] => Checksum,
}

syntax! {
    OldSource, "state of the old source";
    "dead" [] => Dead,
    "alive" [] => Alive,
}
