//! Defines hardware faults other than the loss of unsynced writes, and their text format.

use super::{Moment, Target, syntax};

/// A hardware fault.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Hardware {
    /// A node's `fdatasync` hangs.
    StuckDisk { target: Target },
    /// Durable data on a node is corrupted.
    Corrupt {
        target: Target,
        harm: CorruptionKind,
        /// The number of bits or sectors.
        count: u64,
    },
    /// One on-disk structure is corrupted. This may affect any number of nodes.
    Rot {
        target: Target,
        structure: Structure,
        harm: CorruptionKind,
    },
    /// A node's next `fdatasync` reports a lost sector as durable.
    LoseWrite {
        target: Target,
        /// Whether the sector is written to the wrong location, overwriting other data.
        elsewhere: bool,
    },
    /// A node crashes and restarts with an empty disk.
    Wipe { target: Target },
    /// A node's reads fail or return wrong data.
    BadReads { target: Target, how: BadReads },
    /// The connection on which one node sends to another breaks. The sender notices after the
    /// fault's duration.
    Disconnect {
        from: Target,
        to: Target,
        /// Either immediately or in the middle of the next large frame.
        moment: Moment,
    },
    /// A node's clock jumps forward.
    ClockJump { target: Target, by_ms: u64 },
    /// A node's clock stops while the node keeps running.
    ClockStop { target: Target },
}

/// A kind of corruption of durable bytes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CorruptionKind {
    /// Bits are flipped.
    Bits,
    /// Sectors read as zeros.
    Zeroed,
    /// Sectors contain data from elsewhere in the log.
    Misdirected,
    /// From some offset onward, bytes read like an erased flash page.
    Torn,
}

/// An on-disk structure of a node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Structure {
    SegmentHeader,
    HardState,
    LogStart,
    EntryHeader,
    EntryBody,
    Padding,
    Seal,
    Index,
    Notes,
}

impl Structure {
    pub const ALL: [Structure; 9] = [
        Structure::SegmentHeader,
        Structure::HardState,
        Structure::LogStart,
        Structure::EntryHeader,
        Structure::EntryBody,
        Structure::Padding,
        Structure::Seal,
        Structure::Index,
        Structure::Notes,
    ];
}

/// A temporary read fault. The stored data stays intact.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum BadReads {
    /// Reads fail.
    Failing,
    /// Reads return a sector from elsewhere in the log.
    Misdirected,
}

impl CorruptionKind {
    pub const ALL: [CorruptionKind; 4] = [
        CorruptionKind::Bits,
        CorruptionKind::Zeroed,
        CorruptionKind::Misdirected,
        CorruptionKind::Torn,
    ];
}

impl BadReads {
    pub const ALL: [BadReads; 2] = [BadReads::Failing, BadReads::Misdirected];
}

impl Hardware {
    /// Returns the node that it strikes.
    pub fn target(self) -> Target {
        let (Hardware::StuckDisk { target }
        | Hardware::Corrupt { target, .. }
        | Hardware::Rot { target, .. }
        | Hardware::LoseWrite { target, .. }
        | Hardware::Wipe { target }
        | Hardware::BadReads { target, .. }
        | Hardware::Disconnect { from: target, .. }
        | Hardware::ClockJump { target, .. }
        | Hardware::ClockStop { target }) = self;
        target
    }
}

syntax! {
    Hardware, "fault";
    "stuck-disk" [target] => StuckDisk { target },
    "corrupt" [target harm count] => Corrupt { target, harm, count },
    "rot" [target structure harm] => Rot { target, structure, harm },
    "lose-write" [target] => LoseWrite { target, elsewhere: false },
    "misdirect-write" [target] => LoseWrite { target, elsewhere: true },
    "wipe" [target] => Wipe { target },
    "bad-reads" [target how] => BadReads { target, how },
    "disconnect" [from "to" to moment] => Disconnect { from, to, moment },
    "clock-jump" [target "by" by_ms] => ClockJump { target, by_ms },
    "clock-stop" [target] => ClockStop { target },
}

syntax! {
    CorruptionKind, "kind of corruption";
    "bits" [] => Bits,
    "zeroed" [] => Zeroed,
    "misdirected" [] => Misdirected,
    "torn" [] => Torn,
}

syntax! {
    BadReads, "kind of read fault";
    "failing" [] => Failing,
    "misdirected" [] => Misdirected,
}

syntax! {
    Structure, "structure";
    "segment-header" [] => SegmentHeader,
    "hard-state" [] => HardState,
    "beginning" [] => LogStart,
    "entry-header" [] => EntryHeader,
    "entry-body" [] => EntryBody,
    "padding" [] => Padding,
    "seal" [] => Seal,
    "index" [] => Index,
    "notes" [] => Notes,
}
