//! Defines the cluster version, which covers everything that nodes write to disk and to each other.
//!
//! | version | since | adds |
//! |---|---|---|
//! | 1 | 0.1 | |
//! | 2 | 0.2 | the version itself; persistent refusals; skipped GTIDs; compression; future voters |
//! | 3 | later builds of 0.2 | the intents of the failover reconciler |
//! | 4 | 1.0 | the query server, snapshots, sinks, streams, MariaDB; column types in the schema history |
//! | 5 | 1.1 | stale tables; recovery of streams; foreign keys and former column names |
//! | 6 | 1.2 | state with tagged fields; maintenance marks; more alerts |
//!
//! The Raft log records the cluster version, and each message carries the sender's highest
//! supported version. The leader raises the cluster version to the highest that all members
//! support. Until then no node writes anything that an older binary cannot read, so every node can be
//! downgraded.
//!
//! A binary leaves data of an unsupported version untouched: it reports the version and refuses to
//! start.

use std::fmt;

use serde::{Deserialize, Serialize};

/// A version of the stored and wire formats.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct Version(pub u8);

impl Version {
    /// Supported by every binary, and the default for a log that records no version.
    pub const FIRST: Version = Version(1);

    /// Adds commands that set the version, refuse a source, or skip GTIDs.
    pub const SECOND: Version = Version(2);

    /// Adds the intents of the failover reconciler.
    pub const THIRD: Version = Version(3);

    /// Adds the state of change data capture, streams and MariaDB sources.
    pub const FOURTH: Version = Version(4);

    /// Adds the state of the sinks' tables.
    pub const FIFTH: Version = Version(5);

    /// Adds state with tagged fields.
    pub const SIXTH: Version = Version(6);

    /// The highest version that this binary supports.
    pub const LAST: Version = Version::SIXTH;

    pub fn next(self) -> Version {
        Version(self.0 + 1)
    }
}

impl Default for Version {
    fn default() -> Version {
        Version::FIRST
    }
}

impl fmt::Display for Version {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

/// Why stored or received bytes cannot be decoded.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Unreadable {
    /// Written by a newer binary. The text names the data and the supported versions.
    Later(String),
    /// Invalid in every version. The text describes the problem.
    Malformed(String),
}

impl Unreadable {
    /// Builds the error for data of an unsupported newer version.
    pub fn later(
        what: &str,
        is: impl fmt::Display,
        supported_version: impl fmt::Display,
    ) -> Unreadable {
        Unreadable::Later(format!(
            "{what} has format version {is}, but this binary supports only up to {supported_version}"
        ))
    }

    /// Whether a newer binary could decode the data.
    pub fn is_later(&self) -> bool {
        matches!(self, Unreadable::Later(_))
    }
}

impl From<String> for Unreadable {
    fn from(what: String) -> Unreadable {
        Unreadable::Malformed(what)
    }
}

impl From<&str> for Unreadable {
    fn from(what: &str) -> Unreadable {
        Unreadable::Malformed(what.to_owned())
    }
}

impl fmt::Display for Unreadable {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Unreadable::Later(what) => write!(f, "{what}. Upgrade kingbus"),
            Unreadable::Malformed(what) => f.write_str(what),
        }
    }
}
