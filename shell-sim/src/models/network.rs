//! Models the network between nodes: tail latency, loss, duplication, reordering, partitions,
//! limited bandwidth and queue size, and broken connections.
//!
//! A shell has a data connection per direction for each pair of nodes. Data arrives in order until
//! the connection breaks; everything after that point is lost, including a partial frame. The
//! sender notices immediately or after a delay. Until it notices, its messages are lost silently;
//! after that they are dropped with an error until it reconnects. The receiver reads each
//! connection independently, so messages on the new connection may overtake those still buffered
//! from the old one.
//!
//! The control connection shares the data connection's faults. If the bandwidth is limited, it has
//! a queue of its own.

use std::collections::{BTreeMap, VecDeque};

use crate::models::connection::{Connection, SendResult};
use crate::rng::Rng;
use crate::schedule::Settings;

/// A directed link, as a pair of zero-based node indexes.
pub type Ends = (usize, usize);

/// All links between nodes.
#[derive(Debug)]
pub struct Network {
    seed: u64,
    links: BTreeMap<Ends, Link>,
    /// Faults have ended.
    pub healed: bool,
    /// The arrival time of the last message that was sent before the network healed.
    pub late_us: u64,
}

#[derive(Debug)]
struct Link {
    rng: Rng,
    /// The number of active faults that cut the link.
    cuts: u32,
    /// Bytes in flight.
    bytes: u64,
    /// The queues of the data and the control connection.
    queues: [Queue; 2],
    /// The data frames that are not transmitted yet: their start and end times, and their lengths.
    frames: VecDeque<(u64, u64, u64)>,
    connection: Connection,
}

#[derive(Debug, Default)]
struct Queue {
    /// The arrival time of the last in-order message.
    last_us: u64,
    /// The time until which the connection is busy transmitting earlier bytes.
    busy_us: u64,
}

const DATA: usize = 0;
const CONTROL: usize = 1;

/// The maximum number of times that a delay is doubled.
const DOUBLINGS_MAX: u32 = 10;

/// The result of sending a message.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Delivery {
    /// The arrival time, the connection number, and the arrival time of a duplicate, if any.
    Arrives(u64, u64, Option<u64>),
    /// The message is lost.
    Lost {
        /// Whether the sender notices the loss.
        noticed: bool,
    },
}

impl Network {
    /// Creates a network without faults.
    pub fn new(seed: u64) -> Network {
        Network {
            seed,
            links: BTreeMap::new(),
            healed: false,
            late_us: 0,
        }
    }

    fn link(&mut self, (from, to): Ends) -> &mut Link {
        let seed = self.seed;
        self.links.entry((from, to)).or_insert_with(|| Link {
            rng: Rng::new(seed, "link", (from * 1000 + to) as u64),
            cuts: 0,
            bytes: 0,
            queues: Default::default(),
            frames: VecDeque::new(),
            connection: Connection::default(),
        })
    }

    /// Cuts a link in one direction.
    pub fn cut(&mut self, ends: Ends) {
        self.link(ends).cuts += 1;
    }

    /// Removes one cut from a link.
    pub fn repair(&mut self, ends: Ends) {
        let link = self.link(ends);
        link.cuts = link.cuts.saturating_sub(1);
    }

    /// Restores all links and stops losing messages.
    pub fn heal(&mut self) {
        self.healed = true;
        for link in self.links.values_mut() {
            link.cuts = 0;
            link.connection.heal();
            for queue in &link.queues {
                self.late_us = self.late_us.max(queue.last_us).max(queue.busy_us);
            }
            // Messages still queued on a slow link do not delay new ones.
            link.reset_queue();
            link.bytes = 0;
        }
    }

    /// Whether the link is cut.
    pub fn is_cut(&self, ends: Ends) -> bool {
        self.links.get(&ends).is_some_and(|link| link.cuts > 0)
    }

    /// Whether no link is cut.
    pub fn is_fully_connected(&self) -> bool {
        self.links.values().all(|link| link.cuts == 0)
    }

    /// Breaks the connection. The sender notices after `unnoticed_us`.
    pub fn kill(&mut self, now_us: u64, ends: Ends, unnoticed_us: u64) {
        let link = self.link(ends);
        link.connection.die(&mut link.rng, now_us, unnoticed_us);
        link.reset_queue();
    }

