//! Defines the cluster version, which covers everything that nodes write to disk and to each other.
//!
//! | version | since | adds |
//! |---|---|---|
//! | 1 to 5 | 0.1 to 1.1 | only read: see `legacy` in `kingbus-log` |
//! | 6 | 1.2 | state with tagged fields |
//! | 7 | 1.3 | health reports with tagged fields; the CAs of servers and channels |
//!
//! The Raft log records the cluster version, and each message carries the sender's highest
//! supported version. A node runs at [`Version::MINIMUM`] or [`Version::LAST`]. It writes nothing that
//! the previous release cannot read until an operator finalizes the upgrade.
//!
//! A binary leaves data of an unsupported version untouched: it reports the version and refuses to
//! start.

use std::fmt;

use serde::{Deserialize, Serialize};

/// A version of the stored and wire formats.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct Version(pub u8);

impl Version {
    /// The lowest version at which a node runs. An older log is raised to it first.
    pub const MINIMUM: Version = Version(6);

    /// The highest version that this binary supports.
    pub const LAST: Version = Version(7);
}

/// The version of a log that records none.
impl Default for Version {
    fn default() -> Version {
        Version(1)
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
