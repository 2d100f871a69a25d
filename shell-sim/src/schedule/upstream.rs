//! Defines events on the source's side and their text format.

use std::fmt;
use std::str::SplitWhitespace;

use serde::{Deserialize, Serialize};

/// An event on the source's side.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Upstream {
    /// A replica of the source is promoted. Clients write to it, and the operator configures it as
    /// the source.
    Promote {
        /// The number of the source's last transactions that it is missing.
        lag: u64,
        /// The number of its errant transactions.
        errant: u64,
        /// Whether the old source is down. Otherwise it is still reachable.
        dead: bool,
    },
    /// Clients and the operator switch to this source in its current state.
    Return {
        /// The one-based source number.
        source: u64,
    },
    /// The source receives the store's transactions that it is missing.
    CatchUp,
    /// The source's host crashes and loses its last transactions.
    LoseTail {
        /// The number of transactions lost.
        transactions: u64,
    },
    /// The source's host crashes and loses its last binlog file. The next file reuses the name.
    LoseFile,
    /// The source is restored from a backup that predates its last transactions and still has the
    /// binlog files that were purged since.
    Restore {
        /// The number of transactions lost.
        transactions: u64,
    },
    /// `RESET BINARY LOGS AND GTIDS`: file numbers and GTID numbers restart from 1.
    Reset,
    /// Another server's GTIDs are added to `gtid_purged`, as when a dump is loaded.
    SetPurged {
        /// The number of GTIDs.
        gtids: u64,
    },
    /// The source purges its binlog files.
    Purge {
        /// The number of files to keep.
        keep: u64,
    },
    /// The source is restarted with a later version.
    Upgrade,
    /// The source changes `binlog_checksum`, from CRC32 to NONE or back.
    Checksum,
}

impl fmt::Display for Upstream {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Upstream::Promote { lag, errant, dead } => {
                let old = if *dead { "dead" } else { "alive" };
                write!(f, "source-promote lag {lag} errant {errant} old {old}")
            }
            Upstream::Return { source } => write!(f, "source-return {source}"),
            Upstream::CatchUp => f.write_str("source-catch-up"),
            Upstream::LoseTail { transactions } => write!(f, "source-lose-tail {transactions}"),
            Upstream::LoseFile => f.write_str("source-lose-file"),
            Upstream::Restore { transactions } => write!(f, "source-restore {transactions}"),
            Upstream::Reset => f.write_str("source-reset"),
            Upstream::SetPurged { gtids } => write!(f, "source-set-purged {gtids}"),
            Upstream::Purge { keep } => write!(f, "source-purge keep {keep}"),
            Upstream::Upgrade => f.write_str("source-upgrade"),
            Upstream::Checksum => f.write_str("source-checksum"),
        }
    }
}

impl Upstream {
    /// Parses the arguments of the fault called `name`. Returns `None` if it is not a source-side
    /// fault.
    pub(super) fn parse(
        name: &str,
        words: &mut SplitWhitespace<'_>,
    ) -> Option<Result<Upstream, String>> {
        let what = match name {
            "source-promote" => number(words, Some("lag")).and_then(|lag| {
                let errant = number(words, Some("errant"))?;
                let old = (words.next(), words.next());
                let dead = match old {
                    (Some("old"), Some("dead")) => true,
                    (Some("old"), Some("alive")) => false,
                    _ => return Err("'old dead' or 'old alive' is missing".to_owned()),
                };
                Ok(Upstream::Promote { lag, errant, dead })
            }),
            "source-return" => number(words, None).map(|source| Upstream::Return { source }),
            "source-catch-up" => Ok(Upstream::CatchUp),
            "source-lose-tail" => {
                number(words, None).map(|transactions| Upstream::LoseTail { transactions })
            }
            "source-lose-file" => Ok(Upstream::LoseFile),
            "source-restore" => {
                number(words, None).map(|transactions| Upstream::Restore { transactions })
            }
            "source-reset" => Ok(Upstream::Reset),
            "source-set-purged" => number(words, None).map(|gtids| Upstream::SetPurged { gtids }),
            "source-purge" => number(words, Some("keep")).map(|keep| Upstream::Purge { keep }),
            "source-upgrade" => Ok(Upstream::Upgrade),
            "source-checksum" => Ok(Upstream::Checksum),
            _ => return None,
        };
        Some(what)
    }
}

fn number(words: &mut SplitWhitespace<'_>, behind: Option<&str>) -> Result<u64, String> {
    if let Some(name) = behind
        && words.next() != Some(name)
    {
        return Err(format!("'{name}' is missing"));
    }
    let word = words.next().unwrap_or_default();
    let number = word.parse();
    number.map_err(|_| format!("'{word}' is not a number"))
}
