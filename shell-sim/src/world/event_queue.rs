//! Orders the pending events by time, and by scheduling order within the same microsecond.

use std::cmp::Ordering;
use std::collections::BinaryHeap;

use super::Event;

/// The events that have not happened yet.
#[derive(Debug)]
pub(super) struct EventQueue {
    heap: BinaryHeap<Timed>,
    sequence: u64,
}

impl EventQueue {
    /// Creates a queue with the schedule's faults, given their times. A fault precedes every other
    /// event of the same time.
    pub(super) fn with_faults(times_us: impl Iterator<Item = u64>) -> EventQueue {
        let mut queue = EventQueue {
            heap: BinaryHeap::new(),
            sequence: 0,
        };
        for (number, at_us) in times_us.enumerate() {
            queue.push(at_us, Event::Fault(number));
        }
        queue
    }

    pub(super) fn push(&mut self, at_us: u64, event: Event) {
        self.sequence += 1;
        let sequence = self.sequence;
        self.heap.push(Timed {
            at_us,
            sequence,
            event,
        });
    }

    /// Removes the earliest event, and returns it with its time.
    pub(super) fn pop(&mut self) -> Option<(u64, Event)> {
        self.heap.pop().map(|timed| (timed.at_us, timed.event))
    }
}

/// An event in the heap, ordered so that the earliest is the greatest.
#[derive(Debug)]
struct Timed {
    at_us: u64,
    sequence: u64,
    event: Event,
}

impl Ord for Timed {
    fn cmp(&self, other: &Timed) -> Ordering {
        (other.at_us, other.sequence).cmp(&(self.at_us, self.sequence))
    }
}

impl PartialOrd for Timed {
    fn partial_cmp(&self, other: &Timed) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl PartialEq for Timed {
    fn eq(&self, other: &Timed) -> bool {
        self.cmp(other) == Ordering::Equal
    }
}

impl Eq for Timed {}
