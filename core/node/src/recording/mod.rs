//! Records every input of a node, so that its behavior can be replayed elsewhere.
//!
//! ```text
//! file header, 16 bytes                       frame header, 16 bytes, little endian
//!   0  magic "KINGBREC"                         0  body length   u32  bytes
//!   8  version   u32  2                         4  kind          u8   1 begin, 2 input, 3 state, 4 end
//!  12  CRC32C of bytes 0..12                    5  reserved      3 bytes
//!                                               8  CRC32C of the body
//!                                              12  CRC32C of bytes 0..12
//! ```
//!
//! The file header is followed by frames with postcard bodies: the node's initial state, then its
//! inputs with periodic state fingerprints, then an end marker. Each input carries the fingerprint
//! of all earlier effects, so a replay that diverges is detected at that input.
//!
//! A truncated last frame also ends a recording: the process was killed. Any other error is
//! corruption, and is reported with its offset.

mod reader;
mod recorder;
mod replay;

use kingbus_log::Recovered;
use serde::{Deserialize, Serialize};

pub use self::reader::{Read, RecordingReader, Unreadable};
pub use self::recorder::Recorder;
pub use self::replay::{Difference, Replay};
use crate::Config;
use crate::io::Input;

/// Inputs between two state fingerprints.
pub const STATE_INPUTS: u64 = 1_000;

/// Maximum body size of a frame; anything larger is corruption.
pub const FRAME_BYTES_MAX: usize = 64 << 20;

/// Length of a header, of the file or of a frame.
const HEADER_LEN: usize = 16;

const MAGIC: &[u8; 8] = b"KINGBREC";
const VERSION: u32 = 2;

/// One frame of a recording.
#[derive(Clone, Debug)]
pub enum Part {
    /// The node's initial state.
    Begin(Box<Begin>),
    /// An input.
    Input(Box<RecordedInput>),
    /// A state fingerprint.
    State(State),
    /// The recording ended cleanly.
    End,
}

/// The values that a node is created from.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Begin {
    /// Version of the binary.
    pub program: String,
    /// The node's configuration.
    pub config: Config,
    /// The state recovered from its disk.
    pub recovered: Recovered,
}

/// One input.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct RecordedInput {
    /// Fingerprint of all effects before it.
    pub effects: u64,
    /// The input.
    pub input: Input,
}

/// The state after an input.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct State {
    /// Inputs so far.
    pub inputs: u64,
    /// Fingerprint of all effects so far.
    pub effects: u64,
    /// Fingerprint of the node.
    pub node: u64,
}

/// Returns this binary's version, as stored in a recording.
fn program() -> String {
    env!("CARGO_PKG_VERSION").to_owned()
}
