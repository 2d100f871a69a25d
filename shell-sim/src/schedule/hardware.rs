//! Defines hardware faults other than the loss of unsynced writes, and their text format.

use std::fmt;

use serde::{Deserialize, Serialize};

use super::text::Words;
use super::{Moment, Target};

/// A hardware fault.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Hardware {
    /// A node's `fdatasync` hangs.
    StuckDisk {
        /// The affected node.
        target: Target,
    },
    /// Durable data on a node is corrupted.
    Corrupt {
        /// The affected node.
        target: Target,
        /// The kind of corruption.
        harm: CorruptionKind,
        /// The number of bits or sectors.
        count: u64,
    },
    /// One on-disk structure is corrupted. This may affect any number of nodes.
    Rot {
        /// The affected node.
        target: Target,
        /// The structure to corrupt.
        structure: Structure,
        /// The kind of corruption.
        harm: CorruptionKind,
    },
    /// A node's next `fdatasync` reports a lost sector as durable.
    LoseWrite {
        /// The affected node.
        target: Target,
        /// Whether the sector is written to the wrong location, overwriting other data.
        elsewhere: bool,
    },
    /// A node crashes and restarts with an empty disk.
    Wipe {
        /// The affected node.
        target: Target,
    },
    /// A node's reads fail or return wrong data.
    BadReads {
        /// The affected node.
        target: Target,
        /// The kind of read fault.
        how: BadReads,
    },
    /// The connection on which one node sends to another breaks. The sender notices after the
    /// fault's duration.
    Disconnect {
        /// The sender.
        from: Target,
        /// The receiver.
        to: Target,
        /// Either immediately or in the middle of the next large frame.
        moment: Moment,
    },
    /// A node's clock jumps forward.
    ClockJump {
        /// The affected node.
        target: Target,
        /// The size of the jump in milliseconds.
        by_ms: u64,
    },
    /// A node's clock stops while the node keeps running.
    ClockStop {
        /// The affected node.
        target: Target,
    },
}

/// A kind of corruption of durable bytes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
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
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Structure {
    SegmentHeader,
    HardState,
    #[serde(rename = "Beginning")]
    LogStart,
    EntryHeader,
    EntryBody,
    Padding,
    Seal,
    Index,
    Notes,
}

impl Structure {
    /// All structures with their names, in declaration order.
    pub const ALL: [(Structure, &str); 9] = [
        (Structure::SegmentHeader, "segment-header"),
        (Structure::HardState, "hard-state"),
        (Structure::LogStart, "beginning"),
        (Structure::EntryHeader, "entry-header"),
        (Structure::EntryBody, "entry-body"),
        (Structure::Padding, "padding"),
        (Structure::Seal, "seal"),
        (Structure::Index, "index"),
        (Structure::Notes, "notes"),
    ];
}

/// A temporary read fault. The stored data stays intact.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum BadReads {
    /// Reads fail.
    Failing,
    /// Reads return a sector from elsewhere in the log.
    Misdirected,
}

impl fmt::Display for Hardware {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Hardware::StuckDisk { target } => write!(f, "stuck-disk {target}"),
            Hardware::Corrupt {
                target,
                harm,
                count,
            } => write!(f, "corrupt {target} {harm} {count}"),
            Hardware::LoseWrite { target, elsewhere } => {
                let what = if *elsewhere {
                    "misdirect-write"
                } else {
                    "lose-write"
                };
                write!(f, "{what} {target}")
            }
            Hardware::Rot {
                target,
                structure,
                harm,
            } => write!(
                f,
                "rot {target} {} {harm}",
                Structure::ALL[*structure as usize].1
            ),
            Hardware::Wipe { target } => write!(f, "wipe {target}"),
            Hardware::BadReads { target, how } => write!(f, "bad-reads {target} {how}"),
            Hardware::Disconnect { from, to, moment } => {
                write!(f, "disconnect {from} to {to} {moment}")
            }
            Hardware::ClockJump { target, by_ms } => write!(f, "clock-jump {target} by {by_ms}"),
            Hardware::ClockStop { target } => write!(f, "clock-stop {target}"),
        }
    }
}

impl Hardware {
    /// Parses the arguments of the fault called `name`. Returns `None` if it is not a hardware
    /// fault.
    pub(super) fn parse(name: &str, words: &mut Words<'_>) -> Option<Result<Hardware, String>> {
        let what = match name {
            "stuck-disk" => words.target().map(|target| Hardware::StuckDisk { target }),
            "corrupt" => corrupt(words),
            "rot" => rot(words),
            "lose-write" | "misdirect-write" => {
                let elsewhere = name == "misdirect-write";
                let target = words.target();
                target.map(|target| Hardware::LoseWrite { target, elsewhere })
            }
            "wipe" => words.target().map(|target| Hardware::Wipe { target }),
            "bad-reads" => bad_reads(words),
            "disconnect" => disconnect(words),
            "clock-jump" => clock_jump(words),
            "clock-stop" => words.target().map(|target| Hardware::ClockStop { target }),
            _ => return None,
        };
        Some(what)
    }
}

fn rot(words: &mut Words<'_>) -> Result<Hardware, String> {
    let (target, word) = (words.target()?, words.word("the corruption target")?);
    let found = Structure::ALL.into_iter().find(|(_, name)| *name == word);
    let names = || Structure::ALL.map(|(_, name)| name).join(", ");
    let (structure, _) = found.ok_or_else(|| format!("'{word}' is none of {}", names()))?;
    Ok(Hardware::Rot {
        target,
        structure,
        harm: harm(words)?,
    })
}

fn harm(words: &mut Words<'_>) -> Result<CorruptionKind, String> {
    let word = words.word("the kind of corruption")?;
    let harm = CorruptionKind::ALL
        .into_iter()
        .find(|harm| harm.to_string() == word);
    harm.ok_or_else(|| format!("'{word}' is not bits, zeroed, misdirected or torn"))
}

fn corrupt(words: &mut Words<'_>) -> Result<Hardware, String> {
    let (target, harm) = (words.target()?, harm(words)?);
    let count = words.number("the extent of the corruption")?;
    Ok(Hardware::Corrupt {
        target,
        harm,
        count,
    })
}

fn bad_reads(words: &mut Words<'_>) -> Result<Hardware, String> {
    let target = words.target()?;
    let word = words.word("the kind of read fault")?;
    let how = BadReads::ALL
        .into_iter()
        .find(|how| how.to_string() == word);
    let how = how.ok_or_else(|| format!("'{word}' is not failing or misdirected"))?;
    Ok(Hardware::BadReads { target, how })
}

impl fmt::Display for CorruptionKind {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            CorruptionKind::Bits => "bits",
            CorruptionKind::Zeroed => "zeroed",
            CorruptionKind::Misdirected => "misdirected",
            CorruptionKind::Torn => "torn",
        })
    }
}

impl fmt::Display for BadReads {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            BadReads::Failing => "failing",
            BadReads::Misdirected => "misdirected",
        })
    }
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

fn disconnect(words: &mut Words<'_>) -> Result<Hardware, String> {
    let from = words.target()?;
    words.this("to")?;
    let (to, moment) = (words.target()?, words.moment()?);
    match moment {
        Moment::Now | Moment::Inside => Ok(Hardware::Disconnect { from, to, moment }),
        Moment::Syncing | Moment::Effects(_) | Moment::Starting => {
            Err(format!("'{moment}' is not now or inside"))
        }
    }
}

fn clock_jump(words: &mut Words<'_>) -> Result<Hardware, String> {
    let target = words.target()?;
    let by_ms = words.by()?;
    Ok(Hardware::ClockJump { target, by_ms })
}
