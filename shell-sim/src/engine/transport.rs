//! Lets another simulator's network and clock carry the frames between nodes.

use kingbus_base::types::StreamId;

use super::machine::Channel;
use super::queue::{Queue, Task};

/// A network that delays, reorders and loses datagrams. Times are microseconds since the start of the run.
pub trait Transport {
    /// Sends the datagram with this number from one machine to another.
    fn send(&mut self, from: usize, to: usize, number: u64);

    /// Lets time pass until `deadline_us` or the next arrival, and returns that arrival's time and number.
    fn receive(&mut self, deadline_us: u64) -> Option<(u64, u64)>;

    /// Stops losing datagrams.
    fn heal(&mut self);
}

/// A transport, and what happens when each of its datagrams arrives.
pub(super) struct Datagrams {
    pub transport: Box<dyn Transport>,
    in_flight: Vec<Option<(StreamId, usize, Task)>>,
}

impl Datagrams {
    pub(crate) fn new(transport: Box<dyn Transport>) -> Datagrams {
        Datagrams {
            transport,
            in_flight: Vec::new(),
        }
    }

    pub(crate) fn send(&mut self, stream: StreamId, (from, to): (usize, usize), on_arrival: Task) {
        self.transport.send(from, to, self.in_flight.len() as u64);
        self.in_flight.push(Some((stream, to, on_arrival)));
    }

    /// Queues the arrivals that precede the next event.
    pub(crate) fn advance(&mut self, queue: &mut Queue) {
        while let Some((at_us, number)) = self.transport.receive(queue.next_us()) {
            let (stream, to, task) = self.in_flight[number as usize]
                .take()
                .expect("it arrives once");
            queue.push(at_us, stream, Some((to, Channel::Peer)), task);
        }
    }
}
