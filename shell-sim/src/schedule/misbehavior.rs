//! Defines the faults in which a component stays up but misbehaves, and their text format.

use super::{Target, syntax};

/// A fault that closes no connection and stops no process.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Misbehavior {
    /// The source rejects the account. Existing connections continue.
    RefuseLogins,
    /// Clients keep arriving, so the source refuses logins while all `clients` wait for semi-sync.
    ConnectionLimit,
    /// Clients run `GRANT`, so logins hang while a commit waits.
    Grants,
    /// A client sets `max_binlog_size` during rotations, so reading a global variable then hangs too.
    SetGlobals,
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
        target: Target,
        /// The free space, in segments.
        segments: u64,
    },
}

syntax! {
    Misbehavior, "fault";
    "source-refuses-logins" [] => RefuseLogins,
    "source-limits-connections" [] => ConnectionLimit,
    "source-runs-grants" [] => Grants,
    "source-sets-globals" [] => SetGlobals,
    "source-refuses-dumps" [] => RefuseDumps,
    "source-garbles" [] => Garble,
    "source-live-reset" [] => LiveReset,
    "cluster-copy" [] => Rival { is_stray: false },
    "stray-node" [] => Rival { is_stray: true },
    "low-disk" [target segments] => LowDisk { target, segments },
}
