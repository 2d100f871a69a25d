//! How hardware fails, beyond losing what was never synced, and its text form.

use std::fmt;

use serde::{Deserialize, Serialize};

use super::text::Words;
use super::{Moment, Target};

/// What fails.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Hardware {
    /// An `fdatasync` of a node does not come back.
    StuckDisk {
        /// The node.
        target: Target,
    },
    /// What was durable on a node goes bad.
    Corrupt {
        /// The node.
        target: Target,
        /// How.
        harm: Harm,
        /// At so many places, or in so many sectors.
        count: u64,
    },
    /// One stored structure goes bad. Any number of nodes may be struck so.
    Rot {
        /// The node.
        target: Target,
        /// Which.
        structure: Structure,
        /// How.
        harm: Harm,
    },
    /// The next `fdatasync` of a node says that a sector is durable which it has lost.
    LoseWrite {
        /// The node.
        target: Target,
        /// Whether it lands in another place, over what was there.
        elsewhere: bool,
    },
    /// A node dies, and its disk is empty when it starts again.
    Wipe {
        /// The node.
        target: Target,
    },
    /// Reads of a node go wrong.
    BadReads {
        /// The node.
        target: Target,
        /// How.
        how: BadReads,
    },
    /// The connection on which a node sends to another dies; it finds out after the fault's time.
    Disconnect {
        /// The sender.
        from: Target,
        /// The receiver.
        to: Target,
        /// Now, or inside of the next large frame.
        moment: Moment,
    },
    /// A clock jumps ahead.
    ClockJump {
        /// The node.
        target: Target,
        /// So many milliseconds, all at once.
        by_ms: u64,
    },
    /// A clock stands still while the node goes on.
    ClockStop {
        /// The node.
        target: Target,
    },
}

/// What becomes of bytes that were durable.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Harm {
    /// Bits change.
    Bits,
    /// Sectors read as zeros.
    Zeroed,
    /// Sectors hold what was meant for another place of the log.
    Misdirected,
    /// From some place on, bytes read as those of an erased flash page.
    Torn,
}

/// What a node stores.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[expect(missing_docs, reason = "the names of docs/internals/log.md")]
pub enum Structure {
    SegmentHeader,
    HardState,
    Beginning,
    EntryHeader,
    EntryBody,
    Padding,
    Seal,
    Index,
    Notes,
}

impl Structure {
    /// All of them, in their order, with their names.
    pub const ALL: [(Structure, &str); 9] = [
        (Structure::SegmentHeader, "segment-header"),
        (Structure::HardState, "hard-state"),
        (Structure::Beginning, "beginning"),
        (Structure::EntryHeader, "entry-header"),
        (Structure::EntryBody, "entry-body"),
        (Structure::Padding, "padding"),
        (Structure::Seal, "seal"),
        (Structure::Index, "index"),
        (Structure::Notes, "notes"),
    ];
}

/// What becomes of reads for a while; what is stored stays whole.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum BadReads {
    /// They fail.
    Failing,
    /// They give a sector of another place of the log.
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
    /// Reads what follows the word `name`. None: it is no such fault.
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
    let (target, word) = (words.target()?, words.word("what goes bad")?);
    let found = Structure::ALL.into_iter().find(|(_, name)| *name == word);
    let names = || Structure::ALL.map(|(_, name)| name).join(", ");
    let (structure, _) = found.ok_or_else(|| format!("'{word}' is none of {}", names()))?;
    Ok(Hardware::Rot {
        target,
        structure,
        harm: harm(words)?,
    })
}

fn harm(words: &mut Words<'_>) -> Result<Harm, String> {
    let word = words.word("what becomes of it")?;
    let harm = Harm::ALL.into_iter().find(|harm| harm.to_string() == word);
    harm.ok_or_else(|| format!("'{word}' is not bits, zeroed, misdirected or torn"))
}

fn corrupt(words: &mut Words<'_>) -> Result<Hardware, String> {
    let (target, harm) = (words.target()?, harm(words)?);
    let count = words.number("how much of it")?;
    Ok(Hardware::Corrupt {
        target,
        harm,
        count,
    })
}

fn bad_reads(words: &mut Words<'_>) -> Result<Hardware, String> {
    let target = words.target()?;
    let word = words.word("what becomes of reads")?;
    let how = BadReads::ALL
        .into_iter()
        .find(|how| how.to_string() == word);
    let how = how.ok_or_else(|| format!("'{word}' is not failing or misdirected"))?;
    Ok(Hardware::BadReads { target, how })
}

impl fmt::Display for Harm {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Harm::Bits => "bits",
            Harm::Zeroed => "zeroed",
            Harm::Misdirected => "misdirected",
            Harm::Torn => "torn",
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

impl Harm {
    /// All of them.
    pub const ALL: [Harm; 4] = [Harm::Bits, Harm::Zeroed, Harm::Misdirected, Harm::Torn];
}

impl BadReads {
    /// All of them.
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