    /// Makes the connection break in the middle of the next large frame.
    pub fn kill_mid_frame(&mut self, ends: Ends, unnoticed_us: u64) {
        self.link(ends).connection.arm_break_mid_frame(unnoticed_us);
    }

    /// Whether the connection is set to break in the next large frame.
    pub fn is_armed_to_break(&self, ends: Ends) -> bool {
        self.links
            .get(&ends)
            .is_some_and(|link| link.connection.is_armed_to_break())
    }

    /// Whether a message in flight on this connection can be delivered now.
    pub fn passes(&mut self, now_us: u64, ends: Ends, connection: u64) -> bool {
        let link = self.link(ends);
        link.cuts == 0 && link.connection.delivers(now_us, connection)
    }

    /// Returns when the data frame that is being transmitted started, its length, and how much is
    /// left.
    pub fn arriving(&self, now_us: u64, ends: Ends) -> Option<(u64, u64, u64)> {
        let link = self.links.get(&ends).filter(|link| link.cuts == 0)?;
        let &(start_us, end_us, len) =
            link.frames.iter().find(|(_, end_us, _)| now_us < *end_us)?;
        Some((start_us, len, len * (end_us - now_us) / (end_us - start_us)))
    }

    /// Sends a message of `len` bytes on the data connection.
    pub fn send(&mut self, now_us: u64, ends: Ends, len: u64, world: &Settings) -> Delivery {
        self.send_on(DATA, now_us, ends, len, world)
    }

    /// Sends a message on the control connection.
    pub fn send_control(
        &mut self,
        now_us: u64,
        ends: Ends,
        len: u64,
        world: &Settings,
    ) -> Delivery {
        let queue = if world.link_kib_s == 0 { DATA } else { CONTROL };
        self.send_on(queue, now_us, ends, len, world)
    }

    fn send_on(
        &mut self,
        queue: usize,
        now_us: u64,
        ends: Ends,
        len: u64,
        world: &Settings,
    ) -> Delivery {
        let healed = self.healed;
        let link = self.link(ends);
        let full = queue == DATA && link.bytes > 0 && link.bytes + len > world.link_bytes_max;
        if link.cuts > 0 || full {
            return Delivery::Lost {
                noticed: full || link.rng.chance(300_000),
            };
        }
        match link.connection.take(&mut link.rng, now_us, len) {
            SendResult::Sent => {}
            SendResult::Lost { noticed } => return Delivery::Lost { noticed },
            SendResult::BreaksMidFrame => {
                link.reset_queue();
                return Delivery::Lost { noticed: false };
            }
        }
        if !healed && link.rng.chance(world.loss_ppm) {
            return Delivery::Lost {
                noticed: link.rng.chance(300_000),
            };
        }
        link.bytes += len;
        let sent_us = link.transmitted(queue, now_us, len, world, healed);
        let first = link.arrival(queue, sent_us, world, healed);
        let doubled = !healed && link.rng.chance(world.duplicate_ppm);
        let again = doubled.then(|| first + link.rng.range(0, 10 * world.delay_us_max));
        Delivery::Arrives(first, link.connection.number(), again)
    }

    /// Records that a message was delivered or lost in flight.
    pub fn arrived(&mut self, ends: Ends, len: u64) {
        let link = self.link(ends);
        link.bytes = link.bytes.saturating_sub(len);
    }
}

impl Link {
    /// Resets the link so that a new connection does not queue behind the old one's data.
    fn reset_queue(&mut self) {
        self.queues = Default::default();
        self.frames.clear();
    }

    /// Returns the time at which the last byte has been transmitted.
    fn transmitted(
        &mut self,
        queue: usize,
        now_us: u64,
        len: u64,
        world: &Settings,
        healed: bool,
    ) -> u64 {
        if world.link_kib_s == 0 || healed {
            return now_us;
        }
        let us = len * 1_000_000 / (world.link_kib_s << 10);
        let start_us = self.queues[queue].busy_us.max(now_us);
        self.queues[queue].busy_us = start_us + us;
        if queue == DATA {
            while self
                .frames
                .pop_front_if(|(_, end_us, _)| *end_us <= now_us)
                .is_some()
            {}
            self.frames.push_back((start_us, start_us + us, len));
        }
        start_us + us
    }

