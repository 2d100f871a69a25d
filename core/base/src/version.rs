//! The version of everything that nodes write, to disk and to each other.
//!
//! | version | since | new in it |
//! |---|---|---|
//! | 1 | 0.1 | |
//! | 2 | 0.2 | its own number; refusals that stay; GTIDs that no source sends; compression; future voters |
//!
//! The log says which version its cluster speaks. Each message says which one the sender knows. The leader
//! raises the cluster's by one when all members know the next. Until then no node writes what an older
//! program cannot read, so each node can go back to the program that it ran before.
//!
//! Bytes of a version that a program does not know are left as they are: it says which version wrote them,
//! and does not start.

use std::fmt;

use serde::{Deserialize, Serialize};

/// A version of stored and sent forms.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct Version(pub u8);

impl Version {
    /// What every program knows, and what a log speaks that does not say.
    pub const FIRST: Version = Version(1);

    /// With commands that name a version, refuse a source, or skip GTIDs.
    pub const SECOND: Version = Version(2);

    /// The newest that this program knows.
    pub const LAST: Version = Version::SECOND;

    /// The one after it.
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

/// Why stored or sent bytes are not understood.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Unreadable {
    /// A later program wrote them: what they are, and what is known here.
    Later(String),
    /// No program writes this: what is wrong with it.
    Malformed(String),
}

impl Unreadable {
    /// What is of a later version than a program knows.
    pub fn later(what: &str, is: impl fmt::Display, knows: impl fmt::Display) -> Unreadable {
        Unreadable::Later(format!(
            "{what} of version {is}, and this program knows versions up to {knows}"
        ))
    }

    /// Whether a later program would understand.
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
            Unreadable::Later(what) => write!(f, "{what}: use a later kingbus"),
            Unreadable::Malformed(what) => f.write_str(what),
        }
    }
}
