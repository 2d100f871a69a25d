//! A machine that runs the kingbus process: its clocks, and the channels through which all its I/O passes.

use kingbus_base::types::TICK_MS;

use super::queue::Event;
use crate::rng::Rng;
use crate::schedule::{Settings, syntax};

pub(super) const TICK_US: u64 = TICK_MS * 1_000;
/// How far a wrong wall clock is ahead.
const YEAR_S: u64 = 365 * 24 * 60 * 60;

/// A kind of traffic that enters or leaves a machine's process. The fault `hold` delays any one of them.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Channel {
    /// Timers, and calls within the process.
    Local,
    /// Raft messages from other nodes.
    Peer,
    /// Other nodes' reports on their streams.
    Report,
    /// Completions of `fdatasync`.
    Sync,
    /// Results of reads and maintenance jobs.
    Read,
    ToSource,
    FromSource,
    /// Admin requests.
    Request,
    Reply,
    FromReader,
    ToReader,
    /// Requests to an object store, a hook or another outside service.
    ToService,
    FromService,
}

syntax! {
    Channel, "channel";
    "local" [] => Local,
    "peer" [] => Peer,
    "report" [] => Report,
    "sync" [] => Sync,
    "read" [] => Read,
    "to-source" [] => ToSource,
    "from-source" [] => FromSource,
    "request" [] => Request,
    "reply" [] => Reply,
    "from-reader" [] => FromReader,
    "to-reader" [] => ToReader,
    "to-service" [] => ToService,
    "from-service" [] => FromService,
}

/// The state that all streams on a machine share.
pub struct Machine {
    /// The number of active faults that suspend the process.
    pub paused: u32,
    /// The number of active faults that stop the monotonic clock.
    pub stopped: u32,
    /// Whether it is partitioned from the sources.
    pub source_unreachable: bool,
    /// The channel of each active `hold`.
    pub held: Vec<Channel>,
    /// The machines that it knows are outside the cluster. Named streams send them nothing.
    pub outsiders: Vec<usize>,
    /// Whether the process exists.
    pub(super) is_up: bool,
    pub(super) parked: Vec<Event>,
    /// The true length of a tick.
    pub(super) tick_us: u64,
    pub(super) wall_clock_ahead_s: u64,
}

impl Machine {
    pub(super) fn new(seed: u64, number: u64, settings: &Settings) -> Machine {
        let drift_us = TICK_US * settings.drift_ppm / 1_000_000;
        Machine {
            paused: 0,
            stopped: 0,
            source_unreachable: false,
            held: Vec::new(),
            outsiders: Vec::new(),
            is_up: false,
            parked: Vec::new(),
            tick_us: Rng::new(seed, "clock", number).range(TICK_US - drift_us, TICK_US + drift_us),
            wall_clock_ahead_s: YEAR_S * u64::from(settings.wrong_clock == number),
        }
    }

    /// Whether nothing suspends the process, its clock or its I/O.
    pub fn is_prompt(&self) -> bool {
        self.paused == 0 && self.stopped == 0 && self.held.is_empty()
    }

    /// Whether an event on this channel has to wait. A pause does not stop what has left the process.
    pub fn blocks(&self, channel: Channel) -> bool {
        let has_left = matches!(
            channel,
            Channel::ToSource | Channel::Reply | Channel::ToReader | Channel::ToService
        );
        self.held.contains(&channel) || self.is_up && self.paused > 0 && !has_left
    }
}
