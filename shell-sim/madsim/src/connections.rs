//! Models the connections between nodes. madsim carries datagrams; each is tagged with the ID of
//! the connection that a shell would have used, and is dropped if that connection has failed.

use std::collections::BTreeMap;

use kingbus_sim::models::connection::{Connection, SendResult};
use kingbus_sim::rng::Rng;
use kingbus_sim::schedule::{Moment, Target};

use crate::world::{World, now_us};

/// One connection per direction for each pair of nodes, keyed by zero-based node index.
pub struct Connections {
    seed: u64,
    all: BTreeMap<(usize, usize), (Rng, Connection)>,
}

/// The result of sending a frame.
pub enum SendOutcome {
    /// The frame is sent on the connection with this ID.
    InFlight(u64),
    /// The frame is lost.
    Lost {
        /// Whether the sender detects the loss.
        noticed: bool,
    },
}

impl Connections {
    /// Creates the connections for a run.
    pub fn new(seed: u64) -> Connections {
        Connections {
            seed,
            all: BTreeMap::new(),
        }
    }

    fn of(&mut self, (from, to): (usize, usize)) -> &mut (Rng, Connection) {
        let seed = self.seed;
        self.all.entry((from, to)).or_insert_with(|| {
            let rng = Rng::new(seed, "connection", (from * 1000 + to) as u64);
            (rng, Connection::default())
        })
    }

    /// Sends a frame of `len` bytes.
    pub fn send(&mut self, ends: (usize, usize), len: u64) -> SendOutcome {
        let (rng, connection) = self.of(ends);
        match connection.take(rng, now_us(), len) {
            SendResult::Sent => SendOutcome::InFlight(connection.number()),
            SendResult::Lost { noticed } => SendOutcome::Lost { noticed },
            SendResult::BreaksMidFrame => SendOutcome::Lost { noticed: false },
        }
    }

    /// Whether a frame sent on the connection with this ID is still delivered.
    pub fn delivers(&mut self, ends: (usize, usize), number: u64) -> bool {
        self.of(ends).1.delivers(now_us(), number)
    }

    /// Restores all connections permanently.
    pub fn heal(&mut self) {
        for (_, connection) in self.all.values_mut() {
            connection.heal();
        }
    }
}

impl World {
    /// Breaks the connection from one node to another. The sender detects it after `unnoticed_ms`.
    pub fn disconnect(&mut self, (from, to): (Target, Target), moment: Moment, unnoticed_ms: u64) {
        let ends = (self.resolve(from), self.resolve(to));
        if ends.0 == ends.1 {
            return;
        }
        let (rng, connection) = self.connections.of(ends);
        let unnoticed_us = unnoticed_ms * 1_000;
        match moment {
            Moment::Inside => connection.arm_break_mid_frame(unnoticed_us),
            Moment::Now | Moment::Syncing | Moment::Effects(_) | Moment::Starting => {
                connection.die(rng, now_us(), unnoticed_us);
            }
        }
    }
}