    fn arrival(&mut self, queue: usize, now_us: u64, world: &Settings, healed: bool) -> u64 {
        let mut delay = self.rng.range(
            world.delay_us_min,
            world.delay_us_max.max(world.delay_us_min),
        );
        if !healed && self.rng.chance(world.slow_ppm) {
            delay *= self.rng.range(2, 100);
        }
        if !healed && world.tail_ppm > 0 {
            let mut doublings = 0;
            while doublings < DOUBLINGS_MAX && self.rng.chance(world.tail_ppm) {
                doublings += 1;
            }
            delay <<= doublings;
        }
        let at = now_us + delay;
        if !healed && self.rng.chance(world.reorder_ppm) {
            return at;
        }
        let queue = &mut self.queues[queue];
        queue.last_us = queue.last_us.max(at);
        queue.last_us
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::models::connection::{BUFFERED_US_MAX, LARGE_FRAME_BYTES, RECONNECT_US_MAX};

    #[test]
    fn messages_stay_in_order_unless_told_otherwise() {
        let arrivals = |world: &Settings| {
            let mut network = Network::new(3);
            let sent = (0..200).map(|n| match network.send(n, (0, 1), 1, world) {
                Delivery::Arrives(at, ..) => at,
                Delivery::Lost { .. } => panic!("nothing is lost here"),
            });
            sent.collect::<Vec<u64>>()
        };
        assert!(arrivals(&Settings::default()).is_sorted());
        let world = Settings {
            reorder_ppm: 300_000,
            ..Settings::default()
        };
        assert!(!arrivals(&world).is_sorted());
    }

    #[test]
    fn a_cut_is_one_way() {
        let (mut network, world) = (Network::new(3), Settings::default());
        network.cut((0, 1));
        assert!(matches!(
            network.send(0, (0, 1), 1, &world),
            Delivery::Lost { .. }
        ));
        assert!(matches!(
            network.send(0, (1, 0), 1, &world),
            Delivery::Arrives(..)
        ));
        network.repair((0, 1));
        assert!(matches!(
            network.send(0, (0, 1), 1, &world),
            Delivery::Arrives(..)
        ));
    }

    #[test]
    fn large_messages_delay_later_ones() {
        let world = Settings {
            link_kib_s: 1_000,
            delay_us_max: 200,
            ..Settings::default()
        };
        let mut network = Network::new(3);
        let mut arrives = |len| match network.send(0, (0, 1), len, &world) {
            Delivery::Arrives(at, ..) => at,
            Delivery::Lost { .. } => panic!("nothing is lost here"),
        };
        assert!(arrives(10) < 1_000);
        assert!(arrives(1 << 20) > 1_000_000);
        assert!(arrives(10) > 1_000_000);
    }

    #[test]
    fn messages_in_flight_are_lost_when_a_connection_breaks() {
        let (mut network, world) = (Network::new(3), Settings::default());
        let Delivery::Arrives(_, old, _) = network.send(0, (0, 1), 1, &world) else {
            panic!("nothing is lost here");
        };
        assert!(network.passes(10, (0, 1), old));
        network.kill(10, (0, 1), 1_000);
        assert!(!network.passes(10 + BUFFERED_US_MAX, (0, 1), old));
        let unnoticed = network.send(500, (0, 1), 1, &world);
        assert_eq!(unnoticed, Delivery::Lost { noticed: false });
        let noticed = network.send(1_500, (0, 1), 1, &world);
        assert_eq!(noticed, Delivery::Lost { noticed: true });
        let later = 1_010 + RECONNECT_US_MAX;
        let Delivery::Arrives(at, new, _) = network.send(later, (0, 1), 1, &world) else {
            panic!("it is connected again");
        };
        assert!(network.passes(at, (0, 1), new) && !network.passes(at, (0, 1), old));
    }

    #[test]
    fn a_connection_dies_inside_of_a_large_frame() {
        let (mut network, world) = (Network::new(3), Settings::default());
        network.kill_mid_frame((0, 1), 0);
        assert!(matches!(
            network.send(0, (0, 1), 1, &world),
            Delivery::Arrives(..)
        ));
        let large = network.send(0, (0, 1), LARGE_FRAME_BYTES, &world);
        assert_eq!(large, Delivery::Lost { noticed: false });
        assert!(!network.is_armed_to_break((0, 1)));
    }
}
