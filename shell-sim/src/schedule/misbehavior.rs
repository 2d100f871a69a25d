//! Defines the faults in which a component stays up but misbehaves, and their text format.

use std::fmt;

use serde::{Deserialize, Serialize};

use super::Target;
use super::text::Words;

/// A fault that closes no connection and stops no process.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Misbehavior {
    /// The source rejects the account. Existing connections continue.
    RefuseLogins,
    /// The source answers dump requests with an error.
    RefuseDumps,
    /// The source omits events, or sends them with a flipped bit.
    Garble,
    /// The source's binlog is reset, and an idle dump continues in the new first file.
    LiveReset,
    /// Another cluster with the same server UUID asks for the source. Needs the setting `lease`.
    Rival {
        /// It is a single node that was meant to join, and not a copy of the cluster.
        is_stray: bool,
    },
    /// A node's disk has little free space, but still accepts writes.
    LowDisk {
        /// The affected node.
        target: Target,
        /// The free space, in segments.
        segments: u64,
    },
}

impl fmt::Display for Misbehavior {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Misbehavior::RefuseLogins => f.write_str("source-refuses-logins"),
            Misbehavior::RefuseDumps => f.write_str("source-refuses-dumps"),
            Misbehavior::Garble => f.write_str("source-garbles"),
            Misbehavior::LiveReset => f.write_str("source-live-reset"),
            Misbehavior::Rival { is_stray: false } => f.write_str("cluster-copy"),
            Misbehavior::Rival { is_stray: true } => f.write_str("stray-node"),
            Misbehavior::LowDisk { target, segments } => write!(f, "low-disk {target} {segments}"),
        }
    }
}

impl Misbehavior {
    /// Parses the arguments of the fault called `name`. Returns `None` if it is another kind of fault.
    pub(super) fn parse(name: &str, words: &mut Words<'_>) -> Option<Result<Misbehavior, String>> {
        Some(match name {
            "source-refuses-logins" => Ok(Misbehavior::RefuseLogins),
            "source-refuses-dumps" => Ok(Misbehavior::RefuseDumps),
            "source-garbles" => Ok(Misbehavior::Garble),
            "source-live-reset" => Ok(Misbehavior::LiveReset),
            "cluster-copy" => Ok(Misbehavior::Rival { is_stray: false }),
            "stray-node" => Ok(Misbehavior::Rival { is_stray: true }),
            "low-disk" => words.target().and_then(|target| {
                let segments = words.number("the free segments")?;
                Ok(Misbehavior::LowDisk { target, segments })
            }),
            _ => return None,
        })
    }
}
